//! Runs the task of a connection.
//!
//! yamux, the write buffer and circuits often wake the task in which they run. Tokio takes a task that wakes
//! itself for one that yields, and wakes another thread to run it. So such a task is polled again at once instead.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use futures::future::BoxFuture;
use futures::task::AtomicWaker;

/// Maximum number of polls in a row, so that other tasks run too.
const MAX_POLLS: usize = 4;

#[derive(Default)]
struct Wakes {
    is_woken: AtomicBool,
    /// Is empty during a poll.
    task: AtomicWaker,
}

impl Wake for Wakes {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.is_woken.store(true, Ordering::SeqCst);
        self.task.wake();
    }
}

pub fn spawn(mut connection: BoxFuture<'static, ()>) {
    let wakes = Arc::<Wakes>::default();
    let waker = Waker::from(wakes.clone());
    tokio::spawn(poll_fn(move |context| {
        for _ in 0..MAX_POLLS {
            wakes.task.take();
            wakes.is_woken.swap(false, Ordering::SeqCst);
            if connection.as_mut().poll(&mut Context::from_waker(&waker)).is_ready() {
                return Poll::Ready(());
            }
            wakes.task.register(context.waker());
            if !wakes.is_woken.load(Ordering::SeqCst) {
                return Poll::Pending;
            }
        }
        context.waker().wake_by_ref();
        Poll::Pending
    }));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_task_that_keeps_waking_itself_lets_others_run() {
        spawn(Box::pin(poll_fn(|context| {
            context.waker().wake_by_ref();
            Poll::Pending
        })));
        let (sender, received) = tokio::sync::oneshot::channel();
        spawn(Box::pin(async {
            tokio::task::yield_now().await;
            sender.send(7).unwrap();
        }));
        assert_eq!(received.await, Ok(7));
    }
}
