//! The TURN server.

mod admin; // allocations as operators list and end them
mod cluster; // several nodes as one server
mod frames; // what allocations cost in clusters of several sizes
mod server; // the server as TURN clients use it
