//! The layer through which every call passes: it checks the caller's role, counts the call, records it in the audit
//! trail, and ends streams that were cut with an error.

use std::time::Duration;

use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, stream};
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};

use super::ResponseStream;
use super::auth::Caller;
use super::service::Service;
use waystation_observe::logs::{self, AUDIT};
use waystation_observe::metrics::{Call, count};

/// Most recorded calls that run at once. The limits of connections do not bound them, since they outlive their callers.
pub(super) const MAX_RECORDED_CALLS: usize = 512;

/// Longest description of a call in a record, in bytes.
const MAX_WHAT_BYTES: usize = 512;

/// A call that runs for longer is recorded as started, in case the process is killed before its end.
const SLOW_CALL: Duration = Duration::from_secs(1);

/// The role that a request needs.
pub(super) enum Role {
    /// The call changes nothing and reveals no ids.
    Reader,
    /// The call is recorded with this description, which must not contain an id.
    Operator(String),
}

/// Whether the work behind a stream continues when its caller hangs up.
#[derive(PartialEq, Eq)]
pub(super) enum OnHangUp {
    Continues,
    Ends,
}

/// The audit record of a call. It is written when it is dropped, so that no end of the call can skip it.
pub(super) struct Record {
    call: &'static str,
    caller: Caller,
    what: String,
    outcome: String,
    /// Only a call that was admitted has one.
    permit: Option<OwnedSemaphorePermit>,
}

impl Record {
    fn write(&self, outcome: &str) {
        let Self { call, caller, what, .. } = self;
        let (what, reason) = (&what[..what.floor_char_boundary(MAX_WHAT_BYTES)], caller.reason.as_str());
        match self.permit {
            Some(_) => tracing::upstream::info!(target: AUDIT, call, %caller, what, outcome, reason, "admin call"),
            None => tracing::upstream::warn!(target: AUDIT, call, %caller, what, outcome, reason, "admin call"),
        }
    }

    /// Takes whether all the work was done, or the code of the error, whose message might contain an id.
    fn end(mut self, is_complete: Result<bool, Code>) {
        self.outcome = match is_complete {
            Ok(is_complete) => if is_complete { "Ok" } else { "Incomplete" }.to_owned(),
            Err(code) => format!("{code:?}"),
        };
    }
}

impl Drop for Record {
    fn drop(&mut self) {
        self.write(&self.outcome);
    }
}

fn stopped() -> Status {
    Status::unavailable("the node has stopped")
}

impl Service {
    /// Checks that the caller has the role. Returns the record of a call that needs one.
    pub(super) fn admit(&self, call: &'static str, caller: &Caller, role: Role) -> Result<Option<Record>, Status> {
        let record = match role {
            Role::Reader => None,
            Role::Operator(what) => {
                let (permit, outcome) = (self.permit(caller), "Interrupted".to_owned());
                let mut record = Record { call, caller: caller.clone(), what, outcome, permit: None };
                record.permit = Some(permit.inspect_err(|status| record.outcome = format!("{:?}", status.code()))?);
                Some(record)
            }
        };
        self.parts.metrics.admin.calls.get_or_create(&Call { call }).inc();
        Ok(record)
    }

    fn permit(&self, caller: &Caller) -> Result<OwnedSemaphorePermit, Status> {
        if !caller.is_operator() {
            let advice = if caller.is_stranger {
                "only root and the node's own user may make changes or see ids: use sudo, or give the node a token in \
                 RELAY_ADMIN_TOKEN_FILE"
            } else {
                "a reader may neither make changes nor see ids: use an operator's token or certificate"
            };
            return Err(self.refuse("role", Status::permission_denied(advice)));
        }
        if logs::is_stuck() {
            let advice = "the call cannot be recorded, because nobody reads the node's standard error";
            return Err(self.refuse("log", Status::failed_precondition(advice)));
        }
        self.recorded_calls.clone().try_acquire_owned().map_err(|_| self.busy())
    }

    fn busy(&self) -> Status {
        self.refuse("busy", Status::resource_exhausted("too many calls are running on the admin port"))
    }

    fn refuse(&self, reason: &'static str, status: Status) -> Status {
        count(&self.parts.metrics.admin.refused, reason);
        status
    }

    /// Runs a call with one response. A recorded call runs to its end even if its caller hangs up, because its outcome
    /// would be unknown otherwise.
    pub(super) async fn respond<T: Send + 'static>(
        &self,
        record: Option<Record>,
        mut work: BoxFuture<'static, Result<T, Status>>,
        is_complete: fn(&T) -> bool,
    ) -> Result<T, Status> {
        let Some(record) = record else { return work.await };
        let (sender, response) = oneshot::channel();
        self.parts.supervisor.spawn_quiet_until_stopped(async move {
            let result = match tokio::time::timeout(SLOW_CALL, &mut work).await {
                Ok(result) => result,
                Err(_) => {
                    record.write("Started");
                    work.await
                }
            };
            record.end(result.as_ref().map(is_complete).map_err(Status::code));
            drop(sender.send(result));
        });
        response.await.map_err(|_| stopped())?
    }

    /// Runs a call with a stream, which ends with OK only after its last message. For that message, `last` returns
    /// whether all the work was done.
    pub(super) fn stream<T: Send + 'static>(
        &self,
        (call, caller, record): (&str, &Caller, Option<Record>),
        open: impl FnOnce() -> Result<ResponseStream<T>, Status>,
        on_hang_up: OnHangUp,
        last: fn(&T) -> Option<bool>,
    ) -> Result<ResponseStream<T>, Status> {
        // Watchers must leave the spare connections to the others, including an operator who waits for a drain.
        if record.is_none() && self.connections.are_busy() && !(call == "WatchDrain" && caller.is_operator()) {
            return Err(self.busy());
        }
        let messages = match (open(), record) {
            (opened, None) => opened?,
            (Ok(messages), Some(record)) => self.follow(messages, record, on_hang_up, last),
            (Err(status), Some(record)) => {
                record.end(Err(status.code()));
                return Err(status);
            }
        };
        let state = (messages, caller.clone().revoked().boxed(), self.parts.supervisor.token());
        Ok(Box::pin(stream::unfold(Some(state), move |state| async move {
            let (mut messages, mut revoked, stop) = state?;
            let next = tokio::select! {
                // The node stops as soon as a drain is over, and its watchers still need that last message.
                biased;
                () = &mut revoked => Some(Err(Status::permission_denied("the caller's role was revoked"))),
                next = messages.next() => next.filter(|next| next.is_ok() || !stop.is_cancelled()),
                () = stop.cancelled() => messages.next().now_or_never().flatten().filter(Result::is_ok),
            };
            let next = next.unwrap_or_else(|| Err(stopped()));
            let has_more = next.as_ref().is_ok_and(|message| last(message).is_none());
            Some((next, has_more.then_some((messages, revoked, stop))))
        })))
    }

    /// Forwards a stream from a task that records its outcome, with or without the caller.
    fn follow<T: Send + 'static>(
        &self,
        mut messages: ResponseStream<T>,
        record: Record,
        on_hang_up: OnHangUp,
        last: fn(&T) -> Option<bool>,
    ) -> ResponseStream<T> {
        record.write("Started");
        let (sender, forwarded) = mpsc::channel(1);
        self.parts.supervisor.spawn_quiet_until_stopped(async move {
            loop {
                let next = tokio::select! {
                    biased;
                    () = sender.closed(), if on_hang_up == OnHangUp::Ends => Some(Err(Status::cancelled(""))),
                    next = messages.next() => next,
                };
                let Some(next) = next else { return };
                if let Some(outcome) = next.as_ref().map(last).map_err(Status::code).transpose() {
                    record.end(outcome);
                    return drop(sender.send(next).await);
                }
                drop(sender.send(next).await);
            }
        });
        Box::pin(ReceiverStream::new(forwarded))
    }
}
