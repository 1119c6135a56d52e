//! Tests that spare workers go on standby while the runtime is quiet, and return when it is busy or stuck.

use std::sync::Barrier;
use std::sync::atomic::AtomicUsize;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::runtime::{Builder, Runtime};
use tokio::time::{interval, timeout};

use super::*;

const WORKERS: usize = 4;

const TIMEOUT: Duration = Duration::from_secs(60);

fn runtime() -> Runtime {
    Builder::new_multi_thread().worker_threads(WORKERS).enable_all().build().unwrap()
}

/// Sends a few messages through a socket, and has many tasks ready at once. Returns how many workers that has woken.
async fn workers_woken_by_light_work() -> usize {
    let metrics = Handle::current().metrics();
    let counts = || (0..WORKERS).map(|worker| metrics.worker_park_unpark_count(worker)).collect::<Vec<_>>();
    let before = counts();
    let (mut near, mut far) = UnixStream::pair().unwrap();
    for _ in 0..20 {
        let reader = tokio::spawn(async move { far.read_u8().await.map(|_| far) });
        let others: Vec<_> = (0..2 * WORKERS).map(|_| tokio::spawn(yield_now())).collect();
        near.write_u8(1).await.unwrap();
        far = reader.await.unwrap().unwrap();
        futures::future::try_join_all(others).await.unwrap();
    }
    counts().into_iter().zip(before).filter(|(now, before)| now != before).count()
}

/// Waits until all workers but one are blocked: they are neither parked nor woken.
async fn await_standby() {
    let metrics = Handle::current().metrics();
    let parked = || (0..WORKERS).filter(|worker| metrics.worker_park_unpark_count(*worker) % 2 == 1).count();
    let mut ticks = interval(CHECK_INTERVAL);
    while parked() != 1 || workers_woken_by_light_work().await > 1 {
        ticks.tick().await;
    }
}

/// Runs a test on a runtime whose spare workers are on standby. The runtime must shut down afterwards.
fn on_standby(test: impl Future<Output = ()>) {
    let runtime = runtime();
    let _standby = Standby::start(runtime.handle());
    let test = async {
        await_standby().await;
        test.await;
    };
    runtime.block_on(async { timeout(TIMEOUT, test).await }).unwrap();
}

#[test]
fn a_stuck_worker_brings_in_all_others_until_the_runtime_is_quiet_again() {
    on_standby(async {
        for _ in 0..2 {
            let barrier = Arc::new(Barrier::new(WORKERS));
            let tasks =
                (0..WORKERS).map(|_| barrier.clone()).map(|barrier| tokio::spawn(async move { barrier.wait() }));
            futures::future::try_join_all(tasks).await.unwrap();
            await_standby().await;
        }
    });
}

#[test]
fn short_tasks_that_keep_a_worker_busy_bring_in_another() {
    on_standby(async {
        let (running, have_overlapped) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicBool::new(false)));
        let tasks = (0..4 * WORKERS).map(|_| {
            let (running, have_overlapped) = (running.clone(), have_overlapped.clone());
            tokio::spawn(async move {
                while !have_overlapped.load(Ordering::SeqCst) {
                    have_overlapped.fetch_or(running.fetch_add(1, Ordering::SeqCst) > 0, Ordering::SeqCst);
                    std::hint::black_box((0..10_000_u64).map(std::hint::black_box).sum::<u64>());
                    running.fetch_sub(1, Ordering::SeqCst);
                    yield_now().await;
                }
            })
        });
        futures::future::try_join_all(tasks).await.unwrap();
    });
}

/// Standby relies on details of Tokio's scheduler. This test fails if an update of Tokio changes them.
#[test]
fn a_worker_takes_no_task_with_it_and_leaves_timers_to_the_others() {
    struct Signal(mpsc::Sender<()>);

    impl Wake for Signal {
        fn wake(self: Arc<Self>) {
            self.0.send(()).unwrap();
        }
    }

    let runtime = runtime();
    for _ in 0..200 {
        let blocker = runtime.spawn(async {
            // Timers wake the worker that waits for sockets, so this continues on that one.
            sleep(Duration::ZERO).await;
            let (done, are_done) = mpsc::channel();
            let yielded = Waker::from(Arc::new(Signal(done.clone())));
            let _ = pin!(yield_now()).poll(&mut Context::from_waker(&yielded));
            tokio::spawn(async move {
                sleep(Duration::from_nanos(1)).await;
                done.send(()).unwrap();
            });
            isolate_worker().await;
            (0..2).try_for_each(|_| are_done.recv_timeout(TIMEOUT))
        });
        runtime.block_on(blocker).unwrap().unwrap();
    }
}

#[test]
fn a_single_worker_is_left_alone() {
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let (_stop, stopped) = mpsc::channel();
    runtime.block_on(runtime.spawn(follow_load(runtime.metrics(), stopped))).unwrap();
}
