//! The NATS clients for request-reply. They carry the same frames as the relay's agents and vaults.

use super::protocol::{Reader, body, subscribe};
use crate::brokers::client::{Outbox, Pair, Protocol, Requester};
use crate::brokers::messages::{self, NUMBER, Responses, Template, digits, number_of};
use crate::brokers::websocket::BINARY;
use crate::servers::Server;

/// Connects a caller and its responder.
pub async fn pair(first: &Server, last: &Server, name: &str, bytes: usize) -> anyhow::Result<Pair> {
    let (responding, reader) = subscribe(last, &format!("vault.{name}")).await?;
    let responder = Responder { reader, response: Template::new(body(&messages::response(name, bytes))) };
    let (calling, reader) = subscribe(first, &format!("_INBOX.{name}.*")).await?;
    let request = format!("PUB vault.{name} _INBOX.{name}.{NUMBER}{}", body(&messages::request(name, bytes)));
    let caller = Caller { reader, request: Template::new(request), responses: Responses::default() };
    Ok(Pair { requester: (calling, Box::new(caller)), responder: Some((responding, Box::new(responder))) })
}

/// As in the official libraries, a caller has one subscription, and a reply subject for each request.
struct Caller {
    reader: Reader,
    request: Template,
    responses: Responses,
}

impl Requester for Caller {
    fn request(&mut self, number: usize, outbox: &mut Outbox) {
        outbox.push(BINARY, &[self.request.fill(digits(number))]);
    }
}

impl Protocol for Caller {
    fn read(&mut self, bytes: &[u8], outbox: &mut Outbox) -> anyhow::Result<usize> {
        self.reader.read(bytes, outbox, |response, _| self.responses.check(response.payload))
    }
}

struct Responder {
    reader: Reader,
    response: Template,
}

impl Protocol for Responder {
    fn read(&mut self, bytes: &[u8], outbox: &mut Outbox) -> anyhow::Result<usize> {
        self.reader.read(bytes, outbox, |request, outbox| {
            outbox.push(BINARY, &[b"PUB ", request.reply_to, self.response.fill(number_of(request.payload)?)]);
            Ok(())
        })
    }
}
