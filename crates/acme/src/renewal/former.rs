//! Keeps a former certificate in effect until the configured authority has issued a valid one.
//!
//! After a change of `RELAY_ACME_DIRECTORY`, the former certificate is that of the previous authority. After
//! `RELAY_CLUSTER_SECRET` is set for the first time, it is the certificate whose key was stored unencrypted.

use std::sync::Arc;

use super::{Renewal, usable};
use crate::failure::Failure;
use crate::records::{Certificate, InEffect, Records, Stored, Value};
use waystation_platform::time;
use waystation_security::server_certificate::ServerCertificate;

/// The nodes whose copies of the records are read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    ThisNode,
    AllNodes,
}

impl Renewal {
    /// Returns the certificate that clients get.
    pub(super) fn in_effect(&self) -> Option<&Arc<ServerCertificate>> {
        let known = || self.current.iter().chain(&self.former);
        known().find(|certificate| certificate.is_valid_at(time::now())).or_else(|| known().next())
    }

    /// Whether the configured authority has issued a certificate that is valid now.
    pub(super) fn has_valid(&self) -> bool {
        self.current.as_ref().is_some_and(|current| current.is_valid_at(time::now()))
    }

    /// Looks for a valid former certificate, preferring the one that was last in effect, and otherwise the newest.
    /// Returns whether all nodes have answered.
    pub(super) async fn find_former(&mut self, scope: Scope) -> Result<bool, Failure> {
        let records = &self.shared.records;
        let (last, mut is_complete) = self.read::<InEffect>(&records.common(), scope).await?;
        let last = last.value.map(|last| last.authority);
        let mut found = Vec::new();
        let others = records.of_other_authorities(last.as_deref()).await?;
        for other in others.into_iter().chain(self.shared.unprotected.clone()) {
            let (stored, has_all) = self.read::<Certificate>(&other, scope).await?;
            is_complete &= has_all;
            let certificate = stored.value.and_then(|record| usable(&record, &self.name).ok());
            let valid = certificate.filter(|certificate| certificate.is_valid_at(time::now()));
            found.extend(valid.map(|valid| (last.as_deref() == Some(other.authority()), valid)));
        }
        let best = found.into_iter().max_by_key(|(is_last, certificate)| (*is_last, certificate.not_before));
        let kept = self.former.as_ref().filter(|kept| kept.is_valid_at(time::now()));
        if let Some((_, best)) = best.filter(|(_, best)| kept.is_none_or(|kept| best.not_before > kept.not_before)) {
            tracing::info!(
                name = self.name,
                issuer = best.issuer,
                expires = %waystation_wire::dcp::time::format(best.not_after),
                "serving the former certificate until RELAY_ACME_DIRECTORY has issued one"
            );
            self.former = Some(Arc::new(best));
        }
        Ok(is_complete)
    }

    /// Records which authority's certificate is in effect, once in each run. Without that record, a node that starts
    /// with an empty store and another authority would not know which certificate to ask the other nodes for.
    pub(super) async fn note_authority(&mut self) -> Result<(), Failure> {
        if self.is_authority_noted || !self.has_valid() {
            return Ok(());
        }
        let (common, authority) = (self.shared.records.common(), self.shared.records.authority().to_owned());
        let (last, _) = common.newest::<InEffect>(&self.name).await?;
        if last.is_stale || last.value.is_none_or(|last| last.authority != authority) {
            common.store(&self.name, &InEffect { authority }, last.version).await?;
        }
        self.is_authority_noted = true;
        Ok(())
    }

    async fn read<T: Value>(&self, records: &Records, scope: Scope) -> Result<(Stored<T>, bool), Failure> {
        match scope {
            Scope::ThisNode => Ok((records.here(&self.name).await?, true)),
            Scope::AllNodes => records.newest(&self.name).await,
        }
    }
}
