//! Agents that wait for the outcomes of their requests, on a socket or in an HTTP call.
//!
//! The shipped agent fails every request that is in flight when its socket closes, and sends none of them again. So a
//! draining node closes a socket right after the answer to a request that was alone, when the next one is least likely
//! to be under way. The answer and the close leave together, so an agent that sends one request at a time loses none.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio_tungstenite::tungstenite::Utf8Bytes;

use waystation_domain::clock::Millis;
use waystation_domain::ids::RequestId;
use waystation_runtime::outbox::Outbox;
use waystation_wire::dcp::frame;

use super::refusal::Refusal;

/// The close code and reason that tell clients to reconnect (RFC 6455, section 7.4, and the registry of close codes).
pub const RESTART: (u16, &str) = (1012, "service restart");

/// When the server closes an agent's socket by itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Closing {
    /// Never: the node is in service.
    Never,
    /// After the next answer to a request that was the only one awaited when it arrived.
    AfterLoneRequest,
    /// As soon as no request is awaited.
    WhenIdle,
}

/// Receives the outcome of a request.
#[derive(Debug)]
pub enum Waiter {
    /// The agent's socket.
    Socket(PendingRequest),
    /// An HTTP call that waits for the request to be accepted.
    Http(oneshot::Sender<Outcome>),
    /// Nobody waits now; the agent may poll or repeat the request.
    Nobody,
}

/// The outcome that an HTTP call is told.
#[derive(Debug)]
pub enum Outcome {
    /// Accepted: 202.
    Accepted {
        /// Requests that the vault's rate limit still allows, if known.
        remaining: Option<u32>,
    },
    /// Answered already: 200, with a frame for an agent.
    Answered(Utf8Bytes),
    /// Refused, or given up.
    Refused(Refusal),
}

impl Waiter {
    /// Whether the agent is still connected.
    pub fn is_connected(&self) -> bool {
        match self {
            Self::Socket(pending) => !pending.socket.outbox.is_closed(),
            Self::Http(http) => !http.is_closed(),
            Self::Nobody => false,
        }
    }

    /// Tells the agent that its request is accepted.
    pub fn accept(&mut self, request: &RequestId, remaining: Option<u32>, now: Millis) {
        if let Self::Socket(pending) = self {
            // A refused frame means that the socket is closing; its agent will notice.
            let _ = pending.socket.outbox.acknowledge(frame::accepted(request.as_str(), now));
        } else if let Self::Http(http) = std::mem::replace(self, Self::Nobody) {
            // If the receiver has gone, its agent polls or has given up.
            drop(http.send(Outcome::Accepted { remaining }));
        }
    }

    /// Sends the answer. Returns whether the agent was there to receive it.
    pub fn answer(&mut self, answer: &Utf8Bytes) -> bool {
        match std::mem::replace(self, Self::Nobody) {
            Self::Socket(pending) => pending.end(answer.clone()),
            Self::Http(http) => http.send(Outcome::Answered(answer.clone())).is_ok(),
            Self::Nobody => false,
        }
    }

    /// Tells the agent that its request is refused or given up.
    pub fn refuse(&mut self, request: &RequestId, refusal: Refusal, now: Millis) {
        match std::mem::replace(self, Self::Nobody) {
            Self::Socket(pending) => {
                pending.end(frame::error(refusal.code(), &refusal.to_string(), Some(request.as_str()), now));
            }
            Self::Http(http) => drop(http.send(Outcome::Refused(refusal))),
            Self::Nobody => {}
        }
    }
}

/// An agent's socket. It counts its open requests, by which a draining node decides when to close it.
#[derive(Debug)]
pub struct AgentSocket {
    pub outbox: Outbox,
    /// Locked until the answer to a request that ends is queued, so that no close overtakes it.
    requests: Mutex<Requests>,
}

#[derive(Debug)]
struct Requests {
    pending: u32,
    awaited: u32,
    /// Whether no other request was awaited when the newest one arrived.
    is_alone: bool,
    closing: Closing,
}

/// A request on an agent's socket. The socket counts it until it has ended or is dropped.
#[derive(Debug)]
pub struct PendingRequest {
    socket: Arc<AgentSocket>,
    is_pending: bool,
    is_awaited: bool,
}

impl AgentSocket {
    pub fn new(outbox: Outbox) -> Self {
        let requests = Requests { pending: 0, awaited: 0, is_alone: false, closing: Closing::Never };
        Self { outbox, requests: Mutex::new(requests) }
    }

    /// Number of requests without an answer.
    pub fn pending(&self) -> u32 {
        self.requests.lock().pending
    }

    /// Whether the agent may still wait for an answer.
    pub fn is_awaited(&self) -> bool {
        self.requests.lock().awaited > 0
    }

    pub fn close_when(&self, closing: Closing) {
        self.requests.lock().closing = closing;
    }

    pub fn closes_when(&self, closing: Closing) -> bool {
        self.requests.lock().closing == closing
    }
}

impl Requests {
    /// Whether the socket closes after the answer to the request that has just ended.
    fn is_close_due(&self) -> bool {
        let may_close = match self.closing {
            Closing::Never => false,
            Closing::AfterLoneRequest => self.is_alone,
            Closing::WhenIdle => true,
        };
        may_close && self.awaited == 0
    }
}

impl PendingRequest {
    /// Counts a new request of `socket`.
    pub fn new(socket: &Arc<AgentSocket>) -> Self {
        let mut requests = socket.requests.lock();
        requests.is_alone = requests.awaited == 0;
        requests.awaited += 1;
        requests.pending += 1;
        Self { socket: socket.clone(), is_pending: true, is_awaited: true }
    }

    /// The agent has stopped waiting for the answer, so this request does not keep the socket open any more. If it is
    /// still connected, it gets the answer nevertheless.
    pub fn agent_timed_out(&mut self) {
        if std::mem::take(&mut self.is_awaited) {
            self.socket.requests.lock().awaited -= 1;
        }
    }

    /// Ends the request with this frame. Returns whether the socket accepted the frame.
    pub fn end(mut self, frame: Utf8Bytes) -> bool {
        let mut requests = self.socket.requests.lock();
        requests.pending -= u32::from(std::mem::take(&mut self.is_pending));
        requests.awaited -= u32::from(std::mem::take(&mut self.is_awaited));
        let outbox = &self.socket.outbox;
        let queued = match requests.is_close_due() {
            true => outbox.text_and_close(frame, RESTART.0, RESTART.1),
            false => outbox.text(frame),
        };
        queued.is_ok()
    }
}

impl Drop for PendingRequest {
    fn drop(&mut self) {
        self.agent_timed_out();
        if self.is_pending {
            self.socket.requests.lock().pending -= 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn socket(closing: Closing) -> Arc<AgentSocket> {
        let socket = Arc::new(AgentSocket::new(Outbox::new(1 << 10)));
        socket.close_when(closing);
        socket
    }

    #[test]
    fn a_socket_in_service_stays_open_when_its_requests_have_ended() {
        let socket = socket(Closing::Never);
        let (first, second) = (PendingRequest::new(&socket), PendingRequest::new(&socket));
        assert_eq!(socket.pending(), 2);
        assert!(first.end("done".into()));
        drop(second);
        assert!(socket.pending() == 0 && !socket.is_awaited() && !socket.outbox.is_closed());
    }

    #[test]
    fn it_closes_after_a_request_that_was_alone_and_not_between_those_that_overlap() {
        let socket = socket(Closing::AfterLoneRequest);
        let (first, second) = (PendingRequest::new(&socket), PendingRequest::new(&socket));
        for overlapping in [first, second] {
            overlapping.end("done".into());
            assert!(!socket.outbox.is_closed(), "the next one may be on its way");
        }
        assert!(PendingRequest::new(&socket).end("done".into()), "the answer goes out before the close");
        assert!(socket.outbox.is_closed());
    }

    #[test]
    fn it_closes_between_others_once_nothing_else_helps() {
        let socket = socket(Closing::WhenIdle);
        let (first, second) = (PendingRequest::new(&socket), PendingRequest::new(&socket));
        first.end("done".into());
        assert!(!socket.outbox.is_closed());
        second.end("done".into());
        assert!(socket.outbox.is_closed());
    }

    #[test]
    fn a_request_that_its_agent_has_given_up_keeps_no_socket_open() {
        let socket = socket(Closing::AfterLoneRequest);
        let mut unanswered = PendingRequest::new(&socket);
        PendingRequest::new(&socket).end("done".into());
        assert!(!socket.outbox.is_closed());
        unanswered.agent_timed_out();
        assert!(socket.pending() == 1 && !socket.is_awaited() && !socket.outbox.is_closed());
        PendingRequest::new(&socket).end("done".into());
        assert!(socket.outbox.is_closed());
        drop(unanswered);
        assert_eq!((socket.pending(), socket.is_awaited()), (0, false));
    }
}
