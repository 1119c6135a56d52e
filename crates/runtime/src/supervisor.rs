//! Supervises named tasks under one cancellation token. The first task that fails stops all of them. A task that is
//! asked to stop ends by itself; those that have not ended by the time-out are named and aborted. Statistics by task
//! name outlive the tasks: how often they were started, and which errors they survived.

use std::any::Any;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::simulator;
use waystation_domain::clock::Millis;
use waystation_platform::time;

/// A handle of all tasks of a node. Clones share it.
#[derive(Clone, Default)]
pub struct Supervisor {
    inner: Arc<Inner>,
}

#[derive(Default)]
struct Inner {
    token: CancellationToken,
    tracker: TaskTracker,
    running: Mutex<Running>,
    statistics: Mutex<BTreeMap<&'static str, Task>>,
    failure: watch::Sender<Option<String>>,
}

#[derive(Default)]
struct Running {
    next: u64,
    tasks: BTreeMap<u64, (&'static str, Option<AbortHandle>)>,
}

/// Statistics of the tasks with one name.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Task {
    /// Tasks that are running.
    pub running: u32,
    /// Tasks that have been started.
    pub started: u64,
    /// When the last one was started.
    pub since: Millis,
    /// Errors that a task survived.
    pub errors: u64,
    /// The last of these errors, and when it happened.
    pub last_error: Option<(String, Millis)>,
}

/// Name for all tasks without a name.
pub const NAMELESS: &str = "tasks without a name";

/// Longest error text that is kept, in bytes.
const MAX_ERROR_BYTES: usize = 512;

impl Supervisor {
    /// Creates a supervisor without tasks.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// The token that is cancelled when tasks must stop.
    #[must_use]
    pub fn token(&self) -> CancellationToken {
        self.inner.token.clone()
    }

    /// Starts a task that the node depends on: if it fails or panics, all tasks are stopped.
    pub fn spawn<E: Display>(&self, name: &'static str, task: impl Future<Output = Result<(), E>> + Send + 'static) {
        self.spawn_boxed(name, async move { task.await.map_err(|error| error.to_string()) }.boxed());
    }

    /// Starts such a task that has no errors. It is cancelled at its next await when the tasks must stop.
    pub fn spawn_until_stopped(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_boxed(name, self.until_stopped(task.boxed()).map(Ok).boxed());
    }

    /// Starts a task that the other tasks use until their own end, such as a worker of the store. Its failure or panic
    /// stops all tasks, but [`Self::stop`] neither waits for this task nor aborts it: the caller has to end it.
    pub fn spawn_outliving<E: Display>(
        &self,
        name: &'static str,
        task: impl Future<Output = Result<(), E>> + Send + 'static,
    ) {
        tokio::spawn(
            self.count_start(name).watch(async move { task.await.map_err(|error| error.to_string()) }.boxed()),
        );
    }

    /// Calls `work` at this interval until the tasks must stop. The first call may come sooner: see [`time::next_tick`].
    pub fn spawn_every(&self, name: &'static str, interval: Duration, mut work: impl FnMut() + Send + 'static) {
        let this = self.clone();
        let calls = async move {
            while this.inner.token.run_until_cancelled(time::next_tick(interval)).await.is_some() {
                work();
            }
            Ok(())
        };
        self.spawn_boxed(name, calls.boxed());
    }

    /// Starts a task that may end at any time without harm to the node, such as that of a connection.
    pub fn spawn_quiet(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_unboxed(task.boxed());
    }

    /// Starts such a task. It is cancelled at its next await when the tasks must stop.
    pub fn spawn_quiet_until_stopped(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_unboxed(self.until_stopped(task.boxed()));
    }

    /// Starts such a task without the memory of a box, for tasks as numerous as WebSockets.
    pub fn spawn_unboxed(&self, task: impl Future<Output = ()> + Send + 'static) {
        match simulator::installed() {
            Some(simulator) => self.inner.tracker.spawn(simulator.pausable(task.boxed())),
            None => self.inner.tracker.spawn(task),
        };
    }

    /// Waits for this long. Returns false as soon as the tasks must stop.
    pub async fn sleep(&self, duration: Duration) -> bool {
        self.inner.token.run_until_cancelled(tokio::time::sleep(duration)).await.is_some()
    }

    fn until_stopped(&self, task: BoxFuture<'static, ()>) -> impl Future<Output = ()> + use<> {
        let stop = self.token();
        async move { stop.run_until_cancelled(task).await.unwrap_or_default() }
    }

    /// Tasks are boxed, because Tokio's code for a task is compiled again for each type of future.
    fn spawn_boxed(&self, name: &'static str, task: BoxFuture<'static, Result<(), String>>) {
        let (id, guard) = self.register(name);
        let mut task = guard.watch(task).boxed();
        if let Some(simulator) = simulator::installed() {
            task = simulator.pausable(task);
        }
        let handle = self.inner.tracker.spawn(task);
        self.set_abort_handle(id, handle.abort_handle());
    }

    /// Waits for the first task that fails. Returns its name and the error.
    pub async fn failed(&self) -> String {
        let mut failure = self.inner.failure.subscribe();
        match failure.wait_for(Option::is_some).await {
            Ok(reason) => reason.clone().unwrap_or_default(),
            Err(_) => std::future::pending().await,
        }
    }

    /// Names of the running tasks that [`Self::stop`] waits for, once for each task.
    #[must_use]
    pub fn running(&self) -> Vec<&'static str> {
        self.inner.running.lock().tasks.values().map(|(name, _)| *name).collect()
    }

    /// Statistics of all named tasks, by name.
    #[must_use]
    pub fn tasks(&self) -> BTreeMap<&'static str, Task> {
        self.inner.statistics.lock().clone()
    }

    /// Records an error that the task with this name survived.
    pub fn record_error(&self, name: &'static str, error: &dyn Display) {
        let mut text = error.to_string();
        text.truncate(text.floor_char_boundary(MAX_ERROR_BYTES));
        let mut statistics = self.inner.statistics.lock();
        let task = statistics.entry(name).or_default();
        task.errors += 1;
        task.last_error = Some((text, time::now()));
    }

    /// Asks all tasks to stop and waits for them, at most for `timeout`. Then aborts the named ones that remain and
    /// returns their names, and [`NAMELESS`] if others remain.
    pub async fn stop(&self, timeout: Duration) -> Vec<&'static str> {
        self.inner.token.cancel();
        self.inner.tracker.close();
        if tokio::time::timeout(timeout, self.inner.tracker.wait()).await.is_ok() {
            return Vec::new();
        }
        let running = self.inner.running.lock();
        for (_, handle) in running.tasks.values() {
            if let Some(handle) = handle {
                handle.abort();
            }
        }
        let nameless = (self.inner.tracker.len() > running.tasks.len()).then_some(NAMELESS);
        running.tasks.values().map(|(name, _)| *name).chain(nameless).collect()
    }

    /// Adds a task to those that [`Self::stop`] names and aborts, and returns its number there.
    fn register(&self, name: &'static str) -> (u64, Guard) {
        let mut running = self.inner.running.lock();
        running.next += 1;
        let id = running.next;
        running.tasks.insert(id, (name, None));
        drop(running);
        let mut guard = self.count_start(name);
        guard.id = Some(id);
        (id, guard)
    }

    fn count_start(&self, name: &'static str) -> Guard {
        let mut statistics = self.inner.statistics.lock();
        let task = statistics.entry(name).or_default();
        task.running += 1;
        task.started += 1;
        task.since = time::now();
        drop(statistics);
        Guard { inner: self.inner.clone(), id: None, name, failure: None }
    }

    /// Stores the abort handle of a task, unless the task has already ended.
    fn set_abort_handle(&self, id: u64, handle: AbortHandle) {
        if let Some((_, slot)) = self.inner.running.lock().tasks.get_mut(&id) {
            *slot = Some(handle);
        }
    }
}

/// Removes a task from the running ones when it ends for any reason, and reports its failure.
struct Guard {
    inner: Arc<Inner>,
    /// The task's number in [`Running`]; `None` if the task outlives the others.
    id: Option<u64>,
    name: &'static str,
    failure: Option<String>,
}

impl Guard {
    /// Runs the task, and keeps its error or the message of its panic for the report.
    async fn watch(mut self, task: BoxFuture<'static, Result<(), String>>) {
        // The state that a panic leaves behind is not used for long, because the failure stops the node.
        self.failure = match AssertUnwindSafe(task).catch_unwind().await {
            Ok(outcome) => outcome.err(),
            Err(panic) => Some(describe_panic(&*panic)),
        };
    }
}

fn describe_panic(panic: &(dyn Any + Send)) -> String {
    let message = panic.downcast_ref::<&str>().copied().or_else(|| panic.downcast_ref::<String>().map(String::as_str));
    message.map_or_else(|| "panicked".to_owned(), |message| format!("panicked: {message}"))
}

impl Drop for Guard {
    fn drop(&mut self) {
        if let Some(id) = self.id {
            self.inner.running.lock().tasks.remove(&id);
        }
        if let Some(task) = self.inner.statistics.lock().get_mut(self.name) {
            task.running = task.running.saturating_sub(1);
        }
        let reason = match self.failure.take() {
            Some(reason) => reason,
            None if std::thread::panicking() => "panicked".to_owned(),
            None => return,
        };
        let name = self.name;
        self.inner.failure.send_if_modified(|first| {
            let newly = first.is_none();
            first.get_or_insert_with(|| format!("{name}: {reason}"));
            newly
        });
        self.inner.token.cancel();
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test]
    async fn the_first_failure_ends_all_and_is_named() {
        let supervisor = Supervisor::new();
        let token = supervisor.token();
        supervisor.spawn("patient", async move {
            token.cancelled().await;
            Ok::<(), String>(())
        });
        supervisor.spawn("broken", async { Err("disk is full") });
        assert_eq!(supervisor.failed().await, "broken: disk is full");
        assert!(supervisor.stop(Duration::from_secs(5)).await.is_empty());
    }

    #[tokio::test]
    async fn a_panic_is_a_failure() {
        let supervisor = Supervisor::new();
        supervisor.spawn::<String>("careless", async { panic!("on purpose") });
        assert_eq!(supervisor.failed().await, "careless: panicked: on purpose");
    }

    #[tokio::test(start_paused = true)]
    async fn an_outliving_task_works_on_after_the_stop_and_its_failure_is_reported() {
        let supervisor = Supervisor::new();
        let (sender, receiver) = tokio::sync::oneshot::channel();
        supervisor.spawn_outliving("worker", async { Err::<(), &str>(receiver.await.unwrap()) });
        supervisor.spawn::<String>("deaf", std::future::pending());
        assert_eq!(supervisor.stop(SECOND).await, ["deaf"]);
        assert_eq!(supervisor.tasks()["worker"].running, 1);
        sender.send("disk is full").unwrap();
        assert_eq!(supervisor.failed().await, "worker: disk is full");
    }

    #[tokio::test]
    async fn statistics_outlive_their_tasks() {
        let supervisor = Supervisor::new();
        supervisor.spawn::<String>("patient", std::future::pending());
        for _ in 0..2 {
            supervisor.spawn::<String>("brief", async { Ok(()) });
        }
        supervisor.record_error("brief", &"disk is full");
        supervisor.record_error("brief", &"é".repeat(MAX_ERROR_BYTES));
        while supervisor.running().len() > 1 {
            tokio::task::yield_now().await;
        }
        let tasks = supervisor.tasks();
        assert_eq!((tasks["patient"].running, tasks["patient"].started, tasks["patient"].errors), (1, 1, 0));
        let brief = &tasks["brief"];
        assert_eq!((brief.running, brief.started, brief.errors), (0, 2, 2));
        assert!(brief.since.0 > 0 && brief.last_error.as_ref().is_some_and(|(text, _)| text.len() == MAX_ERROR_BYTES));
    }

    #[tokio::test(start_paused = true)]
    async fn a_periodic_task_runs_until_it_must_stop() {
        let supervisor = Supervisor::new();
        let (sender, mut calls) = tokio::sync::mpsc::unbounded_channel();
        supervisor.spawn_every("periodic", SECOND, move || sender.send(()).unwrap());
        supervisor.spawn_until_stopped("patient", std::future::pending());
        supervisor.spawn_quiet_until_stopped(std::future::pending());
        calls.recv().await.unwrap();
        let first = Instant::now();
        calls.recv().await.unwrap();
        assert_eq!(first.elapsed(), SECOND);
        assert!(supervisor.stop(Duration::from_secs(5)).await.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn tasks_that_do_not_end_are_named() {
        let supervisor = Supervisor::new();
        supervisor.spawn::<String>("deaf", std::future::pending());
        assert_eq!(supervisor.running(), ["deaf"]);
        assert_eq!(supervisor.stop(SECOND).await, ["deaf"]);
        let supervisor = Supervisor::new();
        supervisor.spawn_quiet(std::future::pending());
        supervisor.spawn::<String>("deaf", std::future::pending());
        let begun = Instant::now();
        assert_eq!(supervisor.stop(SECOND).await, ["deaf", NAMELESS]);
        assert_eq!(begun.elapsed(), SECOND);
    }

    #[tokio::test(start_paused = true)]
    async fn a_task_is_aborted_though_another_of_its_name_ended_at_once() {
        let supervisor = Supervisor::new();
        // Two threads start a task each. The first task ends before its handle is stored.
        let ((brief_id, brief), (deaf_id, deaf)) = (supervisor.register("twin"), supervisor.register("twin"));
        let brief = supervisor.inner.tracker.spawn(async move { drop(brief) });
        let deaf = supervisor.inner.tracker.spawn(async move {
            let _guard = deaf;
            std::future::pending::<()>().await;
        });
        while !brief.is_finished() {
            tokio::task::yield_now().await;
        }
        supervisor.set_abort_handle(brief_id, brief.abort_handle());
        supervisor.set_abort_handle(deaf_id, deaf.abort_handle());
        assert_eq!(supervisor.stop(SECOND).await, ["twin"]);
        assert!(deaf.await.unwrap_err().is_cancelled());
    }
}
