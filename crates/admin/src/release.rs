//! Implements `waystation admin release`, which takes a vault id, a mailbox id or a routing token from its key.

use std::collections::BTreeSet;

use bytes::Bytes;
use tonic::Status;

use super::client::{key_in, mailbox_id};
use super::proto::{ReleaseNameRequest, ReleaseNameResponse};
use super::service::Service;
use waystation_cluster::claims::bindings::Binding;
use waystation_cluster::proto::admin_query::Request;
use waystation_cluster::replicated_records::MAX_RELEASES;
use waystation_domain::principal::Principal;
use waystation_domain::spelling::unquoted;
use waystation_mailbox::MAX_NAME_BYTES;

impl Service {
    pub(super) async fn release(&self, request: &ReleaseNameRequest) -> Result<ReleaseNameResponse, Status> {
        let (kind, name, owner) = self.find_name(&request.name, &request.kind).await?;
        let next_key = match key_in(unquoted(&request.to)) {
            None if request.to.is_empty() => self.rival_key(&name, &owner.key).await?,
            None => return Err(Status::invalid_argument("give the next public key in hex or base64, or as a peer id")),
            Some(_) if kind == "mailbox" => return Err(Status::invalid_argument("no other key can own a mailbox id")),
            Some(key) => Bytes::copy_from_slice(&key),
        };
        let full = || Status::resource_exhausted(format!("{MAX_RELEASES} names have been released already"));
        let record = self.parts.cluster.claims.release_record(&name, owner, next_key.clone()).ok_or_else(full)?;
        let failures = self.store_everywhere(Request::Release, &record).await;
        Ok(ReleaseNameResponse { kind: kind.to_owned(), owner: hex::encode(next_key), failures })
    }

    /// Finds the kind and the binding of a name. A name that was freed has an empty one, and can be released again.
    async fn find_name(&self, text: &str, wanted: &str) -> Result<(&'static str, Principal, Binding), Status> {
        if !(1..=MAX_NAME_BYTES).contains(&text.len()) {
            return Err(Status::invalid_argument(format!("the name must have 1 to {MAX_NAME_BYTES} bytes")));
        }
        let (cluster, mut found) = (&self.parts.cluster, Vec::new());
        let mut names = vec![("vault", Principal::vault(text)), ("token", Principal::mailbox_token(text))];
        names.extend(key_in(text).map(|_| ("mailbox", Principal::mailbox_client(&mailbox_id(text)))));
        for (kind, name) in names.into_iter().filter(|(kind, _)| wanted.is_empty() || wanted == *kind) {
            let owner = cluster.claims.binding_here(&name).await.map_err(|error| Status::aborted(error.to_string()))?;
            let owner = owner.or_else(|| cluster.records.blocks.release(&name).map(|_| Binding::default()));
            found.extend(owner.map(|owner| (kind, name, owner)));
        }
        if let [(one, ..), (other, ..), ..] = found[..] {
            return Err(Status::invalid_argument(format!("this names a {one} and a {other}: choose with --kind")));
        }
        found.pop().ok_or_else(|| Status::not_found("no key is bound to this name"))
    }

    /// The key to which federated clusters bind a name in conflict; empty without a conflict. Only clusters whose
    /// conflict the operator can see are asked, so that no other can seize the moment to put a key forward.
    async fn rival_key(&self, name: &Principal, own: &Bytes) -> Result<Bytes, Status> {
        let (cluster, mut keys) = (&self.parts.cluster, BTreeSet::new());
        for region in self.regions().iter().filter(|region| cluster.copies.is_in_conflict(region, name)) {
            let silent = |_| Status::aborted(format!("{region} disputes the name and does not answer: use --to"));
            let owners = cluster.federation.owners_at(region, std::slice::from_ref(name)).await.map_err(silent)?;
            keys.extend(owners.into_iter().flatten().filter(|key| key.len() == own.len()));
        }
        // After an earlier release, the other key may be the very one that has lost the name.
        if keys.len() > 1 || (!keys.is_empty() && cluster.records.blocks.release(name).is_some()) {
            return Err(Status::failed_precondition("it is unclear which key should get the name: choose with --to"));
        }
        Ok(keys.pop_first().unwrap_or_default())
    }
}
