//! The rule for exit codes: a command that has left work undone says what is left, and exits with 1, whatever the format
//! of its output. The last report of each command that may end early passes through [`check`].

use std::collections::BTreeSet;

use super::print::{bytes, printable};
use waystation_admin::proto::{
    CompactResponse, DrainStatusResponse, ListMailboxesResponse, NodeFailure, OffloadProgress, ReloadConfigResponse,
    Reloaded,
};
use waystation_domain::text::counted;

/// The last report of a command.
pub(super) trait Report {
    /// Describes the work that is left, and what to do about it.
    fn undone(&self) -> Option<String>;
}

/// Fails if the report has work left.
pub(super) fn check(report: &impl Report) -> anyhow::Result<()> {
    report.undone().map_or(Ok(()), |undone| Err(anyhow::Error::msg(undone)))
}

/// Fails if any node has not done its part. `meaning` says what follows from that.
pub(super) fn check_nodes(failures: &[NodeFailure], meaning: &str) -> anyhow::Result<()> {
    let nodes: Vec<_> = failures.iter().map(|failure| format!("{} ({})", failure.node_id, failure.error)).collect();
    anyhow::ensure!(nodes.is_empty(), "{meaning}: {}", printable(&nodes.join(", ")));
    Ok(())
}

/// Fails unless a deletion has found something, as `rm` does, because a mistyped id must not pass for a deleted user.
pub(super) fn check_found(is_found: bool, otherwise: &str) -> anyhow::Result<()> {
    anyhow::ensure!(
        is_found,
        "{otherwise}. If you expect that, as when you repeat the command, add --ignore-not-found"
    );
    Ok(())
}

impl Report for DrainStatusResponse {
    fn undone(&self) -> Option<String> {
        const ADVICE: &str = "Keep its data, and evacuate it again";
        if !self.evacuates {
            return None;
        }
        if self.blobs_left > 0 || self.records_left > 0 {
            let is_one = self.blobs_left + self.records_left == 1 && !self.uncounted;
            let (left, (are, them)) = (left(self), if is_one { ("is", "it") } else { ("are", "them") });
            return Some(format!(
                "the node is out of service, and {left} {are} still on its disk or in its database: no other node or \
                 cluster has confirmed {them}. {ADVICE}"
            ));
        }
        self.unfinished.then(|| {
            format!("the evacuation has not ended: the drain timed out, or the store fails (see the log). {ADVICE}")
        })
    }
}

impl Report for OffloadProgress {
    fn undone(&self) -> Option<String> {
        let left = bytes(self.bytes_left);
        (self.bytes_left > 0).then(|| format!("{left} have not moved: see `waystation admin peers` for who has room"))
    }
}

impl Report for ListMailboxesResponse {
    fn undone(&self) -> Option<String> {
        if !self.error.is_empty() {
            return Some(format!("the node cannot count its mailboxes: {}", printable(&self.error)));
        }
        (self.counted_ms == 0).then(|| "the node is still counting its mailboxes".to_owned())
    }
}

impl Report for ReloadConfigResponse {
    fn undone(&self) -> Option<String> {
        let listed = |why: &str, of: fn(&Reloaded) -> &[String]| {
            let settings = BTreeSet::from_iter(self.nodes.iter().flat_map(of).map(String::as_str));
            let settings = printable(&Vec::from_iter(settings).join(", "));
            (!settings.is_empty()).then(|| format!("these changes {why}: {settings}"))
        };
        let lists = [
            listed("take effect only after a restart", |node| &node.need_restart),
            listed("have no effect, because a variable or a flag overrides the file", |node| &node.overridden),
        ];
        lists.into_iter().flatten().reduce(|first, second| format!("{first}; {second}"))
    }
}

impl Report for CompactResponse {
    fn undone(&self) -> Option<String> {
        self.nodes.iter().any(|node| node.backend == "postgres").then(|| {
            "the files of PostgreSQL may still have deleted contents: run VACUUM FULL in the relay's database"
                .to_owned()
        })
    }
}

/// Lists what an evacuation has yet to hand over.
pub(super) fn left(status: &DrainStatusResponse) -> String {
    if status.uncounted {
        return "an unknown number of blobs and records".to_owned();
    }
    let mut kinds: Vec<_> = status.records_left_by_kind.iter().map(|(kind, count)| (kind.as_str(), *count)).collect();
    kinds.sort_unstable();
    if status.blobs_left > 0 || kinds.is_empty() {
        kinds.insert(0, ("blobs", status.blobs_left));
    }
    kinds.iter().map(|(kind, count)| counted(count, kind)).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_evacuation_fails_if_anything_is_left_or_it_was_cut_short() {
        let done = DrainStatusResponse { evacuates: true, ..DrainStatusResponse::default() };
        assert_eq!(done.undone(), None);
        assert!(DrainStatusResponse { unfinished: true, ..done.clone() }.undone().is_some());
        let records_left_by_kind = [("nonces".to_owned(), 3)].into();
        let named = DrainStatusResponse { blobs_left: 2, records_left: 3, records_left_by_kind, ..done };
        assert!(named.undone().unwrap().contains("2 blobs, 3 nonces are still"));
        assert_eq!(left(&DrainStatusResponse { blobs_left: 0, ..named }), "3 nonces");
    }
}
