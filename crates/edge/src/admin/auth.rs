//! Authenticates calls on the admin port, and logs their callers.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use http::header::AUTHORIZATION;
use parking_lot::Mutex;
use subtle::ConstantTimeEq;
use tokio::time::Instant;
use tonic::service::Interceptor;
use tonic::{Extensions, Request, Status};

use waystation_config::Secret;
use waystation_observe::log_limiter::LogLimiter;
use waystation_observe::metrics::{Call, Metrics, count};
use waystation_security::reload::Reloaded;

/// The client of a connection, as far as the connection identifies it.
#[derive(Debug, Clone)]
pub struct Connection {
    /// Its address.
    pub address: SocketAddr,
    /// The common name of its verified certificate.
    pub certificate: Option<Arc<str>>,
}

/// The client of an authenticated call.
#[derive(Debug, Clone)]
pub struct Caller {
    connection: Connection,
    has_token: bool,
}

/// Formats the caller for the log: its address, and how it was authenticated.
impl fmt::Display for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.connection.address)?;
        match (&self.connection.certificate, self.has_token) {
            (Some(name), _) => write!(f, " (certificate {name})"),
            (None, true) => f.write_str(" (token)"),
            (None, false) => Ok(()),
        }
    }
}

impl Caller {
    /// Returns the caller of the request with these `extensions`, and counts the call. A call that makes a `change` is
    /// logged with that text.
    ///
    /// # Errors
    /// `INTERNAL` for a call that has not been authenticated.
    pub fn record(
        extensions: &Extensions,
        metrics: &Metrics,
        call: &'static str,
        change: Option<&str>,
    ) -> Result<Self, Status> {
        let caller = extensions.get::<Self>().cloned();
        let caller = caller.ok_or_else(|| Status::internal("the call was not authenticated"))?;
        metrics.admin.calls.get_or_create(&Call { call }).inc();
        if let Some(what) = change {
            tracing::info!(call, %caller, what, "admin call");
        }
        Ok(caller)
    }
}

/// Rejects calls without a valid token, if a token is set.
#[derive(Clone)]
pub struct Auth {
    token: Option<Reloaded<Secret>>,
    secondary: Option<Reloaded<Option<Secret>>>,
    metrics: Arc<Metrics>,
    warnings: Arc<Mutex<LogLimiter>>,
}

impl Auth {
    /// Without a `token`, accepts all calls; otherwise those with this token or the `secondary` one.
    #[must_use]
    pub fn new(
        token: Option<Reloaded<Secret>>,
        secondary: Option<Reloaded<Option<Secret>>>,
        metrics: Arc<Metrics>,
    ) -> Self {
        Self { token, secondary, metrics, warnings: Arc::new(Mutex::new(LogLimiter::once_a_minute())) }
    }

    fn is_secondary(&self, token: &[u8]) -> bool {
        let is_equal = |secondary: &Secret| bool::from(token.ct_eq(secondary.expose()));
        self.secondary.as_ref().is_some_and(|secondary| secondary.current().as_ref().as_ref().is_some_and(is_equal))
    }

    fn reject(&self, connection: &Connection, reason: &'static str) -> Status {
        count(&self.metrics.admin.refused, reason);
        if let Some(left_out) = self.warnings.lock().pass(reason, Instant::now()) {
            tracing::warn!(address = %connection.address, reason, left_out, "rejected a call on the admin port");
        }
        Status::unauthenticated("show the token of RELAY_ADMIN_TOKEN_FILE as a bearer token")
    }
}

impl Interceptor for Auth {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        let connection = request.extensions().get::<Connection>().cloned();
        let connection = connection.ok_or_else(|| Status::internal("a call without a connection"))?;
        if let Some(expected) = &self.token {
            let header = request.metadata().get(AUTHORIZATION.as_str());
            let token = header.and_then(|value| value.as_bytes().split_at_checked(7));
            match token.filter(|(scheme, _)| scheme.eq_ignore_ascii_case(b"Bearer ")) {
                None => return Err(self.reject(&connection, "no_token")),
                Some((_, token)) if bool::from(token.ct_eq(expected.current().expose())) => {}
                Some((_, token)) if self.is_secondary(token) => self.metrics.used_secondary("admin"),
                Some(_) => return Err(self.reject(&connection, "wrong_token")),
            }
        }
        request.extensions_mut().insert(Caller { connection, has_token: self.token.is_some() });
        Ok(request)
    }
}
