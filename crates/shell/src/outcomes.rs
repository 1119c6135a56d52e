//! What becomes of each input of `send` for each recipient. Once a message has failed for one, that recipient gets no
//! later ones, and so sees no gap.

use std::collections::HashMap;

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::advice::advised;
use waystation_client::{AttachmentId, ClientId, Error, MessageId, Sending};
use waystation_platform::time;

/// The cause of a failure that follows from another.
pub(super) const AFTER_FAILURE: &str = "it was not sent, because an earlier message has failed";

/// The cause of a failure after a signal.
pub(super) const INTERRUPTED: &str = "the command was interrupted";

/// The result of sending one input.
pub(super) struct Sent {
    pub(super) outcomes: Vec<Outcome>,
    pub(super) size: u64,
    pub(super) attachment: Option<AttachmentId>,
}

/// An outcome as the user is told it.
pub(super) struct Outcome {
    pub(super) to: ClientId,
    pub(super) id: MessageId,
    pub(super) failure: Option<String>,
}

pub(super) struct Recipients {
    all: Vec<ClientId>,
    /// Those for whom no message has failed. Uploads are given up once there are none.
    pub(super) left: watch::Sender<Vec<ClientId>>,
}

impl Recipients {
    pub(super) fn new(all: Vec<ClientId>) -> Self {
        Self { left: watch::Sender::new(all.clone()), all }
    }

    pub(super) fn are_all_failed(&self) -> bool {
        self.left.borrow().is_empty()
    }

    /// Returns the recipients of a new upload. One that has none left needs some too, although it is given up at once.
    pub(super) fn for_upload(&self) -> Vec<ClientId> {
        if self.are_all_failed() { self.all.clone() } else { self.left.borrow().clone() }
    }

    /// Takes the client's outcomes of an input, and adds those of the recipients who were left out.
    pub(super) fn conclude(&self, outcomes: &[waystation_client::Outcome]) -> Vec<Outcome> {
        let known: HashMap<_, _> = outcomes.iter().map(|outcome| (outcome.to, outcome)).collect();
        self.left.send_modify(|left| left.retain(|to| known.get(to).is_some_and(|it| it.result.is_ok())));
        let describe = |error: &Error| match error {
            Error::Cancelled => INTERRUPTED.to_owned(),
            other => advised(&other.to_string()),
        };
        let outcome = |to: &ClientId| match known.get(to) {
            Some(it) => Outcome { to: *to, id: it.id, failure: it.result.as_ref().err().map(describe) },
            None => unsent(*to, AFTER_FAILURE),
        };
        self.all.iter().map(outcome).collect()
    }

    /// Counts an input as failed for everybody, without sending it.
    pub(super) fn fail(&self, cause: &str) -> Vec<Outcome> {
        self.left.send_replace(Vec::new());
        self.all.iter().map(|to| unsent(*to, cause)).collect()
    }
}

fn unsent(to: ClientId, cause: &str) -> Outcome {
    Outcome { to, id: MessageId::first(time::now()), failure: Some(advised(cause)) }
}

/// Awaits a message, which a signal gives up.
pub(super) async fn unless_stopped(mut sending: Sending, stop: &CancellationToken) -> Vec<waystation_client::Outcome> {
    if let Some(outcomes) = stop.run_until_cancelled(&mut sending).await {
        return outcomes;
    }
    sending.cancel();
    sending.await
}
