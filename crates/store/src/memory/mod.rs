//! The in-memory backend: for trials, and for nodes that are configured to keep nothing on disk.

mod mailboxes;
mod records;

pub use mailboxes::MemoryMailboxes;
pub use records::MemoryRecords;
