//! The encoding of profiles, which is the same on disk and between nodes.

use std::time::Duration;

use libp2p::PeerId;

use crate::replicated::{Account, Replicated, Share, TableFrame};
use waystation_cluster::proto::{DirectoryEntry, DirectoryPage, DirectoryPull, DirectoryPut, frame::Body, reply};
use waystation_cluster::{Cluster, FrameHandler};
use waystation_domain::clock::{Epoch, Millis};
use waystation_observe::metrics::P2pMetrics;
use waystation_runtime::slot::Slot;

use super::limits::{MAX_RELAY_BYTES, MAX_TTL};
use super::name;
use super::profile::Profile;
use super::search::NameIndex;

impl Replicated for Profile {
    type Index = NameIndex;
    type Encoded = DirectoryEntry;

    const NAME: &'static str = "directory";
    const KEY_PREFIX: &'static [u8] = super::KEY_PREFIX;
    const MAX_LIFETIME: Duration = MAX_TTL;

    fn slot(cluster: &Cluster) -> &Slot<dyn FrameHandler> {
        &cluster.services.directory
    }

    fn record_key(&self) -> Vec<u8> {
        self.peer.to_bytes()
    }

    fn encode(&self) -> DirectoryEntry {
        DirectoryEntry {
            peer: self.peer.to_bytes().into(),
            name: self.name.to_string(),
            relay: self.relay.to_string(),
            until_ms: self.expires.0,
            stamp: self.stamp.0,
            account: Account::encode(self.account),
        }
    }

    fn decode(entry: DirectoryEntry) -> Option<Self> {
        let is_valid = entry.name.is_empty() || name::validate(&entry.name) == Ok(entry.name.as_str());
        let peer = PeerId::from_bytes(&entry.peer).ok()?;
        (is_valid && entry.relay.len() <= MAX_RELAY_BYTES).then(|| Self {
            peer,
            name: entry.name.as_str().into(),
            relay: entry.relay.into(),
            expires: Millis(entry.until_ms),
            stamp: Epoch(entry.stamp),
            account: Account::decode(entry.account),
        })
    }

    fn encoded_stamp(entry: &DirectoryEntry) -> Epoch {
        Epoch(entry.stamp)
    }

    fn put(entries: Vec<DirectoryEntry>) -> Body {
        Body::DirectoryPut(DirectoryPut { entries })
    }

    fn pull(after: Epoch, _: &Share) -> Body {
        Body::DirectoryPull(DirectoryPull { after: after.0 })
    }

    fn page(entries: Vec<DirectoryEntry>) -> reply::Body {
        reply::Body::Directory(DirectoryPage { entries })
    }

    fn decode_frame(body: Body) -> Option<TableFrame<DirectoryEntry>> {
        match body {
            Body::DirectoryPut(put) => Some(TableFrame::Put(put.entries)),
            Body::DirectoryPull(pull) => Some(TableFrame::Pull(Epoch(pull.after), Share::ALL)),
            _ => None,
        }
    }

    fn decode_page(body: reply::Body) -> Option<Vec<DirectoryEntry>> {
        match body {
            reply::Body::Directory(page) => Some(page.entries),
            _ => None,
        }
    }

    fn set_metrics(metrics: &P2pMetrics, entries: usize, bytes: usize) {
        metrics.profiles.set(entries as i64);
        metrics.profile_bytes.set(bytes as i64);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replicated::{from_record, to_write};
    use waystation_store::Write;

    fn profile() -> Profile {
        Profile {
            peer: PeerId::random(),
            name: "Ann".into(),
            relay: "".into(),
            expires: Millis(9),
            stamp: Epoch(7 << 16),
            account: Account::decode(5),
        }
    }

    #[test]
    fn a_stored_profile_is_read_again() {
        let written = profile();
        let Write::Put { key, record } = to_write(&written) else { panic!("not put") };
        assert!(key.starts_with(Profile::KEY_PREFIX) && record.expires == Some(Millis(9)));
        assert_eq!(from_record::<Profile>(&record), Some(written.clone()));
        let tombstone = Profile { name: "".into(), ..written };
        assert_eq!(Profile::decode(tombstone.encode()), Some(tombstone));
    }

    #[test]
    fn invalid_profiles_are_rejected() {
        let good = profile().encode();
        assert!(Profile::decode(good.clone()).is_some());
        for bad in [
            DirectoryEntry { peer: vec![1].into(), ..good.clone() },
            DirectoryEntry { name: "n".repeat(65), ..good.clone() },
            DirectoryEntry { name: " ".into(), ..good.clone() },
            DirectoryEntry { name: "a\nb".into(), ..good.clone() },
            DirectoryEntry { relay: "/x".repeat(300), ..good },
        ] {
            assert!(Profile::decode(bad.clone()).is_none(), "{bad:?}");
        }
    }
}
