//! The commands `waystation admin erase` and `purge`, which delete a user's data or a mailbox's blobs, and `compact`,
//! which removes deleted data from the stores' files. All print the result, and fail if a node has not confirmed.
//! `hash` helps to find an erasure in the audit trail.

use anyhow::Context;

use super::args::PurgeArgs;
use super::{AdminCli, undone};
use waystation_admin::proto::purge_mailbox_request::Mailbox;
use waystation_admin::proto::{CompactRequest, EraseRequest, PurgeMailboxRequest};
use waystation_admin::user_hash;
use waystation_domain::text::counted;

pub(super) fn print_hash(id: &str, json: bool) -> anyhow::Result<()> {
    say!("{}", if json { serde_json::json!({ "hash": user_hash(id) }).to_string() } else { user_hash(id) });
    Ok(())
}

impl AdminCli {
    pub(super) async fn erase(&mut self, id: String, ignore_not_found: bool) -> anyhow::Result<()> {
        let answer = self.client.erase(EraseRequest { id }).await?.into_inner();
        let blobs = counted(answer.blobs, "blobs");
        self.print(&answer, || match answer.names {
            0 => format!("erased {blobs}; no key is bound to this id"),
            names => format!("erased {blobs}, and the records of {}", counted(names, "names")),
        })?;
        undone::check_nodes(&answer.failures, "these nodes and regions erase the user as soon as they can be reached")?;
        undone::check_found(
            answer.names > 0 || answer.blobs > 0 || ignore_not_found,
            "all nodes and regions have confirmed the erasure, but found neither a key nor a blob: check the id",
        )
    }

    pub(super) async fn purge(&mut self, which: PurgeArgs, ignore_not_found: bool) -> anyhow::Result<()> {
        let named = which.routing_id.map(Mailbox::RoutingId).or(which.hash.map(Mailbox::Hash));
        let mailbox = Some(named.context("name a mailbox")?);
        let answer = self.client.purge_mailbox(PurgeMailboxRequest { mailbox }).await?.into_inner();
        self.print(&answer, || format!("deleted {}", counted(answer.deleted, "blobs")))?;
        undone::check_nodes(
            &answer.failures,
            "these nodes and regions purge the mailbox as soon as they can be reached",
        )?;
        undone::check_found(
            answer.deleted > 0 || answer.is_bound || ignore_not_found,
            "no waiting blob matches this mailbox: check its id or hash",
        )
    }

    pub(super) async fn compact(&mut self) -> anyhow::Result<()> {
        let answer = self.client.compact(CompactRequest {}).await?.into_inner();
        self.list(&["node", "result"], &answer.nodes, |node| {
            let result = match &*node.backend {
                "postgres" => "compacted, except for the database",
                _ => "compacted",
            };
            vec![node.node_id.clone(), result.to_owned()]
        })?;
        undone::check_nodes(&answer.failures, "these nodes may still have deleted contents")?;
        undone::check(&answer)
    }
}
