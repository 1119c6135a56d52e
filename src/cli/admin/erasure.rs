//! Commands of `waystation admin` that make data disappear for good.

use super::{AdminCli, undone};
use crate::edge::admin::proto::CompactRequest;

impl AdminCli {
    pub(super) async fn compact(&mut self) -> anyhow::Result<()> {
        let answer = self.client.compact(CompactRequest {}).await?.into_inner();
        self.list(&["node", "result"], &answer.nodes, |node| {
            let result = match &*node.backend {
                "postgres" => "compacted, except for the database: see docs/incidents.md",
                _ => "compacted",
            };
            vec![node.node_id.clone(), result.to_owned()]
        })?;
        undone::check_nodes(&answer.failures, "these nodes may still have deleted contents")
    }
}
