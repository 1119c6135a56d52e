//! Picks the node of a relay that a client connects to, and decides when to try again and when to give up.
//!
//! The nodes are tried in turn. The client gives up when every node refuses it for good, or when it has made no
//! progress for the time that its user allows. By default it also gives up if no node can be reached at the start,
//! because a wrong URL is then more likely than an outage.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use http::{HeaderValue, StatusCode};
use tokio::time::Instant;
use tokio_tungstenite::tungstenite;

use super::Observer;
use super::arrivals::BusyAt;
use super::error::ClientError;
pub use super::error::GaveUp;
use super::mailbox_url::MailboxUrl;
use super::reasons;
use super::session::Session;
use super::socket::Access;
use waystation_crypto::identity::Identity;
use waystation_outbound::Outbound;
use waystation_platform::backoff::Backoff;
use waystation_wire::vauchi::handshake::Handshake;

/// The bounds of the backoff between connections.
const FIRST_BACKOFF: Duration = Duration::from_millis(500);
const LONGEST_BACKOFF: Duration = Duration::from_secs(5);

/// The close code with which a node that serves no mailboxes ends a new connection.
const POLICY_VIOLATION: u16 = 1008;

/// Returns the header `Authorization`, if there is a token. It is called for each connection, so that an expired token
/// can be replaced while the client runs.
pub type TokenSource = Box<dyn Fn() -> Result<Option<HeaderValue>, String> + Send + Sync>;

/// A relay, and how a client gets into it.
pub struct Relay {
    /// The nodes, in the order in which they are tried. There is at least one.
    pub urls: Vec<MailboxUrl>,
    /// The certificate authorities and the proxy.
    pub outbound: Outbound,
    /// The client's token.
    pub token: TokenSource,
    /// Whether something else may replace the token, so that an expired one is worth waiting for.
    pub is_token_renewed: bool,
    /// How long the client keeps trying without making progress.
    pub retry_for: Duration,
    /// Whether the client also keeps trying if no node can be reached at the start.
    pub retries_at_start: bool,
}

/// The chance that another attempt succeeds after a connection has failed to open, from worst to best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Outlook {
    /// The node refuses this key or token for good.
    Hopeless,
    /// No relay answers at the URL, which is either wrong or belongs to a node that is down.
    Unreachable,
    /// A relay is there, but is busy, starting or draining.
    Temporary,
}

/// Opens one session after another for a client.
#[derive(Clone)]
pub struct Dialer {
    relay: Arc<Relay>,
    pub(super) identity: Arc<Identity>,
    pub(super) observer: Arc<dyn Observer>,
    /// The index of the node that is in use, or that is tried next.
    current: usize,
    backoff: Backoff,
    /// The time of the first failure since the client last made progress.
    failing_since: Option<Instant>,
    has_connected: bool,
    /// The last warning about each node, which is not repeated until the client has made progress.
    warnings: Vec<String>,
    /// The status with which each node has last refused a connection, and until when it wants no other.
    busy: Vec<Option<(StatusCode, Instant)>>,
    line_busy_at: BusyAt,
}

impl Dialer {
    /// Returns a dialer that has not connected yet.
    #[must_use]
    pub fn new(relay: Relay, identity: Identity, observer: Arc<dyn Observer>) -> Self {
        let warnings = vec![String::new(); relay.urls.len()];
        let backoff = Backoff::new(FIRST_BACKOFF, LONGEST_BACKOFF);
        Self {
            busy: vec![None; relay.urls.len()],
            line_busy_at: BusyAt::new(Instant::now()),
            relay: relay.into(),
            identity: identity.into(),
            observer,
            current: 0,
            backoff,
            failing_since: None,
            has_connected: false,
            warnings,
        }
    }

    /// Returns a dialer for another connection, whose time for retries has not begun.
    pub(super) fn for_another_connection(&self) -> Self {
        Self { failing_since: None, ..self.clone() }
    }

    /// Returns the number of nodes that the client knows.
    pub(super) fn nodes(&self) -> usize {
        self.relay.urls.len()
    }

    /// Returns the index of the node that is in use, or that is tried next.
    pub(super) fn node(&self) -> usize {
        self.current
    }

    /// Warns, unless this was the last warning about the current node.
    pub(super) fn warn_once(&mut self, text: String) {
        self.warn(self.current, text);
    }

    /// Returns how long the client keeps trying without making progress.
    #[must_use]
    pub fn retry_for(&self) -> Duration {
        self.relay.retry_for
    }

    /// Tries the nodes in turn, with a backoff between the rounds, until one accepts the handshake.
    pub(super) async fn connect(&mut self, wishes: &Handshake<'_>) -> Result<Session, GaveUp> {
        loop {
            if self.failing_since.is_some() {
                self.backoff.wait().await;
            }
            let mut failures = Vec::new();
            let mut outlook = Outlook::Hopeless;
            let mut session = None;
            while session.is_none() && failures.len() < self.relay.urls.len() {
                match self.open(wishes).await {
                    Ok(opened) => session = Some(opened),
                    Err(error) => {
                        outlook = outlook.max(outlook_of(&error, self.relay.is_token_renewed));
                        failures.push(self.move_on(&error));
                    }
                }
            }
            let waits_for_outage = self.has_connected || self.relay.retries_at_start;
            let needed = if waits_for_outage { Outlook::Unreachable } else { Outlook::Temporary };
            if session.is_none() && (outlook < needed || self.is_out_of_time()) {
                return Err(GaveUp(failures.into_iter().map(|(_, text)| text).collect()));
            }
            failures.into_iter().for_each(|(node, text)| self.warn(node, text));
            if let Some(session) = session {
                self.has_connected = true;
                return Ok(session);
            }
        }
    }

    /// Records that the current session has failed, so that the next one goes to the next node.
    pub(super) fn lost(&mut self, error: &ClientError) -> Result<(), GaveUp> {
        let (node, text) = self.move_on(error);
        if self.is_out_of_time() {
            return Err(GaveUp(vec![text]));
        }
        self.warn(node, text);
        Ok(())
    }

    /// Records that the client has made progress, which restarts the backoff and the time allowed for retries.
    pub(super) fn progressed(&mut self) {
        if self.failing_since.take().is_some() {
            self.backoff.reset();
            self.warnings.iter_mut().for_each(String::clear);
        }
    }

    /// Makes one attempt at the current node, without a warning if it fails.
    pub(super) async fn open(&mut self, wishes: &Handshake<'_>) -> Result<Session, ClientError> {
        if let Some((status, until)) = self.busy[self.current].filter(|(_, until)| *until > Instant::now()) {
            return Err(ClientError::Busy { status, retry_after: until - Instant::now() });
        }
        let authorization = (self.relay.token)().map_err(ClientError::Token)?;
        let access =
            Access { outbound: self.relay.outbound.clone(), authorization, busy_at: Some(self.line_busy_at.clone()) };
        let session = Session::open(&self.relay.urls[self.current], &access, &self.identity, wishes.clone()).await;
        if let Err(ClientError::Busy { status, retry_after }) = session {
            self.busy[self.current] = Some((status, Instant::now() + retry_after));
        }
        session
    }

    /// Turns to the next node. Returns the index of the node that has failed, and a description of the failure.
    pub(super) fn move_on(&mut self, error: &ClientError) -> (usize, String) {
        let failed = self.current;
        self.current = (failed + 1) % self.relay.urls.len();
        let advice = match error {
            ClientError::Tls(cause) if cause.contains("UnknownIssuer") => {
                "; pass its authority's certificate with --ca"
            }
            ClientError::Tls(cause) if cause.contains("InvalidContentType") => "; for a port without TLS, use ws://",
            _ => "",
        };
        (failed, format!("{}: {error}{advice}", self.relay.urls[failed].relay))
    }

    fn is_out_of_time(&mut self) -> bool {
        self.has_failed_for(self.relay.retry_for)
    }

    /// Whether this much time has passed without progress since a failure.
    pub(super) fn has_failed_for(&mut self, time: Duration) -> bool {
        self.failing_since.get_or_insert_with(Instant::now).elapsed() >= time
    }

    fn warn(&mut self, node: usize, text: String) {
        if self.warnings[node] != text {
            self.observer.warn(&text);
            self.warnings[node] = text;
        }
    }
}

impl fmt::Debug for Dialer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Dialer").field("identity", &self.identity).finish_non_exhaustive()
    }
}

fn outlook_of(error: &ClientError, is_token_renewed: bool) -> Outlook {
    let is_busy = |status: StatusCode| status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS;
    match error {
        ClientError::Denied(reason) if is_token_renewed && reason == "token_expired" => Outlook::Unreachable,
        ClientError::Denied(reason) if reasons::is_final(reason) => Outlook::Hopeless,
        ClientError::Denied(reason) if reason.starts_with("token_") => Outlook::Unreachable,
        ClientError::ClosedWith { code: POLICY_VIOLATION, .. } => Outlook::Unreachable,
        ClientError::Denied(_) | ClientError::ClosedWith { .. } | ClientError::TimedOut { .. } => Outlook::Temporary,
        ClientError::Busy { .. } => Outlook::Temporary,
        ClientError::WebSocket(error) => match &**error {
            tungstenite::Error::Http(response) if is_busy(response.status()) => Outlook::Temporary,
            _ => Outlook::Unreachable,
        },
        _ => Outlook::Unreachable,
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    const RETRY_FOR: Duration = Duration::from_secs(60);

    struct Unobserved;

    impl Observer for Unobserved {
        fn progress(&self, _: u64, _: Option<u64>) {}

        fn warn(&self, _: &str) {}
    }

    /// A dialer whose attempts all fail before they open a socket, because it gets no token.
    pub fn failing() -> Dialer {
        let relay = Relay {
            urls: vec!["ws://localhost".parse().unwrap()],
            outbound: Outbound::direct(waystation_outbound::public_roots(&Default::default())),
            token: Box::new(|| Err("no token".to_owned())),
            is_token_renewed: false,
            retry_for: RETRY_FOR,
            retries_at_start: true,
        };
        Dialer::new(relay, Identity::from_seed([1; 32]).unwrap(), Arc::new(Unobserved))
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_gives_up_at_the_start_or_within_one_backoff_of_its_time() {
        for (retries, expected) in
            [(false, Duration::ZERO..=Duration::ZERO), (true, RETRY_FOR..=RETRY_FOR + LONGEST_BACKOFF)]
        {
            let (mut dialer, begun) = (failing(), Instant::now());
            Arc::get_mut(&mut dialer.relay).unwrap().retries_at_start = retries;
            dialer.connect(&Handshake::default()).await.unwrap_err();
            assert!(expected.contains(&begun.elapsed()), "{:?}", begun.elapsed());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_time_for_retries_counts_from_the_first_failure_after_progress() {
        let (mut dialer, moment) = (failing(), Duration::from_millis(1));
        for _ in 0..2 {
            for (time, gives_up) in [(RETRY_FOR, false), (RETRY_FOR - moment, false), (moment, true)] {
                tokio::time::advance(time).await;
                assert_eq!(dialer.lost(&ClientError::Protocol).is_err(), gives_up);
            }
            dialer.progressed();
        }
    }

    #[tokio::test]
    async fn a_node_is_left_alone_for_the_time_that_it_asks_for_up_to_a_limit() {
        for (header, seconds) in [(100, 100), (u64::MAX, 300)] {
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
            let (mut dialer, wishes) = (failing(), Handshake::default());
            let relay = Arc::get_mut(&mut dialer.relay).unwrap();
            relay.urls = vec![format!("ws://{}", listener.local_addr().unwrap()).parse().unwrap()];
            let no_token = std::mem::replace(&mut relay.token, Box::new(|| Ok(None)));
            let refuse = async {
                let (mut stream, _) = listener.accept().await.unwrap();
                let response = format!("HTTP/1.1 503 Service Unavailable\r\nRetry-After: {header}\r\n\r\n");
                stream.write_all(response.as_bytes()).await.unwrap();
                stream.read_to_end(&mut Vec::new()).await.unwrap();
            };
            tokio::join!(dialer.open(&wishes), refuse).0.unwrap_err();

            // From now on, each real attempt fails for lack of a token.
            Arc::get_mut(&mut dialer.relay).unwrap().token = no_token;
            tokio::time::pause();
            let refused_at = Instant::now();
            assert!(dialer.connect(&wishes).await.unwrap_err().to_string().contains("503"));
            assert!(refused_at.elapsed() >= RETRY_FOR);
            tokio::time::sleep_until(refused_at + Duration::from_secs(seconds)).await;
            assert!(matches!(dialer.open(&wishes).await, Err(ClientError::Token(_))));
            tokio::time::resume();
        }
    }
}
