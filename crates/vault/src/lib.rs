//! The vault service: relays live requests from agents to vaults (Delegated Custody Protocol, DCP).
//!
//! The service consists of parts. Each owns its state, and uses only parts that stand below it in this table.
//!
//! | part | content |
//! |---|---|
//! | `agent`, `socket`, `http` | protocols of agents and vaults |
//! | `service` | `VaultService`: creates and starts the parts, and passes them the frames of other nodes |
//! | `session_mode/` | the older flow of clients that cannot sign |
//! | `flow_control` | large answers wait for memory at the agent's node |
//! | `polling` | sessions of vaults that poll over HTTP |
//! | `answers` | finds answers at the other nodes, and forwards answers to them |
//! | `vaults`, `lookup`, `offers`, `register` | calls the state machines of vaults, and carries out their effects |
//! | `state/` | the state machine of one vault, without input or output |
//! | `tickets` | keep a vault from being asked twice to sign or write |
//! | `context` | settings, cluster, metrics, tasks and drain state, which the parts above share |
//! | `federation/` | exchange with other clusters; only its `handler` and `recall` use the parts above |
//! | `pairing/` | pairs agents with vaults, and wakes vaults on phones |

mod admin;
mod agent;
mod answers;
mod context;
mod drain;
mod federation;
mod flow_control;
mod frames;
pub mod http;
mod limit;
mod lookup;
mod offers;
pub mod pairing;
mod poll_deadlines;
mod polling;
mod record;
mod refusal;
mod register;
pub mod service;
mod session_mode;
mod socket;
mod span;
mod state;
mod tickets;
mod vaults;
mod waiter;

pub use agent::AgentProtocol;
pub use pairing::PairingResponse;
pub use record::{PollToken, Submitter};
pub use service::VaultService;
pub use session_mode::Role;
pub use socket::VaultProtocol;
