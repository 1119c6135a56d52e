//! The encoding of registrations, which is the same on disk and between nodes.

use std::time::Duration;

use bytes::Bytes;
use libp2p::PeerId;
use sha2::{Digest, Sha256};

use crate::replicated::{Account, Owners, Replicated, Share, TableFrame};
use waystation_cluster::index::Topic;
use waystation_cluster::proto::{RendezvousEntry, RendezvousPage, RendezvousPull, RendezvousPut, frame::Body, reply};
use waystation_cluster::view::View;
use waystation_cluster::{Cluster, FrameHandler};
use waystation_domain::clock::{Epoch, Millis};
use waystation_domain::placement::KeyHash;
use waystation_observe::metrics::P2pMetrics;
use waystation_runtime::slot::Slot;
use waystation_wire::p2p::peer_record::FORMATS;
use waystation_wire::p2p::rendezvous::{MAX_NAMESPACE_BYTES, MAX_RECORD_BYTES};

use super::limits::MAX_TTL;
use super::namespaces::Namespaces;
use super::owners;
use super::registration::Registration;

impl Replicated for Registration {
    type Index = Namespaces;
    type Encoded = RendezvousEntry;

    const NAME: &'static str = "rendezvous";
    const KEY_PREFIX: &'static [u8] = super::KEY_PREFIX;
    const MAX_LIFETIME: Duration = MAX_TTL;
    const TOPIC: Option<Topic> = Some(Topic::Registrations);

    fn owners(view: &View) -> Owners {
        owners::in_view(view)
    }

    fn belongs_at(&self, node: KeyHash, owners: &Owners) -> bool {
        owners::belongs_at(self, node, owners)
    }

    fn slot(cluster: &Cluster) -> &Slot<dyn FrameHandler> {
        &cluster.services.rendezvous
    }

    fn record_key(&self) -> Vec<u8> {
        let namespace = Sha256::digest(self.namespace.as_bytes());
        [&namespace[..16], &self.peer.to_bytes()].concat()
    }

    fn encode(&self) -> RendezvousEntry {
        RendezvousEntry {
            namespace: self.namespace.to_string(),
            peer: self.peer.to_bytes().into(),
            record: self.record.clone(),
            ttl_seconds: self.ttl,
            until_ms: self.expires.0,
            stamp: self.stamp.0,
            form: u32::try_from(self.format).unwrap_or_default(),
            account: Account::encode(self.account),
        }
    }

    fn decode(entry: RendezvousEntry) -> Option<Self> {
        let format = usize::try_from(entry.form).ok().filter(|format| *format < FORMATS.len())?;
        let fits = entry.namespace.len() <= MAX_NAMESPACE_BYTES && entry.record.len() <= MAX_RECORD_BYTES;
        let peer = PeerId::from_bytes(&entry.peer).ok()?;
        fits.then(|| Self {
            namespace: entry.namespace.into(),
            peer,
            // Copied, because the slice would keep the whole frame from the other node in memory.
            record: Bytes::copy_from_slice(&entry.record),
            ttl: entry.ttl_seconds,
            expires: Millis(entry.until_ms),
            stamp: Epoch(entry.stamp),
            format,
            account: Account::decode(entry.account),
        })
    }

    fn encoded_stamp(entry: &RendezvousEntry) -> Epoch {
        Epoch(entry.stamp)
    }

    fn put(entries: Vec<RendezvousEntry>) -> Body {
        Body::RendezvousPut(RendezvousPut { entries })
    }

    fn pull(after: Epoch, share: &Share) -> Body {
        let owners = share.owners.0.iter().map(|owner| owner.0).collect();
        Body::RendezvousPull(RendezvousPull { after: after.0, owners, node: share.node.0 })
    }

    fn page(entries: Vec<RendezvousEntry>) -> reply::Body {
        reply::Body::Rendezvous(RendezvousPage { entries })
    }

    fn decode_frame(body: Body) -> Option<TableFrame<RendezvousEntry>> {
        match body {
            Body::RendezvousPut(put) => Some(TableFrame::Put(put.entries)),
            Body::RendezvousPull(pull) => {
                let owners = Owners(pull.owners.into_iter().map(KeyHash).collect());
                Some(TableFrame::Pull(Epoch(pull.after), Share { owners, node: KeyHash(pull.node) }))
            }
            _ => None,
        }
    }

    fn decode_page(body: reply::Body) -> Option<Vec<RendezvousEntry>> {
        match body {
            reply::Body::Rendezvous(page) => Some(page.entries),
            _ => None,
        }
    }

    fn set_metrics(metrics: &P2pMetrics, entries: usize, bytes: usize) {
        metrics.registrations.set(entries as i64);
        metrics.registration_bytes.set(bytes as i64);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replicated::{from_record, to_write};
    use waystation_store::Write;

    #[test]
    fn a_stored_registration_is_read_again() {
        let written = Registration {
            namespace: "dusk/peers".into(),
            peer: PeerId::random(),
            record: vec![1; 300].into(),
            ttl: 7200,
            expires: Millis(9),
            stamp: Epoch(7),
            format: 1,
            account: Account::decode(5),
        };
        let Write::Put { key, record } = to_write(&written) else { panic!("not put") };
        assert!(key.starts_with(Registration::KEY_PREFIX) && record.expires == Some(Millis(9)));
        assert_eq!(from_record::<Registration>(&record), Some(written.clone()));
        for bad in [
            RendezvousEntry { namespace: "n".repeat(256), ..written.encode() },
            RendezvousEntry { record: vec![1; MAX_RECORD_BYTES + 1].into(), ..written.encode() },
            RendezvousEntry { peer: vec![1].into(), ..written.encode() },
            RendezvousEntry { form: 2, ..written.encode() },
        ] {
            assert_eq!(Registration::decode(bad), None);
        }
    }
}
