//! TURN: the settings of a node that serves it on loopback, a small client over UDP, and coturn's own clients.

use std::net::{Ipv4Addr, SocketAddr};
use std::process::Stdio;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, SystemTime};

use stun_types::attribute::{AlternateServer, ErrorCode, Nonce, Realm, Username, XorMappedAddress};
use stun_types::message::{
    BINDING, IntegrityAlgorithm, LongTermKeyCredentials, Message, MessageWrite, MessageWriteExt, MessageWriteVec,
    Method,
};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::process::{Child, Command};
use turn_types::attribute::{Data, Lifetime, RequestedTransport, XorPeerAddress, XorRelayedAddress};
use turn_types::message::{ALLOCATE, CREATE_PERMISSION, DATA, REFRESH, SEND};
use waystation::security::turn_password::turn_password;

use super::{CHECK_INTERVAL, ELSEWHERE, LONG_TIMEOUT, in_time, take_port, within};

/// Signs the credentials of [`TurnClient::new`] and of coturn's client.
pub const TURN_SECRET: (&str, &str) = ("RELAY_TURN_SECRET", "0123456789abcdef");

/// Ports of one node. Four runs of coturn's client take 40, and over UDP they keep them for minutes.
const PORTS: u16 = 100;

/// The first of them are for clients and for coturn's peer; the others are relayed.
const FIRST_RELAYED: u16 = 4;

/// Settings of a node that serves TURN on loopback. Its ports are fixed, because their settings do not accept 0. They
/// lie below those of [`super::free_port`].
pub struct TurnPorts {
    /// Where clients reach the node, over UDP and over TCP.
    pub clients: SocketAddr,
    /// Where they reach it over TLS, if it has a certificate.
    pub tls: SocketAddr,
    /// Where coturn's peer can listen. It also takes the next port.
    pub peer: SocketAddr,
    /// The first relayed port.
    pub relayed: u16,
    settings: Vec<(&'static str, String)>,
    /// See [`take_port`].
    _mark: std::net::UdpSocket,
}

impl TurnPorts {
    /// Ports that no other test has.
    pub fn new() -> Self {
        let (first, mark) = free_ports();
        let (clients, tls, relayed) = (first.to_string(), (first + 1).to_string(), first + FIRST_RELAYED);
        let settings = vec![
            ("RELAY_TURN_EXTERNAL", "false".into()),
            ("RELAY_TURN_LISTEN_IPS", "127.0.0.1".into()),
            ("RELAY_TURN_PUBLIC_IP", "127.0.0.1".into()),
            ("RELAY_TURN_ALLOWED_PEERS", "127.0.0.0/8".into()),
            ("RELAY_TURN_LINK_ADDR", "127.0.0.1:0".into()),
            ("RELAY_TURN_UDP_PORT", clients.clone()),
            ("RELAY_TURN_TCP_PORT", clients),
            ("RELAY_TURN_TLS_PORT", tls),
            ("RELAY_TURN_PORT_RANGE_START", relayed.to_string()),
            ("RELAY_TURN_PORT_RANGE_END", (first + PORTS - 1).to_string()),
        ];
        Self {
            clients: (Ipv4Addr::LOCALHOST, first).into(),
            tls: (Ipv4Addr::LOCALHOST, first + 1).into(),
            peer: (ELSEWHERE, first + 2).into(),
            relayed,
            settings,
            _mark: mark,
        }
    }

    /// All relayed ports.
    pub fn relayed_ports(&self) -> impl Iterator<Item = u16> {
        self.relayed..self.relayed + PORTS - FIRST_RELAYED
    }

    /// The settings, and more that win over them.
    pub fn with<'a>(&'a self, more: &[(&'a str, &'a str)]) -> Vec<(&'a str, &'a str)> {
        let own = self.settings.iter().map(|(name, value)| (*name, value.as_str()));
        own.chain(more.iter().copied()).collect()
    }
}

/// Takes the first of [`PORTS`] ports.
fn free_ports() -> (u16, std::net::UdpSocket) {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    loop {
        let number = (std::process::id() as u16).wrapping_mul(17).wrapping_add(NEXT.fetch_add(1, Ordering::Relaxed));
        let first = 10_000 + number % 100 * PORTS;
        if let Some(mark) = take_port(first)
            && take_port(first + 1).is_some()
        {
            return (first, mark);
        }
    }
}

/// The name and password with which a client signs requests.
struct Credentials {
    username: String,
    password: String,
    /// Realm and nonce, once the server has asked for credentials.
    challenge: Option<(String, String)>,
}

impl Credentials {
    /// Good ones by [`TURN_SECRET`].
    fn new() -> Self {
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs();
        let username = format!("{}:north", now + 600);
        let password = turn_password(TURN_SECRET.1.as_bytes(), &username);
        Self { username, password, challenge: None }
    }

    /// A request, signed once the server has asked for that.
    fn request(&self, method: Method, write: impl Fn(&mut MessageWriteVec)) -> Vec<u8> {
        let mut message = Message::builder_request(method, MessageWriteVec::new());
        write(&mut message);
        if let Some((realm, nonce)) = &self.challenge {
            message.add_attribute(&Username::new(&self.username).unwrap()).unwrap();
            message.add_attribute(&Realm::new(realm).unwrap()).unwrap();
            message.add_attribute(&Nonce::new(nonce).unwrap()).unwrap();
            let key = LongTermKeyCredentials::new(self.username.clone(), self.password.clone(), realm.clone())
                .make_key(IntegrityAlgorithm::Sha1);
            message.add_message_integrity_with_key(&key, IntegrityAlgorithm::Sha1).unwrap();
        }
        message.finish()
    }

    /// Reads an answer: the code of an error, or `None` if the request is to be signed and repeated.
    fn read(&mut self, answer: &Message<'_>) -> Option<Result<(), u16>> {
        let code = answer.attribute::<ErrorCode>().map(|error| error.code());
        if matches!(code, Ok(ErrorCode::UNAUTHORIZED)) && self.challenge.is_none() {
            let realm = answer.attribute::<Realm>().unwrap();
            let nonce = answer.attribute::<Nonce>().unwrap();
            self.challenge = Some((realm.realm().to_owned(), nonce.nonce().to_owned()));
            return None;
        }
        Some(code.map_or(Ok(()), Err))
    }
}

/// Makes an allocation over TCP, which ends with the connection.
pub async fn allocate_over_tcp(server: SocketAddr) -> TcpStream {
    let mut stream = TcpStream::connect(server).await.unwrap();
    allocate_on(&mut stream).await;
    stream
}

/// Makes an allocation on a connection, and returns the client's address as the server sees it.
pub async fn allocate_on(stream: &mut (impl AsyncRead + AsyncWrite + Unpin)) -> SocketAddr {
    let Credentials { username, password, .. } = Credentials::new();
    try_allocate_on(stream, &username, &password).await.unwrap()
}

/// The same with these credentials, or else the code of the error.
pub async fn try_allocate_on(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    username: &str,
    password: &str,
) -> Result<SocketAddr, u16> {
    let mut credentials = Credentials { username: username.into(), password: password.into(), challenge: None };
    let transport = RequestedTransport::new(RequestedTransport::UDP);
    loop {
        let request = credentials.request(ALLOCATE, |message| message.add_attribute(&transport).unwrap());
        stream.write_all(&request).await.unwrap();
        stream.flush().await.unwrap();
        let answer = stun_message(stream).await;
        let answer = Message::from_bytes(&answer).unwrap();
        if let Some(result) = credentials.read(&answer) {
            return result.map(|()| answer.attribute::<XorMappedAddress>().unwrap().addr(answer.transaction_id()));
        }
    }
}

/// The next message on a connection.
pub async fn stun_message(stream: &mut (impl AsyncRead + Unpin)) -> Vec<u8> {
    in_time("a message of the TURN server", async {
        let mut message = vec![0; 20];
        stream.read_exact(&mut message).await.unwrap();
        let length = u16::from_be_bytes([message[2], message[3]]);
        message.resize(20 + usize::from(length), 0);
        stream.read_exact(&mut message[20..]).await.unwrap();
        message
    })
    .await
}

/// A client over UDP with one allocation at most. Requests return the code of an error.
pub struct TurnClient {
    socket: UdpSocket,
    credentials: Credentials,
    /// The server to which the last error sends the client.
    pub alternate: Option<SocketAddr>,
}

impl TurnClient {
    /// A client with credentials by [`TURN_SECRET`].
    pub async fn new(server: SocketAddr) -> Self {
        Self::signing_with(server, Credentials::new()).await
    }

    /// A client with these credentials.
    pub async fn with(server: SocketAddr, username: &str, password: &str) -> Self {
        let credentials = Credentials { username: username.into(), password: password.into(), challenge: None };
        Self::signing_with(server, credentials).await
    }

    async fn signing_with(server: SocketAddr, credentials: Credentials) -> Self {
        let source = if server.ip().is_loopback() { Ipv4Addr::LOCALHOST } else { Ipv4Addr::UNSPECIFIED };
        let socket = UdpSocket::bind((source, 0)).await.unwrap();
        socket.connect(server).await.unwrap();
        Self { socket, credentials, alternate: None }
    }

    /// Sends to another server from now on, and takes answers only from there, as if a load balancer had moved the
    /// client.
    pub async fn turn_to(&self, server: SocketAddr) {
        self.socket.connect(server).await.unwrap();
    }

    /// Where it sends from.
    pub fn address(&self) -> SocketAddr {
        self.socket.local_addr().unwrap()
    }

    /// Where the server says that it sends from.
    pub async fn binding(&mut self) -> Result<SocketAddr, u16> {
        let answer = self.request(BINDING, |_| {}).await?;
        let answer = Message::from_bytes(&answer).unwrap();
        let mapped = answer.attribute::<XorMappedAddress>().unwrap();
        Ok(mapped.addr(answer.transaction_id()))
    }

    /// Makes an allocation, and returns the relayed address.
    pub async fn allocate(&mut self) -> Result<SocketAddr, u16> {
        let transport = RequestedTransport::new(RequestedTransport::UDP);
        let answer = self.request(ALLOCATE, |message| message.add_attribute(&transport).unwrap()).await?;
        let answer = Message::from_bytes(&answer).unwrap();
        let relayed = answer.attribute::<XorRelayedAddress>().unwrap();
        Ok(relayed.addr(answer.transaction_id()))
    }

    /// Lets a peer send to the relayed address.
    pub async fn permit(&mut self, peer: SocketAddr) -> Result<(), u16> {
        let write = |message: &mut MessageWriteVec| {
            let transaction = message.transaction_id();
            message.add_attribute(&XorPeerAddress::new(peer, transaction)).unwrap();
        };
        self.request(CREATE_PERMISSION, write).await.map(drop)
    }

    /// Lets a client of another node send to the relayed address, once this client's node knows that node's
    /// addresses.
    pub async fn permit_once_known(&mut self, peer: SocketAddr) {
        in_time("the node knows the other's relayed addresses", async {
            while let Err(code) = self.permit(peer).await {
                assert_eq!(code, 403);
                tokio::time::sleep(CHECK_INTERVAL).await;
            }
        })
        .await;
    }

    /// Ends the allocation.
    pub async fn end(&mut self) -> Result<(), u16> {
        let write = |message: &mut MessageWriteVec| message.add_attribute(&Lifetime::new(0)).unwrap();
        self.request(REFRESH, write).await.map(drop)
    }

    /// Has data sent to a peer.
    pub async fn send(&self, peer: SocketAddr, data: &[u8]) {
        let mut message = Message::builder_indication(SEND, MessageWriteVec::new());
        let transaction = message.transaction_id();
        message.add_attribute(&XorPeerAddress::new(peer, transaction)).unwrap();
        message.add_attribute(&Data::new(data)).unwrap();
        self.socket.send(&message.finish()).await.unwrap();
    }

    /// The next data from a peer, and the peer's address.
    pub async fn receive(&self) -> (SocketAddr, Vec<u8>) {
        let bytes = self.datagram().await;
        let message = Message::from_bytes(&bytes).unwrap();
        assert!(message.has_method(DATA), "{message:?}");
        let peer = message.attribute::<XorPeerAddress>().unwrap();
        let data = message.attribute::<Data<'_>>().unwrap();
        (peer.addr(message.transaction_id()), data.data().to_vec())
    }

    /// Sends five bytes to a permitted peer, which sends four back. Returns where they came from at the peer.
    pub async fn reaches(&self, peer: &UdpSocket) -> SocketAddr {
        let (address, mut buffer) = (peer.local_addr().unwrap(), [0; 16]);
        self.send(address, b"there").await;
        let (length, relayed) = in_time("data reaches the peer", peer.recv_from(&mut buffer)).await.unwrap();
        assert_eq!(&buffer[..length], b"there");
        peer.send_to(b"back", relayed).await.unwrap();
        assert_eq!(self.receive().await, (address, b"back".to_vec()));
        relayed
    }

    /// Sends a request, signed once the server has asked for that, and returns the success response.
    async fn request(&mut self, method: Method, write: impl Fn(&mut MessageWriteVec)) -> Result<Vec<u8>, u16> {
        loop {
            self.socket.send(&self.credentials.request(method, &write)).await.unwrap();
            let bytes = self.datagram().await;
            let answer = Message::from_bytes(&bytes).unwrap();
            if let Some(result) = self.credentials.read(&answer) {
                self.alternate = answer.attribute::<AlternateServer>().ok().map(|alternate| alternate.server());
                return result.map(|()| bytes);
            }
        }
    }

    async fn datagram(&self) -> Vec<u8> {
        let mut buffer = vec![0; 1500];
        let length = in_time("a datagram of the TURN server", self.socket.recv(&mut buffer)).await.unwrap();
        buffer.truncate(length);
        buffer
    }
}

const COTURN_MISSING: &str = "coturn's clients are not on PATH: run this test by scripts/test.sh, or install coturn";

/// Starts coturn's peer, which sends back what it is sent, and waits until it does. It is killed when dropped.
pub async fn coturn_peer(address: SocketAddr) -> Child {
    let mut command = Command::new("turnutils_peer");
    command.args(["-L", &address.ip().to_string(), "-p", &address.port().to_string()]);
    let child = command.stdin(Stdio::null()).stdout(Stdio::null()).kill_on_drop(true).spawn().expect(COTURN_MISSING);
    let probe = UdpSocket::bind((address.ip(), 0)).await.unwrap();
    probe.connect(address).await.unwrap();
    in_time("coturn's peer answers", async {
        loop {
            // Fails, now or when its answer is awaited, as long as nobody listens.
            let sent = probe.send(b"probe").await;
            let answer = tokio::time::timeout(Duration::from_millis(100), probe.recv(&mut [0; 16])).await;
            if sent.is_ok() && matches!(answer, Ok(Ok(_))) {
                return;
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    })
    .await;
    child
}

/// Runs coturn's client: two clients that send five messages each, and exit when they have got them back.
pub async fn coturn_client(server: SocketAddr, options: &[&str]) {
    let mut command = Command::new("turnutils_uclient");
    command.args(["-u", "north", "-W", TURN_SECRET.1, "-m", "2", "-n", "5", "-p", &server.port().to_string()]);
    command.args(options).arg(server.ip().to_string()).stdin(Stdio::null()).kill_on_drop(true);
    let output = within(LONG_TIMEOUT, "coturn's client ends", command.output()).await.expect(COTURN_MISSING);
    let text = String::from_utf8_lossy(&output.stdout);
    let is_whole = text.contains("Total lost packets 0 (") && text.contains("total send dropped 0 (");
    assert!(output.status.success() && is_whole, "{options:?}: {}\n{text}", output.status);
}
