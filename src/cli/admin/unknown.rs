//! Distinguishes "zero" from "unknown" in the counts that a node reports.
//!
//! If a node cannot read a count, its gRPC message has zero there, and another field indicates the failure. The JSON
//! output of `waystation admin` shows `null` for such a count, as `/health` does.

use serde::Serialize;
use serde_json::{Value, json};

use waystation_admin::proto::{DrainStatusResponse, ListMailboxesResponse, NodeStatusResponse};

/// A message with counts that may be unknown.
pub(super) trait Counts: Serialize {
    /// Returns the names of the fields that are unknown.
    fn unknown(&self) -> &'static [&'static str];

    /// Returns the message with `null` in those fields.
    fn json(&self) -> Value {
        let mut message = json!(self);
        self.unknown().iter().for_each(|field| message[*field] = Value::Null);
        message
    }
}

impl Counts for NodeStatusResponse {
    fn unknown(&self) -> &'static [&'static str] {
        if self.store_error.is_empty() { &[] } else { &["blobs", "blob_bytes"] }
    }
}

impl Counts for ListMailboxesResponse {
    fn unknown(&self) -> &'static [&'static str] {
        if self.counted_ms == 0 { &["counted"] } else { &[] }
    }
}

impl Counts for DrainStatusResponse {
    fn unknown(&self) -> &'static [&'static str] {
        if self.uncounted { &["blobs_left", "records_left"] } else { &[] }
    }
}
