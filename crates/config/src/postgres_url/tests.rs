//! URLs as providers hand them out and people type them.

use std::time::Duration;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use proptest::prelude::*;

use super::*;

fn parsed(text: &str) -> Parameters {
    Parameters::parse(text, &[]).unwrap_or_else(|error| panic!("{text}: {error}"))
}

fn refusal(text: &str) -> String {
    text.parse::<PostgresUrl>().expect_err(text).to_string()
}

fn password(parameters: &Parameters) -> &str {
    parameters.password.as_ref().map_or("", |password| str::from_utf8(password.expose()).unwrap())
}

fn hosts(text: &str) -> String {
    parsed(text).hosts.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ")
}

#[test]
fn the_urls_of_providers_are_taken() {
    use SslMode::{Prefer, Require, VerifyCa, VerifyFull};
    for (text, mode) in [
        ("postgres://app:pw@db.example/app", Prefer),
        ("POSTGRESQL://app:pw@db.example:5432/app?", Prefer),
        ("postgresql://app:pw@db.example/app?sslmode=require&channel_binding=require&options=endpoint%3Dep-1", Require),
        ("postgres://app:pw@db.example/app?sslmode=require&supa=base-pooler.x&pgbouncer=true", Require),
        ("postgresql://app:pw@db.example/app?schema=public&connection_limit=5", Prefer),
        ("postgresql://app:pw@db.example/app?sslmode=verify-full&sslrootcert=system", VerifyFull),
        ("postgresql://app:pw@db.example/app?ssl=true", Require),
        ("postgresql+asyncpg://app:pw@db.example/app?ssl=require", Require),
        ("jdbc:postgresql://db.example:5432/app?password=pw&user=app", Prefer),
        ("jdbc:postgresql://db.example/app?user=app&password=pw&ssl=true&targetServerType=primary", VerifyFull),
        ("host=db.example port=5432 dbname=app user=app password=pw sslmode=require", Require),
        ("host = 'db.example'\r\n dbname=app\tuser=app password='pw' sslmode=verify-ca sslrootcert=/ca.pem", VerifyCa),
    ] {
        let parameters = parsed(text);
        assert_eq!((password(&parameters), parameters.tls.mode), ("pw", mode), "{text}");
        assert_eq!(text.parse::<PostgresUrl>().unwrap().to_string(), "postgres://app@db.example:5432/app", "{text}");
    }
}

#[test]
fn hosts_are_names_addresses_or_sockets() {
    for (text, expected) in [
        ("postgres://a:1,b,[::1]:3,10.0.0.4/db", "a:1 b:5432 [::1]:3 10.0.0.4:5432"),
        ("postgres://u:p@[2001:db8::7]", "[2001:db8::7]:5432"),
        ("host=a,b port=7", "a:7 b:7"),
        ("host=a,::1 port=,8", "a:5432 [::1]:8"),
        ("hostaddr=10.0.0.1", "10.0.0.1:5432"),
        ("postgres:///db", "/var/run/postgresql/.s.PGSQL.5432"),
        ("postgres://u@%2Frun%2Fpg:6/db", "/run/pg/.s.PGSQL.6"),
        ("postgres://u:p@localhost/db?host=/cloudsql/project:region:db", "/cloudsql/project:region:db/.s.PGSQL.5432"),
    ] {
        assert_eq!(hosts(text), expected, "{text}");
    }
    let named = Host::Tcp { name: "db".into(), address: Some([10, 0, 0, 1].into()), port: 5432 };
    assert_eq!(parsed("host=db hostaddr=10.0.0.1").hosts, [named]);
}

#[test]
fn passwords_are_taken_escaped_or_not() {
    for (written, meant) in [
        ("p%40ss%2F%3F%25%20%C3%A4", "p@ss/?% \u{e4}"),
        ("p@ss", "p@ss"),
        ("a/b+c==", "a/b+c=="),
        ("wh?t#[now]:&x=y", "wh?t#[now]:&x=y"),
        ("100%sure%41", "100%sure%41"),
        ("%ff%fe", "%ff%fe"),
        ("two words", "two words"),
    ] {
        let text = format!("postgres://me@corp:{written}@db:6/app?application_name=a@b");
        let parameters = parsed(&text);
        assert_eq!((password(&parameters), parameters.application_name.as_str()), (meant, "a@b"));
        assert_eq!(text.parse::<PostgresUrl>().unwrap().to_string(), "postgres://me@corp@db:6/app");
    }
    assert_eq!(password(&parsed(r"password='it\'s \\ here' host=db")), r"it's \ here");
    assert_eq!(password(&parsed("postgres://db/app?password=a+b@c")), "a+b@c");
    assert_eq!(password(&parsed("jdbc:postgresql://db/app?password=a+b%2B")), "a b+");
}

#[test]
fn a_mistake_is_named_without_the_password() {
    for (text, reason) in [
        ("mysql://u:s3cret@db/app", "must begin with postgres://"),
        ("s3cret=", "must begin with postgres://"),
        ("postgres://u:s3cret", "a port must be"),
        ("postgres://u:s3cret@db:0/app", "a port must be"),
        ("postgres://u:s3cret@d b/app", "a host must be"),
        ("postgres://u:s3cret@[::1/app", "an IPv6 host must be"),
        ("postgres://u:x@s3cret/s3cret@db/app", "where the host begins"),
        ("postgres://u:12/s3cret@db/app", "where the host begins"),
        ("postgres://u:s3cret@db/app?unheard=a@b", "where the host begins"),
        ("postgres://db/app\npostgres://u:s3cret@db/app", "one line"),
        ("postgres://db/app&password=s3cret", "not separated from dbname"),
        ("Host=db;Username=u;Password=s3cret", "not separated from host"),
        ("postgres://db/app?password=x&s3cret=y", "after the password"),
        ("postgres://db/app?password=x&s3cret", "has no ="),
        ("host=db password=x s3cret", "has no ="),
        ("host=db password='s3cret", "closing quote"),
        ("postgres://u:s3cret%00@db", "control characters"),
        ("host=a,b,c port=1,2", "differ in length"),
        ("postgres://u:s3cret@db?connect_timeout=s3cret", "connect_timeout must be"),
        ("postgres://u:s3cret@db?target_session_attrs=standby", "read-write or primary"),
    ] {
        let line = refusal(text);
        assert!(line.contains(reason) && !line.contains("s3cret"), "{text}: {line}");
    }
}

#[test]
fn nothing_weakens_tls_silently() {
    for (query, reason) in [
        ("sslmod=require", "sslmod is not supported"),
        ("sslmode=", "sslmode must be"),
        ("sslmode=no-verify", "sslmode must be"),
        ("sslmode=verify-ca", "needs a file as sslrootcert"),
        ("sslmode=require&sslrootcert=system", "needs sslmode=verify-full"),
        ("ssl=true&sslmode=prefer", "need sslmode=require"),
        ("sslnegotiation=direct", "need sslmode=require"),
        ("sslmode=disable&channel_binding=require", "needs TLS"),
        ("sslcert=/ca.pem", "need each other"),
        ("sslaccept=strict", "sslaccept is not supported"),
        ("sslcrl=/revoked.pem", "sslcrl is not supported"),
        ("require_auth=scram-sha-256", "require_auth is not supported"),
        ("gssencmode=require", "gssencmode must be"),
    ] {
        let line = refusal(&format!("postgres://u:p@db/app?{query}"));
        assert!(line.contains(reason), "{query}: {line}");
    }
    for query in ["sslmode=verify-full", "sslrootcert=system"] {
        let tls = parsed(&format!("postgres://db?{query}")).tls;
        assert_eq!((tls.mode, tls.roots), (SslMode::VerifyFull, Some(Roots::System)));
    }
}

#[test]
fn connecting_always_has_a_deadline() {
    for (text, seconds) in
        [("host=db", 5), ("connect_timeout=0", 5), ("connect_timeout=-1", 5), ("connect_timeout=30", 30)]
    {
        assert_eq!(parsed(text).connect_timeout, Duration::from_secs(seconds));
    }
}

proptest! {
    #[test]
    fn any_escaped_password_arrives(meant in "[^\\x00]+") {
        let escaped = utf8_percent_encode(&meant, NON_ALPHANUMERIC);
        let quoted = meant.replace('\\', r"\\").replace('\'', r"\'");
        for text in
            [format!("postgres://u:{escaped}@db"), format!("postgres://db?password={escaped}"), format!("password='{quoted}'")]
        {
            let parameters = parsed(&text);
            prop_assert_eq!(password(&parameters), meant.as_str());
        }
    }

    #[test]
    fn an_unescaped_password_arrives_or_is_refused_and_never_shown(parts in prop::collection::vec("Zq|Zq|12|[@:/?#&=,%\\[\\] ]", 1..8)) {
        let meant = parts.concat();
        match format!("postgres://u:{meant}@db/app?sslmode=require").parse::<PostgresUrl>() {
            Ok(url) => {
                let parameters = url.current();
                prop_assert_eq!(url.to_string(), "postgres://u@db:5432/app");
                prop_assert_eq!(parameters.tls.mode, SslMode::Require);
                prop_assert!(meant.contains("%12") || password(&parameters) == meant);
            }
            Err(error) => prop_assert!(!error.to_string().contains("Zq")),
        }
    }
}
