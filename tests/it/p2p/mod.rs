//! libp2p peers.

mod circuits; // circuits through one node and through two
mod directory; // names of peers
mod federation; // circuits between clusters
mod gif; // GIF search
mod gossip; // gossipsub
mod joining; // nodes that still look for their cluster
mod limits; // quotas, rates and time-outs
mod proxies; // ports behind proxies
mod rendezvous; // registrations and discovery
mod rendezvous_owners; // the same when a node has only some registrations
mod turn_credentials; // credentials for TURN servers
