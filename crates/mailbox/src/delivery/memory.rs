//! Charges the blobs that are being delivered to a session to the node's memory budget.
//!
//! The size of a page is known only after it has been read. If the budget has no room for the page, the delivery drops
//! all its pages, queues for a permit of their total size, and then reads them again. A waiting delivery holds no
//! memory, so deliveries cannot deadlock.

use std::pin::pin;
use std::time::Duration;

use parking_lot::Mutex;

use super::Stop;
use crate::session::{Inline, MailboxKind, Session};
use waystation_runtime::budget::{Direction, Permit, SMALL_BYTES, step_of};
use waystation_store::{Page, StoredBlob};

/// How often a delivery that waits for memory resets its connection's idle timeout.
const TOUCH_INTERVAL: Duration = Duration::from_millis(500);

/// Tracks the memory that one session's delivery needs, and has been granted, for its next batch.
#[derive(Default)]
pub struct Allowance(Mutex<State>);

#[derive(Default)]
struct State {
    /// The bytes needed by all pages that were read for the batch, including pages for which there was no room.
    wanted: usize,
    /// The unused remainder of the permit that [`Allowance::wait`] has obtained.
    granted: Option<Permit>,
}

impl Allowance {
    /// Charges a page to the budget until its last blob is dropped. If the budget has no room, the page is truncated to
    /// the first few small blobs, which need no permit. Fails with [`Stop::NoMemory`] if that leaves nothing.
    pub(super) fn admit(&self, session: &Session, page: &mut Page) -> Result<(), Stop> {
        let bytes = session.channel.weight(page.blobs.iter().map(size).sum());
        let account = session.channel.outbox.account();
        let mut state = self.0.lock();
        state.wanted += bytes;
        let permit = match &mut state.granted {
            Some(granted) => {
                let permit = account.charge(Direction::Outgoing, bytes);
                granted.resize(granted.bytes().saturating_sub(bytes));
                Some(permit)
            }
            None => account.try_acquire(Direction::Outgoing, bytes),
        };
        let Some(permit) = permit else { return truncate_to_small(page) };
        if let Some(last) = page.blobs.last_mut() {
            last.body = permit.attach(std::mem::take(&mut last.body));
        }
        Ok(())
    }

    /// Ends the current batch, and releases the rest of the granted permit. The permit is kept after a small batch,
    /// which may belong to the session's other mailbox and not be the one that the delivery waited for.
    pub fn end_batch(&self) {
        let mut state = self.0.lock();
        if std::mem::take(&mut state.wanted) > SMALL_BYTES {
            state.granted = None;
        }
    }

    /// Releases any granted memory at the end of a delivery pass.
    pub fn reset(&self) {
        *self.0.lock() = State::default();
    }

    /// Waits until the budget has room for the pages that did not fit. Returns false if the connection closes first.
    pub async fn wait(&self, session: &Session) -> bool {
        let outbox = &session.channel.outbox;
        let wanted = std::mem::take(&mut *self.0.lock()).wanted;
        let mut turn = pin!(outbox.account().acquire(Direction::Outgoing, wanted));
        while !outbox.is_closed() {
            session.touch();
            drop_inline(session);
            if let Ok(permit) = tokio::time::timeout(TOUCH_INTERVAL, &mut turn).await {
                self.0.lock().granted = Some(permit);
                return true;
            }
        }
        false
    }
}

/// Charges an inline blob to the session's account. Returns a clone that holds the permit, or `None` if the budget
/// has no room.
pub fn admit_inline(session: &Session, inline: &Inline) -> Option<Inline> {
    let bytes = step_of(session.delivery.lock().inline_bytes(), inline.blob.body.len());
    let permit = session.channel.outbox.account().try_acquire(Direction::Outgoing, session.channel.weight(bytes))?;
    let mut inline = inline.clone();
    inline.blob.body = permit.attach(inline.blob.body);
    Some(inline)
}

/// Frees the session's inline blobs, and marks their holders to be read instead.
fn drop_inline(session: &Session) {
    let mut state = session.delivery.lock();
    let (blobs, _) = state.take_inline();
    blobs.iter().for_each(|(holder, _)| state.interrupted(MailboxKind::Blobs, *holder));
}

/// Truncates a page to [`SMALL_BYTES`], for which no permit is needed. Fails if even the first blob is larger.
fn truncate_to_small(page: &mut Page) -> Result<(), Stop> {
    let mut bytes = 0;
    page.more = true;
    page.blobs.retain(|blob| {
        bytes += size(blob);
        bytes <= SMALL_BYTES
    });
    if page.blobs.is_empty() { Err(Stop::NoMemory) } else { Ok(()) }
}

fn size(blob: &StoredBlob) -> usize {
    blob.header.len() + blob.body.len()
}
