//! Definitions of the settings of the node as a member of its cluster.

use super::kinds::seconds;
use crate::kind::Kind;
use crate::setting::Setting;

settings! {
    CLUSTER;

    NODE_ID = Setting::new(
        "RELAY_NODE_ID",
        Kind::Name,
        "Name of this node, unique in its cluster. By default, one is generated and saved in the data directory",
    );
    CLUSTER_ID = Setting::new("RELAY_CLUSTER_ID", Kind::Name, "Name of the cluster that this node joins")
        .or("waystation");
    CLUSTER_SEEDS = Setting::new(
        "RELAY_CLUSTER_SEEDS",
        Kind::Seeds,
        "Gossip addresses of nodes to join. If unset, the node starts its own cluster",
    );
    JOIN_TIMEOUT_SECS = Setting::new(
        "RELAY_JOIN_TIMEOUT_SECS",
        seconds(0, 3_600),
        "How long a starting node and its clients wait for its seeds, and again for the listed regions",
    )
    .or("15");
    CLUSTER_SECRET = Setting::new(
        "RELAY_CLUSTER_SECRET",
        Kind::Secret,
        "Shared secret with which the nodes of a cluster authenticate each other. Without it, the node has no \
         seeds, and lets no other join",
    );
    CLUSTER_SECRET_FILE = Setting::new("RELAY_CLUSTER_SECRET_FILE", Kind::Path, "File with the cluster secret");
    CLUSTER_SECONDARY_SECRET = Setting::new(
        "RELAY_CLUSTER_SECONDARY_SECRET",
        Kind::Secret,
        "Second cluster secret to accept while you rotate the secret node by node",
    );
    CLUSTER_SECONDARY_SECRET_FILE = Setting::new(
        "RELAY_CLUSTER_SECONDARY_SECRET_FILE",
        Kind::Path,
        "File with the second cluster secret. The file may be empty",
    );
    REGION = Setting::new("RELAY_REGION", Kind::Name, "Region of the cluster").or("default");
    GRPC_ADDR = Setting::new(
        "RELAY_GRPC_ADDR",
        Kind::Address,
        "Address to listen on for other nodes (gRPC over TCP)",
    )
    .or("127.0.0.1:7400");
    GOSSIP_ADDR = Setting::new(
        "RELAY_GOSSIP_ADDR",
        Kind::Address,
        "Address to listen on for gossip with other nodes (UDP)",
    )
    .or("127.0.0.1:7401");
}

settings! {
    PUBLIC_ADDRESSES;

    PUBLIC_URL = Setting::new(
        "RELAY_PUBLIC_URL",
        Kind::ClientUrl,
        "URL at which clients reach this cluster. Federated clusters may pass it on to their own clients",
    );
    ADVERTISE_HOST = Setting::new(
        "RELAY_ADVERTISE_HOST",
        Kind::Host,
        "Host at which other nodes reach this node. Defaults to the listen address or, if that is a wildcard, to the \
         local address that routes to RELAY_CLUSTER_SEEDS",
    );
}
