//! Node metadata that each node publishes in gossip: strings under short keys. A node reads only the keys that are
//! listed here.
//!
//! [`NodeInfo`] describes the node itself and changes rarely. [`Load`] changes all the time and is kept apart, so that
//! it does not wake tasks that watch the view.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use super::proto::PROTOCOL;
use waystation_domain::ids::{Region, StoreId};
use waystation_domain::release::Outdated;

/// Longest address or version, in bytes: a DNS name has at most 253, and a port 5 more.
pub const MAX_TEXT_BYTES: usize = 260;

/// Longest value of an extra key, in bytes: a list of about ten addresses.
pub const MAX_EXTRA_BYTES: usize = 1024;

/// Most extra keys of a node. Together with the other keys they stay well under the 64 KB of one gossip message.
pub const MAX_EXTRAS: usize = 16;

const STORE: &str = "store";
pub(super) const GRPC: &str = "grpc";
const REGION: &str = "region";
pub(super) const VERSION: &str = "version";
const PROTOCOL_KEY: &str = "protocol";
pub(super) const LOAD: &str = "load";
const DRAINING: &str = "draining";
/// Says that [`DRAINING`] is set only because the node cannot write.
const UNWRITABLE: &str = "unwritable";
pub(super) const PROBLEMS: &str = "problems";
/// The services for which a node can take over the clients of other nodes. It is empty while the node is unhealthy.
pub(super) const OFFER: &str = "offer";
/// Fingerprints of the settings by which a node admits clients.
pub(super) const ADMISSION: &str = "admission";
pub(super) const STORES: &str = "stores";
/// The regions to which the node's store has offloaded blobs.
pub(super) const OFFLOADED_TO: &str = "offloaded_to";
/// A node withholds this key until it knows that it is no clone, and is in no view without it.
pub(super) const LEFT: &str = "left";
pub(super) const EXTRA_PREFIX: &str = "x.";

/// Metadata that a node publishes when it starts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeInfo {
    /// Address for other nodes: `host:port`.
    pub grpc: String,
    /// Region of the node.
    pub region: Region,
    /// The store that the node shares with others; `None` if it has one for itself.
    pub shared_store: Option<StoreId>,
    /// Release of the node.
    pub version: String,
    /// Version of the protocol between nodes.
    pub protocol: u32,
    /// Whether the node is draining.
    pub draining: bool,
    /// Whether the node serves, and its store refuses writes.
    pub unwritable: bool,
    /// Whether the node has left for good and gossips only to announce that.
    pub left: bool,
    /// Extra metadata by key, which the services publish once they know it.
    pub extras: BTreeMap<String, String>,
}

/// Why a node's metadata cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NodeInfoError {
    /// Gossip has announced the node, but none of its metadata has arrived yet.
    #[error("nothing is known of it yet")]
    Unknown,
    /// The node runs a release that is too old.
    #[error(transparent)]
    Outdated(Outdated),
    /// The node uses another version of the protocol between nodes.
    #[error("it speaks protocol version {0}: upgrade the older nodes")]
    Protocol(u32),
    /// A key is missing. It may still arrive: gossip cuts its messages to the size of a datagram, if need be in the
    /// middle of a node's metadata, and sends the rest with the next message.
    #[error("its metadata lacks {0:?}: is it a node of this release?")]
    Missing(&'static str),
    /// A value is malformed.
    #[error("its metadata has a malformed {0:?}: is it a node of this release?")]
    Bad(&'static str),
}

impl NodeInfo {
    /// Metadata of this release for a node in `region` that other nodes reach at `grpc` (`host:port`).
    #[must_use]
    pub fn new(grpc: String, region: Region) -> Self {
        Self {
            grpc,
            region,
            shared_store: None,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            protocol: PROTOCOL,
            draining: false,
            unwritable: false,
            left: false,
            extras: BTreeMap::new(),
        }
    }

    /// Whether the node leaves the ownership of names to others.
    #[must_use]
    pub fn declines_ownership(&self) -> bool {
        self.draining || self.unwritable
    }

    /// Replaces an unspecified address (`0.0.0.0` or `::`) in `grpc` by `ip`, so that other nodes can connect.
    pub fn reached_at(&mut self, ip: IpAddr) {
        if let Ok(address) = self.grpc.parse::<SocketAddr>()
            && address.ip().is_unspecified()
        {
            self.grpc = SocketAddr::new(ip, address.port()).to_string();
        }
    }

    /// Encodes the metadata as key-value pairs for gossip.
    #[must_use]
    pub fn to_pairs(&self) -> Vec<(String, String)> {
        let pairs = [
            (GRPC, self.grpc.clone()),
            (REGION, self.region.to_string()),
            (VERSION, self.version.clone()),
            (PROTOCOL_KEY, self.protocol.to_string()),
            (DRAINING, flag(self.declines_ownership()).to_owned()),
            (LEFT, flag(self.left).to_owned()),
        ];
        let extras = self.extras.iter().map(|(key, value)| (format!("{EXTRA_PREFIX}{key}"), value.clone()));
        // Gossip sends keys in this order. So a node whose required keys have arrived is never taken for one that
        // shares no store.
        let store = self.shared_store.iter().map(|store| (STORE, store.to_string()));
        let optional = store.chain(self.unwritable.then(|| (UNWRITABLE, flag(true).to_owned())));
        optional.chain(pairs).map(|(key, value)| (key.to_owned(), value)).chain(extras).collect()
    }

    /// Decodes the pairs that another node published. Unknown keys are from a later release and are ignored.
    ///
    /// # Errors
    /// [`NodeInfoError`].
    pub fn from_pairs<'a>(pairs: impl Iterator<Item = (&'a str, &'a str)>) -> Result<Self, NodeInfoError> {
        let pairs: BTreeMap<_, _> = pairs.collect();
        if pairs.is_empty() {
            return Err(NodeInfoError::Unknown);
        }
        let text = |key: &'static str| match pairs.get(key) {
            Some(text) if !text.is_empty() && text.len() <= MAX_TEXT_BYTES => Ok(*text),
            Some(_) => Err(NodeInfoError::Bad(key)),
            None => Err(NodeInfoError::Missing(key)),
        };
        let is_on = |key| pairs.get(key).map(|value| *value == flag(true)).ok_or(NodeInfoError::Missing(key));
        if let Some(outdated) = Outdated::of(text(VERSION)?) {
            return Err(NodeInfoError::Outdated(outdated));
        }
        let protocol = text(PROTOCOL_KEY)?.parse().map_err(|_| NodeInfoError::Bad(PROTOCOL_KEY))?;
        if protocol != PROTOCOL {
            return Err(NodeInfoError::Protocol(protocol));
        }
        let grpc = text(GRPC)?;
        if !is_host_and_port(grpc) {
            return Err(NodeInfoError::Bad(GRPC));
        }
        let is_unwritable = is_on(UNWRITABLE).unwrap_or(false);
        Ok(Self {
            grpc: grpc.to_owned(),
            region: text(REGION)?.parse().map_err(|_| NodeInfoError::Bad(REGION))?,
            shared_store: pairs.get(STORE).map(|id| id.parse().map_err(|_| NodeInfoError::Bad(STORE))).transpose()?,
            version: text(VERSION)?.to_owned(),
            protocol,
            draining: is_on(DRAINING)? && !is_unwritable,
            unwritable: is_on(DRAINING)? && is_unwritable,
            left: is_on(LEFT)?,
            extras: extras(&pairs),
        })
    }
}

/// The reasons that a node has to own no names.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Standing {
    pub draining: bool,
    pub unwritable: bool,
}

impl Standing {
    /// Encodes it as key-value pairs. Gossip may deliver the first without the second, and in this order a node that
    /// cannot write never looks as if it drained.
    pub fn to_pairs(self) -> [(&'static str, &'static str); 2] {
        let declines = (DRAINING, flag(self.draining || self.unwritable));
        let reason = (UNWRITABLE, flag(self.unwritable && !self.draining));
        if self.unwritable { [reason, declines] } else { [declines, reason] }
    }
}

/// Load of a node, for choosing between nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Load {
    /// Number of sessions, or whatever else the node counts as load. It is only compared.
    pub load: u64,
    /// Bytes stored.
    pub storage_used: u64,
    /// Most bytes that the node may store.
    pub storage_max: u64,
}

impl Load {
    /// Encodes the load as a key-value pair for gossip.
    #[must_use]
    pub fn to_pair(self) -> (&'static str, String) {
        (LOAD, format!("{} {} {}", self.load, self.storage_used, self.storage_max))
    }

    /// Decodes the load that another node published. Returns `None` if it is missing or malformed.
    #[must_use]
    pub fn from_pairs<'a>(mut pairs: impl Iterator<Item = (&'a str, &'a str)>) -> Option<Self> {
        let (_, text) = pairs.find(|(key, _)| *key == LOAD)?;
        let mut numbers = text.split(' ').map(str::parse);
        let mut next = || numbers.next()?.ok();
        Some(Self { load: next()?, storage_used: next()?, storage_max: next()? })
    }
}

/// Whether an extra key and its value are valid.
#[must_use]
pub fn is_fit_to_publish(key: &str, value: &str) -> bool {
    let plain = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'_' | b'-');
    !key.is_empty() && key.len() <= 32 && key.bytes().all(plain) && value.len() <= MAX_EXTRA_BYTES
}

pub(super) fn flag(on: bool) -> &'static str {
    if on { "1" } else { "0" }
}

fn extras(pairs: &BTreeMap<&str, &str>) -> BTreeMap<String, String> {
    let further = pairs.iter().filter_map(|(key, value)| Some((key.strip_prefix(EXTRA_PREFIX)?, *value)));
    let fit = further.filter(|(key, value)| is_fit_to_publish(key, value));
    fit.take(MAX_EXTRAS).map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
}

fn is_host_and_port(text: &str) -> bool {
    let Some((host, port)) = text.rsplit_once(':') else { return false };
    let bare = host.strip_prefix('[').and_then(|h| h.strip_suffix(']'));
    let host_fits = match bare {
        Some(v6) => v6.parse::<std::net::Ipv6Addr>().is_ok(),
        None => !host.is_empty() && host.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'_' | b'-')),
    };
    host_fits && port.parse::<u16>().is_ok_and(|port| port != 0)
}

/// Returns `host:port`, with an IPv6 address in brackets.
#[must_use]
pub fn with_port(host: &str, port: u16) -> String {
    if host.contains(':') && !host.starts_with('[') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::btree_map;
    use proptest::prelude::*;

    fn info() -> NodeInfo {
        NodeInfo {
            grpc: "relay-1.internal:7443".into(),
            region: "eu-west".parse().unwrap(),
            shared_store: Some("pg-1".parse().unwrap()),
            version: "0.6.0".into(),
            protocol: PROTOCOL,
            draining: true,
            unwritable: false,
            left: false,
            extras: [("p2p.peer".to_owned(), "12D3".to_owned())].into(),
        }
    }

    #[test]
    fn a_part_of_the_metadata_never_hides_a_shared_store() {
        let pairs = info().to_pairs();
        for info in (0..=pairs.len()).filter_map(|arrived| read(&pairs[..arrived]).ok()) {
            assert!(info.shared_store.is_some());
        }
    }

    fn read(pairs: &[(String, String)]) -> Result<NodeInfo, NodeInfoError> {
        NodeInfo::from_pairs(pairs.iter().map(|(k, v)| (k.as_str(), v.as_str())))
    }

    #[test]
    fn published_metadata_is_read() {
        assert_eq!(read(&info().to_pairs()), Ok(info()));
        let load = Load { load: 1, storage_used: 2, storage_max: u64::MAX };
        let (key, value) = load.to_pair();
        assert_eq!(Load::from_pairs([(key, value.as_str())].into_iter()), Some(load));
    }

    #[test]
    fn a_node_that_cannot_write_is_told_from_one_that_drains() {
        for (draining, unwritable) in [(false, false), (true, false), (false, true), (true, true)] {
            let mut pairs = info().to_pairs();
            pairs.extend(Standing { draining, unwritable }.to_pairs().map(|(key, value)| (key.into(), value.into())));
            let now = read(&pairs).unwrap();
            assert_eq!((now.draining, now.unwritable), (draining, unwritable && !draining));
            assert_eq!(read(&now.to_pairs()).as_ref(), Ok(&now));
        }
    }

    #[test]
    fn a_port_on_all_addresses_is_reached_where_gossip_is() {
        let reached = |grpc: &str| {
            let mut info = NodeInfo { grpc: grpc.into(), ..info() };
            info.reached_at("10.0.0.1".parse().unwrap());
            info.grpc
        };
        assert_eq!(reached("0.0.0.0:7443"), "10.0.0.1:7443");
        assert_eq!(reached("[::]:7443"), "10.0.0.1:7443");
        assert_eq!(reached("127.0.0.1:7443"), "127.0.0.1:7443");
        assert_eq!(reached("relay-1:7443"), "relay-1:7443");
    }

    #[test]
    fn an_ipv6_host_has_brackets_before_its_port() {
        let addresses = ["relay-1", "10.0.0.1", "fd00::1", "[fd00::1]"].map(|host| with_port(host, 7));
        assert_eq!(addresses, ["relay-1:7", "10.0.0.1:7", "[fd00::1]:7", "[fd00::1]:7"]);
    }

    #[test]
    fn a_malformed_value_is_named() {
        let with = |key: &str, value: &str| {
            let mut pairs = info().to_pairs();
            pairs.retain(|(k, _)| k != key);
            pairs.push((key.to_owned(), value.to_owned()));
            read(&pairs)
        };
        assert_eq!(read(&[]), Err(NodeInfoError::Unknown));
        assert!(matches!(with("version", "0.5.0"), Err(NodeInfoError::Outdated(_))));
        assert_eq!(with("protocol", "99"), Err(NodeInfoError::Protocol(99)));
        assert_eq!(with("protocol", "new"), Err(NodeInfoError::Bad("protocol")));
        assert_eq!(with("region", "two words"), Err(NodeInfoError::Bad("region")));
        assert_eq!(with("version", ""), Err(NodeInfoError::Bad("version")));
        for bad in ["", "relay", "relay:", ":1", "relay:0", "relay:70000", "a/b:1", "[::g]:1", "::1:1"] {
            assert_eq!(with("grpc", bad), Err(NodeInfoError::Bad("grpc")), "{bad:?}");
        }
        assert!(with("grpc", "[::1]:1").is_ok());
        assert_eq!(with("of-a-later-release", "x"), Ok(info()));
    }

    #[test]
    fn metadata_that_has_arrived_in_part_is_incomplete_and_not_malformed() {
        let info = NodeInfo { extras: BTreeMap::new(), ..info() };
        let pairs = info.to_pairs();
        for known in 1..pairs.len() {
            assert!(matches!(read(&pairs[..known]), Err(NodeInfoError::Missing(_))), "{known} of {pairs:?}");
        }
        assert_eq!(read(&pairs), Ok(info));
    }

    #[test]
    fn extra_keys_of_others_are_bounded() {
        let mut pairs = info().to_pairs();
        pairs.extend((0..100).map(|n| (format!("x.{n:03}"), "v".to_owned())));
        pairs.push(("x.000".to_owned(), "v".repeat(MAX_EXTRA_BYTES + 1)));
        let extras = read(&pairs).unwrap().extras;
        assert_eq!(extras.len(), MAX_EXTRAS);
        assert!(!extras.contains_key("000"));
    }

    proptest! {
        #[test]
        fn arbitrary_metadata_never_panics(
            pairs in btree_map(any::<String>(), any::<String>(), 0..8),
            known in btree_map(any::<u8>(), any::<String>(), 0..8),
        ) {
            let names = [GRPC, REGION, VERSION, PROTOCOL_KEY, LOAD, DRAINING, LEFT, "x.a", "x."];
            let mut all = info().to_pairs();
            all.extend(pairs);
            all.extend(known.into_iter().map(|(n, v)| (names[usize::from(n) % names.len()].to_owned(), v)));
            if let Ok(info) = read(&all) {
                prop_assert_eq!(read(&info.to_pairs()), Ok(info));
            }
            let _any = Load::from_pairs(all.iter().map(|(k, v)| (k.as_str(), v.as_str())));
        }
    }
}
