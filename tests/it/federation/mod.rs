//! Federated clusters.

mod busy; // clusters that refuse requests for the moment
mod callers; // which certificates are served
mod catch_up; // regions that restart, or are rebuilt or restored
mod client_port; // links inside WebSockets
mod commands; // blocks, purges of senders and releases of names
mod congestion; // BBR, and several connections without it
mod drain; // clusters and nodes that leave service
mod failover; // links that break, and vaults that move
mod hostile; // clusters that lie or flood
mod limits; // quotas of other clusters
mod links; // how links begin and end
mod lists; // own, repeated and missing regions in the list of clusters
mod mailbox; // mailboxes of several clusters
mod moves; // vaults that register in another region
mod names; // key bindings of all regions
mod offload; // blobs that move to another cluster
mod offload_failures; // offers that fail midway
mod offload_targets; // several clusters or nodes to offer blobs to
mod pairing; // agents that pair with vaults in other clusters
mod pulls; // sizes of pages for other clusters
mod purges; // purges while blobs are offloaded
mod recovery; // recovery proofs of all regions
mod reports; // problems and settings of other regions
mod rolling_restart; // rolling restarts of two clusters under load
mod slow_lines; // progress, stalls, and small things that overtake large ones
mod tls; // certificates
mod unlisted; // regions that hold mail, and are missing in the list
mod upgrade; // a region of the last release
mod vault; // requests between clusters
