//! Splits both forms of a connection string into parameters (PostgreSQL's manual, "Connection Strings").
//!
//! Unlike libpq, this takes a password whose `@`, `/`, `?` or `%` is not escaped, unless the URL then has two readings.

use percent_encoding::percent_decode_str;

use super::error::PostgresUrlError;
use super::names::{self, Given};

/// Splits a URL or a list of `name=value` pairs.
pub(super) fn split(text: &str) -> Result<Given, PostgresUrlError> {
    let jdbc = text.get(..5).filter(|start| start.eq_ignore_ascii_case("jdbc:")).and_then(|_| text.get(5..));
    match jdbc.unwrap_or(text).split_once("://").filter(|(scheme, _)| is_scheme(scheme)) {
        Some((_, rest)) => url(rest, jdbc.is_some()),
        None if text.split_once('=').is_some_and(|(name, _)| names::is_known(name.trim())) => pairs(text),
        None => {
            Err(PostgresUrlError::new("it must begin with postgres://, postgresql:// or a parameter such as host="))
        }
    }
}

/// SQLAlchemy adds the name of a driver: `postgresql+psycopg`.
fn is_scheme(text: &str) -> bool {
    let (scheme, driver) = text.split_once('+').unwrap_or((text, ""));
    ["postgres", "postgresql"].iter().any(|known| known.eq_ignore_ascii_case(scheme))
        && driver.bytes().all(|byte| byte.is_ascii_alphanumeric())
}

/// Splits `[user[:password]@][host[:port][,…]][/dbname][?name=value[&…]]`.
fn url(text: &str, is_jdbc: bool) -> Result<Given, PostgresUrlError> {
    if text.contains(['\r', '\n']) {
        return Err(PostgresUrlError::new("a URL must be one line"));
    }
    let mut given = Given::default();
    let (credentials, rest) = credentials(text)?;
    let (user, password) = credentials.split_once(':').unwrap_or((credentials, ""));
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (hosts, database) = rest.split_once('/').unwrap_or((rest, ""));
    let (hosts, ports): (Vec<_>, Vec<_>) = hosts.split(',').map(host_and_port).collect::<Result<_, _>>()?;
    let parts = [
        ("user", user),
        ("password", password),
        ("host", &hosts.join(",")),
        ("port", &ports.join(",")),
        ("dbname", database),
    ];
    for (name, value) in parts {
        given.set(name, decoded(value))?;
    }
    for parameter in query.split('&').filter(|parameter| !parameter.is_empty()) {
        let Some((name, value)) = parameter.split_once('=') else {
            return Err(PostgresUrlError::new("a parameter has no =; in a value, write & as %26"));
        };
        // For JDBC a plus is a space, as in a form.
        given.add(&decoded(name), decoded(&if is_jdbc { value.replace('+', " ") } else { value.to_owned() }))?;
    }
    // For JDBC `ssl=true` verifies the server, and for libpq it does not.
    if is_jdbc && given.text("ssl").is_some_and(|on| on.eq_ignore_ascii_case("true")) && given.text("sslmode").is_none()
    {
        given.set("sslmode", "verify-full".to_owned())?;
    }
    Ok(given)
}

/// Splits the user and the password from the rest: at the last `@` before the first known parameter.
fn credentials(text: &str) -> Result<(&str, &str), PostgresUrlError> {
    let begins_query = |at: &usize| text[at + 1..].split_once('=').is_some_and(|(name, _)| names::is_known(name));
    let query = text.match_indices('?').map(|(at, _)| at).find(begins_query).unwrap_or(text.len());
    let Some(end) = text[..query].rfind('@') else { return Ok(("", text)) };
    let credentials = &text[..end];
    // If hosts and a path or query may come before that `@`, a guess could send the password to the wrong host.
    let may_be_hosts = |rest: &str| {
        let has_port = |host| host_and_port(host).is_ok_and(|(_, port)| port.bytes().all(|byte| byte.is_ascii_digit()));
        rest.split_once(['/', '?']).is_some_and(|(hosts, _)| hosts.split(',').all(has_port))
    };
    let after_at = credentials.match_indices('@').map(|(at, _)| &credentials[at + 1..]);
    if after_at.chain([credentials]).any(may_be_hosts) {
        return Err(PostgresUrlError::new(
            "it is not clear where the host begins; outside the host, write @ as %40, / as %2F and ? as %3F",
        ));
    }
    Ok((credentials, &text[end + 1..]))
}

/// Splits `host`, `host:port`, `[address]` or `[address]:port`.
fn host_and_port(text: &str) -> Result<(&str, &str), PostgresUrlError> {
    let Some(rest) = text.strip_prefix('[') else { return Ok(text.split_once(':').unwrap_or((text, ""))) };
    let parts = rest.strip_suffix(']').map(|address| (address, "")).or_else(|| rest.split_once("]:"));
    parts
        .filter(|(address, _)| !address.is_empty())
        .ok_or_else(|| PostgresUrlError::value("an IPv6 host", "like [::1]:5432"))
}

/// Decodes the escapes of a value. A value with a `%` that is no escape of text was not escaped, and stays as it is.
fn decoded(text: &str) -> String {
    let is_escape =
        |rest: &str| rest.as_bytes().get(..2).is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit));
    let decoded = percent_decode_str(text).decode_utf8().ok().filter(|_| text.split('%').skip(1).all(is_escape));
    decoded.map_or_else(|| text.to_owned(), Into::into)
}

/// Splits `name=value name = 'a value'`. A backslash escapes the next character.
fn pairs(mut text: &str) -> Result<Given, PostgresUrlError> {
    let mut given = Given::default();
    while !text.is_empty() {
        let Some((name, rest)) = text.split_once('=') else {
            return Err(PostgresUrlError::new("a parameter has no =; put a value with spaces in single quotes"));
        };
        let (value, rest) = value(rest.trim_ascii_start())?;
        given.add(name.trim_ascii(), value)?;
        text = rest.trim_ascii_start();
    }
    Ok(given)
}

/// Reads the value at the start of `text`, and returns it with the rest.
fn value(text: &str) -> Result<(String, &str), PostgresUrlError> {
    let quoted = text.strip_prefix('\'');
    let mut value = String::new();
    let mut rest = quoted.unwrap_or(text).chars();
    loop {
        match (rest.next(), quoted.is_some()) {
            (None, true) => return Err(PostgresUrlError::new("a value lacks its closing quote")),
            (None, false) | (Some('\''), true) => break,
            (Some(space), false) if space.is_ascii_whitespace() => break,
            (Some('\\'), _) => value.extend(rest.next()),
            (Some(other), _) => value.push(other),
        }
    }
    Ok((value, rest.as_str()))
}
