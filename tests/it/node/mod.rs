//! A node as operators and monitoring see it.

mod address_hashes; // what is stored and shown in place of a client's address
mod blob_traces; // spans of blobs
mod circuit_traces; // spans of circuits
mod data_dir; // warnings about its files
mod demo; // `waystation demo`
mod doors; // what strangers can use, by each recipe of the manual
mod health; // probes
mod local_users; // other users of the machine
mod metrics; // metrics and their second port
mod noise_key; // the relay's public key
mod process; // output, log, signals and open files
mod proxies; // the port for clients, behind proxies
mod scale_down; // pods that evacuate when they are removed
mod services; // nodes that serve only some services
mod system; // signals, output that nobody reads, and a network without IPv6
mod terminal; // the last lines of a start on a terminal
pub mod traces; // spans
mod welcome; // the page for browsers
