//! The building blocks with which the services run their tasks and connections.
//!
//! | module | content |
//! |---|---|
//! | [`supervisor`], [`rounds`], [`slot`] | tasks, and parts that start later |
//! | [`join_phase`], [`readiness`], [`drain_state`], [`alarm`] | the phases of a node, from its start to its drain |
//! | [`listener`], [`bind_error`], [`loopback`] | opening ports and accepting connections |
//! | [`protocol`], [`websocket`], [`session_info`] | the interface between a connection and its service |
//! | [`outbox`], [`ack_delay`], [`pace`] | the send queue of a connection, and the timeouts of transfers |
//! | [`budget`], [`throttle`] | the memory for messages in transit, and the limit on new work |
//! | [`level`] | an amount on which decisions depend, and which a gauge shows |
//! | [`hash`] | quick hash maps |
//! | [`simulator`] | what a simulation puts in place of the machine |

pub mod ack_delay;
pub mod alarm;
pub mod bind_error;
pub mod budget;
pub mod drain_state;
pub mod hash;
pub mod join_phase;
pub mod level;
pub mod listener;
pub mod loopback;
pub mod outbox;
pub mod pace;
pub mod protocol;
pub mod readiness;
pub mod rounds;
pub mod session_info;
pub mod simulator;
pub mod slot;
pub mod supervisor;
pub mod throttle;
pub mod websocket;
