//! The life of attachments: one user uploads a file, and another fetches and releases it later.

use std::rc::Rc;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::sleep;

use crate::connection::{Connection, Frame};
use crate::trace::{self, About};
use crate::world::{World, has_faults, linger};

const CHUNKS: u8 = 2;
const CHUNK_BYTES: usize = 3_000;

struct Attachment<'a> {
    world: &'a World,
    id: String,
    owner: usize,
    recipient: usize,
    begun: Duration,
}

/// Passes one file after the other until the faults end.
pub async fn exchange(world: Rc<World>) {
    while has_faults() {
        let [owner, recipient] = [(); 2].map(|()| rand::random_range(0..world.plan.users));
        let id: [u8; 32] = rand::random();
        world.history.borrow_mut().attachments.push((owner, id));
        let attachment = Attachment { world: &world, id: hex::encode(id), owner, recipient, begun: trace::now() };
        let is_passed = attachment.upload().await && {
            linger(0..=25_000).await;
            attachment.download().await
        };
        let (user, last) = match is_passed {
            true => (recipient, json!({ "type": "AttachmentRelease", "owner_id": world.users[owner].id })),
            false => (owner, json!({ "type": "AttachmentWithdraw" })),
        };
        while attachment.ask(user, last.clone(), &[]).await.text("reason") == "node_full" {
            sleep(Duration::from_secs(5)).await;
        }
        linger(0..=3_000).await;
    }
}

impl Attachment<'_> {
    async fn upload(&self) -> bool {
        for index in 0..CHUNKS {
            let store = json!({ "type": "AttachmentStore", "index": index });
            if self.ask(self.owner, store, &[index; CHUNK_BYTES]).await.text("status") != "Stored" {
                return false;
            }
        }
        let recipients = [&self.world.users[self.recipient].id];
        let finish = json!({ "type": "AttachmentFinish", "chunks": CHUNKS, "recipient_ids": recipients });
        self.is_found(&self.ask(self.owner, finish, &[]).await)
    }

    async fn download(&self) -> bool {
        for index in 0..CHUNKS {
            let fetch =
                json!({ "type": "AttachmentFetch", "owner_id": self.world.users[self.owner].id, "index": index });
            let chunk = self.ask(self.recipient, fetch, &[]).await;
            if !self.is_found(&chunk) {
                return false;
            }
            if chunk.contents != [index; CHUNK_BYTES][..] {
                self.fail("a chunk has changed");
            }
        }
        true
    }

    /// Whether a request has succeeded. A chunk is gone only if its owner was erased, or its disk is lost.
    fn is_found(&self, answer: &Frame) -> bool {
        let history = self.world.history.borrow();
        let is_since = |time: Option<Duration>| time.is_none_or(|time| time + history.purge_error >= self.begun);
        let is_erased = history.purges.iter().any(|it| it.erases && it.mailbox == self.owner && is_since(it.answered));
        let may_be_lost = history.lacks_witness || history.last_loss.is_some_and(|at| at >= self.begun);
        if answer.text("reason") == "not_found" && !is_erased && !may_be_lost {
            self.fail("a stored attachment is called gone");
        }
        answer.text("status") != "Failed"
    }

    /// Repeats a request at any node until one gives a final answer.
    async fn ask(&self, user: usize, mut request: Value, contents: &[u8]) -> Frame {
        request["attachment_id"] = json!(self.id);
        loop {
            if let Some(mut connection) = Connection::open(self.world, user, json!({ "send_only": true })).await
                && let Some(answer) = connection.ask(request.clone(), contents).await
            {
                let (what, node) = (request["type"].as_str().unwrap_or_default(), self.world.name(connection.node));
                let outcome = Some(answer.text("reason")).filter(|reason| !reason.is_empty()).unwrap_or("done");
                trace::note(About::User(self.owner), format_args!("{what} {} at {node}: {outcome}", &self.id[..6]));
                if !matches!(outcome, "unavailable" | "rate_limited") {
                    return answer;
                }
            }
            sleep(Duration::from_secs(2)).await;
        }
    }

    fn fail(&self, text: &str) {
        self.world.fail([About::User(self.owner)], format_args!("{text} ({})", &self.id[..6]));
    }
}
