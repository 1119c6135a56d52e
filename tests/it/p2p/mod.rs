//! libp2p peers.

mod advice; // what the operator is told of settings that fail peers
mod circuits; // circuits through one node and through two
mod directory; // names of peers
mod federation; // circuits between clusters
mod gif; // GIF search
mod gossip; // gossipsub
mod gossip_topics; // topics by pattern, floodsub, and warnings
mod joining; // nodes that still look for their cluster
mod keys; // peers with RSA, secp256k1 and ECDSA keys
mod limits; // quotas, rates and time-outs
pub mod mailbox; // mailboxes on streams
mod one_id; // nodes that share a peer id behind a load balancer
mod own_key; // where the relay's key comes from
mod pings; // peers that serve no pings
mod ports; // opening and sharing ports
mod proto3; // requests without the fields that are 0
mod proxies; // ports behind proxies
mod rendezvous; // registrations and discovery
mod rendezvous_owners; // the same when a node has only some registrations
mod reservation_peers; // the list of peers that may reserve
mod tls_port; // secure WebSocket on the TLS port for clients
mod turn_credentials; // credentials for TURN servers
