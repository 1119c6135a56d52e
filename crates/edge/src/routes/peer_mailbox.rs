//! Admits the mailbox streams of libp2p peers. Each counts towards the same limits as a WebSocket.

use std::sync::Arc;

use super::Services;
use crate::Edge;
use crate::accept::take_permit;
use crate::auth::Auth;
use crate::refusal::Refused;
use crate::socket::Socket;
use crate::wire::Transport;
use waystation_config::Service;
use waystation_domain::address::AddressKey;
use waystation_domain::spelling::bearer;
use waystation_mailbox::MailboxService;
use waystation_observe::refusals::Refusal;
use waystation_p2p::mailbox::{Opened, Serve, Served};
use waystation_runtime::outbox::Outbox;
use waystation_runtime::protocol::Protocol;

/// The close code for a refusal that a WebSocket gets as the status 429 or 503.
const TRY_AGAIN_LATER: u16 = 1013;

/// Returns the function that serves mailbox streams.
pub fn peer_mailboxes(services: &Services) -> Serve {
    let auth = services.auth_of(Service::Mailbox).or(services.auth_of(Service::P2p)).cloned();
    let (edge, mailbox) = (services.edge.clone(), services.mailbox.clone());
    Box::new(move |opened| Box::pin(open(edge.clone(), auth.clone(), mailbox.clone(), opened)))
}

async fn open(edge: Edge, auth: Option<Arc<Auth>>, mailbox: MailboxService, opened: Opened) -> Box<dyn Served> {
    let Opened { connection, address, first, stream, .. } = opened;
    let token = str::from_utf8(&first).ok().and_then(bearer).map(str::to_owned);
    let mut unread = Vec::new();
    if token.is_none() {
        prost::encoding::encode_varint(first.len() as u64, &mut unread);
        unread.extend(first);
    }
    let key = AddressKey::from(address);
    let rate = edge.admission.upgrade(key).map_err(|_| Refused::RateLimit);
    let mut checked = None;
    if let Some(auth) = auth.filter(|_| rate.is_ok()) {
        checked = Some(auth.admit_stream(token, &connection, key).await);
    }
    let subject = checked.iter().flatten().map(|grant| grant.subject.clone()).next();
    let account = subject.as_ref().map_or_else(|| edge.budget.account(key), |user| edge.budget.account(user.key()));
    let outbox = Outbox::with_account(edge.settings.send_queue_bytes, account);
    let permit = rate.and_then(|()| take_permit(&edge, subject.is_none().then_some(key)));
    if let Err(refused) = permit {
        edge.refuse(refused, address);
        // A socket reads nothing once its outbox is closed, so this peer never reaches the service.
        outbox.close(TRY_AGAIN_LATER, refused.label());
    }
    let protocol = Box::new(mailbox.protocol(address, subject, outbox.clone()).of_peer(&connection.peer.to_bytes()));
    let protocol: Box<dyn Protocol> = match checked {
        None => protocol,
        Some(Ok(grant)) => Arc::new(grant).wrap(protocol, outbox.clone()),
        Some(Err(denial)) => denial.close(&[Service::Mailbox], &outbox),
    };
    Box::new(Socket::new(edge, address, Transport::Right(Box::new(stream)), unread, outbox, protocol, Box::new(permit)))
}
