//! Sits between a WebSocket's TCP or TLS stream and tungstenite, so that incoming messages obey the memory budget.
//!
//! tungstenite decodes frames and answers pings and closes. It allocates a frame's whole length as soon as it sees the
//! header, and never shrinks that buffer. [`Wire`] therefore passes on one frame at a time, and holds back the header
//! of a large message until the budget has granted a permit. It also knows when tungstenite's buffer is empty and can
//! be replaced. Whatever tungstenite writes is only collected here, for the connection's task to send.
//!
//! tungstenite reads in steps of a fixed size, which must be small for idle connections to be cheap. Before a long
//! frame, [`Wire`] therefore interrupts it once, so that it can be replaced by a decoder with [`LONG_READ_BYTES`].

use std::io::{self, Cursor, ErrorKind, Read, Write};
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use bytes::{Buf, Bytes};
use futures::FutureExt;
use tokio::io::{AsyncRead, ReadBuf};
use tokio::time::Instant;
use tokio_tungstenite::tungstenite::protocol::frame::FrameHeader;
use tokio_tungstenite::tungstenite::protocol::frame::coding::OpCode;
use tokio_util::either::Either;

use super::frames::{SCRATCH, SCRATCH_BYTES};
use waystation_runtime::budget::{Account, Acquire, Direction, Permit, SMALL_BYTES, Stall};
use waystation_runtime::listener::{Io, Socket};

/// Most bytes of control frames that wait for the socket. A frame has 127 at most. If a client keeps sending pings
/// without reading the pongs, only its last pings are answered (RFC 6455, section 5.5.3).
const MAX_CONTROL_BYTES: usize = 1024;

/// Size of the steps in which a long frame is read. tungstenite clears this many bytes before every read, however few
/// have arrived, so larger steps would make slow clients expensive.
pub(super) const LONG_READ_BYTES: usize = 64 << 10;

/// Frames of this length are long. A decoder's buffer at least doubles when it grows, so for a shorter frame it would
/// be much larger than the permit.
const LONG_FRAME_BYTES: usize = 120 << 10;

/// The socket of a WebSocket, or the stream of a libp2p peer.
pub type Transport = Either<Socket, Box<dyn Io>>;

/// A socket, and control frames that wait to be written to it.
pub(super) struct Wire<S = Transport> {
    pub(super) stream: S,
    waker: Waker,
    control: Vec<u8>,
    /// Bytes from the socket that tungstenite has not read yet.
    unread: Bytes,
    received: u64,
    /// Whether a read has taken all that the socket had.
    has_caught_up: bool,
    /// The bytes of the current frame that tungstenite has not read yet.
    frame_left: usize,
    /// The length so far of a fragmented message, until its last fragment begins.
    fragmented: Option<usize>,
    /// Whether the decoder was interrupted for the frame that comes next.
    has_interrupted: bool,
    pub(super) limits: MessageLimits,
    account: Account,
    upload: Option<Box<Upload>>,
}

/// The limits on the length of a message.
#[derive(Debug, Clone, Copy)]
pub(super) struct MessageLimits {
    /// The longest message that the protocol accepts.
    pub accepted: usize,
    /// The longest message that is still read, so that the protocol can refuse it without losing the connection.
    pub read: usize,
}

/// The permit for a large incoming message, which is either awaited or granted.
#[derive(Debug)]
enum Upload {
    Waiting(Acquire),
    Granted(Permit, Stall),
}

impl<S: AsyncRead + Unpin> Wire<S> {
    pub(super) fn new(stream: S, unread: Bytes, limits: MessageLimits, account: Account) -> Self {
        let (waker, control) = (Waker::noop().clone(), Vec::new());
        Self {
            stream,
            waker,
            control,
            unread,
            received: 0,
            has_caught_up: false,
            frame_left: 0,
            fragmented: None,
            has_interrupted: false,
            limits,
            account,
            upload: None,
        }
    }

    /// Passes all bytes on as they are, for a stream that has no WebSocket frames.
    pub(super) fn ignore_frames(&mut self) {
        self.frame_left = usize::MAX;
    }

    /// Sets the waker of the task to wake when the socket is readable.
    pub(super) fn set_waker(&mut self, waker: &Waker) {
        self.waker.clone_from(waker);
    }

    /// Takes the control frames that wait to be written. The bytes always consist of whole frames.
    pub(super) fn take_control(&mut self) -> Option<Vec<u8>> {
        (!self.control.is_empty()).then(|| std::mem::take(&mut self.control))
    }

    /// Returns the number of bytes read from the socket so far.
    pub(super) fn received(&self) -> u64 {
        self.received
    }

    pub(super) fn unread_bytes(&self) -> usize {
        self.unread.len()
    }

    /// Reads from the socket without passing anything on, and keeps no more than one read could. Returns whether there
    /// were any bytes. If the connection has failed, the next read finds it closed.
    pub(super) fn read_ahead(&mut self) -> bool {
        SCRATCH.with_borrow_mut(|scratch| {
            let mut read = ReadBuf::new(&mut scratch[self.unread.len().min(SCRATCH_BYTES)..]);
            let has_read = read.remaining() > 0 && self.read_socket(&mut read).is_ok_and(|count| count > 0);
            if has_read {
                self.unread = [&self.unread, read.filled()].concat().into();
            }
            has_read
        })
    }

    /// Returns whether a read has emptied the socket since the last call.
    pub(super) fn take_caught_up(&mut self) -> bool {
        std::mem::take(&mut self.has_caught_up)
    }

    /// Whether tungstenite has received only whole messages, so that its buffer holds no partial one.
    pub(super) fn is_between_messages(&self) -> bool {
        self.frame_left == 0 && self.fragmented.is_none()
    }

    /// Whether a large message still waits for the budget. If so, the task is woken when its turn has come.
    pub(super) fn awaits_budget(&mut self) -> bool {
        let Some(Upload::Waiting(acquire)) = self.upload.as_deref_mut() else { return false };
        let Poll::Ready(permit) = acquire.poll_unpin(&mut Context::from_waker(&self.waker)) else { return true };
        self.upload = Some(Box::new(Upload::Granted(permit, Stall::new(Instant::now()))));
        false
    }

    /// Like [`Self::awaits_budget`], but returns the last known state without polling.
    pub(super) fn is_queued(&self) -> bool {
        matches!(self.upload.as_deref(), Some(Upload::Waiting(_)))
    }

    /// The progress of the large message that is being read.
    pub(super) fn stall(&mut self) -> Option<&mut Stall> {
        if let Some(Upload::Granted(_, stall)) = self.upload.as_deref_mut() { Some(stall) } else { None }
    }

    /// Releases the permit of a message that has been handled. Returns false if the message was small and had none.
    pub(super) fn end_upload(&mut self) -> bool {
        self.upload.take().is_some()
    }

    /// Moves bytes of one frame from `input` to `buffer`. Returns `None` if more input is needed.
    fn pass(&mut self, input: &mut impl Buf, buffer: &mut [u8]) -> io::Result<Option<usize>> {
        if self.frame_left == 0 {
            let mut cursor = Cursor::new(input.chunk());
            self.frame_left = match FrameHeader::parse(&mut cursor) {
                Ok(None) => return Ok(None),
                Ok(Some((header, length))) if length <= self.limits.read as u64 => {
                    self.admit(&header, length as usize)?;
                    (cursor.position() + length) as usize
                }
                // tungstenite refuses this header too, and the connection ends.
                Ok(Some(_)) | Err(_) => usize::MAX,
            };
        }
        let count = input.remaining().min(buffer.len()).min(self.frame_left);
        input.copy_to_slice(&mut buffer[..count]);
        self.frame_left -= count;
        Ok(Some(count))
    }

    /// Obtains the permit that a frame needs, if any. Fails with `WouldBlock` while it waits for the budget, and
    /// then once with `Interrupted` if a message begins with a long frame.
    fn admit(&mut self, header: &FrameHeader, length: usize) -> io::Result<()> {
        let is_data = matches!(header.opcode, OpCode::Data(_));
        let total = self.fragmented.unwrap_or(0) + length;
        if (if is_data { total } else { length }) > SMALL_BYTES {
            // Reserve the maximum for a fragmented message: its length is unknown, and waiting halfway could deadlock.
            let wanted = if header.is_final { total } else { total.max(self.limits.accepted) };
            self.reserve(total, wanted)?;
        }
        if is_data {
            self.has_interrupted = length >= LONG_FRAME_BYTES && self.fragmented.is_none() && !self.has_interrupted;
            if self.has_interrupted {
                return Err(ErrorKind::Interrupted.into());
            }
            self.fragmented = (!header.is_final).then_some(total);
        }
        Ok(())
    }

    /// Obtains a permit of `wanted` bytes for a message that has `total` so far, unless that is small. Fails with
    /// `WouldBlock` while it waits for the budget.
    pub(super) fn reserve(&mut self, total: usize, wanted: usize) -> io::Result<()> {
        if total <= SMALL_BYTES {
            return Ok(());
        }
        self.upload.get_or_insert_with(|| Box::new(Upload::Waiting(self.account.acquire(Direction::Incoming, wanted))));
        if self.awaits_budget() {
            return Err(ErrorKind::WouldBlock.into());
        }
        if let Some(Upload::Granted(permit, _)) = self.upload.as_deref_mut()
            && total > permit.bytes()
        {
            // The message exceeds the accepted length and will be refused, so never wait for more memory for it.
            if total - permit.bytes() > self.account.budget().spare(Direction::Incoming) {
                return Err(ErrorKind::FileTooLarge.into());
            }
            permit.resize(total);
        }
        Ok(())
    }

    /// Reads from the socket and passes bytes on like [`Self::pass`]. A partial header in `unread` is put first.
    fn receive(&mut self, scratch: &mut [u8], buffer: &mut [u8]) -> io::Result<Option<usize>> {
        let mut read = ReadBuf::new(scratch);
        read.put_slice(&self.unread);
        self.read_socket(&mut read)?;
        let mut input = read.filled();
        if input.len() == self.unread.len() {
            return Ok(Some(0));
        }
        let passed = self.pass(&mut input, buffer);
        self.unread = Bytes::copy_from_slice(input);
        passed
    }

    fn read_socket(&mut self, into: &mut ReadBuf<'_>) -> io::Result<usize> {
        let before = into.filled().len();
        match Pin::new(&mut self.stream).poll_read(&mut Context::from_waker(&self.waker), into) {
            Poll::Ready(result) => result?,
            Poll::Pending => return Err(ErrorKind::WouldBlock.into()),
        }
        let count = into.filled().len() - before;
        self.received += count as u64;
        self.has_caught_up |= into.remaining() > 0;
        Ok(count)
    }
}

impl<S: AsyncRead + Unpin> Read for Wire<S> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if !self.unread.is_empty() {
            let mut unread = std::mem::take(&mut self.unread);
            let passed = self.pass(&mut unread, buffer);
            // Drop an empty `Bytes`, because it would keep the whole allocation alive.
            if !unread.is_empty() {
                self.unread = unread;
            }
            if let Some(count) = passed? {
                return Ok(count);
            }
        }
        // In the middle of a long frame there is no header to look at, so the bytes need no detour.
        let wanted = buffer.len().min(self.frame_left);
        if wanted >= SCRATCH_BYTES {
            let count = self.read_socket(&mut ReadBuf::new(&mut buffer[..wanted]))?;
            self.frame_left -= count;
            return Ok(count);
        }
        loop {
            if let Some(count) = SCRATCH.with_borrow_mut(|scratch| self.receive(scratch, buffer))? {
                return Ok(count);
            }
        }
    }
}

impl<S> Write for Wire<S> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.control.len() + bytes.len() > MAX_CONTROL_BYTES.max(bytes.len()) {
            return Err(ErrorKind::WouldBlock.into());
        }
        self.control.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use tokio::io::AsyncWriteExt;
    use tokio_tungstenite::tungstenite::Message;
    use tokio_tungstenite::tungstenite::protocol::frame::Frame;
    use tokio_tungstenite::tungstenite::protocol::frame::coding::Data;
    use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig, WebSocketContext};

    use super::*;
    use waystation_runtime::budget::Budget;

    /// Encodes a message as fragments of these lengths, each with a ping before it.
    fn encode(fragments: &[usize], into: &mut Vec<u8>) {
        for (at, length) in fragments.iter().enumerate() {
            let opcode = OpCode::Data(if at == 0 { Data::Binary } else { Data::Continue });
            for mut frame in [Frame::ping(vec![1]), Frame::message(vec![7; *length], opcode, at + 1 == fragments.len())]
            {
                frame.header_mut().mask = Some([1, 2, 3, 4]);
                frame.format(into).unwrap();
            }
        }
    }

    #[test]
    fn a_long_frame_is_read_in_long_steps_and_not_beyond_its_end() {
        let mut sent = Vec::new();
        encode(&[250_000], &mut sent);
        encode(&[200_000, 150_000], &mut sent);
        let limits = MessageLimits { accepted: 1 << 20, read: 1 << 20 };
        let mut wire = Wire::new(&sent[..], Bytes::new(), limits, Budget::unlimited().account(()));
        let (mut buffer, mut received, mut steps) = (vec![0; LONG_READ_BYTES], Vec::new(), Vec::new());
        while received.len() < sent.len() {
            let step = wire.read(&mut buffer).map_err(|error| error.kind());
            assert!(step.is_ok() || (step == Err(ErrorKind::Interrupted) && wire.is_between_messages()));
            received.extend_from_slice(&buffer[..step.unwrap_or(0)]);
            steps.push(step.ok());
        }
        assert!(received == sent && wire.is_between_messages());
        assert_eq!(wire.received(), sent.len() as u64);
        let count = |step| steps.iter().filter(|other| **other == step).count();
        assert_eq!((count(None), count(Some(LONG_READ_BYTES))), (2, 3 + 2 + 2));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn no_byte_is_lost_if_the_decoder_is_replaced_between_messages(
            messages in prop::collection::vec(
                prop::collection::vec(prop_oneof![0..200_usize, 0..20_000_usize], 1..4),
                1..5,
            ),
            packet in prop_oneof![3..20_usize, 20..30_000_usize],
        ) {
            let mut sent = Vec::new();
            messages.iter().for_each(|fragments| encode(fragments, &mut sent));
            let (mut client, server) = tokio::io::duplex(packet);
            let limits = MessageLimits { accepted: 30_000, read: 60_000 };
            let mut wire = Wire::new(server, Bytes::new(), limits, Budget::unlimited().account(()));
            let config = WebSocketConfig::default().read_buffer_size(512);
            let decoder = || WebSocketContext::new(Role::Server, Some(config));
            let (mut current, mut received) = (decoder(), Vec::new());
            for packet in sent.chunks(packet) {
                client.write_all(packet).now_or_never().unwrap().unwrap();
                while let Ok(message) = current.read(&mut wire) {
                    if let Message::Binary(bytes) = message {
                        prop_assert_eq!(wire.end_upload(), bytes.len() > SMALL_BYTES);
                        received.push(bytes);
                    }
                    if wire.is_between_messages() {
                        current = decoder();
                    }
                }
            }
            let expected: Vec<_> = messages.iter().map(|fragments| vec![7; fragments.iter().sum()]).collect();
            prop_assert_eq!(received, expected);
        }
    }
}
