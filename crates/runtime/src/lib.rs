//! Infrastructure of the process: supervised tasks, backoff, time, drain state, readiness, the accept loop, and the
//! interface of connections.

pub(crate) mod ack_delay;
pub mod alarm;
pub mod backoff;
pub mod bind_error;
pub mod budget;
pub mod drain_state;
pub mod join_phase;
pub mod listener;
pub mod loopback;
pub mod outbox;
pub mod pace;
pub mod protocol;
pub mod readiness;
pub mod rounds;
pub mod session_info;
pub mod slot;
pub(crate) mod standby;
pub mod supervisor;
pub mod time;
pub mod websocket;
