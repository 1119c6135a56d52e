//! The commands of `waystation admin` for dealing with an abusive client: `senders` finds it, `block`, `unblock` and
//! `blocks` manage bans, and `purge --sender` deletes its blobs. `release` takes a name from its key.

use anyhow::bail;

use super::print::{ago, bytes, duration, flag};
use super::{AdminCli, undone};
use waystation_admin::proto::{
    BlockInfo, BlockRequest, ListBlocksRequest, ListSendersRequest, PurgeSenderRequest, ReleaseNameRequest,
    UnblockRequest,
};
use waystation_domain::clock::Millis;
use waystation_domain::text::counted;
use waystation_platform::time;

const UNCONFIRMED: &str = "these nodes and regions have not confirmed the change, and get it as soon as they can";

const NO_SENDER: &str = "no waiting blob matches this sender: `waystation admin senders` lists those who have some, and \
                         a sender with a token goes by its subject instead of its key";

impl AdminCli {
    pub(super) async fn senders(&mut self, reveal_ids: bool, limit: u32) -> anyhow::Result<()> {
        let answer = self.client.list_senders(ListSendersRequest { limit, reveal_ids }).await?.into_inner();
        let headings = ["sender", "kind", "blobs", "stored", "sent lately", "blocked", "name", "from"];
        self.list(&headings, &[answer.senders, answer.addresses].concat(), |sender| {
            vec![
                sender.hash.clone(),
                match sender.senders {
                    0 => sender.kind.clone(),
                    senders => format!("{} of {}", sender.kind, counted(senders, "senders")),
                },
                sender.stored_blobs.to_string(),
                bytes(sender.stored_bytes),
                format!("{} in {}", bytes(sender.sent_bytes), counted(sender.sent_blobs, "blobs")),
                flag(sender.blocked),
                sender.name.clone(),
                sender.address.clone(),
            ]
        })?;
        undone::check_nodes(&answer.failures, "the list lacks what these nodes have")
    }

    pub(super) async fn block(&mut self, target: String, duration_secs: Option<u32>) -> anyhow::Result<()> {
        let answer = self.client.block(BlockRequest { target, duration_secs }).await?.into_inner();
        let block = answer.block.clone().unwrap_or_default();
        self.print(&answer, || format!("blocked {} {} {}", block.kind, block.name, remaining_time(&block)))?;
        undone::check_nodes(&answer.failures, UNCONFIRMED)
    }

    pub(super) async fn unblock(&mut self, target: String) -> anyhow::Result<()> {
        let answer = self.client.unblock(UnblockRequest { target }).await?.into_inner();
        self.print(&answer, || "unblocked".to_owned())?;
        undone::check_nodes(&answer.failures, UNCONFIRMED)
    }

    pub(super) async fn blocks(&mut self, reveal_ids: bool) -> anyhow::Result<()> {
        let blocks = self.client.list_blocks(ListBlocksRequest { reveal_ids }).await?.into_inner().blocks;
        self.list(&["block", "kind", "since", "lasts", "name", "author", "reason"], &blocks, |block| {
            let BlockInfo { hash, kind, name, author, reason, .. } = block.clone();
            vec![hash, kind, ago(block.since_ms), remaining_time(block), name, author, reason]
        })
    }

    pub(super) async fn release(
        &mut self,
        name: String,
        kind: Option<String>,
        to: Option<String>,
    ) -> anyhow::Result<()> {
        let request = ReleaseNameRequest { name, kind: kind.unwrap_or_default(), to: to.unwrap_or_default() };
        let answer = self.client.release_name(request).await?.into_inner();
        self.print(&answer, || match &*answer.owner {
            "" => format!("released the {}; its next user gets whatever waits for it", answer.kind),
            owner => format!("released the {}; it now belongs to the key {owner}", answer.kind),
        })?;
        undone::check_nodes(&answer.failures, "the old key may still own the name at these nodes and regions")
    }

    pub(super) async fn purge_sender(
        &mut self,
        sender: String,
        dry_run: bool,
        ignore_not_found: bool,
    ) -> anyhow::Result<()> {
        let mut reports = self.client.purge_sender(PurgeSenderRequest { sender, dry_run }).await?.into_inner();
        let (bar, verb) = (self.bar("{spinner} {msg}"), if dry_run { "would delete" } else { "deleted" });
        while let Some(report) = reports.message().await? {
            let text = format!("{verb} {}, {}", counted(report.blobs, "blobs"), bytes(report.bytes));
            if report.done {
                bar.finish_and_clear();
                self.print(&report, || text)?;
                undone::check_nodes(&report.failures, "repeat the command when these nodes answer")?;
                return undone::check_found(report.blobs > 0 || dry_run || ignore_not_found, NO_SENDER);
            }
            self.print_progress(&report)?;
            bar.set_message(text);
        }
        bail!("the node ended before it was done")
    }
}

/// Describes how much longer a block lasts.
pub(super) fn remaining_time(block: &BlockInfo) -> String {
    match block.until_ms {
        0 => "until it is unblocked".to_owned(),
        until => format!("for {}", duration(Millis(until).since(time::now()))),
    }
}
