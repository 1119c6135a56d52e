//! The calls that share a statement with others of their kind: the arguments of each batch, and its answers.

pub mod columns;
mod messages;
mod pages;
mod puts;
mod records;

pub use messages::{Ack, MarkDelivered, Messages, States};
pub use pages::{ReadPage, ReadUsage};
pub use puts::{ImportBlob, PutBlob};
pub use records::{Apply, GetRecord, read_record};
