//! The names of parameters, and what the relay does with each. A name that is not listed is refused: it may ask for a
//! protection that the connection would lack.

use std::collections::BTreeMap;

use super::error::PostgresUrlError;

/// The parameters that have an effect, by libpq's names, and `ssl` of other clients.
const USED: [&str; 27] = [
    "host",
    "hostaddr",
    "port",
    "dbname",
    "user",
    "password",
    "options",
    "application_name",
    "fallback_application_name",
    "client_encoding",
    "connect_timeout",
    "keepalives",
    "keepalives_idle",
    "keepalives_interval",
    "keepalives_count",
    "tcp_user_timeout",
    "target_session_attrs",
    "channel_binding",
    "gssencmode",
    "ssl",
    "sslmode",
    "sslrootcert",
    "sslcert",
    "sslkey",
    "sslsni",
    "sslnegotiation",
    "ssl_min_protocol_version",
];

/// The variables of libpq that give a parameter which the URL leaves out. A Secret that an operator of Kubernetes has
/// written can thus be used as it is.
pub const VARIABLES: [(&str, &str); 6] = [
    ("PGPASSWORD", "password"),
    ("PGSSLMODE", "sslmode"),
    ("PGSSLROOTCERT", "sslrootcert"),
    ("PGSSLCERT", "sslcert"),
    ("PGSSLKEY", "sslkey"),
    ("PGCHANNELBINDING", "channel_binding"),
];

/// Names of other clients, each with libpq's.
const ALIASES: [(&str, &str); 6] = [
    ("database", "dbname"),
    ("username", "user"),
    ("ApplicationName", "application_name"),
    ("connectTimeout", "connect_timeout"),
    ("channelBinding", "channel_binding"),
    ("targetServerType", "target_session_attrs"),
];

/// Parameters without effect, none of which concerns security, with the reason.
const IGNORED: [(&[&str], &str); 4] = [
    (&["schema", "currentSchema", "search_path"], "RELAY_POSTGRES_SCHEMA names the schema"),
    (&["connection_limit", "pool_max_conns", "pool_min_conns"], "RELAY_POSTGRES_CONNECTIONS limits the connections"),
    (&["load_balance_hosts", "loadBalanceHosts"], "only the primary is used"),
    (
        &[
            "pgbouncer",
            "supa",
            "workaround",
            "pool_timeout",
            "socket_timeout",
            "socketTimeout",
            "loginTimeout",
            "statement_cache_size",
            "prepareThreshold",
            "reWriteBatchedInserts",
            "tcpKeepAlive",
            "uselibpqcompat",
            "sslcompression",
        ],
        "it is for other clients",
    ),
];

/// Parameters that are refused, with what to do.
const REFUSED: [(&[&str], &str); 5] = [
    (&["passfile", "service"], "put all parameters into the URL, and that into RELAY_POSTGRES_URL_FILE"),
    (&["sslpassword"], "decrypt the key with `openssl pkey`"),
    (&["sslcrl", "sslcrldir"], "lists of revoked certificates are not read"),
    (&["require_auth"], "channel_binding=require asks for SCRAM over TLS"),
    (&["sslaccept", "sslfactory", "sslidentity", "requiressl"], "use sslmode, sslrootcert, sslcert and sslkey"),
];

/// Whether the name is in one of the lists.
pub(super) fn is_known(name: &str) -> bool {
    used(name).is_some() || listed(&IGNORED, name).is_some() || listed(&REFUSED, name).is_some()
}

fn used(name: &str) -> Option<&'static str> {
    let mut all = USED.into_iter().map(|own| (own, own)).chain(ALIASES);
    all.find(|(known, _)| known.eq_ignore_ascii_case(name)).map(|(_, own)| own)
}

fn listed(list: &[(&[&'static str], &'static str)], name: &str) -> Option<(&'static str, &'static str)> {
    let mut all = list.iter().flat_map(|(names, reason)| names.iter().map(|known| (*known, *reason)));
    all.find(|(known, _)| known.eq_ignore_ascii_case(name))
}

/// The values of a URL by libpq's names. Of two values the later counts, and an empty one is none, as in libpq.
#[derive(Default)]
pub(super) struct Given {
    values: BTreeMap<&'static str, String>,
    /// The parameters without effect, with the reason.
    pub ignored: Vec<(&'static str, &'static str)>,
    /// Whether the password was among the parameters so far. Those after it may be its unescaped rest.
    is_after_password: bool,
}

impl Given {
    /// Sets a value that has its own place in a URL.
    pub fn set(&mut self, name: &'static str, value: String) -> Result<(), PostgresUrlError> {
        if value.contains('\0') || (name != "password" && value.contains(char::is_control)) {
            return Err(PostgresUrlError::value(name, "one line without control characters"));
        }
        // Messages show other values, also those of the server.
        if name != "password" && value.to_ascii_lowercase().contains("password=") {
            return Err(PostgresUrlError::new(format!("the password is not separated from {name}")));
        }
        self.values.insert(name, value);
        Ok(())
    }

    /// Sets a value unless the URL has one. A URL without a password has an empty one.
    pub fn set_default(&mut self, name: &'static str, value: &str) -> Result<(), PostgresUrlError> {
        if self.text(name).is_some() { Ok(()) } else { self.set(name, value.to_owned()) }
    }

    /// Adds a parameter by the name that the operator has written.
    pub fn add(&mut self, name: &str, value: String) -> Result<(), PostgresUrlError> {
        if let Some(own) = used(name) {
            self.is_after_password |= own == "password";
            return self.set(own, value);
        }
        if let Some(ignored) = listed(&IGNORED, name) {
            self.ignored.push(ignored);
            return Ok(());
        }
        let is_name =
            name.len() <= 40 && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte));
        Err(PostgresUrlError::new(match listed(&REFUSED, name) {
            Some((name, advice)) => format!("the parameter {name} is not supported: {advice}"),
            None if self.is_after_password => {
                "a parameter after the password is not supported: remove it, or escape the password".to_owned()
            }
            None if is_name => format!("the parameter {name} is not supported: remove it"),
            None => "a parameter has no valid name".to_owned(),
        }))
    }

    pub fn text(&self, name: &str) -> Option<&str> {
        self.values.get(name).map(String::as_str).filter(|value| !value.is_empty())
    }

    /// Returns the meaning of a value that must be one of `words`. An empty one is refused: it may be a variable that
    /// was to name a strict mode.
    pub fn word<T: Copy>(&self, name: &str, words: &[(&str, T)]) -> Result<Option<T>, PostgresUrlError> {
        let Some(text) = self.values.get(name) else { return Ok(None) };
        match words.iter().find(|(word, _)| word.eq_ignore_ascii_case(text)) {
            Some((_, meaning)) => Ok(Some(*meaning)),
            None => {
                let words: Vec<_> = words.iter().map(|(word, _)| *word).collect();
                Err(PostgresUrlError::value(name, &words.join(" or ")))
            }
        }
    }

    /// Returns a number up to `max`; 0 and negative ones are none, as in libpq.
    pub fn number(&self, name: &str, max: u32) -> Result<Option<u32>, PostgresUrlError> {
        match self.text(name).map(|text| text.trim().parse::<i32>()) {
            None | Some(Ok(..=0)) => Ok(None),
            Some(Ok(number)) if number.unsigned_abs() <= max => Ok(Some(number.unsigned_abs())),
            Some(_) => Err(PostgresUrlError::value(name, &format!("a whole number from 0 to {max}"))),
        }
    }
}
