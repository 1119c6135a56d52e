//! Clusters, and their vaults while nodes come and go.

mod authentication; // nodes that do not belong to the cluster
mod claims; // owners of names
mod drain; // nodes that leave service
mod evacuation; // a node with every kind of record leaves for good, also after a kill
mod growth; // frames that do not grow with the number of nodes
mod handover; // vaults that move, or whose nodes die
mod history; // stores with many users
mod names_in_partitions; // owners of names while nodes are cut off or down
mod partitions; // nodes that are cut off or stall
mod polling; // vaults whose polls reach different nodes
mod presence; // where vaults are
mod restarts; // restarts under clients like the shipped ones
mod rolling_restart; // a rolling restart under load
mod routing; // requests between nodes
mod secret_rotation; // secrets that are replaced under load
mod upgrade; // a released version beside this one
