//! Flow control for circuits between clusters: limits the data in flight.
//!
//! All circuits of two clusters share a connection with one window, so a circuit that nobody reads would soon block all
//! others. Therefore incoming data is always read at once, and each sender may have only a limited amount in flight
//! that the reader has not consumed.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, StreamExt, stream};
use tokio::sync::{Notify, Semaphore, mpsc};
use tokio::time::timeout;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::Status;

use waystation_cluster::links::RemoteHalf;
use waystation_cluster::links::circuits::PART_LIMIT;
use waystation_cluster::proto::{CircuitPart, circuit_part::Part};
use waystation_runtime::supervisor::Supervisor;

/// The data that may be in flight in one direction, and what a part counts for besides its bytes: at most 2048 parts.
const WINDOW_BYTES: usize = 512 << 10;
const PART_OVERHEAD_BYTES: usize = 256;

/// After a circuit has ended here, the rest of its data is given up if no consumed bytes are reported for this long. A
/// reader that takes 1 KiB/s causes a report in this time.
const LINGER: Duration = Duration::from_secs(200);

/// Consumed bytes are reported to the sender once there are this many.
const MIN_REPORT_BYTES: usize = WINDOW_BYTES / 4;

/// The flow control state of one circuit, for both directions.
pub struct Window {
    /// Bytes that may still be sent.
    credit: Semaphore,
    /// How often the other side has reported consumed bytes.
    reports: AtomicUsize,
    /// Bytes that were received and not yet consumed.
    unconsumed: AtomicUsize,
    /// Bytes that were consumed and not yet reported to the sender.
    consumed: AtomicUsize,
    has_consumed: Notify,
    /// Cancelled when the other side has sent its end.
    received_end: CancellationToken,
    /// Cancelled when this side has sent everything, or cannot send any more.
    sent_all: CancellationToken,
    /// Cancelled when nothing more is received, with or without an end.
    receiving_ended: CancellationToken,
}

/// The stream of outgoing parts of a circuit.
struct Outgoing {
    window: Arc<Window>,
    parts: mpsc::Receiver<CircuitPart>,
    /// The next part, while the window has no room for it.
    next: Option<CircuitPart>,
    /// The end has been sent; consumed bytes still have to be reported.
    ended: bool,
}

impl Window {
    /// A window with nothing in flight. Dropping the guard, which [`remote_half`] keeps, ends the circuit.
    pub fn new() -> (Arc<Self>, DropGuard) {
        let this = Self {
            credit: Semaphore::new(WINDOW_BYTES),
            reports: AtomicUsize::new(0),
            unconsumed: AtomicUsize::new(0),
            consumed: AtomicUsize::new(0),
            has_consumed: Notify::new(),
            received_end: CancellationToken::new(),
            sent_all: CancellationToken::new(),
            receiving_ended: CancellationToken::new(),
        };
        let guard = this.receiving_ended.clone().drop_guard();
        (Arc::new(this), guard)
    }

    /// The parts to send to the other side: `parts`, as the window has room for them, and reports of consumed bytes.
    pub fn outgoing(self: &Arc<Self>, parts: mpsc::Receiver<CircuitPart>) -> impl Stream<Item = CircuitPart> + use<> {
        let outgoing = Outgoing { window: self.clone(), parts, next: None, ended: false };
        stream::unfold(outgoing, |mut outgoing| async move { Some((outgoing.next().await?, outgoing)) })
    }

    /// Records a received part; false if it exceeds the window or is not allowed.
    fn receive(&self, part: &CircuitPart) -> bool {
        match part.part {
            Some(Part::Data(_) | Part::End(_)) if self.received_end.is_cancelled() => false,
            Some(Part::Data(_)) => {
                self.unconsumed.fetch_add(cost(part), Ordering::Relaxed) + cost(part) <= WINDOW_BYTES
            }
            Some(Part::Taken(consumed)) => {
                let consumed = consumed as usize;
                let is_valid = consumed <= WINDOW_BYTES - self.credit.available_permits().min(WINDOW_BYTES);
                if is_valid {
                    self.credit.add_permits(consumed);
                    self.reports.fetch_add(1, Ordering::Relaxed);
                }
                is_valid
            }
            Some(Part::End(_)) => {
                self.received_end.cancel();
                true
            }
            Some(Part::Open(_) | Part::Status(_)) | None => false,
        }
    }

    fn consume(&self, part: &CircuitPart) {
        let cost = cost(part);
        self.unconsumed.fetch_sub(cost, Ordering::Relaxed);
        if self.consumed.fetch_add(cost, Ordering::Relaxed) + cost >= MIN_REPORT_BYTES {
            self.has_consumed.notify_one();
        }
    }

    /// Waits until everything has been sent, or the other side has reported no consumed bytes for [`LINGER`].
    async fn finish_sending(&self) {
        let mut reports = self.reports.load(Ordering::Relaxed);
        while timeout(LINGER, self.sent_all.cancelled()).await.is_err() {
            let before = std::mem::replace(&mut reports, self.reports.load(Ordering::Relaxed));
            if reports == before {
                break;
            }
        }
    }
}

impl Outgoing {
    async fn next(&mut self) -> Option<CircuitPart> {
        loop {
            let window = &*self.window;
            if window.consumed.load(Ordering::Relaxed) >= MIN_REPORT_BYTES {
                let consumed = window.consumed.swap(0, Ordering::Relaxed);
                return Some(CircuitPart { part: Some(Part::Taken(u32::try_from(consumed).unwrap_or(u32::MAX))) });
            }
            tokio::select! {
                () = window.has_consumed.notified() => {}
                part = next_with_credit(&mut self.parts, &mut self.next, &window.credit), if !self.ended => {
                    // If the parts stop without an end, the circuit breaks off at once.
                    self.ended = matches!(part.as_ref()?.part, Some(Part::End(_)));
                    return part;
                }
                () = window.received_end.cancelled(), if self.ended => return None,
                () = window.receiving_ended.cancelled() => return None,
            }
        }
    }
}

impl Drop for Outgoing {
    fn drop(&mut self) {
        self.window.sent_all.cancel();
    }
}

/// Returns the next part, once the window has room for it.
async fn next_with_credit(
    parts: &mut mpsc::Receiver<CircuitPart>,
    next: &mut Option<CircuitPart>,
    credit: &Semaphore,
) -> Option<CircuitPart> {
    if next.is_none() {
        *next = parts.recv().await;
    }
    let cost = u32::try_from(cost(next.as_ref()?)).ok()?;
    // The semaphore is never closed.
    credit.acquire_many(cost).await.ok()?.forget();
    next.take()
}

/// Copies short data, so that a part keeps little more memory than it counts for: the original bytes are a slice of the
/// message that they came in, which may hold anything else.
fn compact(mut part: CircuitPart) -> CircuitPart {
    if let Some(Part::Data(bytes)) = &mut part.part
        && bytes.len() < PART_LIMIT / 4
    {
        *bytes = Bytes::copy_from_slice(bytes);
    }
    part
}

fn cost(part: &CircuitPart) -> usize {
    match &part.part {
        Some(Part::Data(bytes)) => bytes.len() + PART_OVERHEAD_BYTES,
        _ => 0,
    }
}

/// The half of a circuit that is in another cluster: sends `outgoing`, and receives `incoming`, until `end`. Keeps
/// `kept` as long as it exists.
pub fn remote_half(
    (window, guard): (Arc<Window>, DropGuard),
    outgoing: mpsc::Sender<CircuitPart>,
    incoming: impl Stream<Item = Result<CircuitPart, Status>> + Send + Unpin + 'static,
    end: impl Future<Output = ()> + Send + 'static,
    kept: impl Send + Sync + 'static,
    supervisor: &Supervisor,
) -> RemoteHalf {
    let (sender, received) = mpsc::unbounded_channel();
    let receiving = window.clone();
    let stop = supervisor.token();
    supervisor.spawn_quiet(async move {
        let _guard = guard;
        let reader_gone = async {
            sender.closed().await;
            // The other side still has to consume the data sent before.
            receiving.finish_sending().await;
        };
        tokio::select! {
            () = receive_all(&receiving, incoming, &sender) => {}
            () = reader_gone => {}
            () = end => {}
            () = stop.cancelled() => {}
        }
    });
    let received = UnboundedReceiverStream::new(received).inspect(move |part| {
        let _kept = &kept;
        if let Ok(part) = part {
            window.consume(part);
        }
    });
    RemoteHalf::new(outgoing, received)
}

/// Reads all parts to the end. Memory is bounded, because a sender that exceeds its window is not read any further.
async fn receive_all(
    window: &Window,
    mut incoming: impl Stream<Item = Result<CircuitPart, Status>> + Unpin,
    sender: &mpsc::UnboundedSender<Result<CircuitPart, Status>>,
) {
    while let Some(part) = incoming.next().await {
        let part = match part.map(compact) {
            Ok(part) if !window.receive(&part) => {
                Err(Status::invalid_argument("more of a circuit than there is room for"))
            }
            part => part,
        };
        let is_error = part.is_err();
        if !matches!(part, Ok(CircuitPart { part: Some(Part::Taken(_)) })) {
            // The reader may be gone. The loop goes on, because reports of consumed bytes still count.
            let _ = sender.send(part);
        }
        if is_error {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::future::{join, poll_immediate};
    use futures::{AsyncReadExt, AsyncWriteExt};
    use tokio::time::Instant;

    use super::*;

    /// Two halves that are connected to each other.
    fn circuit(supervisor: &Supervisor) -> [RemoteHalf; 2] {
        let (one, other) = (Window::new(), Window::new());
        let ((to_one, from_one), (to_other, from_other)) = (mpsc::channel(2), mpsc::channel(2));
        let from_first = one.0.outgoing(from_one).map(Ok).boxed();
        let from_second = other.0.outgoing(from_other).map(Ok).boxed();
        [
            remote_half(one, to_one, from_second, std::future::pending(), (), supervisor),
            remote_half(other, to_other, from_first, std::future::pending(), (), supervisor),
        ]
    }

    #[tokio::test]
    async fn more_than_a_window_passes_in_both_directions() {
        let supervisor = Supervisor::new();
        let [one, other] = circuit(&supervisor);
        let bytes: Vec<u8> = (0..5 * WINDOW_BYTES).map(|n| u8::try_from(n % 251).unwrap()).collect();
        let ((mut read_one, mut write_one), (read_other, mut write_other)) = (one.split(), other.split());
        let echoing = async {
            futures::io::copy(read_other, &mut write_other).await.unwrap();
            write_other.close().await.unwrap();
        };
        let writing = async {
            write_one.write_all(&bytes).await.unwrap();
            write_one.close().await.unwrap();
        };
        let mut echoed = Vec::new();
        let (_, read) = join(join(echoing, writing), read_one.read_to_end(&mut echoed)).await;
        assert!(read.is_ok() && echoed == bytes);
    }

    #[tokio::test]
    async fn unconsumed_data_is_bounded_and_arrives_after_its_sender_is_gone() {
        let supervisor = Supervisor::new();
        let [mut one, mut other] = circuit(&supervisor);
        let block = vec![7; 64 << 10];
        let mut sent = 0;
        while poll_immediate(one.write_all(&block)).await.is_some() {
            sent += block.len();
            assert!(sent < 2 * WINDOW_BYTES);
            tokio::task::yield_now().await;
        }
        assert!(sent >= WINDOW_BYTES / 2);
        let closing = async {
            one.close().await.unwrap();
            drop(one);
        };
        let mut read = Vec::new();
        let (_, all) = join(closing, other.read_to_end(&mut read)).await;
        assert!(all.is_ok() && read.len() >= sent);
    }

    #[tokio::test(start_paused = true)]
    async fn data_is_not_given_up_while_it_moves_although_a_part_waits_for_room() {
        let (window, _guard) = Window::new();
        window.credit.acquire_many(WINDOW_BYTES as u32).await.unwrap().forget();
        let mut waiting = pin!(window.credit.acquire_many(PART_LIMIT as u32));
        assert!(futures::poll!(&mut waiting).is_pending());
        let mut finishing = pin!(window.finish_sending());
        for _ in 0..3 {
            assert!(futures::poll!(&mut finishing).is_pending());
            assert!(window.receive(&CircuitPart { part: Some(Part::Taken(1)) }));
            tokio::time::sleep(LINGER).await;
        }
        let stalled = Instant::now();
        finishing.await;
        assert_eq!(stalled.elapsed(), LINGER);
    }

    #[tokio::test]
    async fn a_half_that_is_dropped_without_an_end_breaks_the_circuit() {
        let supervisor = Supervisor::new();
        let [one, mut other] = circuit(&supervisor);
        drop(one);
        assert!(other.read_to_end(&mut Vec::new()).await.is_err());
    }

    #[tokio::test]
    async fn a_sender_that_exceeds_its_window_is_not_read_further() {
        let supervisor = Supervisor::new();
        let data = |length: usize| Ok(CircuitPart { part: Some(Part::Data(Bytes::from(vec![7; length]))) });
        for (length, count) in [(64 << 10, 8), (1, 2041)] {
            let window = Window::new();
            let flow = window.0.clone();
            let (sender, _parts) = mpsc::channel(2);
            let incoming = stream::iter((0..10 * count).map(move |_| data(length))).chain(stream::pending());
            let mut half = remote_half(window, sender, incoming, std::future::pending(), (), &supervisor);
            flow.receiving_ended.cancelled().await;
            assert!(flow.unconsumed.load(Ordering::Relaxed) <= WINDOW_BYTES + (64 << 10) + PART_OVERHEAD_BYTES);
            assert!(half.read_to_end(&mut Vec::new()).await.is_err());
        }
    }
}
