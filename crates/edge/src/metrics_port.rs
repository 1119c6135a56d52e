//! Serves the metrics port on a thread of its own, so that health checks and scrapes do not wait behind clients.

use std::io;
use std::time::Duration;

use axum::Router;
use tokio::net::TcpListener;
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use super::{Edge, accept};

/// How often the node's workers are given a task, and how long they may take to run it.
const MAX_HANG: Duration = Duration::from_secs(15);

/// Serves `router` until `stop` is cancelled and the last connection has ended.
///
/// # Errors
/// When the thread cannot be started, or panics.
pub async fn run(edge: Edge, listener: TcpListener, router: Router, stop: CancellationToken) -> io::Result<()> {
    let (listener, workers) = (listener.into_std()?, Handle::current());
    let (mut report, outcome) = oneshot::channel();
    let serve = async move {
        let Ok(()) = accept::run(edge.clone(), TcpListener::from_std(listener)?, None, router, stop).await;
        edge.http_ended().await;
        Ok(())
    };
    std::thread::Builder::new().name("metrics-port".to_owned()).spawn(move || {
        let watched = async {
            tokio::select! {
                served = serve => served,
                () = report.closed() => Ok(()),
                () = hang_with(workers) => Ok(()),
            }
        };
        let served = Builder::new_current_thread().enable_all().max_blocking_threads(2).build().and_then(|runtime| {
            let served = runtime.block_on(watched);
            // A probe may have left a read of a hanging disk behind.
            runtime.shutdown_background();
            served
        });
        // Nobody listens if the task was aborted.
        drop(report.send(served));
    })?;
    outcome.await.map_err(|_| io::Error::other("its thread has panicked"))?
}

/// Blocks this thread for as long as the node's workers hang, because a liveness check must not pass then.
async fn hang_with(workers: Handle) {
    loop {
        let task = workers.spawn(async {});
        tokio::time::sleep(MAX_HANG).await;
        drop(futures::executor::block_on(tokio::task::coop::unconstrained(task)));
    }
}
