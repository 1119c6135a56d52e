//! `waystation admin`: the client of a node's admin port.

#[cfg(test)]
mod advice_tests;
mod allocations;
mod archive;
mod args;
mod certificates;
mod clusters;
mod connect;
mod erasure;
mod errors;
mod incidents;
mod inspect;
mod lists;
mod print;
mod problems;
mod status;
mod streams;
mod undone;
mod unknown;
mod verification;

use serde::Serialize;

pub use args::{AdminArgs, Target};
pub use connect::{Client, Connector};
pub use errors::describe;
pub use lists::is_changed;
pub use status::DATABASE_UP;
pub use verification::VerifyDisplay;

use self::args::{AllocationsChange, BackupsCommand, Call, PurgeArgs};
use self::unknown::Counts;
use waystation_admin::proto::{
    DeleteBackupRequest, DisconnectSessionRequest, DrainRequest, GetLogFilterRequest, InspectRequest,
    OffloadNowRequest, ReloadConfigRequest, SetLogFilterRequest, UndrainRequest,
};

/// Runs the command and prints its result.
///
/// # Errors
/// When the node cannot be reached or refuses the call, and when work is left undone.
pub async fn run(arguments: AdminArgs) -> anyhow::Result<()> {
    let AdminArgs { target, json, reason, call } = arguments;
    if let Call::Hash { id } = &call {
        return erasure::print_hash(id, json);
    }
    let client = Connector::new(&target)?.with_reason(reason).connect().await?;
    AdminCli { client, json }.run(call).await.map_err(|error| errors::describe(error, &target))
}

/// A connection to a node, and the output format.
struct AdminCli {
    client: Client,
    json: bool,
}

impl AdminCli {
    async fn run(mut self, call: Call) -> anyhow::Result<()> {
        match call {
            Call::Status => self.status().await,
            Call::Members { watch: false } => self.members().await,
            Call::Members { watch: true } => self.watch_members().await,
            Call::Dismiss { node } => self.dismiss(node).await,
            Call::Clusters { change: Some(change), .. } => self.change_clusters(change).await,
            Call::Clusters { watch: false, .. } => self.clusters().await,
            Call::Clusters { watch: true, .. } => self.watch_clusters().await,
            Call::Sessions { service, reveal_ids, limit } => self.sessions(service, reveal_ids, limit).await,
            Call::Allocations { change: Some(AllocationsChange::End(which)), .. } => self.end_allocations(which).await,
            Call::Allocations { reveal_ids, limit, .. } => self.allocations(reveal_ids, limit).await,
            Call::Disconnect { session, cut } => {
                let ended = self.client.disconnect_session(DisconnectSessionRequest { id: session, cut }).await?;
                self.print(ended.get_ref(), || "disconnected".to_owned())
            }
            Call::Mailboxes { limit, fresh } => self.mailboxes(limit, fresh).await,
            Call::Inspect { id, from, count_sent } => {
                self.inspect(InspectRequest { id, from: from.unwrap_or_default(), count_sent }).await
            }
            Call::Senders { reveal_ids, limit } => self.senders(reveal_ids, limit).await,
            Call::Block { client, duration } => self.block(client.target(), duration).await,
            Call::Unblock(client) => self.unblock(client.target()).await,
            Call::Release { name, kind, to } => self.release(name, kind, to).await,
            Call::Blocks { reveal_ids } => self.blocks(reveal_ids).await,
            Call::Purge { which: PurgeArgs { sender: Some(sender), .. }, dry_run, ignore_not_found } => {
                self.purge_sender(sender, dry_run, ignore_not_found).await
            }
            Call::Purge { which, ignore_not_found, .. } => self.purge(which, ignore_not_found).await,
            // Whoever evacuates a node deletes its data next, so the exit code must say that all of it has moved.
            Call::Drain { timeout, watch, evacuate, stay } => {
                self.drain(DrainRequest { timeout_secs: timeout, evacuate, stay }, watch || evacuate).await
            }
            Call::Offload { dry_run, down_to } => self.offload(OffloadNowRequest { dry_run, down_to }).await,
            Call::Undrain => {
                let status = self.client.undrain(UndrainRequest {}).await?.into_inner().status.unwrap_or_default();
                self.print(&status.json(), || streams::describe_drain(&status))
            }
            Call::DrainStatus { watch: false } => self.drain_status().await,
            Call::DrainStatus { watch: true } => self.watch_drain().await,
            Call::Tasks => self.tasks().await,
            Call::Log { filter } => {
                let filter = match filter {
                    Some(filter) => self.client.set_log_filter(SetLogFilterRequest { filter }).await?,
                    None => self.client.get_log_filter(GetLogFilterRequest {}).await?,
                };
                self.print(filter.get_ref(), || filter.get_ref().filter.clone())
            }
            Call::Config { changed } => self.config(changed).await,
            Call::Erase { id, ignore_not_found } => self.erase(id, ignore_not_found).await,
            Call::Hash { id } => erasure::print_hash(&id, self.json),
            Call::Compact => self.compact().await,
            Call::Reload => self.reload().await,
            Call::Backup { name } if name == "-" => self.archive(None).await,
            Call::Backup { name } => self.backup(name).await,
            Call::Backups { command: None } => self.backups().await,
            Call::Backups { command: Some(BackupsCommand::Fetch { name }) } => self.archive(Some(name)).await,
            Call::Backups { command: Some(BackupsCommand::Delete { name }) } => {
                let deleted = self.client.delete_backup(DeleteBackupRequest { name }).await?;
                self.print(deleted.get_ref(), || "deleted".to_owned())
            }
            Call::Verify { name } => self.verify(name).await,
            Call::Certificates { renew } => self.certificates(renew).await,
        }
    }

    async fn reload(&mut self) -> anyhow::Result<()> {
        let answer = self.client.reload_config(ReloadConfigRequest {}).await?.into_inner();
        self.list(&["node", "applied", "needs a restart"], &answer.nodes, |node| {
            vec![node.node_id.clone(), node.applied.join(" "), node.need_restart.join(" ")]
        })?;
        undone::check_nodes(&answer.failures, "these nodes keep their settings")?;
        undone::check(&answer)
    }

    /// Prints one result: as JSON, or as `text`.
    fn print<T: Serialize>(&self, result: &T, text: impl FnOnce() -> String) -> anyhow::Result<()> {
        if self.json {
            return print_json(result);
        }
        say!("{}", print::printable(&text()));
        Ok(())
    }

    /// Prints a report of progress if the output is JSON. People get a progress bar instead.
    fn print_progress<T: Serialize>(&self, report: &T) -> anyhow::Result<()> {
        if self.json { print_json(report) } else { Ok(()) }
    }

    /// Prints a list: as JSON, one object a line, or as a table.
    fn list<T: Serialize>(
        &self,
        headings: &[&str],
        items: &[T],
        cells: impl Fn(&T) -> Vec<String>,
    ) -> anyhow::Result<()> {
        if self.json {
            return items.iter().try_for_each(print_json);
        }
        say!("{}", print::table(headings, items.iter().map(cells)).trim_end());
        Ok(())
    }
}

fn print_json<T: Serialize>(value: &T) -> anyhow::Result<()> {
    say!("{}", serde_json::to_string(value)?);
    Ok(())
}
