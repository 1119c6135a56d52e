//! Keeps the blobs that are on their way to a session within the node's budget.
//!
//! The size of a page is known only after it has been read. If the budget has no room for it then, the delivery drops all
//! its pages, waits for its turn, and reads them again. It holds nothing while it waits, so deliveries cannot deadlock.

use std::pin::pin;
use std::time::Duration;

use parking_lot::Mutex;

use super::Stop;
use crate::mailbox::session::{Attached, MailboxKind, Session};
use crate::runtime::budget::{Direction, Permit, SMALL_BYTES, step_of};
use crate::store::{Page, StoredBlob};

/// How often a waiting delivery tells its connection that it is not idle.
const TOUCH_INTERVAL: Duration = Duration::from_millis(500);

/// The memory for the next batch of one delivery.
#[derive(Default)]
pub struct Allowance(Mutex<State>);

#[derive(Default)]
struct State {
    /// The weight of the pages that were read for the batch.
    wanted: usize,
    /// What is left of the permit for which the delivery has waited.
    granted: Option<Permit>,
}

impl Allowance {
    /// Charges a page until its last blob is dropped. If there is no room, small blobs at its front pass all the same.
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
        let Some(permit) = permit else { return keep_small(page) };
        if let Some(last) = page.blobs.last_mut() {
            last.body = permit.attach(std::mem::take(&mut last.body));
        }
        Ok(())
    }

    /// Begins the next batch. A small one, such as that of the session's other mailbox, does not use the turn up.
    pub fn end_batch(&self) {
        let mut state = self.0.lock();
        if std::mem::take(&mut state.wanted) > SMALL_BYTES {
            state.granted = None;
        }
    }

    /// Returns what is left, because the pass has ended.
    pub fn reset(&self) {
        *self.0.lock() = State::default();
    }

    /// Waits until the pages that found no room may be read again. Returns false if the connection has closed.
    pub async fn wait(&self, session: &Session) -> bool {
        let outbox = &session.channel.outbox;
        let wanted = std::mem::take(&mut *self.0.lock()).wanted;
        let mut turn = pin!(outbox.account().acquire(Direction::Outgoing, wanted));
        while !outbox.is_closed() {
            session.touch();
            drop_attached(session);
            if let Ok(permit) = tokio::time::timeout(TOUCH_INTERVAL, &mut turn).await {
                self.0.lock().granted = Some(permit);
                return true;
            }
        }
        false
    }
}

/// Returns an attached blob as the session may keep it, or `None` if the budget has no room.
pub fn admit_attached(session: &Session, attached: &Attached) -> Option<Attached> {
    let bytes = step_of(session.delivery.lock().attached_bytes(), attached.blob.body.len());
    let permit = session.channel.outbox.account().try_acquire(Direction::Outgoing, session.channel.weight(bytes))?;
    let mut attached = attached.clone();
    attached.blob.body = permit.attach(attached.blob.body);
    Some(attached)
}

fn drop_attached(session: &Session) {
    let mut state = session.delivery.lock();
    let (blobs, _) = state.take_attached();
    blobs.iter().for_each(|(holder, _)| state.interrupted(MailboxKind::Blobs, *holder));
}

/// Cuts a page down to what needs no permit.
fn keep_small(page: &mut Page) -> Result<(), Stop> {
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
