//! Vaults and agents (DCP).

mod abuse; // attacks that the original relay allowed
mod agents; // agents on WebSockets
mod agents_http; // agents over HTTP, and rules of all routes
mod at_most_once; // a vault is not asked twice to sign or write
mod limits; // rates, sizes, quotas and time-outs
mod pairing; // invites, claims, phones and push tokens
mod push_tls; // push calls over TLS
mod responses; // a response finds its agent from anywhere, and has no proof
mod session_mode; // vaults and agents without signatures
mod stops; // an orderly stop fails no request
mod vaults; // vaults on WebSockets
mod vaults_http; // vaults that poll
