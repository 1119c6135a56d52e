//! Definitions of the settings of admission by tokens.

use super::kinds::{TIB, bytes, count, per_minute};
use crate::kind::Kind;
use crate::setting::Setting;

settings! {
    AUTH;

    AUTH_SECRET = Setting::new(
        "RELAY_AUTH_SECRET",
        Kind::SigningSecret,
        "Secret with which your server signs admission tokens (HS256, HS384 or HS512). Without a secret, an issuer \
         or a JWK Set, everybody is admitted",
    );
    AUTH_SECRET_FILE = Setting::new(
        "RELAY_AUTH_SECRET_FILE",
        Kind::Path,
        "File with the secret that signs admission tokens",
    );
    AUTH_SECONDARY_SECRET = Setting::new(
        "RELAY_AUTH_SECONDARY_SECRET",
        Kind::SigningSecret,
        "Second signing secret to accept during a rotation",
    );
    AUTH_SECONDARY_SECRET_FILE = Setting::new(
        "RELAY_AUTH_SECONDARY_SECRET_FILE",
        Kind::Path,
        "File with the second signing secret. The file may be empty",
    );
    AUTH_JWKS = Setting::new(
        "RELAY_AUTH_JWKS",
        Kind::PathOrUrl,
        "JWK Set with the public keys of the first issuer, in place of OpenID discovery",
    );
    AUTH_AUDIENCE = Setting::new(
        "RELAY_AUTH_AUDIENCE",
        Kind::Texts,
        "Audiences (aud), of which a token must have one; required with public keys",
    );
    AUTH_AUDIENCE_CLAIM = Setting::new(
        "RELAY_AUTH_AUDIENCE_CLAIM",
        Kind::Texts,
        "Claims to compare with the audiences if a token has no aud, such as client_id or azp",
    );
    AUTH_ISSUER = Setting::new(
        "RELAY_AUTH_ISSUER",
        Kind::Texts,
        "Issuers (iss) whose tokens are admitted, such as the URLs of OpenID providers. Add new ones at the end",
    );
    AUTH_DISCOVERY = Setting::new(
        "RELAY_AUTH_DISCOVERY",
        Kind::Boolean,
        "Find the keys of each issuer by OpenID discovery. This is on by default, except with a secret and one issuer",
    );
    AUTH_HTTP_NETWORKS = Setting::new(
        "RELAY_AUTH_HTTP_NETWORKS",
        Kind::Networks,
        "Trusted networks from which keys may be fetched without TLS, in addition to loopback",
    );
    AUTH_SERVICES = Setting::new(
        "RELAY_AUTH_SERVICES",
        Kind::TokenServices,
        "Services whose clients need a token, if there is a key. Without a key, a node serves a store or a cluster \
         that has required tokens only if this is none",
    )
    .or("all");
    SUBJECT_MAX_CONNECTIONS = Setting::new(
        "RELAY_SUBJECT_MAX_CONNECTIONS",
        count(1, 10_000_000),
        "Maximum open WebSockets per user (the token's subject). The same limit applies to libp2p connections",
    )
    .or("100");
    SUBJECT_RATE_LIMIT = Setting::new(
        "RELAY_SUBJECT_RATE_LIMIT",
        per_minute(100_000_000),
        "Rate limit per user for HTTP requests, new connections and token renewals",
    )
    .or("600");
    SUBJECT_MESSAGE_RATE_LIMIT = Setting::new(
        "RELAY_SUBJECT_MESSAGE_RATE_LIMIT",
        per_minute(100_000_000),
        "Rate limit per user for messages to mailboxes and vaults, counting each copy for a group. If you set only \
         RELAY_SUBJECT_RATE_LIMIT, its value applies here too",
    )
    .or("12000");
    SUBJECT_MAX_STORAGE_BYTES = Setting::new(
        "RELAY_SUBJECT_MAX_STORAGE_BYTES",
        bytes(0, 1024 * TIB),
        "Maximum size of the blobs and attachments that one user has sent and that still wait in a store, or 0 for no \
         limit",
    )
    .or("0");
}
