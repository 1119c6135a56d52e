//! The list of problems with which `waystation admin status` ends, and their dismissal.

use super::AdminCli;
use super::print::{ago, printable};
use waystation_admin::proto::{DismissNodeRequest, ListProblemsResponse, Problem};

impl AdminCli {
    pub(super) async fn dismiss(&mut self, node: String) -> anyhow::Result<()> {
        let response = self.client.dismiss_node(DismissNodeRequest { node_id: node.clone() }).await?.into_inner();
        self.print(&response, || match response.is_live {
            true => format!("dismissed the losses of node {node}, which goes on serving"),
            false if node.contains("://") => format!("dismissed region {node}"),
            false => format!("dismissed node {node}"),
        })
    }
}

/// Prints the number of problems, and then each with its advice.
pub(super) fn print(ListProblemsResponse { problems, left_out, .. }: &ListProblemsResponse) {
    let mut summary = if problems.is_empty() { "none".to_owned() } else { problems.len().to_string() };
    if *left_out > 0 {
        summary += &format!(", and {left_out} more that their own nodes list");
    }
    say!("{:<11} {}", "problems", printable(&summary));
    problems.iter().for_each(print_one);
}

fn print_one(Problem { kind, detail, advice, since_ms, node_ids, drained, .. }: &Problem) {
    let cause = if *drained { " (drained)" } else { "" };
    say!("  {}", printable(&format!("{kind}{cause} for {}, reported by {}", ago(*since_ms), node_ids.join(", "))));
    say!("    {}", printable(detail));
    say!("    {}", printable(advice));
}
