//! Tests of the protocol without sockets: credentials and allocations ([`credentials`], [`users`], [`allocations`], [`refusals`]), relaying
//! ([`peers`], [`relaying`], [`local`], [`nat`], [`link`]), operators ([`control`]), nodes of a cluster ([`handover`],
//! [`cluster`], [`look_ups`]), and random runs ([`model`], [`cluster_model`]). [`datagrams`] tests sockets, and
//! [`stream`] connections.

mod allocations;
mod cluster;
mod cluster_model;
mod control;
mod credentials;
mod datagrams;
mod handover;
mod link;
mod local;
mod look_ups;
mod messages;
mod model;
mod nat;
mod nodes;
mod peers;
mod refusals;
mod relaying;
mod stream;
mod support;
mod users;
