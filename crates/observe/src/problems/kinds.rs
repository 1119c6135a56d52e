//! The table of all kinds of problems. A new kind is an entry here: the admin port, gossip and the metric take their
//! names and advice from it.
//!
//! An operator reads advice at any node, so a command in it must do no harm there: it only reads, or it specifies what it
//! changes by a word in capitals. A test of `cli/admin/` checks that.

use std::time::Duration;

/// Time for which a cause must last that restarts and reconnects bring about too.
const SETTLING: Duration = Duration::from_secs(5);

/// Time after the last refusal for which it is listed. Refused nodes try again at least every five seconds.
const REFUSAL_MEMORY: Duration = Duration::from_secs(30);

/// How problems of a kind are listed.
#[derive(Debug, Clone, Copy)]
pub(super) struct Rules {
    /// How long the cause must last before it is listed.
    pub after: Duration,
    /// For causes that are events: how long the problem outlasts the last one. It is listed once they have gone on for
    /// `after`, so a single event is not.
    pub outlasts: Option<Duration>,
    /// Whether the node logs a warning when the problem is listed, because its cause logs none.
    pub warns: bool,
}

const AT_ONCE: Rules = Rules { after: Duration::ZERO, outlasts: None, warns: false };
const LASTING: Rules = Rules { after: SETTLING, ..AT_ONCE };
const REPEATED: Rules = Rules { outlasts: Some(REFUSAL_MEMORY), ..LASTING };

impl Rules {
    const fn with_warning(self) -> Self {
        Self { warns: true, ..self }
    }
}

macro_rules! kinds {
    ($($(#[$about:meta])* $kind:ident = $name:literal, $rules:expr, $advice:literal;)+) => {
        /// A kind of problem. Lists have them in this order.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Kind {
            $($(#[$about])* $kind,)+
        }

        impl Kind {
            /// All kinds.
            pub const ALL: &[Self] = &[$(Self::$kind,)+];

            /// The name in the metric, in gossip and on the admin port. It never changes.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$kind => $name,)+
                }
            }

            /// What an operator can do about it.
            #[must_use]
            pub fn advice(self) -> &'static str {
                match self {
                    $(Self::$kind => $advice,)+
                }
            }

            pub(super) fn rules(self) -> Rules {
                match self {
                    $(Self::$kind => $rules,)+
                }
            }
        }
    };
}

kinds! {
    /// Writes to the data directory fail or hang.
    DiskFailing = "disk_failing", AT_ONCE,
        "Free some space on the disk, or repair it. The node retries automatically.";
    /// Less than the reserve is free.
    DiskFull = "disk_full", AT_ONCE,
        "Enlarge the disk, delete old backups on it, or lower RELAY_DISK_RESERVE_BYTES.";
    /// PostgreSQL cannot be used.
    DatabaseAway = "database_away", AT_ONCE,
        "Check that the database runs, has a primary and is reachable. The node reconnects automatically.";
    /// Another host of the URL accepts writes to a copy of the store.
    DatabaseSplit = "database_split", AT_ONCE.with_warning(),
        "Stop the second server. Then make it a standby of the primary in use, or remove it from RELAY_POSTGRES_URL.";
    /// A node that is not in the cluster uses the store. The subject is its id.
    DatabaseShared = "database_shared", AT_ONCE.with_warning(),
        "If the other node belongs to this cluster, check RELAY_CLUSTER_SEEDS and the network. If not, stop it before \
         it deletes blobs, and give it its own RELAY_CLUSTER_ID and database.";
    /// Work for clients keeps failing, and no other problem says why. The subject is the kind of work.
    ServiceFailing = "service_failing", AT_ONCE.with_warning(),
        "Fix the cause of the error shown here. Earlier errors are in the node's log. The problem clears once the \
         operation succeeds again.";
    /// Clients keep bringing more work than the node can finish.
    Overloaded = "overloaded", Rules { outlasts: Some(REFUSAL_MEMORY), ..AT_ONCE }.with_warning(),
        "Give the node more CPU time or a faster store, or add nodes. If a few clients cause the load, lower \
         RELAY_RATE_LIMIT or RELAY_ADDRESS_RATE_LIMIT, which needs no restart. See docs/incidents.md.";
    /// The blobs are near their quota.
    StorageFull = "storage_full", AT_ONCE,
        "See who fills the store with `waystation admin senders`. Raise RELAY_MAX_STORAGE_BYTES if the disk has room, \
         which needs no restart. With federation, you can move blobs to another cluster with `waystation admin \
         --addr ADDRESS offload`, where ADDRESS is the admin port of the node that reports this.";
    /// Clients have reached a limit that they share. The subject is its setting.
    LimitReached = "limit_reached", Rules { outlasts: Some(REFUSAL_MEMORY), ..AT_ONCE },
        "Look for a client that takes too much, with `waystation admin senders` and in the node's log. If there is \
         none, raise the limit or add nodes. See docs/incidents.md.";
    /// Deleted contents could not be removed from the files.
    CompactionFailed = "compaction_failed", AT_ONCE.with_warning(),
        "Deleted contents stay in the node's files meanwhile. Free some space on the disk, or repair it. The node \
         retries every half hour.";
    /// A node has come back without its data. The subject is its id.
    DataLost = "data_lost", AT_ONCE,
        "If the node's volume was not mounted, restart it with its original data directory. Otherwise restore its \
         backup, or accept the loss with `waystation admin dismiss NODE`, where NODE is its id.";
    /// A node has found damaged files in its store. The subject is its id.
    DataDamaged = "data_damaged", AT_ONCE,
        "Check the node's disk, and make sure that no cleanup job truncates or deletes files in its data directory. \
         Then restore its backup, or accept the loss with `waystation admin dismiss NODE`, where NODE is its id.";
    /// A node has died, or was [drained](super::drained) with blobs. The subject is its id.
    NodeLost = "node_lost", LASTING,
        "Start it again with its data directory, or restore its backup. If it is gone for good, run `waystation \
         admin dismiss NODE` with its id.";
    /// A region holds blobs of this cluster, and this node does not list it. The subject is its URL.
    RegionLost = "region_lost", LASTING.with_warning(),
        "Enable federation, and list that region in RELAY_FEDERATION_PEERS on all nodes. If it is gone for good, run \
         `waystation admin dismiss URL` with its URL.";
    /// The seeds lead to other addresses, and no node answers there.
    NodeAlone = "node_alone", LASTING,
        "Check that the other nodes are running, and that the firewall allows UDP to their RELAY_GOSSIP_ADDR. Then \
         check RELAY_CLUSTER_SEEDS, and that all nodes have the same RELAY_CLUSTER_ID and cluster secret.";
    /// Gossip of another node is refused. The subject is the reason.
    NodeRefused = "node_refused", REPEATED,
        "If the sender belongs to this cluster, give it the same RELAY_CLUSTER_ID and cluster secret. If it belongs \
         to another, keep the secrets apart, and check that its RELAY_CLUSTER_SEEDS do not lead here.";
    /// The metadata of a live node cannot be used. The subject is its id.
    NodeIncompatible = "node_incompatible", AT_ONCE,
        "Finish the upgrade or roll it back, so that all nodes run compatible releases. See docs/upgrades.md.";
    /// There is no link to a live node. The subject is its id.
    LinkDown = "link_down", LASTING,
        "Allow TCP to the other node's RELAY_GRPC_ADDR, and check that its RELAY_ADVERTISE_HOST is reachable.";
    /// The store is new or has lost data, and cannot catch up with the key bindings of the cluster.
    BindingsUnknown = "bindings_unknown", LASTING.with_warning(),
        "Start the other nodes and make sure that this node can reach them, so that it can copy their key bindings. If \
         no other node has the cluster's data, start this node once without RELAY_CLUSTER_SEEDS.";
    /// The clock differs from those of most other nodes, or from that of the federated cluster in the subject.
    ClockWrong = "clock_wrong", AT_ONCE,
        "Check time synchronisation (NTP) on all nodes of all regions. Once the clocks agree, the problem clears \
         within seconds between regions, and otherwise at the next cleanup of expired data.";
    /// Another node announces a libp2p address of this one with another peer id.
    PeerIdsDiffer = "peer_ids_differ", LASTING.with_warning(),
        "Give all nodes the same RELAY_P2P_KEY, or give each node its own address in RELAY_P2P_EXTERNAL_ADDRS and \
         RELAY_TLS_PUBLIC_ADDR. If you do not use libp2p, set RELAY_P2P_ENABLED=false.";
    /// The operator has set up TURN, and the server has no public address.
    TurnUnavailable = "turn_unavailable", AT_ONCE,
        "Set RELAY_TURN_PUBLIC_IP to the address at which peers reach the node, or to a name that resolves to it. If \
         another program serves TURN, set RELAY_TURN_EXTERNAL=true. See docs/turn.md.";
    /// There is no link to a federated cluster. The subject is its URL.
    FederationDown = "federation_down", LASTING,
        "Check that the other cluster is running, that the URL reaches its RELAY_FEDERATION_ADDR or its client port, \
         and that both sides have the same secret or accept each other's certificates.";
    /// Nodes of another cluster are refused. The subject is the reason.
    FederationRefused = "federation_refused", REPEATED,
        "If you want to federate with that cluster, check that both sides have the same RELAY_FEDERATION_SECRET, or \
         that its certificates are valid and match RELAY_FEDERATION_PINS. It must also answer at a URL in \
         RELAY_FEDERATION_PEERS, or be in RELAY_FEDERATION_CALLERS.";
    /// A federated cluster has a link to one that this node does not list. The subject is the identity of that one.
    FederationLinkMissing = "federation_link_missing", LASTING.with_warning(),
        "Clusters do not forward for each other, so list all regions in RELAY_FEDERATION_PEERS on all nodes. The same \
         list works everywhere.";
    /// A federated cluster binds names to other keys than this one. The subject is its URL.
    FederationConflict = "federation_conflict", LASTING.with_warning(),
        "Each cluster keeps its own keys, so the owners of these names are reached in their own regions only. Run \
         `waystation admin peers conflicts` to list the names. Then decide which region gives each one up, and use \
         the admin command `release` only there.";
    /// A certificate expires within a week, or has expired. The subject is its port.
    CertificateExpires = "certificate_expires", AT_ONCE.with_warning(),
        "Renew the certificate and replace its files. The node loads them without a restart.";
    /// The last order of a certificate by ACME has failed. The subject is the name.
    CertificateOrderFailed = "certificate_order_failed", AT_ONCE,
        "Check that the domain resolves to this cluster, and that its port 443 reaches the TLS port. Port 80 works \
         instead only if it reaches RELAY_LISTEN_ADDR, which is port 8080 by default. The cluster retries \
         automatically. To retry now, run `waystation admin certificates --renew NAME`.";
    /// Changed files of a certificate or secret cannot be used. The subject is the path of one.
    FilesInvalid = "files_invalid", AT_ONCE,
        "Fix the files. Until then, the node keeps its previous certificates and database URL, but of a secret or a \
         list it uses only what is valid in the file now. It will not restart with these files.";
    /// Another node admits other clients than this one. The subject is its id.
    AdmissionDiffers = "admission_differs", LASTING.with_warning(),
        "Give all nodes the same RELAY_AUTH_ settings. If you are rolling out a change, the problem clears when the \
         last node has it.";
    /// A JWK Set cannot be fetched. The subject is its issuer, or empty for `RELAY_AUTH_JWKS`.
    AuthKeysUnavailable = "auth_keys_unavailable", AT_ONCE.with_warning(),
        "Check the URL in RELAY_AUTH_ISSUER or RELAY_AUTH_JWKS, and that the node can reach it. A provider without \
         OpenID discovery needs RELAY_AUTH_JWKS. Meanwhile, the node uses the last keys that its cluster has fetched.";
}

impl Kind {
    /// The kind of this name; `None` if only a later release knows it.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|kind| kind.name() == name)
    }

    /// Whether the node logs a warning when a problem of this kind is listed.
    #[must_use]
    pub fn warns(self) -> bool {
        self.rules().warns
    }
}
