//! Implements the admin calls that add, lift and list *blocks*, by which an operator bans a key, a subject or a
//! network. Each change is a replicated record, which is sent to all nodes and regions before the call returns.

use std::cmp::Reverse;

use tonic::Status;

use super::auth::Caller;
use super::client::{Client, concealed, hash_of};
use super::proto::{BlockInfo, BlockResponse, NodeFailure};
use super::service::Service;
use waystation_cluster::proto::StoredBlock;
use waystation_cluster::proto::admin_query::Request;
use waystation_cluster::replicated_records::MAX_BLOCKS;
use waystation_platform::time;
use waystation_security::blocklist::Target;

/// Longest author, in bytes. With the longest name and reason, other regions still accept the record.
const MAX_AUTHOR_BYTES: usize = 128;

/// The kind of a block by a sender's hash. Only releases up to 0.5.0 have stored a name with it, and then the hash may
/// be the plain one of an address.
const SENDER: &str = "sender";

impl Service {
    /// Blocks a client for `seconds`, or indefinitely. The response lists the nodes that have not confirmed the block.
    pub(super) async fn add_block(
        &self,
        client: Client,
        seconds: Option<u32>,
        by: Caller,
    ) -> Result<BlockResponse, Status> {
        if seconds == Some(0) {
            return Err(Status::invalid_argument("leave the duration out for a block without an end"));
        }
        let since_ms = time::now().0;
        let until_ms = seconds.map(|seconds| since_ms + 1000 * u64::from(seconds));
        let mut author = by.name.unwrap_or_else(|| "local caller".to_owned());
        author.truncate(author.floor_char_boundary(MAX_AUTHOR_BYTES));
        let block = StoredBlock {
            kind: client.kind.to_owned(),
            name: if client.kind == SENDER { String::new() } else { client.name },
            since_ms,
            until_ms,
            author,
            reason: by.reason,
        };
        let failures = self.replace_block(client.target, &block).await?;
        Ok(BlockResponse { block: Some(self.block_info(client.target, block, true)), failures })
    }

    /// Lifts all blocks of a client. An address may have been blocked both as a network and by its hash, and a key
    /// also as a peer id. Returns the nodes that have not confirmed the change.
    pub(super) async fn lift_block(&self, client: &Client) -> Result<Vec<NodeFailure>, Status> {
        let digest = |target| concealed(target, self.parts.cluster.addresses());
        let (digests, mut failures) = (Vec::from_iter(client.targets().into_iter().map(digest)), None);
        for (target, _) in self.parts.cluster.records.blocks.all() {
            if digests.contains(&digest(target)) {
                failures = Some(
                    self.replace_block(target, &StoredBlock { until_ms: Some(0), ..StoredBlock::default() }).await?,
                );
            }
        }
        failures.ok_or_else(|| Status::not_found("there is no such block: see `waystation admin blocks --reveal-ids`"))
    }

    /// Lists the active blocks, newest first. The clients' names are left out unless `reveal` is set.
    pub(super) fn blocks(&self, reveal: bool) -> Vec<BlockInfo> {
        let mut blocks = self.parts.cluster.records.blocks.all();
        blocks.sort_by_key(|(_, block)| Reverse(block.since_ms));
        blocks.into_iter().map(|(target, block)| self.block_info(target, block, reveal)).collect()
    }

    /// Sends a new version of a target's block to all nodes and regions, and returns those that have not confirmed it.
    async fn replace_block(&self, target: Target, block: &StoredBlock) -> Result<Vec<NodeFailure>, Status> {
        let full = || {
            Status::resource_exhausted(format!("{MAX_BLOCKS} blocks are in force, or were lifted in the last 90 days"))
        };
        let record = self.parts.cluster.records.blocks.record(target, block).ok_or_else(full)?;
        Ok(self.store_everywhere(Request::Block, &record).await)
    }

    pub(super) fn block_info(&self, target: Target, block: StoredBlock, reveal: bool) -> BlockInfo {
        let addresses = self.parts.cluster.addresses();
        let may_be_plain = block.kind == SENDER && !block.name.is_empty();
        let hash = if may_be_plain { hex::encode(concealed(target, addresses).0) } else { hash_of(target, addresses) };
        let name = match reveal {
            true if block.name.is_empty() => hash.clone(),
            true => block.name,
            false => String::new(),
        };
        BlockInfo {
            hash,
            kind: block.kind,
            name,
            since_ms: block.since_ms,
            until_ms: block.until_ms.unwrap_or(0),
            author: block.author,
            reason: block.reason,
        }
    }
}
