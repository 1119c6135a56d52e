//! Commands of `waystation admin` that follow a stream from the node: changes of members, drains, offloads, backups and
//! their verification.

use std::time::Duration;

use anyhow::{bail, ensure};
use indicatif::{ProgressBar, ProgressStyle};
use tonic::Streaming;

use super::print::{ago, bytes, printable};
use super::unknown::Counts;
use super::{AdminCli, lists, undone};
use waystation_admin::names::label;
use waystation_admin::proto::{
    BackupRequest, DrainRequest, DrainStatusRequest, DrainStatusResponse, OffloadNowRequest, Phase,
    VerifyBackupRequest, WatchDrainRequest, WatchMembersRequest,
};
use waystation_domain::clock::Millis;
use waystation_domain::text::{counted, counted_doing};
use waystation_platform::time;
use waystation_shell::process::is_output_closed;

/// Interval at which a progress bar is redrawn while the node sends nothing.
const TICK: Duration = Duration::from_millis(200);

impl AdminCli {
    pub(super) async fn watch_members(&mut self) -> anyhow::Result<()> {
        let mut events = self.client.watch_members(WatchMembersRequest {}).await?.into_inner();
        while let Some(event) = events.message().await? {
            let change = label(event.change().as_str_name(), "MEMBER_CHANGE_");
            let cells = lists::member(&event.member.clone().unwrap_or_default());
            self.print(&event, || format!("{change:<8} {}", cells.join("  ")))?;
            if is_output_closed() {
                return Ok(());
            }
        }
        bail!("the node has stopped")
    }

    pub(super) async fn drain_status(&mut self) -> anyhow::Result<()> {
        let status = self.client.drain_status(DrainStatusRequest {}).await?.into_inner();
        self.print(&status.json(), || describe_drain(&status))
    }

    /// Starts a drain. With `watch`, waits until it is over.
    pub(super) async fn drain(&mut self, request: DrainRequest, watch: bool) -> anyhow::Result<()> {
        let mut statuses = None;
        if watch {
            // Opened before the drain, because a node with nothing to wait for leaves before a later call reaches it.
            let opened = self.client.watch_drain(WatchDrainRequest {}).await?.into_inner();
            // The first status is from before the drain.
            statuses.insert(opened).message().await?;
        }
        let stay = request.stay;
        let status = self.client.drain(request).await?.into_inner().status.unwrap_or_default();
        check_stay(stay, &status)?;
        match statuses {
            Some(statuses) => self.follow_drain(statuses, status.phase()).await,
            None => self.print(&status.json(), || describe_drain(&status)),
        }
    }

    pub(super) async fn watch_drain(&mut self) -> anyhow::Result<()> {
        let statuses = self.client.watch_drain(WatchDrainRequest {}).await?.into_inner();
        self.follow_drain(statuses, Phase::Serving).await
    }

    /// Shows the progress of a drain until it is over. `last` is the phase before the first of these statuses.
    async fn follow_drain(&self, mut statuses: Streaming<DrainStatusResponse>, mut last: Phase) -> anyhow::Result<()> {
        let bar = self.bar("{spinner} {msg}");
        let mut began = last != Phase::Serving;
        let mut report;
        loop {
            // A node that dies while it closes may not have handed everything over.
            let Some(status) = statuses.message().await? else { bail!("the node stopped before the drain was over") };
            last = status.phase();
            began |= last != Phase::Serving;
            self.print_progress(&status.json())?;
            bar.set_message(describe_drain(&status));
            report = status;
            if report.settled || last == Phase::Left || (last == Phase::Serving && began) {
                break;
            }
        }
        bar.finish_and_clear();
        if last == Phase::Serving {
            bail!("the node has been put back into service");
        }
        if !self.json && !report.settled {
            say!("the node has left service");
            if report.evacuates && report.blobs_left > 0 {
                say!("{} on its disk: nobody takes more", counted_doing(report.blobs_left, "blobs", "stay"));
            }
        }
        undone::check(&report)?;
        if !self.json && report.settled {
            say!("the node is out of service and stays up");
        }
        Ok(())
    }

    pub(super) async fn backup(&mut self, name: String) -> anyhow::Result<()> {
        let mut progress = self.client.backup(BackupRequest { name }).await?.into_inner();
        let bar = self.bar("{bar:40} {binary_bytes} of {binary_total_bytes} {msg}");
        bar.set_message("being written");
        while let Some(report) = progress.message().await? {
            self.print_progress(&report)?;
            bar.set_length(report.bytes_total.max(report.bytes));
            bar.set_position(report.bytes);
            let Some(done) = report.done else { continue };
            bar.finish_and_clear();
            if !self.json {
                say!("{}: {} in {}", printable(&report.path), bytes(done.bytes), counted(done.files, "files"));
            }
            return Ok(());
        }
        bail!("the node ended before the backup was made")
    }

    pub(super) async fn verify(&mut self, name: String) -> anyhow::Result<()> {
        let mut progress = self.client.verify_backup(VerifyBackupRequest { name: name.clone() }).await?.into_inner();
        let display = super::VerifyDisplay::new(self.json);
        while let Some(step) = progress.message().await? {
            display.show(&step)?;
            if let Some(report) = &step.report {
                return display.finish(&name, report);
            }
        }
        bail!("the node ended before the backup was read")
    }

    pub(super) async fn offload(&mut self, request: OffloadNowRequest) -> anyhow::Result<()> {
        let dry_run = request.dry_run;
        let mut progress = self.client.offload_now(request).await?.into_inner();
        let bar = self.bar("{bar:40} {binary_bytes} of {binary_total_bytes} {msg}");
        while let Some(report) = progress.message().await? {
            self.print_progress(&report)?;
            bar.set_length(report.bytes + report.bytes_left);
            bar.set_position(report.bytes);
            bar.set_message(counted(report.blobs, "blobs"));
            if !report.done {
                continue;
            }
            bar.finish_and_clear();
            // A dry run has done its work when it has the plan.
            let outcome = if dry_run { Ok(()) } else { undone::check(&report) };
            if self.json {
                return outcome;
            }
            let verb = if dry_run { "would move" } else { "moved" };
            for to in &report.to {
                say!("{verb} {}, {}, to {}", counted(to.blobs, "blobs"), bytes(to.bytes), printable(&to.peer));
            }
            if report.to.is_empty() {
                say!("nothing {}", if dry_run { "would move" } else { "has moved" });
            }
            if report.bytes_left > 0 {
                say!("{} more should, and nobody takes them", bytes(report.bytes_left));
            }
            return outcome;
        }
        bail!("the node ended before it was done")
    }

    /// Returns a progress bar. It is hidden beside JSON, and if standard error is no terminal.
    pub(super) fn bar(&self, template: &str) -> ProgressBar {
        if self.json {
            return ProgressBar::hidden();
        }
        let bar = ProgressBar::new(0);
        // All templates are constants; a broken one falls back to the library's style.
        bar.set_style(ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar()));
        bar.enable_steady_tick(TICK);
        bar
    }
}

/// Checks that the process stays up after the drain if it was told to `stay`.
fn check_stay(stay: bool, status: &DrainStatusResponse) -> anyhow::Result<()> {
    ensure!(status.stays || !stay, "the node drains, and its process ends then: a signal has told it to end");
    Ok(())
}

/// Describes the progress of a drain.
pub(super) fn describe_drain(status: &DrainStatusResponse) -> String {
    let waiting = || {
        let open = counted(status.websockets, "WebSockets");
        let requests = counted(status.pending_requests, "requests");
        let left = Millis(status.deadline_ms).since(time::now()).as_secs();
        let blobs = if status.evacuates { format!(", {}", undone::left(status)) } else { String::new() };
        format!("{open} and {requests}{blobs}; {left} s left")
    };
    match status.phase() {
        Phase::Serving => "in service".to_owned(),
        Phase::Draining if status.settled => {
            let blobs = if status.evacuates { format!(" with {}", undone::left(status)) } else { String::new() };
            format!("out of service for {}{blobs}; stays up until it is told to end", ago(status.since_ms))
        }
        Phase::Draining => {
            let undo = if status.may_return { "may return" } else { "is final" };
            format!("draining for {} by {}, {undo}: {}", ago(status.since_ms), status.by, waiting())
        }
        phase => label(phase.as_str_name(), "PHASE_"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_ignores_the_wish_to_stay_up_is_an_error() {
        let earlier = DrainStatusResponse { phase: Phase::Draining.into(), ..DrainStatusResponse::default() };
        let current = DrainStatusResponse { stays: true, ..earlier.clone() };
        assert!(check_stay(true, &earlier).is_err());
        assert!(check_stay(false, &earlier).is_ok() && check_stay(true, &current).is_ok());
    }
}
