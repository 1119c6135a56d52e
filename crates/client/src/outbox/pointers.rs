//! Sends the pointers to attachments.
//!
//! Each pointer has a stream of its own, so a reader that cannot read it sees no gap among the other messages. Its id
//! follows from its contents, so the relay recognises it if it is sent again.
//!
//! Several pointers are first tried all at once, as a *chain*, in which the relay stores a blob only if it has stored
//! the one before. From the first that is not stored, they go one after another, like other messages.

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::{Contents, Outbox, Outcome};
use crate::upload::WINDOW_BLOBS;
use waystation_domain::clock::Millis;
use waystation_domain::digest;
use waystation_wire::attachment::Pointer;
use waystation_wire::blob::{Kind, MessageId};
use waystation_wire::vauchi::payload::Chain;
use waystation_wire::vauchi::reply::Reply;

/// A pointer that is to be sent.
#[derive(Debug)]
pub struct Announcement {
    /// The pointer.
    pub pointer: Pointer,
    /// When the pointer was first tried, which a later run must repeat.
    pub finished: Millis,
    /// When the attachment expires.
    pub expires_at: Option<Instant>,
}

impl Outbox {
    /// Like [`Outbox::send`], for pointers. Returns the outcomes of each.
    pub async fn announce(&mut self, files: &[Announcement], stop: &CancellationToken) -> Vec<Vec<Outcome>> {
        let encode = |file: &Announcement| {
            let (data, mut id) = (file.pointer.encode(), MessageId::first(file.finished));
            let ids = Vec::from_iter(self.recipients.iter().map(|to| {
                id.stream[..12].copy_from_slice(&digest(&[b"pointer", &data, &to.sealer.recipient().0])[..12]);
                id
            }));
            (data, ids, file.expires_at)
        };
        let (encoded, mut outcomes) = (Vec::from_iter(files.iter().map(encode)), Vec::new());
        let pointers = Vec::from_iter(encoded.iter().map(|(data, ids, expires_at)| Contents {
            kind: Kind::Pointer,
            ids,
            data,
            total: data.len(),
            expires_at: *expires_at,
        }));
        for chain in pointers.chunks((WINDOW_BLOBS / self.recipients.len().max(1)).max(1)) {
            let chained = outcomes.len();
            stop.run_until_cancelled(self.send_chain(chain, &mut outcomes)).await;
            for pointer in &chain[outcomes.len() - chained..] {
                outcomes.push(self.deliver(*pointer, stop).await);
            }
        }
        outcomes
    }

    /// Adds the outcomes of those of the first pointers that are stored for everybody. It gives up at any obstacle.
    async fn send_chain(&mut self, chain: &[Contents<'_>], outcomes: &mut Vec<Vec<Outcome>>) -> Option<()> {
        self.await_opening().await;
        let now = Instant::now();
        let is_smooth = self.paced_until.is_none()
            && self.recipients.iter().all(|to| to.failed.is_none())
            && chain.iter().all(|pointer| pointer.expires_at.is_none_or(|at| at > now));
        // The connection is kept only if all its frames are answered.
        let mut session = self.session.take_if(|_| is_smooth && chain.len() > 1)?;
        let (mut uploads, mut place) = (Vec::new(), Chain::Start);
        for pointer in chain {
            let mut upload = self.begin(pointer);
            while let Some(frame) = upload.next_frame(pointer.cut(&session.terms), now) {
                session.send(&pointer.frame_id(&frame), self.payload(&frame, pointer, Some(place)).ok()?).ok()?;
            }
            uploads.push(upload);
            place = Chain::Continue;
        }
        for (pointer, mut upload) in chain.iter().zip(uploads) {
            while let Some(frame) = upload.oldest_frame() {
                if let Reply::Answer { message_id, refusal } = session.next().await.ok()? {
                    let is_stored =
                        refusal.is_none() && message_id == pointer.copy_id(frame.recipients[0], &frame.range);
                    is_stored.then(|| upload.stored())?;
                }
            }
            let stored = self.recipients.iter_mut().zip(pointer.ids).map(|(to, id)| to.conclude(*id, None, false));
            outcomes.push(stored.collect());
        }
        self.session = Some(session);
        Some(())
    }
}
