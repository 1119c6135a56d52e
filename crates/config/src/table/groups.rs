//! Groups the settings by service, for the manual.

use super::{
    Setting, admin, auth, cluster, federation, gif, gossip, kubernetes, limits, mailbox, memory, node, observe, p2p,
    postgres, tls, turn, vault, web_push,
};

/// Settings that the manual lists under one heading.
pub(super) struct Group {
    pub heading: &'static str,
    parts: &'static [&'static [&'static Setting]],
}

impl Group {
    pub fn settings(&self) -> impl Iterator<Item = &'static Setting> {
        self.parts.iter().flat_map(|part| part.iter().copied())
    }
}

/// All groups. Each part of the table is in exactly one.
pub(super) static GROUPS: &[Group] = &[
    Group { heading: "Node", parts: &[node::NODE, memory::MEMORY, node::OUTBOUND] },
    Group { heading: "TLS", parts: &[tls::TLS] },
    Group { heading: "Client connections", parts: &[limits::LIMITS] },
    Group { heading: "Admission", parts: &[auth::AUTH] },
    Group { heading: "Vaults", parts: &[vault::VAULT] },
    Group { heading: "Mailboxes", parts: &[mailbox::MAILBOX, mailbox::NOISE] },
    Group { heading: "Web Push", parts: &[web_push::WEB_PUSH] },
    Group { heading: "libp2p", parts: &[p2p::P2P, gossip::GOSSIP, gif::GIF] },
    Group { heading: "TURN", parts: &[turn::TURN] },
    Group { heading: "Storage", parts: &[node::ROCKSDB, postgres::POSTGRES] },
    Group { heading: "Cluster", parts: &[cluster::CLUSTER, cluster::PUBLIC_ADDRESSES, kubernetes::KUBERNETES] },
    Group { heading: "Federation", parts: &[federation::FEDERATION] },
    Group { heading: "Admin port", parts: &[admin::ADMIN] },
    Group { heading: "Logs, metrics and traces", parts: &[observe::LOGS, observe::METRICS, observe::TRACES] },
];
