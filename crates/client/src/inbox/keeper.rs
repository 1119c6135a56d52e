//! The task that works an inbox's connection while the caller is busy: it pings, renews the token, sends the
//! acknowledgments and reconnects.
//!
//! A caller that waits reads from the socket by itself, so a message passes through no other task. The keeper reads
//! only at a low rate, which is enough for the relay not to take the connection for stalled.

use std::sync::Arc;
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use futures::task::AtomicWaker;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::reader::Reader;

/// The keeper pauses after each round, in which it reads about this many bytes at most.
const PAUSE: Duration = Duration::from_millis(50);
const BYTES_PER_ROUND: usize = 16 << 10;

/// How long the keeper of a dropped inbox stays for the acknowledgments of the last handlers.
const LINGER_TIMEOUT: Duration = Duration::from_secs(600);

/// A socket or a timer remembers only one waker, so this one wakes both the caller and the keeper.
#[derive(Default)]
pub(super) struct Wakers {
    pub(super) caller: AtomicWaker,
    pub(super) keeper: Notify,
}

impl Wake for Wakers {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.caller.wake();
        self.keeper.notify_one();
    }
}

pub(super) async fn run(reader: Arc<Mutex<Reader>>, wakers: Arc<Wakers>) {
    let waker = Waker::from(wakers.clone());
    while !reader.lock().is_abandoned {
        // A reply may be what the caller waits for, and more may follow it.
        if reader.lock().read_ahead(&mut Context::from_waker(&waker), BYTES_PER_ROUND) {
            waker.wake_by_ref();
        }
        sleep(PAUSE).await;
        wakers.keeper.notified().await;
    }
    let linger = async {
        while reader.lock().linger(&mut Context::from_waker(&waker)) {
            sleep(PAUSE).await;
        }
    };
    // A message whose acknowledgment has not left by then comes again.
    drop(timeout(LINGER_TIMEOUT, linger).await);
}
