//! Tests with real servers: hosts, passwords and refusals here, and TLS in `tls`.

mod certificates;
mod tls;

use std::time::Duration;

use tokio_postgres::SimpleQueryMessage;

use super::*;
use waystation_config::Config;
use waystation_security::reload::Check;
use waystation_testing::postgres::pgbouncer::PgBouncer;
use waystation_testing::postgres::{self, PASSWORD, Server, new_schema, shared};

fn connector(url: &str) -> Result<Connector, ConnectError> {
    Connector::new(&PostgresConfig { url: url.parse().unwrap(), schema: String::new(), connections: 2 })
}

async fn connect(url: &str) -> Result<Connection, ConnectError> {
    connector(url)?.connect().await
}

async fn value(connection: &Connection, query: &str) -> String {
    let row = |message: &SimpleQueryMessage| match message {
        SimpleQueryMessage::Row(row) => row.get(0).map(str::to_owned),
        _ => None,
    };
    connection.client().simple_query(query).await.unwrap().iter().find_map(row).unwrap()
}

/// Connecting fails with one line that has `cause` and no password. Returns whether the failure is transient.
async fn fails(url: &str, cause: &str) -> bool {
    let error = connect(url).await.expect_err(url);
    let line = error.to_string();
    assert!(line.contains(cause) && line.lines().count() == 1, "{url}: {line}");
    assert!(!format!("{line} {error:?}").contains(PASSWORD), "{line}");
    error.is_transient()
}

/// The same for a failure that only the operator can fix.
async fn is_refused(url: &str, cause: &str) {
    assert!(!fails(url, cause).await, "{url}: {cause} counts as transient");
}

/// Creates a role on the shared server, and returns its name.
fn role(options: &str) -> String {
    let name = new_schema();
    shared().sql(&format!("CREATE ROLE {name} LOGIN {options}"));
    name
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn both_forms_reach_the_server_over_tcp_and_its_socket() {
    let server = Server::start(&[]);
    server.write("pg_hba.conf", "local all postgres trust\nlocal all all md5\nhost all all 127.0.0.1/32 md5\n");
    server.reload();
    let (port, folder) = (server.port(), server.socket_folder().display().to_string());
    for (url, expected) in [
        (server.url(), "waystation 127.0.0.1"),
        (format!("postgresql://relay:{PASSWORD}@localhost:{port}?application_name=mine"), "mine 127.0.0.1"),
        (
            format!("host=db.invalid hostaddr=127.0.0.1 port={port} user=relay password={PASSWORD}"),
            "waystation 127.0.0.1",
        ),
        (format!("postgres://relay:{PASSWORD}@:{port}/relay?host={folder}&sslmode=require"), "waystation"),
    ] {
        let seen = "SELECT concat_ws(' ', current_setting('application_name'), host(inet_client_addr()))";
        assert_eq!(value(&connect(&url).await.unwrap(), seen).await, expected, "{url}");
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn without_a_user_the_one_of_the_process_is_taken_as_peer_authentication_needs() {
    let server = Server::start(&[]);
    let own = String::from_utf8(std::process::Command::new("id").arg("-un").output().unwrap().stdout).unwrap();
    let own = own.trim();
    server.sql(&format!("DO $$ BEGIN CREATE ROLE \"{own}\" LOGIN; EXCEPTION WHEN duplicate_object THEN END $$"));
    server.write("pg_hba.conf", "local all postgres trust\nlocal all all peer\n");
    server.reload();
    let url = format!("postgres:///relay?host={}&port={}", server.socket_folder().display(), server.port());
    assert_eq!(value(&connect(&url).await.unwrap(), "SELECT current_user").await, own);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn an_awkward_password_and_options_reach_the_server() {
    let name = role("PASSWORD 'a/b?c#d%e @\u{e4}'");
    for password in ["a/b?c#d%e @\u{e4}", "a%2Fb%3Fc%23d%25e%20%40%C3%A4"] {
        let url =
            format!("postgres://{name}:{password}@127.0.0.1:{}/relay?options=-c%20work_mem%3D7MB", shared().port());
        assert_eq!(value(&connect(&url).await.unwrap(), "SHOW work_mem").await, "7MB");
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn each_refusal_is_one_line_with_its_cause() {
    let server = Server::start(&[]);
    let url = server.url();
    is_refused(&url.replace(PASSWORD, &format!("{PASSWORD}x")), "check the URL's user and password").await;
    is_refused(&url.replace(PASSWORD, ""), "asks for a password").await;
    is_refused(&format!("{url}?dbname=none"), "\"none\" does not exist; create the database").await;
    is_refused(&format!("{url}?options=-c%20none%3D1"), "correct or remove the URL's options").await;
    is_refused(&format!("{url}?sslmode=require"), "offers no TLS").await;
    is_refused(&format!("{url}?channel_binding=require"), "offers no TLS").await;
    server.sql("REVOKE CONNECT ON DATABASE postgres FROM PUBLIC");
    is_refused(&format!("{url}?dbname=postgres"), "grant the user CONNECT").await;
    server.sql("ALTER ROLE relay SET default_transaction_read_only = on");
    assert!(fails(&url, "accepts no writes").await);
    server.sql("ALTER ROLE relay CONNECTION LIMIT 0");
    assert!(fails(&url, "too many connections").await);
    server.admit("");
    is_refused(&url, "no pg_hba.conf entry").await;
    server.stop();
    assert!(fails(&url, &format!("at 127.0.0.1:{}: Connection refused", server.port())).await);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn the_primary_is_found_behind_a_standby_and_a_frozen_host() {
    let first = Server::start(&[]);
    let second = first.standby();
    let port = async |connector: &Connector| value(&connector.connect().await.unwrap(), "SHOW port").await;
    assert_eq!(port(&connector(&postgres::url_of(&[&second, &first])).unwrap()).await, first.port().to_string());
    assert!(fails(&second.url(), "the server is a standby").await);

    first.freeze();
    let url = format!("{}?connect_timeout=2", postgres::url_of(&[&first, &second]));
    assert!(
        fails(&url, "no answer within 2s; check the server and the network, or raise connect_timeout; nor at").await
    );
    second.promote();
    let connector = connector(&url).unwrap();
    assert_eq!(port(&connector).await, second.port().to_string());
    // Both accept writes now, and the one that did so last is asked first.
    first.thaw();
    assert_eq!(port(&connector).await, second.port().to_string());
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_caller_that_gives_up_on_a_silent_host_begins_with_the_next() {
    let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = shared().url().replace('@', &format!("@{},", silent.local_addr().unwrap()));
    let connector = connector(&format!("{url}?connect_timeout=60")).unwrap();
    tokio::select! {
        connected = connector.connect() => panic!("{connected:?}"),
        _ = silent.accept() => {}
    }
    tokio::select! {
        connected = connector.connect() => drop(connected.unwrap()),
        _ = silent.accept() => panic!("the silent host is asked again"),
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_rotated_password_is_used_for_the_next_connection() {
    let (name, file) = (role("PASSWORD 'old'"), tempfile::NamedTempFile::new().unwrap());
    let write = |password: &str| {
        std::fs::write(file.path(), format!("postgres://{name}:{password}@127.0.0.1:{}/relay\n", shared().port()))
            .unwrap();
    };
    write("old");
    let settings = [("RELAY_STORAGE_BACKEND", "postgres"), ("RELAY_POSTGRES_URL_FILE", file.path().to_str().unwrap())];
    let config = Config::from_pairs(settings).unwrap().postgres.unwrap();
    let connector = Connector::new(&config).unwrap();
    shared().sql(&format!("ALTER ROLE {name} PASSWORD 'new'"));
    connector.connect().await.unwrap_err();
    write("new");
    assert_eq!(config.url.file().unwrap().check(), Check::Changed);
    connector.connect().await.unwrap();
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_warning_is_counted_before_its_statement_returns() {
    let connection = connect(&shared().url()).await.unwrap();
    for count in 1..=20 {
        connection.client().batch_execute("DO $$ BEGIN RAISE NOTICE 'a'; RAISE WARNING 'b'; END $$").await.unwrap();
        assert_eq!(connection.warnings(), count);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "needs PostgreSQL"]
async fn dropping_a_connection_closes_its_socket_in_the_middle_of_a_statement() {
    let url = format!("{}?options=-c%20client_connection_check_interval%3D10", shared().url());
    let connection = connect(&url).await.unwrap();
    let pid = value(&connection, "SELECT pg_backend_pid()").await;
    let sleep = connection.client().batch_execute("SELECT pg_sleep(3600)");
    tokio::time::timeout(Duration::ZERO, sleep).await.unwrap_err();
    let waits = format!("SELECT wait_event FROM pg_stat_activity WHERE pid = {pid}");
    shared().wait_for(&waits, "PgSleep");
    drop(connection);
    shared().wait_for(&waits, "");
}

#[tokio::test]
#[ignore = "needs PostgreSQL and PgBouncer"]
async fn a_pooler_gives_connections_and_its_refusals_have_their_causes() {
    let pooler = PgBouncer::start(shared(), 1);
    let url = format!("{}?pgbouncer=true", pooler.url());
    let (one, two) = (connect(&url).await.unwrap(), connect(&url).await.unwrap());
    assert_eq!(value(&one, "SELECT pg_backend_pid()").await, value(&two, "SELECT pg_backend_pid()").await);
    is_refused(&url.replace(PASSWORD, "wrong"), "check the URL's user and password").await;
    is_refused(&format!("{url}&dbname=none"), "create the database").await;
    is_refused(&format!("{url}&options=-c%20work_mem%3D7MB"), "remove the URL's options").await;
}
