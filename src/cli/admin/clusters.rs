//! `waystation admin peers`: lists, watches and changes the federated clusters that a node calls.

use std::io::Write;
use std::time::Duration;

use anyhow::bail;

use super::AdminCli;
use super::args::ClustersCommand;
use super::print::{ago, bytes, last_error, printable};
use crate::cli::url::check_port;
use waystation_admin::names::label;
use waystation_admin::proto::{
    AddPeerRequest, ListConflictsRequest, ListPeersRequest, Peer, PeerState, RemovePeerRequest, WatchPeersRequest,
};
use waystation_domain::text::counted;
use waystation_shell::process::is_output_closed;

const HEADINGS: [&str; 10] =
    ["peer", "state", "since", "relay", "cluster", "region", "version", "round trip", "stored", "last error"];

impl AdminCli {
    pub(super) async fn clusters(&mut self) -> anyhow::Result<()> {
        let clusters = self.client.list_peers(ListPeersRequest {}).await?.into_inner().peers;
        self.list(&HEADINGS, &clusters, cells)?;
        for cluster in clusters.iter().filter(|_| !self.json) {
            let remarks = remarks(cluster);
            if !remarks.is_empty() {
                say!("\nregion {}:", printable(&cluster.region));
            }
            for remark in remarks {
                say!("  {}", printable(&remark));
            }
        }
        Ok(())
    }

    pub(super) async fn watch_clusters(&mut self) -> anyhow::Result<()> {
        let mut events = self.client.watch_peers(WatchPeersRequest {}).await?.into_inner();
        while let Some(event) = events.message().await? {
            let change = label(event.change().as_str_name(), "PEER_CHANGE_");
            let mut cells = cells(&event.peer.clone().unwrap_or_default());
            cells.retain(|cell| !cell.is_empty());
            self.print(&event, || format!("{change:<8} {}", cells.join("  ")))?;
            if is_output_closed() {
                return Ok(());
            }
        }
        bail!("the node has stopped")
    }

    pub(super) async fn change_clusters(&mut self, change: ClustersCommand) -> anyhow::Result<()> {
        match change {
            ClustersCommand::Add { url } => {
                check_port(&url)?;
                let added = self.client.add_peer(AddPeerRequest { url }).await?;
                self.print(added.get_ref(), || "added, until the process ends".to_owned())
            }
            ClustersCommand::Remove { url } => {
                check_port(&url)?;
                let removed = self.client.remove_peer(RemovePeerRequest { url }).await?;
                if let blobs @ 1.. = removed.get_ref().offloaded_blobs {
                    let warning = format!(
                        "warning: that cluster has up to {} offloaded from here, which recipients no longer get here. \
                         `peers add` undoes that; `drain --evacuate` at its last node moves everything back; \
                         `dismiss URL` gives them up",
                        counted(blobs, "blobs")
                    );
                    // Nobody may read standard error.
                    let _ = writeln!(std::io::stderr(), "{warning}");
                }
                self.print(removed.get_ref(), || "removed".to_owned())
            }
            ClustersCommand::Conflicts => {
                let conflicts = self.client.list_conflicts(ListConflictsRequest {}).await?.into_inner().conflicts;
                self.list(&["PEER", "KIND", "NAME"], &conflicts, |one| {
                    vec![one.peer.clone(), one.kind.clone(), one.name.clone()]
                })
            }
        }
    }
}

/// The problems of a cluster and the warnings about it, a line each.
fn remarks(cluster: &Peer) -> Vec<String> {
    let mut lines: Vec<_> =
        cluster.problems.iter().map(|one| format!("problem {}: {}", one.kind, one.detail)).collect();
    if cluster.problems_left_out > 0 {
        lines.push(format!("and {}", counted(cluster.problems_left_out, "more problems")));
    }
    lines.extend(cluster.warnings.iter().map(|warning| format!("warning: {warning}")));
    lines
}

fn cells(cluster: &Peer) -> Vec<String> {
    let added = if cluster.added { " (added)" } else { "" };
    // Without a link, the last measurements say nothing about the present.
    let is_down = !matches!(cluster.state(), PeerState::Up | PeerState::Draining);
    let round_trip = match cluster.round_trip_us {
        time if time == 0 || is_down => String::new(),
        time => format!("{:.1?}", Duration::from_micros(time)),
    };
    let stored = match cluster.bytes_max {
        most if most == 0 || is_down => String::new(),
        most => format!("{} of {}", bytes(cluster.bytes), bytes(most)),
    };
    let error = last_error(cluster.last_error_ms, &cluster.last_error);
    let state = label(cluster.state().as_str_name(), "PEER_STATE_");
    let names = [&cluster.relay_id, &cluster.cluster_id, &cluster.region, &cluster.version].map(Clone::clone);
    let first = [format!("{}{added}", cluster.url), state, ago(cluster.since_ms)];
    first.into_iter().chain(names).chain([round_trip, stored, error]).collect()
}
