//! The part of an inspection that one node reads for its whole cluster: the user's key bindings, pushes, refusals and
//! blocks. The `hashes` of its answer are those of the keys and subjects that these records name.

use anyhow::ensure;
use bytes::Bytes;
use futures::future::join_all;
use hex::FromHex;

use super::{digests_in, merge};
use crate::proto::{BlockInfo, InspectResponse, KeyBinding, PushTarget, SenderRefusal};
use crate::service::Service;
use waystation_cluster::proto::InspectQuery;
use waystation_cluster::replicated_records::SharedKind;
use waystation_cluster::replicated_records::lists::{List, StoredToken};
use waystation_crypto::identity::ClientId;
use waystation_domain::mailbox::MailboxKey;
use waystation_domain::principal::{Kind, Principal};
use waystation_mailbox::MAX_NAME_BYTES;
use waystation_security::blocklist::Target;
use waystation_security::limiter::DigestKey;

impl Service {
    pub(super) async fn inspect_records(&self, query: &InspectQuery) -> InspectResponse {
        let (blocks, sender_blocks) = (self.blocks_of(&query.digests), self.blocks_of(&query.sender_digests));
        let mut all = InspectResponse { blocks, sender_blocks, ..Default::default() };
        let names = query.names.iter().filter(|name| name.len() <= MAX_NAME_BYTES);
        let reads = names.map(async |name| {
            // What has been read is shown even if a later read fails.
            let mut found = InspectResponse::default();
            let reads = async {
                self.add_bindings(name, &mut found).await?;
                self.add_records(name, query, &mut found).await
            };
            let failure = self.read_store(reads).await.err();
            InspectResponse { failures: Vec::from_iter(failure), ..found }
        });
        join_all(reads.collect::<Vec<_>>()).await.into_iter().for_each(|found| merge(&mut all, found));
        all
    }

    /// Adds the bindings of a name and, if the name is a key, those of the key's other names.
    async fn add_bindings(&self, name: &str, found: &mut InspectResponse) -> anyhow::Result<()> {
        let claims = &self.parts.cluster.claims;
        let mut names = vec![Principal::mailbox_client(name), Principal::mailbox_token(name), Principal::vault(name)];
        if let Ok(key) = <[u8; 32]>::from_hex(name) {
            names.extend(claims.names_of(&key).await?.into_iter().map(|(name, _)| name));
        }
        for principal in names {
            let Some(binding) = claims.binding_here(&principal).await? else { continue };
            // Anybody can claim another user's id as a token or a vault id, so the first owner alone is the user.
            if found.bindings.is_empty() {
                let peer_id = binding.key[..].try_into().ok().map(|key| ClientId(key).peer_id());
                let digests = peer_id.as_deref().map(DigestKey::of_subject).into_iter();
                found.hashes.extend(digests.chain([DigestKey::of_key(&binding.key)]).map(|it| hex::encode(it.0)));
            }
            let (kind, name) = match (principal.kind, principal.token()) {
                (_, Some(token)) => ("token", token),
                (Kind::Vault, _) => ("vault", &*principal.name),
                _ => ("mailbox", &*principal.name),
            };
            let (key, since_ms) = (hex::encode(&binding.key), binding.bound_at.time().0);
            found.bindings.push(KeyBinding { kind: kind.to_owned(), name: name.to_owned(), key, since_ms });
        }
        Ok(())
    }

    /// Adds the push targets and the refusals of a mailbox or a vault.
    async fn add_records(&self, name: &str, query: &InspectQuery, found: &mut InspectResponse) -> anyhow::Result<()> {
        let (service, mailbox) = (&self.parts.mailbox, MailboxKey::blobs(name));
        let (subscription, refused, phones) = tokio::try_join!(
            service.subscription(mailbox),
            service.refused_senders(mailbox),
            self.parts.cluster.records.look_up(SharedKind::PushTokens, name),
        )?;
        let target =
            |service: &str, expires_ms| PushTarget { name: name.to_owned(), service: service.to_owned(), expires_ms };
        if let Some((subscription, expires)) = subscription.0 {
            // The rest of the URL lets anybody push to the device.
            let url = subscription.endpoint.parse::<http::Uri>().unwrap_or_default();
            found.pushes.push(target(url.host().unwrap_or_default(), expires.0));
            found.hashes.extend(subscription.subscriber.iter().map(hex::encode));
        }
        if let Some(record) = phones.0 {
            let phones = List::<StoredToken>::of(&record).entries;
            found.pushes.extend(phones.iter().map(|phone| target(&phone.platform, record.expires_ms)));
        }
        for entry in refused.0 {
            // A sender without a key or a token is refused under a digest of its address, which the query cannot have.
            let sender_id = hex::encode(&entry.sender_id);
            let is_sender = query.sender_digests.contains(&entry.sender) || query.sender_names.contains(&sender_id);
            let (mailbox, since_ms) = (name.to_owned(), entry.since_ms);
            found.refusals.push(SenderRefusal { mailbox, sender_id, since_ms, muted: entry.is_muted, is_sender });
        }
        ensure!(subscription.1 && refused.1 && phones.1, "not all nodes have told it of pushes and refusals");
        Ok(())
    }

    fn blocks_of(&self, digests: &[Bytes]) -> Vec<BlockInfo> {
        let cluster = &self.parts.cluster;
        let blocked = Vec::from_iter(digests_in(digests).filter(|it| cluster.blocklist().has(*it)).map(Target::Digest));
        let all = if blocked.is_empty() { Vec::new() } else { cluster.records.blocks.all() };
        let own = all.into_iter().filter(|(target, _)| blocked.contains(target));
        own.map(|(target, block)| self.block_info(target, block, true)).collect()
    }
}
