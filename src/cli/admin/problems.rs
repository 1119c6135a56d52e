//! The list of problems with which `waystation admin status` ends.

use super::AdminCli;
use super::print::{ago, printable};
use crate::edge::admin::proto::{ListProblemsRequest, ListProblemsResponse, Problem};

impl AdminCli {
    /// Returns the problems of the cluster; `None` from a node of a release that lists none.
    pub(super) async fn problems(&mut self) -> anyhow::Result<Option<ListProblemsResponse>> {
        match self.client.list_problems(ListProblemsRequest {}).await {
            Ok(list) => Ok(Some(list.into_inner())),
            Err(status) if status.code() == tonic::Code::Unimplemented => Ok(None),
            Err(status) => Err(status.into()),
        }
    }
}

/// Prints the number of problems, and then each with its advice.
pub(super) fn print(ListProblemsResponse { problems, left_out, unreported_nodes }: &ListProblemsResponse) {
    let mut summary = if problems.is_empty() { "none".to_owned() } else { problems.len().to_string() };
    if *left_out > 0 {
        summary += &format!(", and {left_out} more that their own nodes list");
    }
    if !unreported_nodes.is_empty() {
        summary += &format!("; not known of nodes with an earlier release: {}", unreported_nodes.join(", "));
    }
    say!("{:<11} {}", "problems", printable(&summary));
    for Problem { kind, detail, advice, since_ms, node_ids, .. } in problems {
        say!("  {}", printable(&format!("{kind} for {}, reported by {}", ago(*since_ms), node_ids.join(", "))));
        say!("    {}", printable(detail));
        say!("    {}", printable(advice));
    }
}
