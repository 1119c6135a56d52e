//! The in-memory backend: for trials, and for nodes that are configured to keep nothing on disk.

mod mailboxes;
mod records;
#[cfg(feature = "testing")]
pub mod volume;

pub use mailboxes::MemoryMailboxes;
pub use records::MemoryRecords;
