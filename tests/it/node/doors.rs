//! Starts a node by each recipe in the manual's table of what strangers can use, and tries all its ports from another
//! machine. Each machine is a network namespace of this test, and no cable leads anywhere else.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::process::Stdio;

use futures::{StreamExt, stream};
use libp2p::{Multiaddr, PeerId, StreamProtocol};
use serde_json::json;
use tokio::io::{AsyncBufReadExt, AsyncRead, BufReader, Lines};
use tokio::net::TcpStream;
use tokio::process::{Child, Command};

use crate::admission::SECRET;
use crate::support::application::{Application, handshake};
use crate::support::dusk::{Credentials, TURN_CREDENTIALS};
use crate::support::own_network::is_in_own_network;
use crate::support::peer::TestPeer;
use crate::support::process::waystation;
use crate::support::release::CURRENT;
use crate::support::tls::{Authority, TlsFiles, choose_provider};
use crate::support::tls_client::TlsClient;
use crate::support::turn::{TurnClient, try_allocate_on};
use crate::support::{LONG_TIMEOUT, Socket, get, http, id, in_time, within};

const NAME: &str = "relay.test";
const MAILBOX: StreamProtocol = StreamProtocol::new("/waystation/mailbox/1.0.0");

/// The ports that have a column in the table.
const COLUMNS: [u16; 4] = [8080, 443, 4001, 3478];

/// For each port that a stranger reaches, what it can use there.
type Found = BTreeMap<u16, Vec<&'static str>>;

/// Returns the cells of each row of the table below a heading of docs/limits.md.
fn table(heading: &str) -> Vec<Vec<String>> {
    let page = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/docs/limits.md")).unwrap();
    let lines = page.split_once(heading).unwrap().1.lines().skip_while(|line| !line.starts_with('|'));
    let rows = lines.take_while(|line| line.starts_with('|')).skip(2);
    rows.map(|row| row.trim_matches('|').split('|').map(|cell| cell.trim().to_owned()).collect()).collect()
}

/// Returns the settings in a cell, with a value in place of each `…`.
fn settings(cell: &str, files: &TlsFiles) -> Vec<(String, String)> {
    let value = |name| match name {
        "RELAY_TLS_CERT" => files.path("cert.pem"),
        "RELAY_TLS_KEY" => files.path("key.pem"),
        "RELAY_TURN_USERS_FILE" | "RELAY_ADMIN_TOKEN_FILE" => files.path("secret"),
        "RELAY_P2P_RESERVATION_PEERS" => PeerId::random().to_string(),
        _ => SECRET.1.replace(' ', "-"),
    };
    let pairs = cell.split('`').filter_map(|code| code.split_once('='));
    pairs.map(|(name, given)| (name.to_owned(), if given == "…" { value(name) } else { given.to_owned() })).collect()
}

async fn shell(script: &str) {
    assert!(Command::new("sh").args(["-ec", script]).status().await.unwrap().success(), "{script}");
}

async fn line_with(lines: &mut Lines<impl AsyncBufReadExt + Unpin>, text: &str) -> String {
    let mut read = Vec::new();
    while let Some(line) = within(LONG_TIMEOUT, "a line is printed", lines.next_line()).await.unwrap() {
        match line.find(text) {
            Some(start) => return line[start..].to_owned(),
            None => read.push(line),
        }
    }
    panic!("no line has {text:?}: {read:#?}")
}

fn lines<R: AsyncRead + Unpin>(output: Option<R>) -> Lines<BufReader<R>> {
    BufReader::new(output.unwrap()).lines()
}

/// Makes a machine with a cable to this one, which lasts as long as the returned process. A node takes no address that
/// is reserved for documentation for a public one, so these are real ones, which exist only here.
async fn machine(number: u8) -> (Child, IpAddr) {
    // By default, Linux refuses only a few datagrams a second, and drops the others.
    let script = "echo 0 >/proc/sys/net/ipv4/icmp_ratelimit && echo made && exec cat";
    let mut holder = Command::new("unshare");
    holder.args(["-n", "sh", "-c", script]).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut holder = holder.kill_on_drop(true).spawn().unwrap();
    line_with(&mut lines(holder.stdout.take()), "made").await;
    let pid = holder.id().unwrap();
    shell(&format!(
        "ip link add cable{number} up type veth peer name card netns {pid}
         ip address add 11.0.{number}.2/24 dev cable{number}
         there() {{ nsenter -t {pid} -n ip \"$@\"; }}
         there link set lo up; there link set card up
         there address add 11.0.{number}.1/24 dev card; there route add default dev card"
    ))
    .await;
    (holder, Ipv4Addr::new(11, 0, number, 1).into())
}

/// Returns the ports at which the machine of a process listens, each with whether it does so only on loopback.
fn listening(pid: u32, protocol: &str) -> BTreeMap<u16, bool> {
    let state = if protocol == "tcp" { "0A" } else { "07" };
    let read = |family| std::fs::read_to_string(format!("/proc/{pid}/net/{protocol}{family}")).unwrap_or_default();
    let mut ports = BTreeMap::new();
    for row in [read(""), read("6")].concat().lines().map(|row| Vec::from_iter(row.split_whitespace())) {
        if let Some((ip, port)) = row[1].split_once(':').filter(|_| row[3] == state) {
            let is_local = ip == "0100007F" || ip == "00000000000000000000000001000000";
            *ports.entry(u16::from_str_radix(port, 16).unwrap()).or_insert(true) &= is_local;
        }
    }
    ports
}

async fn over_http(address: SocketAddr) -> Vec<&'static str> {
    get(address, "/health").await.expect(200);
    let vaults = http(address, "POST", "/relay/request").json(&json!({})).send().await.status == 400;
    let mailboxes = http(address, "POST", &format!("/v1/mailboxes/{}", id('b'))).body("x").send().await.status == 201;
    let metrics = get(address, "/metrics").await.status == 200;
    // A WebSocket on any path without a route is that of a mailbox client.
    let is_greeted = match Socket::open(address, "/.well-known/acme-challenge/x", None).await {
        Ok(mut socket) if !mailboxes => {
            assert_eq!(socket.closed_eventually().await, (4401, "token_missing".to_owned()));
            false
        }
        opened => opened.is_ok(),
    };
    assert_eq!(is_greeted, mailboxes, "{address}");
    let uses = [(vaults, "vaults"), (mailboxes, "mailboxes"), (metrics, "metrics")];
    uses.into_iter().filter_map(|(works, name)| works.then_some(name)).collect()
}

/// Also returns the TURN credentials that the peer gets.
async fn over_libp2p(address: &str, relay: PeerId) -> (Vec<&'static str>, Option<Credentials>) {
    let (peer, address) = (TestPeer::start(), format!("{address}/p2p/{relay}").parse::<Multiaddr>().unwrap());
    peer.dial(&address, relay).await.unwrap();
    let mailbox = async {
        if !peer.supports(relay, MAILBOX).await {
            return None;
        }
        let mut client = Application::attempt_on(peer.open(relay, MAILBOX).await, handshake(&id('a'))).await;
        (client.next().await.payload["type"] == "HandshakeAck").then_some("mailboxes")
    };
    let credentials = async {
        if peer.supports(relay, TURN_CREDENTIALS).await { peer.turn_credentials(relay, "x").await } else { None }
    };
    let (mailbox, reserved, discovered, credentials) =
        tokio::join!(mailbox, peer.reserve(&address), peer.discover(relay, Some("strangers"), None, None), credentials);
    let libp2p = reserved.map(|()| "libp2p").or(discovered.map(|_| "libp2p without reservations"));
    (mailbox.into_iter().chain(libp2p).collect(), credentials)
}

/// Tries every port of the node with this process id.
async fn try_ports(pid: u32, ip: IpAddr, relay: Option<PeerId>, tls: &TlsClient) -> Found {
    let at = |port| SocketAddr::new(ip, port);
    let mut found = Found::new();
    for port in listening(pid, "tcp").into_keys() {
        match in_time("a connection is made or refused", TcpStream::connect(at(port))).await {
            Ok(_) => drop(found.insert(port, Vec::new())),
            Err(error) => assert_eq!(error.kind(), ErrorKind::ConnectionRefused),
        }
    }
    // Only a closed port is sure to answer a datagram. The open ones get requests of their protocols below.
    for (port, is_local) in listening(pid, "udp") {
        assert_eq!(is_local, !found.contains_key(&port), "UDP port {port} differs from the TCP port");
        if is_local {
            let socket = std::net::UdpSocket::bind("0.0.0.0:0").unwrap();
            socket.set_read_timeout(Some(LONG_TIMEOUT)).unwrap();
            socket.connect(at(port)).and_then(|()| socket.send(b"?")).unwrap();
            assert_eq!(socket.recv(&mut [0]).unwrap_err().kind(), ErrorKind::ConnectionRefused);
        }
    }

    let mut login = ("stranger".to_owned(), "a guess".to_owned());
    if let Some(uses) = found.get_mut(&4001) {
        let [tcp, quic] = [format!("/ip4/{ip}/tcp/4001"), format!("/ip4/{ip}/udp/4001/quic-v1")];
        let (tcp, quic) = tokio::join!(over_libp2p(&tcp, relay.unwrap()), over_libp2p(&quic, relay.unwrap()));
        assert_eq!((&tcp.0, tcp.1.is_some()), (&quic.0, quic.1.is_some()));
        *uses = tcp.0;
        login = tcp.1.map_or(login, |given| (given.username, given.password));
    }
    let (user, password) = (login.0.as_str(), login.1.as_str());
    for (port, uses) in &mut found {
        match port {
            4001 => {}
            8080 | 9090 => *uses = over_http(at(*port)).await,
            3478 => {
                let by_tcp = try_allocate_on(&mut TcpStream::connect(at(3478)).await.unwrap(), user, password).await;
                assert_eq!(TurnClient::with(at(3478), user, password).await.allocate().await.err(), by_tcp.err());
                uses.extend(by_tcp.map(|_| "TURN"));
            }
            443 => {
                let tunnel = tls.tunnel(at(443)).await;
                let websocket = format!("/ip4/127.0.0.1/tcp/{}/ws", tunnel.address.port());
                *uses = over_http(tunnel.address).await;
                let of_peers = over_libp2p(&websocket, relay.unwrap()).await.0;
                uses.extend(Vec::from_iter(of_peers.into_iter().filter(|name| !uses.contains(name))));
                let allocated = try_allocate_on(&mut tls.connect(at(443)).await.unwrap(), user, password).await;
                uses.extend(allocated.map(|_| "TURN"));
            }
            9091 => {
                let status = waystation(&["admin", "--addr", &at(9091).to_string(), "status"]).output().await.unwrap();
                uses.extend(status.status.success().then_some("admin"));
            }
            other => panic!("port {other} is open, and neither this test nor the manual knows it"),
        }
    }
    found
}

/// Returns the cells of a row after its settings.
fn cells(found: &Found) -> Vec<String> {
    let cell = |uses: &Vec<&str>| if uses.is_empty() { "Locked".to_owned() } else { uses.join(", ") };
    let others = found.iter().filter(|(port, _)| !COLUMNS.contains(port));
    let others = Vec::from_iter(others.map(|(port, uses)| format!("{port}: {}", cell(uses)))).join("; ");
    COLUMNS.iter().map(|port| found.get(port).map_or("Closed".to_owned(), cell)).chain([others]).collect()
}

/// Returns the names and ports that the line at the start calls open to everybody.
fn announced(line: &str) -> BTreeSet<(&str, u16)> {
    let doors = line.strip_prefix("Open to everybody: ").and_then(|rest| rest.split_once(")."));
    let doors = doors.into_iter().flat_map(|(doors, _)| doors.split("), ")).map(|door| door.split_once(" (").unwrap());
    doors.flat_map(|(name, ports)| ports.split(", ").map(move |port| (name, port.parse().unwrap()))).collect()
}

/// Checks one row of the table, and the line that its node logs. Returns the ports that a stranger has reached.
async fn check(number: u8, row: &[String], authority: &Authority) -> Vec<u16> {
    let (files, folder) = (TlsFiles::new(authority, &[NAME]), tempfile::tempdir().unwrap());
    files.write("secret", "alice:a-password-that-is-long");
    let (holder, ip) = machine(number).await;
    let mut node = Command::new("nsenter");
    node.args(["-t", &holder.id().unwrap().to_string(), "-n", CURRENT]).current_dir(&folder).env_clear();
    node.envs([("RELAY_STORAGE_BACKEND", "memory"), ("NO_COLOR", "1")]).envs(settings(&row[0], &files));
    let mut node =
        node.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true).spawn().unwrap();
    let (mut output, mut log) = (lines(node.stdout.take()), lines(node.stderr.take()));
    let line = line_with(&mut log, "Open to ").await;
    let mut relay = None;
    if line.contains("libp2p") {
        relay = line_with(&mut output, "/p2p/").await.rsplit('/').next().map(|id| id.parse().unwrap());
    }
    let found = try_ports(node.id().unwrap(), ip, relay, &TlsClient::new(&authority.pem(), NAME)).await;
    assert_eq!(cells(&found), row[1..], "{}", row[0]);
    let used = found.iter().flat_map(|(port, uses)| uses.iter().map(|name| (*name, *port)));
    assert_eq!(announced(&line), used.collect(), "{}: {line}", row[0]);
    found.into_keys().collect()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and iproute2, to make network namespaces"]
async fn strangers_can_use_what_the_manual_and_the_log_say_and_nothing_else() {
    if !is_in_own_network("") {
        return;
    }
    choose_provider();
    let (rows, authority) = (table("### What strangers can use\n"), Authority::new());
    let checks = stream::iter((1..).zip(&rows)).map(|(number, row)| check(number, row, &authority));
    let reached: Vec<_> = checks.buffered(4).collect().await;

    // The first recipe has no settings.
    let public = table("## Ports\n").into_iter().filter(|row| row[2] == "All addresses");
    let public = public.map(|row| row[0].split(' ').next().unwrap().parse::<u16>().unwrap());
    assert_eq!(Vec::from_iter(BTreeSet::from_iter(public)), reached[0]);
}

#[tokio::test]
#[ignore = "needs root and iproute2, to make a network namespace"]
async fn a_sidecar_is_not_taken_for_a_program_on_this_machine() {
    if !is_in_own_network("ip address add 10.78.0.1/32 dev lo") {
        return;
    }
    let (files, folder) = (TlsFiles::new(&Authority::new(), &[NAME]), tempfile::tempdir().unwrap());
    let mut node = Command::new(CURRENT);
    node.current_dir(&folder).env_clear().envs(settings("`RELAY_TLS_CERT=…` `RELAY_TLS_KEY=…`", &files));
    let mut node = node.stdout(Stdio::null()).stderr(Stdio::piped()).kill_on_drop(true).spawn().unwrap();
    let mut log = lines(node.stderr.take());
    line_with(&mut log, "Open to ").await;

    // Istio passes other pods' connections on from this address, to the address that they have called.
    let source = Some(Ipv4Addr::new(127, 0, 0, 6).into());
    let refusal = Socket::open(([10, 78, 0, 1], 8080).into(), "/", source).await.err().unwrap();
    assert!(refusal.to_string().contains("403"), "{refusal}");
    Socket::open((Ipv4Addr::LOCALHOST, 8080).into(), "/", source).await.unwrap();
}
