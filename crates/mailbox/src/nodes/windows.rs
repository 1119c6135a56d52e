//! Flow control for the blobs that are sent unrequested to a *caller*, which is a node of a federated cluster that has
//! opened a link to this node. Such a blob travels with the announcement that it is waiting.
//!
//! Replies and receipts queue behind these blobs, and most of that queue is in network buffers where neither node can
//! see it. So the caller confirms the bytes that it has received. While the *window* of unconfirmed bytes is full,
//! announcements carry no blobs, and the caller pulls them over a separate connection.

use std::collections::HashMap;

use parking_lot::Mutex;

use waystation_cluster::federation_api::Caller;

/// The window is full at this many unconfirmed bytes. They take 0.4 seconds at 10 Mbit/s.
const WINDOW_BYTES: u64 = 512 << 10;

/// A confirmation is requested only once this many bytes are unconfirmed, to save frames.
const CONFIRM_BYTES: u64 = WINDOW_BYTES / 4;

/// The window of each caller that accepts blobs on its link.
#[derive(Debug, Default)]
pub struct Windows(Mutex<HashMap<Caller, Window>>);

/// Both counts are cumulative since the link was opened, so a later confirmation makes up for a lost one.
#[derive(Debug, Default)]
struct Window {
    sent: u64,
    confirmed: u64,
}

impl Windows {
    pub fn open(&self, caller: Caller) {
        self.0.lock().entry(caller).or_default();
    }

    pub fn close(&self, caller: Caller) {
        self.0.lock().remove(&caller);
    }

    pub fn has_room(&self, caller: Caller) -> bool {
        self.0.lock().get(&caller).is_some_and(Window::has_room)
    }

    /// Charges bytes that are about to be sent to a caller's window. Returns false if the window is full or was never
    /// opened.
    #[must_use]
    pub fn take(&self, caller: Caller, bytes: usize) -> bool {
        let mut windows = self.0.lock();
        let Some(window) = windows.get_mut(&caller).filter(|window| window.has_room()) else { return false };
        window.sent += bytes as u64;
        true
    }

    /// Returns the cumulative count of sent bytes, which the next frame should carry for the caller to echo as its
    /// confirmation. Returns zero if no confirmation is due.
    pub fn to_confirm(&self, caller: Caller) -> u64 {
        let windows = self.0.lock();
        let due = windows.get(&caller).filter(|window| window.sent - window.confirmed >= CONFIRM_BYTES);
        due.map_or(0, |window| window.sent)
    }

    pub fn confirm(&self, caller: Caller, bytes: u64) {
        if let Some(window) = self.0.lock().get_mut(&caller) {
            window.confirmed = bytes.clamp(window.confirmed, window.sent);
        }
    }
}

impl Window {
    fn has_room(&self) -> bool {
        self.sent - self.confirmed < WINDOW_BYTES
    }
}
