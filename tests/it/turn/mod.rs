//! The TURN server.

mod addresses; // machines whose addresses come, change and go
mod admin; // allocations as operators list and end them
mod cluster; // several nodes as one server
mod frames; // what allocations cost in clusters of several sizes
mod ports; // the ports for clients: taken, shared, or behind a proxy
mod problems; // allocations that keep failing
mod server; // the server as TURN clients use it
mod setups; // what operators set up: media servers, users, credentials
