//! Authenticates calls on the admin port, and finds the name and the role of their callers.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use http::header::AUTHORIZATION;
use parking_lot::Mutex;
use subtle::ConstantTimeEq;
use tokio::time::Instant;
use tonic::metadata::MetadataMap;
use tonic::service::Interceptor;
use tonic::{Request, Status};

use super::idle::Activity;
use waystation_config::{AdminGrant, Config, Secret};
use waystation_domain::digest;
use waystation_domain::spelling::bearer;
use waystation_observe::log_limiter::LogLimiter;
use waystation_observe::logs::AUDIT;
use waystation_observe::metrics::{Metrics, count};
use waystation_security::reload::{Reloaded, settled};

/// Longest reason for a call, in bytes.
pub const MAX_REASON_BYTES: usize = 256;

type Roles = Reloaded<Vec<AdminGrant>>;

/// The client of a connection, as far as the connection identifies it.
#[derive(Clone)]
pub struct Connection {
    pub address: SocketAddr,
    /// Whether it is known to be root or the node's own user.
    pub is_own_user: bool,
    /// The names in its verified certificate.
    pub certificate: Option<Arc<[String]>>,
    pub activity: Arc<Activity>,
}

/// The client of an authenticated call.
#[derive(Clone)]
pub struct Caller {
    address: SocketAddr,
    /// How it was authenticated, such as `token alice`.
    pub name: Option<String>,
    /// The reason that it gives for the call.
    pub reason: String,
    /// Its line in the file of roles. Any other caller is an operator, unless it is a stranger.
    grant: Option<(AdminGrant, Roles)>,
    /// Whether it is another user of the machine, and has shown no credentials because the port asks for none.
    pub is_stranger: bool,
    /// The token that has admitted it without a line in that file, and where that token comes from.
    token: Option<(Secret, Auth)>,
}

impl fmt::Display for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.address)?;
        self.name.iter().try_for_each(|name| write!(f, " ({name})"))
    }
}

impl Caller {
    pub fn is_operator(&self) -> bool {
        !self.is_stranger && self.grant.as_ref().is_none_or(|(grant, _)| grant.is_operator)
    }

    /// Returns when the caller's line in the file of roles is changed or removed, or its token is withdrawn.
    pub async fn revoked(self) {
        if let Some((token, auth)) = self.token {
            let changes = [auth.token.as_ref().map(Reloaded::changes), auth.secondary.as_ref().map(Reloaded::changes)];
            let mut changes = Vec::from_iter(changes.into_iter().flatten());
            while auth.is_secondary(token.expose()).is_some() {
                settled(&mut changes).await;
            }
            return;
        }
        let Some((grant, roles)) = self.grant else { return std::future::pending().await };
        drop(roles.changes().wait_for(|()| !roles.current().contains(&grant)).await);
    }
}

/// Rejects the calls of unknown callers, and gives the other requests their [`Caller`].
#[derive(Clone)]
pub struct Auth {
    token: Option<Reloaded<Secret>>,
    secondary: Option<Reloaded<Option<Secret>>>,
    roles: Option<Roles>,
    metrics: Arc<Metrics>,
    warnings: Arc<Mutex<LogLimiter>>,
}

impl Auth {
    pub fn new(config: &Config, metrics: Arc<Metrics>) -> Self {
        let (token, secondary) = (config.admin.token.clone(), config.admin.secondary_token.clone());
        let warnings = Arc::new(Mutex::new(LogLimiter::once_a_minute()));
        Self { token, secondary, roles: config.admin_roles.clone(), metrics, warnings }
    }

    /// Whether calls need no token, so that a caller's role may depend on its user.
    pub fn is_open(&self) -> bool {
        self.token.is_none() && self.roles.is_none()
    }

    /// Returns the caller's line in the file of roles if it has one, or why it is rejected. A token comes first.
    fn grant(&self, token: Option<&str>, names: Option<&[String]>) -> Result<Option<AdminGrant>, &'static str> {
        // The time that it takes to compare digests says nothing about the tokens.
        let digest = token.map(|token| digest(&[token.as_bytes()]));
        let fits = |grant: &&AdminGrant| {
            grant.token == digest && (token.is_some() || names.is_some_and(|names| names.contains(&grant.name)))
        };
        let grant = self.roles.as_ref().and_then(|roles| roles.current().iter().find(fits).cloned());
        match token {
            _ if grant.is_some() || self.is_open() => Ok(grant),
            Some(token) => self.is_unnamed_token(token).then_some(None).ok_or("wrong_token"),
            None if names.is_some() && self.roles.is_some() => Err("unlisted"),
            None => Err("no_token"),
        }
    }

    fn is_unnamed_token(&self, token: &str) -> bool {
        let is_secondary = self.is_secondary(token.as_bytes());
        if is_secondary == Some(true) {
            self.metrics.used_secondary("admin");
        }
        is_secondary.is_some()
    }

    /// Whether this is the secondary token or the first one; `None` if it is neither.
    fn is_secondary(&self, token: &[u8]) -> Option<bool> {
        // A token that was withdrawn is empty.
        let is_equal = |known: &Secret| !token.is_empty() && bool::from(token.ct_eq(known.expose()));
        if self.token.as_ref().is_some_and(|known| is_equal(&known.current())) {
            return Some(false);
        }
        self.secondary.as_ref().is_some_and(|known| known.current().iter().any(is_equal)).then_some(true)
    }

    fn reject(&self, address: SocketAddr, name: Option<&str>, reason: &'static str) -> Status {
        count(&self.metrics.admin.refused, reason);
        if let Some(left_out) = self.warnings.lock().pass(reason, Instant::now()) {
            const MESSAGE: &str = "rejected a call on the admin port";
            tracing::upstream::warn!(target: AUDIT, %address, certificate = name, reason, left_out, "{MESSAGE}");
        }
        match (reason, &self.roles) {
            ("unlisted", _) => Status::permission_denied("RELAY_ADMIN_ROLES_FILE lists no name of this certificate"),
            (_, Some(_)) => Status::unauthenticated("show a token of RELAY_ADMIN_ROLES_FILE as a bearer token"),
            (_, None) => Status::unauthenticated("show the token of RELAY_ADMIN_TOKEN_FILE as a bearer token"),
        }
    }
}

impl Interceptor for Auth {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        let connection = request.extensions().get().ok_or_else(|| Status::internal("a call without a connection"))?;
        let Connection { address, is_own_user, certificate, .. } = Connection::clone(connection);
        let token = request.metadata().get(AUTHORIZATION.as_str()).and_then(|value| bearer(value.to_str().ok()?));
        let subject = certificate.as_ref().map(|names| names.first().map_or("without a name", String::as_str));
        let grant = self.grant(token, certificate.as_deref()).map_err(|why| self.reject(address, subject, why))?;
        let name = match (&grant, subject) {
            (Some(AdminGrant { name, token: Some(_), .. }), _) => Some(format!("token {name}")),
            (Some(AdminGrant { name, .. }), _) => Some(format!("certificate {name}")),
            (None, Some(name)) => Some(format!("certificate {name}")),
            (None, None) => self.token.as_ref().map(|_| "token".to_owned()),
        };
        let reason = reason(request.metadata()).ok_or_else(|| {
            Status::invalid_argument(format!("the reason must be a text of at most {MAX_REASON_BYTES} bytes"))
        })?;
        let token = token.filter(|_| grant.is_none() && self.token.is_some());
        let token = token.map(|token| (Secret::new(token.as_bytes()), self.clone()));
        let is_stranger = self.is_open() && certificate.is_none() && !is_own_user;
        let grant = grant.zip(self.roles.clone());
        request.extensions_mut().insert(Caller { address, name, reason, token, grant, is_stranger });
        Ok(request)
    }
}

/// Returns the reason for a call as one line, unless it is invalid. gRPC allows only ASCII in keys without `-bin`.
fn reason(metadata: &MetadataMap) -> Option<String> {
    let binary = metadata.get_bin("reason-bin").map(|value| value.to_bytes()).transpose().ok()?;
    let bytes = binary.as_deref().or(metadata.get("reason").map(|value| value.as_bytes())).unwrap_or_default();
    let text = str::from_utf8(bytes).ok().filter(|text| text.len() <= MAX_REASON_BYTES)?;
    Some(text.trim().replace(char::is_control, " "))
}
