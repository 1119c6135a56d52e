//! `waystation admin allocations`: lists and ends the TURN allocations of a node.

use std::time::Duration;

use super::AdminCli;
use super::args::EndArgs;
use super::lists::pages;
use super::print::{bytes, duration, flag};
use waystation_admin::names::label;
use waystation_admin::proto::end_allocations_request::Which;
use waystation_admin::proto::{Allocation, EndAllocationsRequest, ListAllocationsRequest};
use waystation_domain::text::counted;

const HEADINGS: [&str; 8] = ["relayed", "user", "from", "over", "expires in", "in use", "to peers", "to client"];

impl AdminCli {
    pub(super) async fn allocations(&mut self, reveal_ids: bool, limit: usize) -> anyhow::Result<()> {
        let (allocations, is_more) = pages(limit, async |page_size, page_token| {
            let request = ListAllocationsRequest { page_size, page_token, reveal_ids };
            let page = self.client.list_allocations(request).await?.into_inner();
            Ok((page.allocations, page.next_page_token))
        })
        .await?;
        self.list(&HEADINGS, &allocations, cells)?;
        self.print_truncation(is_more);
        Ok(())
    }

    pub(super) async fn end_allocations(&mut self, which: EndArgs) -> anyhow::Result<()> {
        let which = which.user.map(Which::User).or(which.relayed.map(Which::Relayed));
        let ended = self.client.end_allocations(EndAllocationsRequest { which }).await?;
        self.print(ended.get_ref(), || format!("ended {}", counted(ended.get_ref().ended, "allocations")))
    }
}

fn cells(allocation: &Allocation) -> Vec<String> {
    let transport = label(allocation.transport().as_str_name(), "TRANSPORT_");
    let lifetime = duration(Duration::from_secs(allocation.lifetime_secs.into()));
    let traffic = [allocation.to_peer_bytes, allocation.to_client_bytes].map(bytes);
    let first = [allocation.relayed.join(" "), allocation.user.clone(), allocation.client.clone(), transport];
    first.into_iter().chain([lifetime, flag(allocation.in_use)]).chain(traffic).collect()
}
