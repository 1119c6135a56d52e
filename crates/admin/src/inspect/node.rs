//! One node's part of an inspection: the user's sessions at it, and the user's blobs in its store.

use anyhow::ensure;
use hex::FromHex;

use super::{MAX_ITEMS, digests_in};
use crate::proto::{self, InspectResponse, InspectedStore, SentMail, UserSession, WaitingMail};
use crate::service::Service;
use waystation_cluster::proto::InspectQuery;
use waystation_domain::mailbox::{MailboxKey, SenderKey, Usage};
use waystation_platform::time;
use waystation_security::limiter::DigestKey;
use waystation_store::Summary;

impl Service {
    pub(crate) async fn inspect_node(&self, query: &InspectQuery) -> InspectResponse {
        let mut found = InspectResponse { sessions: self.sessions_under(query), ..Default::default() };
        if query.readers.iter().any(|reader| reader == self.parts.cluster.me.node.as_str()) {
            match self.read_store(self.inspect_store(query)).await {
                Ok(store) => found.stores.push(store),
                Err(failure) => found.failures.push(failure),
            }
        }
        found
    }

    fn sessions_under(&self, query: &InspectQuery) -> Vec<UserSession> {
        let (parts, subject) = (&self.parts, query.subject[..].try_into().ok().map(DigestKey));
        let of_mailboxes = parts.mailbox.sessions_under(&query.names, subject).into_iter();
        let mut all = Vec::from_iter(of_mailboxes.map(|(info, subject)| (proto::Service::Mailbox, info, subject)));
        for name in &query.names {
            all.extend(parts.vault.sessions_of(name).into_iter().map(|info| (proto::Service::Vault, info, None)));
            let of_peer = parts.p2p.iter().flat_map(|p2p| p2p.sessions_of(name));
            all.extend(of_peer.map(|info| (proto::Service::P2p, info, None)));
        }
        let region = self.own_region();
        let shown = all.into_iter().take(MAX_ITEMS).map(|(service, info, subject)| UserSession {
            region: region.clone(),
            node_id: parts.cluster.me.node.to_string(),
            session: Some(self.session(service, info, true)),
            subject_hash: subject.map(|subject| hex::encode(subject.0)).unwrap_or_default(),
        });
        shown.collect()
    }

    async fn inspect_store(&self, query: &InspectQuery) -> anyhow::Result<InspectedStore> {
        let (service, mut mailboxes) = (&self.parts.mailbox, Vec::new());
        let [own, senders] = [&query.digests, &query.sender_digests]
            .map(|list| Vec::from_iter(digests_in(list).map(|digest| SenderKey(digest.0))));
        for name in &query.names {
            let mut keys = vec![(MailboxKey::blobs(name), false)];
            // The name of a client looks like the hash by which `mailboxes` lists a mailbox.
            if let Ok(hash) = <[u8; 32]>::from_hex(name) {
                keys.push((MailboxKey(hash), false));
                keys.extend(service.device_mailboxes(name).await?.into_iter().map(|key| (key, true)));
            }
            for (key, of_device) in keys {
                let Summary { waiting, oldest, delivered, of_senders, tombstones, is_partial } =
                    service.summary(key, &senders).await?;
                ensure!(
                    !is_partial,
                    "a mailbox has too many entries to read them all: see `waystation admin mailboxes`"
                );
                mailboxes.extend((waiting.blobs + tombstones > 0).then(|| WaitingMail {
                    mailbox: name.clone(),
                    of_device,
                    blobs: waiting.blobs,
                    bytes: waiting.bytes,
                    oldest_ms: oldest.unwrap_or_default().0,
                    delivered,
                    from_sender: of_senders,
                    deleted: tombstones,
                }));
            }
        }
        let sent = service.sent(&own, query.count_sent).await?.map(|(Usage { blobs, bytes }, age)| {
            let counted_ms = age.map_or(0, |age| time::now().0.saturating_sub(age.as_millis() as u64));
            SentMail { blobs, bytes, counted_ms }
        });
        Ok(InspectedStore {
            region: self.own_region(),
            store_id: self.parts.cluster.store.to_string(),
            mailboxes,
            sent,
        })
    }

    fn own_region(&self) -> String {
        self.parts.cluster.nodes().mine().map(|mine| mine.info.region.to_string()).unwrap_or_default()
    }
}
