//! Finds out in which format a peer signs peer records. Implementations read only the format that they sign themselves
//! ([`waystation_wire::p2p::peer_record::FORMATS`]).
//!
//! libp2p's identify reads only records in the format of rust-libp2p, and hides all others. So when the format matters,
//! the relay sends the peer another identify request, and reads the response here.

use std::time::Duration;

use libp2p::{Stream, StreamProtocol};
use prost::Message;
use tokio::sync::{Mutex, watch};

use crate::framing;
use waystation_wire::p2p::identify::{Identify, MAX_MESSAGE_BYTES, MAX_MESSAGES};
use waystation_wire::p2p::peer_record::format_of;

/// The identify protocol.
pub const IDENTIFY: StreamProtocol = StreamProtocol::new("/ipfs/id/1.0.0");

/// Time-out for libp2p's identify, and again for the identify request that is sent here.
const IDENTIFY_TIMEOUT: Duration = Duration::from_secs(2);

/// The format in which a peer signs peer records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum RecordFormat {
    /// The format with this number.
    Known(usize),
    /// It signs none, though it reports listen addresses. go-libp2p and js-libp2p sign every address that they report.
    Unsigned,
    /// Not known: the peer reports no listen addresses, or does not answer.
    #[default]
    Unknown,
}

/// The format of one peer, as far as is known.
#[derive(Debug, Default)]
pub struct RecordFormatProbe {
    state: watch::Sender<State>,
    /// Held during a request, because js-libp2p answers one identify request at a time and resets the others.
    requesting: Mutex<()>,
}

#[derive(Debug, Clone, Copy, Default)]
struct State {
    format: RecordFormat,
    /// Number of identify messages that libp2p has received from the peer. It asks every few minutes, and peers report
    /// changes.
    received: u32,
    /// The value of `received` at the last request that was sent here.
    requested_at: u32,
}

impl RecordFormatProbe {
    /// Records that the peer has signed a peer record in the format with this number.
    pub fn set(&self, format: usize) {
        self.state.send_modify(|state| state.format = RecordFormat::Known(format));
    }

    /// Records that libp2p's identify has received a message from the peer.
    pub fn identify_received(&self) {
        self.state.send_modify(|state| state.received += 1);
    }

    /// Returns the format. If it is not known yet, opens `stream` and sends a request, which takes at most twice
    /// [`IDENTIFY_TIMEOUT`].
    pub async fn get<E>(&self, stream: impl Future<Output = Result<Stream, E>>) -> RecordFormat {
        let _requesting = self.requesting.lock().await;
        let mut state = self.state.subscribe();
        let is_ready = |state: &State| state.received > 0 || matches!(state.format, RecordFormat::Known(_));
        if tokio::time::timeout(IDENTIFY_TIMEOUT, state.wait_for(is_ready)).await.is_err() {
            // The peer does not speak identify. Later calls do not wait for it.
            self.state.send_modify(|state| (state.received, state.requested_at) = (1, 1));
        }
        let State { format, received, requested_at } = *self.state.borrow();
        if matches!(format, RecordFormat::Known(_)) || received == requested_at {
            return format;
        }
        let format = match tokio::time::timeout(IDENTIFY_TIMEOUT, request(stream)).await {
            Ok(Some(response)) => match response.signed_peer_record.as_deref().and_then(format_of) {
                Some(format) => RecordFormat::Known(format),
                None if response.addresses.is_empty() => RecordFormat::Unknown,
                None => RecordFormat::Unsigned,
            },
            // The peer may be busy with another identify request. The next call asks again.
            Ok(None) => return self.state.borrow().format,
            // Later calls do not wait for it either, until libp2p has received another message.
            Err(_) => format,
        };
        self.state.send_modify(|state| {
            // A record that the peer has signed meanwhile takes precedence.
            if !matches!(state.format, RecordFormat::Known(_)) {
                (state.format, state.requested_at) = (format, received);
            }
        });
        self.state.borrow().format
    }
}

/// Sends an identify request, and reads the response up to the peer record.
async fn request<E>(stream: impl Future<Output = Result<Stream, E>>) -> Option<Identify> {
    let mut stream = stream.await.ok()?;
    let mut response = Identify::default();
    for _ in 0..MAX_MESSAGES {
        match framing::read_next(&mut stream, MAX_MESSAGE_BYTES, IDENTIFY_TIMEOUT).await.ok()? {
            Some(message) => response.merge(&message[..]).ok()?,
            None => return Some(response),
        }
        if response.signed_peer_record.is_some() {
            return Some(response);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::future::{Pending, pending};
    use std::task::Poll;

    use futures::FutureExt;
    use tokio::time::Instant;

    use super::*;

    fn never() -> Pending<Result<Stream, Infallible>> {
        pending()
    }

    #[tokio::test(start_paused = true)]
    async fn a_peer_without_identify_is_waited_for_once() {
        let probe = RecordFormatProbe::default();
        assert_eq!(probe.get(never()).now_or_never(), None);
        let begun = Instant::now();
        assert_eq!(probe.get(never()).await, RecordFormat::Unknown);
        assert_eq!(begun.elapsed(), IDENTIFY_TIMEOUT);
        assert_eq!(probe.get(never()).now_or_never(), Some(RecordFormat::Unknown));
    }

    #[tokio::test(start_paused = true)]
    async fn a_peer_that_is_slow_to_identify_again_is_waited_for_once() {
        let probe = RecordFormatProbe::default();
        probe.identify_received();
        let begun = Instant::now();
        assert_eq!(probe.get(never()).await, RecordFormat::Unknown);
        assert_eq!(begun.elapsed(), IDENTIFY_TIMEOUT);
        assert_eq!(probe.get(never()).now_or_never(), Some(RecordFormat::Unknown));
        probe.identify_received();
        assert_eq!(probe.get(never()).now_or_never(), None, "it may be faster now");
    }

    #[tokio::test(start_paused = true)]
    async fn a_record_that_the_peer_signs_while_it_is_asked_shows_its_format() {
        let probe = RecordFormatProbe::default();
        probe.identify_received();
        let mut asking = std::pin::pin!(probe.get(never()));
        assert_eq!(futures::poll!(asking.as_mut()), Poll::Pending);
        probe.set(1);
        assert_eq!(asking.await, RecordFormat::Known(1));
    }

    #[tokio::test]
    async fn the_format_of_a_signed_record_is_known_at_once() {
        let probe = RecordFormatProbe::default();
        probe.set(1);
        assert_eq!(probe.get(never()).now_or_never(), Some(RecordFormat::Known(1)));
        probe.set(0);
        probe.identify_received();
        assert_eq!(probe.get(never()).now_or_never(), Some(RecordFormat::Known(0)));
    }
}
