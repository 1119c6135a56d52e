//! Definitions of the settings of admission by tokens.

use super::kinds::{TIB, bytes, count, per_minute};
use crate::config::kind::Kind;
use crate::config::setting::Setting;

settings! {
    AUTH;

    AUTH_SECRET = Setting::new(
        "RELAY_AUTH_SECRET",
        Kind::SigningSecret,
        "Secret with which your server signs admission tokens (HS256). If neither this nor RELAY_AUTH_JWKS is set, \
         everybody is admitted",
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
        "JWK Set with the public keys that sign tokens, such as the jwks_uri of an OpenID provider",
    );
    AUTH_AUDIENCE = Setting::new(
        "RELAY_AUTH_AUDIENCE",
        Kind::Text,
        "Audience (aud) that a token must have; required with RELAY_AUTH_JWKS",
    );
    AUTH_ISSUER = Setting::new("RELAY_AUTH_ISSUER", Kind::Text, "Issuer (iss) that a token must have");
    AUTH_SERVICES = Setting::new(
        "RELAY_AUTH_SERVICES",
        Kind::TokenServices,
        "Services whose clients need a token, if a secret or a JWK Set is given",
    )
    .or("vault,mailbox");
    SUBJECT_MAX_CONNECTIONS = Setting::new(
        "RELAY_SUBJECT_MAX_CONNECTIONS",
        count(1, 10_000_000),
        "Maximum open WebSockets per user, as identified by the token's subject (sub)",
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
        "Maximum size of the blobs that one user has sent and that still wait in a store, or 0 for no limit",
    )
    .or("0");
}
