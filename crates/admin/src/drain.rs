//! Starts, undoes and reports drains.

use std::time::Duration;

use futures::{Stream, StreamExt};
use tokio_stream::wrappers::WatchStream;
use tonic::Status;

use super::auth::Caller;
use super::proto::{self, DrainRequest, DrainStatusResponse};
use super::service::Service;
use waystation_runtime::drain_state::{DrainOptions, Phase, Progress};

impl Service {
    /// Returns the time-out of a drain: the request's, else that of the settings.
    fn drain_timeout(&self, request: &DrainRequest) -> Duration {
        request.timeout_secs.map_or(self.parts.config.drain_timeout, |secs| Duration::from_secs(secs.into()))
    }

    /// Describes a drain for the audit trail.
    pub(super) fn describe_drain(&self, request: &DrainRequest) -> String {
        let evacuates = if request.evacuate { ", and empties the node" } else { "" };
        let stays = if request.stay { ", which stays up" } else { "" };
        format!("within {} s{evacuates}{stays}", self.drain_timeout(request).as_secs())
    }

    /// Starts a drain.
    pub(super) fn begin_drain(&self, caller: &Caller, request: &DrainRequest) -> Result<DrainStatusResponse, Status> {
        let options = DrainOptions { evacuate: request.evacuate, stay: request.stay };
        let begun = self.parts.drain.begin(&caller.to_string(), self.drain_timeout(request), true, options);
        begun.map_err(|error| Status::failed_precondition(error.to_string()))?;
        Ok(self.drain_progress())
    }

    /// Undoes a drain. Returns when the node is back in service.
    pub(super) async fn undo_drain(&self) -> Result<DrainStatusResponse, Status> {
        let undone = self.parts.drain.undo().await;
        undone.map_err(|error| Status::failed_precondition(error.to_string()))?;
        Ok(self.drain_progress())
    }

    /// Returns the progress of the drain.
    pub(super) fn drain_progress(&self) -> DrainStatusResponse {
        let (websockets, requests) = (self.parts.websockets.get() as u64, self.parts.vault.open_requests());
        message(&Progress { websockets, requests, ..self.parts.drain.now() })
    }

    /// Streams the progress of the drain: now, and at each change.
    pub(super) fn drain_changes(&self) -> impl Stream<Item = Result<DrainStatusResponse, Status>> + Send + 'static {
        let (drain, stop) = (self.parts.drain.clone(), self.parts.supervisor.token().cancelled_owned());
        // Watchers are woken one by one, so the stop that follows a drain can overtake the news of its end.
        let changes = futures::StreamExt::take_until(WatchStream::new(drain.watch()), stop);
        changes.chain(futures::stream::once(async move { drain.now() })).map(|progress| Ok(message(&progress)))
    }
}

fn message(progress: &Progress) -> DrainStatusResponse {
    DrainStatusResponse {
        phase: phase(progress.phase).into(),
        by: progress.by.to_string(),
        since_ms: progress.since.0,
        deadline_ms: progress.deadline.0,
        may_return: progress.may_return,
        websockets: progress.websockets,
        pending_requests: progress.requests,
        evacuates: progress.evacuates,
        blobs_left: progress.blobs,
        records_left: progress.records.values().sum(),
        records_left_by_kind: progress.records.iter().map(|(kind, count)| ((*kind).to_owned(), *count)).collect(),
        unfinished: progress.evacuates && !progress.is_evacuated,
        uncounted: progress.evacuates && !progress.is_evacuated && !progress.is_counted,
        stays: progress.stays,
        settled: progress.settled,
    }
}

/// Converts a phase to its message.
pub(super) fn phase(phase: Phase) -> proto::Phase {
    match phase {
        Phase::Serving => proto::Phase::Serving,
        Phase::Draining => proto::Phase::Draining,
        Phase::Returning => proto::Phase::Returning,
        Phase::Closing => proto::Phase::Closing,
        Phase::Left => proto::Phase::Left,
    }
}
