//! Brings a node or federated cluster up to date whose link is new: repeats the subscriptions that it may have
//! missed, and exchanges purges.

use std::sync::Arc;
use std::time::Duration;

use super::{Handler, Server};
use crate::nodes::Remote;
use waystation_cluster::links::LinkRefused;

/// Retry delays, from first to longest, after a link was full or the receiver did not confirm.
const RETRY: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(1));

/// Interval between sweeps of void subscriptions.
const SWEEP: Duration = Duration::from_secs(30);

impl Server {
    /// Starts the exchange with other nodes, which runs until the node stops.
    pub fn start(self: &Arc<Self>) {
        self.context.cluster.services.mailbox.fill(Arc::new(Handler(self.clone())));
        self.context.cluster.links.set_mailbox_handler(self.clone());
        self.context.cluster.federation.mailbox.fill(Arc::new(Handler(self.clone())));
        self.context.cluster.rows.purges.fill(self.purges.clone());
        // Links that came up before this call triggered no resync.
        self.nodes.others().into_iter().for_each(|run| self.nodes.pending.link_up(Remote::Node(run)));
        let this = self.clone();
        self.context.run("mailbox resyncs", async move {
            let (this, pending) = (&this, &this.nodes.pending);
            pending.resync.run(RETRY, |to| async move { this.resync(&to).await != Err(LinkRefused::Full) }).await;
        });
        let this = self.clone();
        self.context.run("missed purges", async move {
            let this = &this;
            this.nodes.pending.purges.run(RETRY, |with| async move { this.purges.resync(&with).await }).await;
        });
        let nodes = self.nodes.clone();
        self.context.run("mailbox notifications", async move {
            loop {
                for ((to, holder, mailbox), out_of_order) in nodes.pending.next().await {
                    nodes.notify(&to, &holder, mailbox, &out_of_order);
                }
                tokio::time::sleep(RETRY.0).await;
            }
        });
        let nodes = self.nodes.clone();
        let delivery = self.delivery.clone();
        self.context.run("mailbox lookups", async move {
            tokio::join!(nodes.run_lookups(), delivery.run_lookups());
        });
        let nodes = self.nodes.clone();
        self.context.run("mailbox interests", async move {
            loop {
                tokio::time::sleep(SWEEP).await;
                nodes.sweep().await;
            }
        });
    }

    async fn resync(&self, to: &Remote) -> Result<(), LinkRefused> {
        self.nodes.send_subscriptions(to).await?;
        // Mail need not wait for a cluster's purges and owners, because each delivery checks the purges of its mailbox
        // and asks for the cluster's consent.
        let Remote::Cluster(cluster) = to else { return Ok(()) };
        self.access.check_owners_at(cluster).await
    }
}
