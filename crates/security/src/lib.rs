//! Admission, rate limits, authentication, and the keys, certificates and secrets that they use.
//!
//! | module | content |
//! |---|---|
//! | [`admission`], [`limiter`], [`quota`] | limits on connections, on rates, and on what a client holds |
//! | [`subject`], [`blocklist`], [`address_range`] | the users and networks that are limited or blocked |
//! | [`subject_limits`] | the limits that a token sets for its user |
//! | [`address_digests`] | what is stored and shown in place of a client's address |
//! | [`proxies`], [`proxy_protocol`] | the address of a client behind a proxy |
//! | [`jwk`], [`jwk_set`], [`signer`] | the public keys that verify tokens, and which key has signed one |
//! | [`cluster_secret`], [`seal`], [`tls`] | the secret of a cluster, and the encryption of stored secrets and of links |
//! | [`federation_tls`], [`relay_certificate`] | mutual TLS between clusters |
//! | [`pem`], [`certificate`], [`server_certificate`], [`reload`] | the certificates of ports, and rereading their files |
//! | [`peer_key`], [`turn_password`], [`web_push`] | the keys of libp2p, TURN and Web Push |

pub mod address_digests;
pub mod address_range;
pub mod admission;
pub mod blocklist;
pub mod certificate;
pub mod cluster_secret;
pub mod federation_tls;
pub mod jwk;
pub mod jwk_set;
pub mod limiter;
pub mod peer_key;
pub mod pem;
pub mod proxies;
pub mod proxy_protocol;
pub mod quota;
pub mod relay_certificate;
pub mod reload;
pub mod seal;
pub mod server_certificate;
pub mod signer;
pub mod subject;
pub mod subject_limits;
pub mod tls;
pub mod turn_password;
pub mod web_push;
