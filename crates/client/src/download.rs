//! Fetches and verifies the chunks of one attachment.

mod partial;
mod save;

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::stream;
use tokio::io::AsyncBufRead;
use tokio_util::io::StreamReader;

use super::error::Error;
use super::transfers::{Asked, InUse, Transfers, Turn, oldest_answer};
use waystation_crypto::identity::ClientId;
use waystation_wire::attachment::Pointer;
use waystation_wire::vauchi::payload::{AttachmentFetch, ClientPayload};

pub use partial::Partial;

/// How long a chunk is awaited whose node is down. The caller may have other messages to handle.
const PATIENCE: Duration = Duration::from_secs(60);

/// The chunks of one file, in their order. Several are fetched at once, through reconnects.
#[derive(Debug)]
pub struct Download {
    transfers: Transfers,
    owner: ClientId,
    pointer: Arc<Pointer>,
    /// The indices of the chunks that follow those in `asked`.
    unasked: Range<u32>,
    asked: VecDeque<Asked>,
    /// For the next chunk that is asked for, and for those after it.
    patience: [Duration; 2],
    turn: Option<Turn>,
    failure: Option<Error>,
    _in_use: InUse,
}

impl Download {
    pub(super) fn new(transfers: Transfers, owner: ClientId, pointer: Arc<Pointer>) -> Self {
        let (unasked, asked, _in_use) = (0..pointer.chunks(), VecDeque::new(), transfers.in_use());
        Self { transfers, owner, pointer, unasked, asked, patience: [PATIENCE; 2], turn: None, failure: None, _in_use }
    }

    /// Returns the verified data of the next chunk, or `None` at the end of the file. Cancel-safe.
    ///
    /// # Errors
    /// The download has ended, and further calls fail alike. If [`Error::is_gone`], the file will never come, and you
    /// can acknowledge its message. Otherwise leave the message at the relay, and try again later.
    pub async fn next(&mut self) -> Result<Option<Vec<u8>>, Error> {
        if let Some(failure) = &self.failure {
            return Err(failure.clone());
        }
        let next = self.fetch().await;
        if let Err(failure) = &next {
            (self.failure, self.turn, self.asked) = (Some(failure.clone()), None, VecDeque::new());
        }
        next
    }

    /// Returns the rest of the file. Its sender has chosen its size, so check [`Pointer::size`] first.
    ///
    /// # Errors
    /// Like [`Download::next`].
    pub async fn bytes(mut self) -> Result<Vec<u8>, Error> {
        let mut all = self.next().await?.unwrap_or_default();
        while let Some(data) = self.next().await? {
            all.extend_from_slice(&data);
        }
        Ok(all)
    }

    /// Returns the rest of the file as Tokio's `AsyncRead`, which yields only verified bytes.
    ///
    /// After a failure, every read fails, so a part is never taken for the whole. The I/O error holds an [`Error`],
    /// which `io::Error::downcast` returns.
    pub fn into_reader(self) -> impl AsyncBufRead + Send + Unpin {
        let chunks = stream::unfold(self, |mut download| async move {
            let chunk = download.next().await.transpose()?;
            Some((chunk.map(Bytes::from).map_err(io::Error::other), download))
        });
        StreamReader::new(Box::pin(stream::StreamExt::fuse(chunks)))
    }

    /// Fetches only the chunks with these indices, for example to continue an earlier download.
    #[must_use]
    pub fn chunks(self, indices: Range<u32>) -> Self {
        Self { unasked: indices.start..indices.end.min(self.pointer.chunks()), asked: VecDeque::new(), ..self }
    }

    /// Sets how long a failure that may pass is retried at the first chunk, and at the others. The default is a minute.
    #[must_use]
    pub fn patience(self, first: Duration, later: Duration) -> Self {
        Self { patience: [first, later], ..self }
    }

    /// Keeps a turn until all chunks have been asked for.
    #[must_use]
    pub fn in_turn(self, turn: Turn) -> Self {
        Self { turn: Some(turn), ..self }
    }

    /// Ends the download after the chunks that are on their way.
    pub fn wind_down(&mut self) {
        self.unasked.end = self.unasked.start;
    }

    async fn fetch(&mut self) -> Result<Option<Vec<u8>>, Error> {
        let Self { transfers, owner, pointer, unasked, asked, patience: [patience, later], turn, .. } = self;
        let next = unasked.start - asked.len() as u32;
        let chunk = loop {
            turn.take_if(|_| Range::is_empty(unasked));
            if Range::is_empty(unasked) && asked.is_empty() {
                return Ok(None);
            }
            let is_only_chunk = asked.is_empty();
            tokio::select! {
                biased;
                () = transfers.room(is_only_chunk), if !Range::is_empty(unasked) => {
                    let (index, bytes) = (unasked.start.into(), pointer.bytes_in(unasked.start));
                    let fetch = AttachmentFetch { owner_id: owner.0, attachment_id: pointer.id.0, index };
                    let patience = std::mem::replace(patience, *later);
                    asked.push_back(transfers.request_chunk(ClientPayload::AttachmentFetch(fetch), bytes, patience));
                    unasked.start += 1;
                }
                chunk = oldest_answer(asked) => break chunk?,
            }
        };
        let data = pointer.open(next, &chunk).ok_or(Error::Altered)?;
        transfers.options.observer.progress(pointer.offset(next + 1), Some(pointer.size));
        Ok(Some(data))
    }
}
