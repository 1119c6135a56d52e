//! Writes the frames of a WebSocket, or the messages of a libp2p stream.
//!
//! tungstenite would copy every outgoing message into a buffer that never shrinks. So [`FrameQueue`] writes messages
//! (RFC 6455, section 5.2) itself, many in one system call, and long ones directly from their payloads.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io::{self, ErrorKind, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{BufMut, Bytes};
use tokio::io::AsyncWrite;

use waystation_runtime::outbox::Outgoing;

/// Most bytes read ahead from the socket. One buffer of this size serves all connections of a thread. Bytes that do
/// not fit into the connection's own buffer are kept in `unread` until they do. So an idle connection uses little
/// memory, and a busy one few system calls. Short frames are joined in it for a write.
pub(super) const SCRATCH_BYTES: usize = 16 * 1024;

thread_local! {
    pub(super) static SCRATCH: RefCell<Vec<u8>> = RefCell::new(vec![0; SCRATCH_BYTES]);
}

/// Most frames taken from the outbox at a time. Each is two slices of one vectored write.
const MAX_FRAMES: usize = 32;

/// Most bytes taken from the outbox at a time: about as many as a socket's buffer accepts in one call.
const MAX_BYTES: usize = 256 * 1024;

const FINAL_TEXT: u8 = 0x81;
const FINAL_BINARY: u8 = 0x82;

/// Longest header of a frame that is not masked: opcode, length, and eight bytes of extended length.
const MAX_HEADER: usize = 10;

#[derive(Debug)]
struct Frame {
    header: [u8; MAX_HEADER],
    header_len: u8,
    payload: Outgoing,
}

impl Frame {
    fn message(payload: Outgoing) -> Self {
        let opcode = match payload {
            Outgoing::Text(_) => FINAL_TEXT,
            Outgoing::Binary(_) => FINAL_BINARY,
        };
        let (header, header_len) = header(opcode, payload.len());
        Self { header, header_len, payload }
    }

    fn delimited(payload: Outgoing) -> Self {
        let mut header = [0; MAX_HEADER];
        prost::encoding::encode_varint(payload.len() as u64, &mut &mut header[..]);
        Self { header, header_len: prost::length_delimiter_len(payload.len()) as u8, payload }
    }

    fn parts(&self) -> [&[u8]; 2] {
        let payload = match &self.payload {
            Outgoing::Text(text) => text.as_bytes(),
            Outgoing::Binary(bytes) => bytes,
        };
        [&self.header[..usize::from(self.header_len)], payload]
    }

    fn len(&self) -> usize {
        usize::from(self.header_len) + self.payload.len()
    }
}

/// Returns the header of an unfragmented, unmasked message, and its length.
fn header(opcode: u8, length: usize) -> ([u8; MAX_HEADER], u8) {
    let mut header = [0; MAX_HEADER];
    header[0] = opcode;
    match length {
        0..126 => {
            header[1] = length as u8;
            (header, 2)
        }
        126..0x1_0000 => {
            header[1] = 126;
            header[2..4].copy_from_slice(&(length as u16).to_be_bytes());
            (header, 4)
        }
        _ => {
            header[1] = 127;
            header[2..].copy_from_slice(&(length as u64).to_be_bytes());
            (header, 10)
        }
    }
}

/// Frames that wait to be written.
#[derive(Debug, Default)]
pub(super) struct FrameQueue {
    frames: VecDeque<Frame>,
    /// Bytes of the first frame that are already written.
    offset: usize,
    bytes: usize,
    /// Whether they go to a libp2p stream, where a message has only its length in front.
    is_delimited: bool,
}

impl FrameQueue {
    pub(super) fn new(is_delimited: bool) -> Self {
        Self { is_delimited, ..Self::default() }
    }

    /// Returns whether to take more messages from the outbox.
    pub(super) fn has_room(&self) -> bool {
        self.frames.len() < MAX_FRAMES && self.bytes < MAX_BYTES
    }

    /// Returns whether to read pings, whose pongs are queued here regardless of [`FrameQueue::has_room`].
    pub(super) fn has_room_for_pongs(&self) -> bool {
        self.frames.len() < 2 * MAX_FRAMES
    }

    pub(super) fn is_empty(&self) -> bool {
        self.frames.is_empty()
    }

    /// Returns the number of bytes not yet written.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the bytes in memory, which include the written part of the first frame.
    pub(super) fn held_bytes(&self) -> usize {
        self.bytes + self.offset
    }

    pub(super) fn push_message(&mut self, message: Outgoing) {
        self.push(if self.is_delimited { Frame::delimited(message) } else { Frame::message(message) });
    }

    /// Queues complete frames that are already encoded.
    pub(super) fn push_encoded(&mut self, frames: Vec<u8>) {
        self.push(Frame { header: [0; MAX_HEADER], header_len: 0, payload: Outgoing::Binary(Bytes::from(frames)) });
    }

    fn push(&mut self, frame: Frame) {
        self.bytes += frame.len();
        self.frames.push_back(frame);
    }

    /// Frees the queue's memory, if it is empty. Call this now and then, because most connections are idle.
    pub(super) fn free_memory(&mut self) {
        if self.frames.is_empty() {
            self.frames = VecDeque::new();
        }
    }

    /// Writes as much as the socket accepts in one call, and returns the number of bytes.
    pub(super) fn poll_write<S: AsyncWrite + Unpin>(
        &mut self,
        stream: &mut S,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<usize>> {
        // A libp2p stream takes only the first slice of a vectored write, and makes a frame of its own of it.
        let is_short = |part: &[u8]| part.len() < SCRATCH_BYTES;
        let begins_short = self.is_delimited && self.unwritten().next().is_some_and(is_short);
        let written = match self.bytes <= SCRATCH_BYTES || begins_short {
            // The kernel takes longer for many short slices than it takes to join them here.
            true => SCRATCH.with_borrow_mut(|scratch| {
                let mut free = &mut scratch[..];
                self.unwritten().for_each(|part| free.put_slice(&part[..part.len().min(free.len())]));
                Pin::new(stream).poll_write(context, &scratch[..self.bytes.min(SCRATCH_BYTES)])
            }),
            false => {
                let mut slices = [IoSlice::new(&[]); 2 * MAX_FRAMES];
                let pairs = slices.iter_mut().zip(self.unwritten());
                let count = pairs.fold(0, |count, (slice, part)| {
                    *slice = IoSlice::new(part);
                    count + 1
                });
                Pin::new(stream).poll_write_vectored(context, &slices[..count])
            }
        };
        let written = ready!(written)?;
        if written == 0 {
            return Poll::Ready(Err(ErrorKind::WriteZero.into()));
        }
        self.advance(written);
        Poll::Ready(Ok(written))
    }

    /// The headers and payloads that are not written yet, in order.
    fn unwritten(&self) -> impl Iterator<Item = &[u8]> {
        let mut skip = self.offset;
        self.frames.iter().flat_map(Frame::parts).filter_map(move |part| {
            let done = skip.min(part.len());
            skip -= done;
            (done < part.len()).then(|| &part[done..])
        })
    }

    fn advance(&mut self, written: usize) {
        self.bytes -= written;
        self.offset += written;
        while let Some(first) = self.frames.front() {
            if self.offset < first.len() {
                break;
            }
            self.offset -= first.len();
            self.frames.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {

    use proptest::prelude::*;
    use tokio_tungstenite::tungstenite::Message;
    use tokio_tungstenite::tungstenite::protocol::{Role, WebSocket};

    use super::*;

    /// A socket that accepts a few bytes at a time.
    struct Dribble {
        taken: Vec<u8>,
        step: usize,
    }

    impl AsyncWrite for Dribble {
        fn poll_write(mut self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
            let count = bytes.len().min(self.step);
            self.taken.extend_from_slice(&bytes[..count]);
            Poll::Ready(Ok(count))
        }

        fn poll_write_vectored(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
            slices: &[IoSlice<'_>],
        ) -> Poll<io::Result<usize>> {
            let mut room = self.step;
            for slice in slices {
                let count = slice.len().min(room);
                self.taken.extend_from_slice(&slice[..count]);
                room -= count;
            }
            Poll::Ready(Ok(self.step - room))
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    fn send(messages: &[Outgoing], step: usize) -> (Vec<Message>, usize) {
        let mut queue = FrameQueue::default();
        messages.iter().for_each(|message| queue.push_message(message.clone()));
        let mut socket = Dribble { taken: Vec::new(), step };
        let mut context = Context::from_waker(std::task::Waker::noop());
        let mut calls = 0;
        while !queue.is_empty() {
            assert!(matches!(queue.poll_write(&mut socket, &mut context), Poll::Ready(Ok(_))));
            calls += 1;
        }
        assert_eq!((queue.bytes(), queue.offset), (0, 0));
        let mut client = WebSocket::from_raw_socket(io::Cursor::new(socket.taken), Role::Client, None);
        let received = messages.iter().map(|_| client.read().unwrap()).collect();
        (received, calls)
    }

    #[test]
    fn many_small_messages_leave_in_one_call() {
        let messages: Vec<_> = (0..MAX_FRAMES).map(|n| Outgoing::Text(n.to_string().into())).collect();
        assert_eq!(send(&messages, usize::MAX).1, 1);
    }

    #[test]
    fn pongs_have_room_beside_as_many_messages_as_are_taken_at_a_time_but_not_without_bound() {
        let mut queue = FrameQueue::default();
        while queue.has_room() {
            queue.push_message(Outgoing::Text("t".into()));
        }
        let pongs =
            std::iter::from_fn(|| queue.has_room_for_pongs().then(|| queue.push_encoded(vec![0x8a, 0]))).count();
        assert_eq!(pongs, MAX_FRAMES);
    }

    #[test]
    fn lengths_are_encoded_in_the_shortest_way() {
        assert_eq!(header(FINAL_TEXT, 125).1, 2);
        assert_eq!(header(FINAL_TEXT, 126).0[..4], [0x81, 126, 0, 126]);
        assert_eq!(header(FINAL_BINARY, 65_535).0[..4], [0x82, 126, 255, 255]);
        assert_eq!(header(FINAL_BINARY, 65_536).0, [0x82, 127, 0, 0, 0, 0, 0, 1, 0, 0]);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn messages_arrive_whole_however_little_the_socket_accepts(
            lengths in prop::collection::vec(prop_oneof![8 => 0usize..300, 1 => 65_530usize..65_540], 1..40),
            step in 100usize..10_000,
        ) {
            let messages: Vec<_> = lengths
                .iter()
                .enumerate()
                .map(|(n, length)| match n % 2 {
                    0 => Outgoing::Binary(Bytes::from(vec![n as u8; *length])),
                    _ => Outgoing::Text("t".repeat(*length).into()),
                })
                .collect();
            let (received, _) = send(&messages, step);
            for (sent, received) in messages.into_iter().zip(received) {
                prop_assert_eq!(received, match sent {
                    Outgoing::Binary(bytes) => Message::Binary(bytes),
                    Outgoing::Text(text) => Message::Text(text),
                });
            }
        }
    }
}
