//! Definitions of the settings of the federation with other clusters.

use super::kinds::{choice, seconds};
use crate::kind::Kind;
use crate::setting::{Alias, Setting};

settings! {
    FEDERATION;

    FEDERATION_ENABLED = Setting::new(
        "RELAY_FEDERATION_ENABLED",
        Kind::Boolean,
        "Whether this cluster federates with others",
    )
    .or("false");
    FEDERATION_PEERS = Setting::new(
        "RELAY_FEDERATION_PEERS",
        Kind::Peers,
        "URLs of the federated clusters, each leading to a federation port or a client port. The list may include this \
         cluster",
    );
    FEDERATION_CALLERS = Setting::new(
        "RELAY_FEDERATION_CALLERS",
        Kind::Texts,
        "Callers to serve although RELAY_FEDERATION_PEERS lacks their cluster: names or keys of certificates, regions \
         if you use no certificates, or * for all",
    );
    FEDERATION_ADDR = Setting::new(
        "RELAY_FEDERATION_ADDR",
        Kind::Address,
        "Address to listen on for federated clusters",
    )
    .or("127.0.0.1:7402")
    .aliases(&[Alias::whole("RELAY_FEDERATION_MTLS_ADDR")]);
    FEDERATION_CATCH_UP = Setting::new(
        "RELAY_FEDERATION_CATCH_UP",
        Kind::Boolean,
        "Whether a starting node catches up with the listed regions before it serves",
    )
    .or("true");
    FEDERATION_WEBSOCKET = Setting::new(
        "RELAY_FEDERATION_WEBSOCKET",
        Kind::Boolean,
        "Whether the client port accepts authenticated clusters at /federation. By default, it does if \
         RELAY_FEDERATION_PEERS lists a client port",
    );
    FEDERATION_TLS_CERT = Setting::new(
        "RELAY_FEDERATION_TLS_CERT",
        Kind::Path,
        "PEM file with the certificate that this node presents to other clusters. Except on loopback, federation \
         requires certificates or a secret",
    );
    FEDERATION_TLS_KEY =
        Setting::new("RELAY_FEDERATION_TLS_KEY", Kind::Path, "Private key of the federation certificate, in PEM");
    FEDERATION_TLS_CA = Setting::new(
        "RELAY_FEDERATION_TLS_CA",
        Kind::Path,
        "PEM file with the CAs that issue the certificates of other clusters",
    );
    FEDERATION_PINS = Setting::new(
        "RELAY_FEDERATION_PINS",
        Kind::Pins,
        "Public keys to pin for nodes of other clusters, each given as its SHA-256 hash",
    );
    FEDERATION_SECRET = Setting::new(
        "RELAY_FEDERATION_SECRET",
        Kind::Secret,
        "Shared secret by which clusters authenticate each other, instead of certificates",
    );
    FEDERATION_SECRET_FILE =
        Setting::new("RELAY_FEDERATION_SECRET_FILE", Kind::Path, "File with the federation secret");
    FEDERATION_SECONDARY_SECRET = Setting::new(
        "RELAY_FEDERATION_SECONDARY_SECRET",
        Kind::Secret,
        "Second federation secret to accept while you rotate the secret cluster by cluster",
    );
    FEDERATION_SECONDARY_SECRET_FILE = Setting::new(
        "RELAY_FEDERATION_SECONDARY_SECRET_FILE",
        Kind::Path,
        "File with the second federation secret. The file may be empty",
    );
    FEDERATION_OPERATOR_SECRET = Setting::new(
        "RELAY_FEDERATION_OPERATOR_SECRET",
        Kind::Secret,
        "Secret of your own regions, by which they accept each other's releases of names",
    );
    FEDERATION_OPERATOR_SECRET_FILE =
        Setting::new("RELAY_FEDERATION_OPERATOR_SECRET_FILE", Kind::Path, "File with the operator secret");
    FEDERATION_INSECURE = Setting::new(
        "RELAY_FEDERATION_INSECURE",
        choice(&["true", "false"]),
        "Whether to allow federation without authentication on any address. Anyone who reaches the port can then read \
         and delete blobs",
    )
    .or("false");
    FEDERATION_RELAY_ID = Setting::new(
        "RELAY_FEDERATION_RELAY_ID",
        Kind::Name,
        "Name by which other clusters know this node. By default, it comes from the certificate, or is generated and \
         saved in the data directory",
    );
    FEDERATION_PEER_TIMEOUT = Setting::new(
        "RELAY_FEDERATION_PEER_TIMEOUT",
        seconds(1, 3600),
        "How long to wait for a federated cluster's first response, and how long its link may stay silent",
    )
    .or("8");
    FEDERATION_CAPACITY_INTERVAL = Setting::new(
        "RELAY_FEDERATION_CAPACITY_INTERVAL",
        seconds(1, 86_400),
        "How often this node reports its storage usage to federated clusters",
    )
    .or("60");
    FEDERATION_OFFLOAD_THRESHOLD = Setting::new(
        "RELAY_FEDERATION_OFFLOAD_THRESHOLD",
        Kind::Ratio,
        "Share of RELAY_MAX_STORAGE_BYTES above which this node moves its oldest blobs to emptier nodes, or else to \
         federated clusters",
    )
    .or("0.80");
    FEDERATION_OFFLOAD_REFUSE = Setting::new(
        "RELAY_FEDERATION_OFFLOAD_REFUSE",
        Kind::Ratio,
        "Share of RELAY_MAX_STORAGE_BYTES above which this node refuses blobs from federated clusters. Must be higher \
         than the offload threshold",
    )
    .or("0.95");
}
