//! Follows the drain of the node that the console calls. An idle node drains between two readings, and would otherwise
//! look as if it had crashed.

use std::time::Duration;

use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;

use crate::cli::admin::Client;
use waystation_admin::proto::{Phase, WatchDrainRequest};

/// How long the last message of a node may arrive after another call to it has failed.
const LAST_MESSAGE_TIMEOUT: Duration = Duration::from_millis(500);

pub struct DrainWatch {
    /// The run of the node that is watched.
    pub generation: u64,
    has_drained: watch::Receiver<bool>,
    _task: AbortOnDropHandle<()>,
}

impl DrainWatch {
    pub async fn start(client: &mut Client, generation: u64) -> Result<Self, Status> {
        let mut changes = client.watch_drain(WatchDrainRequest {}).await?.into_inner();
        let (sender, has_drained) = watch::channel(false);
        let task = tokio::spawn(async move {
            // The next reading reports a broken connection.
            while let Ok(Some(progress)) = changes.message().await {
                sender.send_replace(matches!(progress.phase(), Phase::Closing | Phase::Left));
            }
        });
        Ok(Self { generation, has_drained, _task: AbortOnDropHandle::new(task) })
    }

    /// Whether the node has reached the end of a drain, which cannot be undone.
    pub fn has_drained(&self) -> bool {
        *self.has_drained.borrow()
    }

    /// The same for a node that no longer answers.
    pub async fn had_drained(mut self) -> bool {
        let ending = self.has_drained.wait_for(|has_drained| *has_drained);
        matches!(tokio::time::timeout(LAST_MESSAGE_TIMEOUT, ending).await, Ok(Ok(_)))
    }
}
