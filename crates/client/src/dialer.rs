//! Picks the node of a relay that a client connects to, and decides when to try again and when to give up.
//!
//! The nodes are tried in turn. The client gives up when every node refuses it for good, or when it has made no
//! progress for the time that its user allows. By default it also gives up if no node can be reached at the start,
//! because a wrong URL is then more likely than an outage.

use std::fmt;
use std::future::pending;
use std::mem::discriminant;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use http::StatusCode;
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_tungstenite::tungstenite;
use tokio_util::task::AbortOnDropHandle;

use super::arrivals::BusyAt;
use super::error::{ClientError, Error};
use super::options::Options;
use super::reasons::{self, Reason};
use super::session::Session;
use super::socket::{Access, ConnectOptions};
use super::tokens::Tokens;
use waystation_crypto::identity::Identity;
use waystation_domain::clock::Millis;
use waystation_platform::backoff::Backoff;
use waystation_wire::vauchi::handshake::Handshake;

/// The bounds of the backoff between connections.
const FIRST_BACKOFF: Duration = Duration::from_millis(500);
const LONGEST_BACKOFF: Duration = Duration::from_secs(5);

/// The close code with which a node that serves no mailboxes ends a new connection.
const POLICY_VIOLATION: u16 = 1008;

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

/// A connection that is being opened in the background, so that a caller who waits only briefly does not start it over.
pub(super) type Dialing = AbortOnDropHandle<(Dialer, Result<Session, Error>)>;

/// What the connections of a client learn from each other.
struct Common {
    tokens: Option<Arc<Tokens>>,
    /// The index of the node at which a new connection begins.
    best: AtomicUsize,
    has_connected: AtomicBool,
    line_busy_at: BusyAt,
    doubts: Arc<Notify>,
}

/// Opens one session after another. Each connection of a client has its own clone.
#[derive(Clone)]
pub(super) struct Dialer {
    pub(super) options: Arc<Options>,
    pub(super) identity: Identity,
    pub(super) socket: ConnectOptions,
    common: Arc<Common>,
    /// The index of the node that is in use, or that is tried next.
    current: usize,
    backoff: Backoff,
    /// The time of the first failure since the client last made progress.
    failing_since: Option<Instant>,
    /// The last warning about each node, which is not repeated until the client has made progress.
    warnings: Vec<String>,
    /// The status with which each node has last refused a connection, and until when it wants no other.
    busy: Vec<Option<(StatusCode, Instant)>>,
}

impl Dialer {
    /// Returns a dialer that has not connected yet.
    pub(super) fn new(identity: Identity, options: Options) -> Self {
        let tokens = options.token.clone().map(|source| Tokens::new(source, options.observer.clone()).into());
        let line_busy_at = BusyAt::new(Instant::now());
        Self {
            identity,
            socket: ConnectOptions::BULK,
            common: Common {
                tokens,
                best: 0.into(),
                has_connected: false.into(),
                line_busy_at,
                doubts: Arc::default(),
            }
            .into(),
            current: 0,
            backoff: Backoff::new(FIRST_BACKOFF, LONGEST_BACKOFF),
            failing_since: None,
            warnings: vec![String::new(); options.urls.len()],
            busy: vec![None; options.urls.len()],
            options: options.into(),
        }
    }

    /// Returns the number of nodes that the client knows.
    pub(super) fn nodes(&self) -> usize {
        self.options.urls.len()
    }

    /// Warns, unless this was the last warning about the current node.
    pub(super) fn warn_once(&mut self, text: String) {
        self.warn(self.current, text);
    }

    /// Runs [`Dialer::connect`] in the background.
    pub(super) fn dial(&self, wishes: Handshake<'static>) -> Dialing {
        let mut dialer = self.clone();
        AbortOnDropHandle::new(tokio::spawn(async move {
            let session = dialer.connect(&wishes).await;
            (dialer, session)
        }))
    }

    /// Makes one attempt in the background, without a warning if it fails.
    pub(super) fn dial_once(&self, wishes: Handshake<'static>) -> Dialing {
        let mut dialer = Self { current: self.common.best.load(Ordering::Relaxed), ..self.clone() };
        AbortOnDropHandle::new(tokio::spawn(async move {
            let session = dialer.open(&wishes).await.map_err(|error| Error::Unreachable(error.to_string()));
            (dialer, session)
        }))
    }

    /// Takes the result of the dialing, and never returns if there is none. Cancel-safe.
    pub(super) async fn dialed(&mut self, dialing: &mut Option<Dialing>) -> Result<Session, Error> {
        let Some(task) = dialing else { return pending().await };
        let ended = task.await;
        *dialing = None;
        let session;
        (*self, session) = ended.map_err(|panic| Error::Unreachable(panic.to_string()))?;
        session
    }

    /// Tries the nodes in turn, with a backoff between the rounds, until one accepts the handshake.
    pub(super) async fn connect(&mut self, wishes: &Handshake<'_>) -> Result<Session, Error> {
        loop {
            match self.failing_since {
                Some(_) => self.backoff.wait().await,
                None => self.current = self.common.best.load(Ordering::Relaxed),
            }
            let (mut failures, mut session) = (Vec::new(), None);
            while session.is_none() && failures.len() < self.nodes() {
                match self.open(wishes).await {
                    Ok(opened) => session = Some(opened),
                    Err(error) => failures.push((self.move_on(&error), error)),
                }
            }
            let outlook = failures.iter().map(|(_, error)| outlook_of(error, self.options.is_token_renewed)).max();
            let waits_for_outage = self.common.has_connected.load(Ordering::Relaxed) || self.options.retries_at_start;
            let needed = if waits_for_outage { Outlook::Unreachable } else { Outlook::Temporary };
            // The time is looked at first, so that even a caller who tries again at once meets the backoff.
            if session.is_none() && (self.is_out_of_time() || outlook < Some(needed)) {
                return Err(self.give_up(failures.iter().map(|(node, error)| (*node, error))));
            }
            failures.iter().for_each(|(node, error)| self.warn(*node, self.describe(*node, error)));
            if let Some(session) = session {
                return Ok(session);
            }
        }
    }

    /// Records that the current session has failed, so that the next one goes to the next node.
    pub(super) fn lost(&mut self, error: &ClientError) -> Result<(), Error> {
        let node = self.move_on(error);
        self.options.observer.disconnected(&self.options.urls[node].relay.to_string());
        if self.is_out_of_time() {
            return Err(self.give_up([(node, error)].into_iter()));
        }
        self.warn(node, self.describe(node, error));
        Ok(())
    }

    /// Records that the client has made progress, which restarts the backoff and the time allowed for retries.
    pub(super) fn progressed(&mut self) {
        if self.failing_since.take().is_some() {
            self.backoff.reset();
            self.warnings.iter_mut().for_each(String::clear);
        }
    }

    /// Makes one attempt at the current node.
    async fn open(&mut self, wishes: &Handshake<'_>) -> Result<Session, ClientError> {
        if let Some((status, until)) = self.busy[self.current].filter(|(_, until)| *until > Instant::now()) {
            return Err(ClientError::Busy { status, retry_after: until - Instant::now() });
        }
        let Common { tokens, best, has_connected, line_busy_at, doubts } = &*self.common;
        let token = match tokens {
            Some(tokens) => Some(tokens.current().await.map_err(ClientError::Token)?),
            None => None,
        };
        let access = Access {
            outbound: self.options.outbound.clone(),
            authorization: token.as_ref().map(|token| token.header.clone()),
            busy_at: Some(line_busy_at.clone()),
        };
        let url = &self.options.urls[self.current];
        let session = Session::open(url, self.socket, &access, &self.identity, wishes.clone()).await;
        if let Err(ClientError::Busy { status, retry_after }) = session {
            self.busy[self.current] = Some((status, Instant::now() + retry_after));
        }
        let mut session = session?;
        session.share_doubts(doubts.clone());
        best.store(self.current, Ordering::Relaxed);
        has_connected.store(true, Ordering::Relaxed);
        self.options.observer.connected(&url.relay.to_string());
        if let Some((tokens, token)) = tokens.as_ref().zip(token) {
            session.terms.server_time_ms.into_iter().for_each(|time| tokens.set_clock(Millis(time)));
            let is_renewed = self.options.is_token_renewed && session.terms.offers("token");
            session.renew_before(token.expires_at.filter(|_| is_renewed), tokens.clone());
        }
        Ok(session)
    }

    /// Turns to the next node, and returns the index of the one that has failed.
    pub(super) fn move_on(&mut self, error: &ClientError) -> usize {
        let failed = self.current;
        self.current = (failed + 1) % self.nodes();
        // Another connection may have found a better node meanwhile.
        _ = self.common.best.compare_exchange(failed, self.current, Ordering::Relaxed, Ordering::Relaxed);
        if matches!(error, ClientError::Denied(reason) if reason.starts_with("token_") || reason == "blocked") {
            self.common.tokens.iter().for_each(|tokens| tokens.refused());
        }
        failed
    }

    fn describe(&self, node: usize, error: &ClientError) -> String {
        let advice = match error {
            ClientError::Tls(cause) if cause.contains("UnknownIssuer") => "; its certificate authority is not trusted",
            ClientError::Tls(cause) if cause.contains("InvalidContentType") => "; for a port without TLS, use ws://",
            _ => "",
        };
        format!("{}: {error}{advice}", self.options.urls[node].relay)
    }

    /// Sums up the last failure of each node that was tried.
    fn give_up<'a>(&self, failures: impl Iterator<Item = (usize, &'a ClientError)>) -> Error {
        let (lines, errors): (Vec<_>, Vec<_>) = failures.map(|(node, it)| (self.describe(node, it), it)).unzip();
        let (nodes, are_alike) = (lines.join("\n"), errors.is_sorted_by(|a, b| discriminant(*a) == discriminant(*b)));
        match errors.last().filter(|_| are_alike) {
            Some(ClientError::Denied(reason)) => Error::Denied { reason: Reason::named(reason), nodes },
            Some(ClientError::Token(_)) => Error::Token(nodes),
            _ => Error::Unreachable(nodes),
        }
    }

    fn is_out_of_time(&mut self) -> bool {
        self.has_failed_for(self.options.retry_for)
    }

    /// Whether this much time has passed without progress since a failure.
    pub(super) fn has_failed_for(&mut self, time: Duration) -> bool {
        self.failing_since.get_or_insert_with(Instant::now).elapsed() >= time
    }

    fn warn(&mut self, node: usize, text: String) {
        if self.warnings[node] != text {
            self.options.observer.warn(&text);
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

    /// A dialer whose attempts all fail before they open a socket, because it gets no token.
    pub fn failing() -> Dialer {
        dialer("ws://localhost", || Err("no token"))
    }

    fn dialer(url: &str, token: impl Fn() -> Result<String, &'static str> + Send + Sync + 'static) -> Dialer {
        let options = Options::new([url]).unwrap().token_source(move || std::future::ready(token()));
        Dialer::new(Identity::from_seed([1; 32]).unwrap(), options.retry_for(RETRY_FOR).retry_at_start(true))
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_gives_up_at_the_start_or_within_one_backoff_of_its_time() {
        for (retries, expected) in
            [(false, Duration::ZERO..=Duration::ZERO), (true, RETRY_FOR..=RETRY_FOR + LONGEST_BACKOFF)]
        {
            let (mut dialer, begun) = (failing(), Instant::now());
            Arc::make_mut(&mut dialer.options).retries_at_start = retries;
            assert!(matches!(dialer.connect(&Handshake::default()).await, Err(Error::Token(_))));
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
            // After the first, each real attempt fails for lack of a token.
            let is_used = AtomicBool::new(false);
            let token = move || if is_used.swap(true, Ordering::Relaxed) { Err("no token") } else { Ok("a".into()) };
            let mut dialer = dialer(&format!("ws://{}", listener.local_addr().unwrap()), token);
            let wishes = Handshake::default();
            let refuse = async {
                let (mut stream, _) = listener.accept().await.unwrap();
                let response = format!("HTTP/1.1 503 Service Unavailable\r\nRetry-After: {header}\r\n\r\n");
                stream.write_all(response.as_bytes()).await.unwrap();
                stream.read_to_end(&mut Vec::new()).await.unwrap();
            };
            assert!(tokio::join!(dialer.open(&wishes), refuse).0.is_err());

            tokio::time::pause();
            let refused_at = Instant::now();
            assert!(dialer.connect(&wishes).await.is_err_and(|error| error.to_string().contains("503")));
            assert!(refused_at.elapsed() >= RETRY_FOR);
            tokio::time::sleep_until(refused_at + Duration::from_secs(seconds)).await;
            assert!(matches!(dialer.open(&wishes).await, Err(ClientError::Token(_))));
            tokio::time::resume();
        }
    }
}
