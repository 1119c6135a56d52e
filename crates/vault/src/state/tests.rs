//! Tests of the state machine: examples on one node ([`origin`], [`home`]), between nodes ([`forwarding`], [`moves`],
//! [`double_delivery`], [`failures`]) and between clusters ([`federation`]), while a node drains ([`drain`],
//! [`recall`]), of requests to sign ([`at_most_once`]), and random runs ([`model`]).

mod at_most_once;
mod cluster;
mod double_delivery;
mod drain;
mod failures;
mod federation;
mod forwarding;
mod home;
mod model;
mod moves;
mod origin;
mod pair;
mod recall;
mod support;
