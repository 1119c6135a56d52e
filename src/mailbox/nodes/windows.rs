//! Flow control for the blobs that travel on the link to a caller.
//!
//! Replies and receipts wait behind these blobs, and most of that queue is in the network, where no node sees it. So the
//! caller confirms what has arrived, and has to pull its blobs while too much is unconfirmed.

use std::collections::HashMap;

use parking_lot::Mutex;

use crate::cluster::federation_api::Caller;

/// Most bytes that a caller has not confirmed. A line of 10 Mbit/s needs 0.4 seconds for them.
const WINDOW_BYTES: u64 = 512 << 10;

/// With fewer unconfirmed bytes than this, a confirmation is not worth its frame.
const CONFIRM_BYTES: u64 = WINDOW_BYTES / 4;

/// The windows of the callers that take blobs on their link.
#[derive(Debug, Default)]
pub struct Windows(Mutex<HashMap<Caller, Window>>);

/// Both numbers count bytes since the link began, so each confirmation makes up for lost ones.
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

    /// Counts bytes that are about to be sent, unless the window is full.
    #[must_use]
    pub fn take(&self, caller: Caller, bytes: usize) -> bool {
        let mut windows = self.0.lock();
        let Some(window) = windows.get_mut(&caller).filter(|window| window.has_room()) else { return false };
        window.sent += bytes as u64;
        true
    }

    /// Returns the number that the next frame asks the caller to confirm, or zero.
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
