//! The TURN server: messages of clients with an allocation, and what other nodes publish.

use std::collections::HashSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::num::{NonZeroU32, NonZeroUsize};
use std::sync::{Arc, LazyLock};

use bolero::check;
use stun_types::attribute::{
    AttributeStaticType, AttributeType, AttributeWrite, Fingerprint, MessageIntegrity, MessageIntegritySha256, Nonce,
    RawAttribute, Realm, Username,
};
use stun_types::message::{
    IntegrityAlgorithm, IntegrityKey, LongTermKeyCredentials, Message, MessageClass, MessageType, MessageWrite,
    MessageWriteExt, MessageWriteVec, Method,
};
use turn_types::attribute::{ChannelNumber, RequestedTransport, XorPeerAddress};
use turn_types::message::{ALLOCATE, CHANNEL_BIND, CREATE_PERMISSION, REFRESH};
use waystation::config::{Config, Secret, TurnServerConfig};
use waystation::domain::ids::NodeRun;
use waystation::observe::metrics::Metrics;
use waystation::security::proxies::TrustedProxies;
use waystation::security::proxy_protocol::Policy;
use waystation::security::turn_password::turn_password;
use waystation::turn::{Client, Family, Io, Now, PeerFilter, Server, ServerInfo, TurnSettings};

use super::NOW;

/// Fewer than elsewhere, because each begins with an allocation, and signatures are slow in an unoptimised build.
const ITERATIONS: usize = 100;

const SERVER: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));
const CLIENT: Client = Client::over_udp(SocketAddr::new(IpAddr::V4(Ipv4Addr::new(198, 51, 100, 1)), 5000), SERVER);
const PEER: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(203, 0, 113, 1)), 4000);

/// The value of REQUESTED-TRANSPORT.
const UDP: &[u8] = &[RequestedTransport::UDP, 0, 0, 0];

const TIME: Now = Now { monotonic: NOW, wall: NOW };
const REALM: &str = "north";
const SECRET: &[u8] = b"correct horse battery";
const USERNAME: &str = "1900000000:alice";

static METRICS: LazyLock<Arc<Metrics>> = LazyLock::new(Metrics::new);

static CONFIG: LazyLock<TurnServerConfig> = LazyLock::new(|| Config::from_pairs([]).unwrap().turn.server.unwrap());

static KEY: LazyLock<IntegrityKey> = LazyLock::new(|| {
    let password = turn_password(SECRET, USERNAME);
    LongTermKeyCredentials::new(USERNAME.to_owned(), password, REALM.to_owned()).make_key(IntegrityAlgorithm::Sha1)
});

/// An unsigned datagram reaches the permitted peer only, and does not end the allocation.
#[test]
fn client_datagram() {
    check!().with_iterations(ITERATIONS).for_each(|input: &[u8]| {
        let (mut server, mut sockets, _) = allocated();
        server.receive(CLIENT, input, TIME, &mut sockets);
        assert!(server.has_allocation(CLIENT) && sockets.open.len() == 1);
    });
}

/// The first byte selects the request. Attributes follow: two bytes of type, one of length, and the value.
#[test]
fn signed_request() {
    check!().with_iterations(ITERATIONS).for_each(|input: &[u8]| {
        let Some((method, mut rest)) = input.split_first() else { return };
        let mut attributes = vec![RawAttribute::new(RequestedTransport::TYPE, UDP)];
        while let [t0, t1, length, value @ ..] = rest {
            let (value, left) = value.split_at(value.len().min(usize::from(*length)));
            attributes.push(RawAttribute::new(AttributeType::new(u16::from_be_bytes([*t0, *t1])), value));
            rest = left;
        }
        // These end a message.
        let last = [MessageIntegrity::TYPE, MessageIntegritySha256::TYPE, Fingerprint::TYPE];
        attributes.retain(|attribute| !last.contains(&attribute.header.get_type()));
        let attributes: Vec<_> = attributes.iter().map(|attribute| attribute as &dyn AttributeWrite).collect();

        let (mut server, mut sockets, nonce) = allocated();
        let method = [ALLOCATE, REFRESH, CREATE_PERMISSION, CHANNEL_BIND][usize::from(method % 4)];
        if method == ALLOCATE {
            server.end(CLIENT, &mut sockets);
        }
        sockets.answer.clear();
        server.receive(CLIENT, &signed(method, &nonce, &attributes), TIME, &mut sockets);
        let answer = Message::from_bytes(&sockets.answer).unwrap();
        assert!(answer.method() == method && answer.validate_integrity_with_key(&KEY).is_ok());
        assert_eq!(server.has_allocation(CLIENT), !sockets.open.is_empty());
        server.end(CLIENT, &mut sockets);
        assert!(sockets.open.is_empty());
    });
}

/// The text that a node publishes about its server has the same content when it is written again.
#[test]
fn server_info() {
    check!().with_iterations(super::ITERATIONS).for_each(|input: &[u8]| {
        let Some(info) = std::str::from_utf8(input).ok().and_then(ServerInfo::parse) else { return };
        assert_eq!(ServerInfo::parse(&info.to_text()), Some(info));
    });
}

/// Sends nothing.
#[derive(Default)]
struct Sockets {
    open: HashSet<(Family, u16)>,
    /// The last message to the client.
    answer: Vec<u8>,
}

impl Io for Sockets {
    fn open(&mut self, family: Family, port: u16) -> std::io::Result<()> {
        if self.open.insert((family, port)) { Ok(()) } else { Err(std::io::ErrorKind::AddrInUse.into()) }
    }

    fn close(&mut self, family: Family, port: u16) {
        assert!(self.open.remove(&(family, port)));
    }

    fn to_client(&mut self, client: Client, message: &[u8]) {
        assert_eq!(client, CLIENT);
        self.answer = message.to_vec();
    }

    fn channel_to_client(&mut self, _: Client, _: u16, _: &[u8]) {
        panic!("no peer has sent anything");
    }

    fn to_peer(&mut self, family: Family, port: u16, peer: SocketAddr, _: &[u8]) {
        assert!(self.open.contains(&(family, port)) && peer.ip() == PEER.ip());
    }

    fn to_worker(&mut self, _: usize, _: Option<&NodeRun>, _: SocketAddr, _: SocketAddr, _: &[u8]) {
        panic!("there is one worker");
    }

    fn to_node(&mut self, _: SocketAddr, _: &[u8]) {
        panic!("there is one node");
    }
}

/// A server at which the client has an allocation and a channel to the peer, and a nonce for the client.
fn allocated() -> (Server, Sockets, String) {
    let (mut server, mut sockets) = (Server::alone(settings(), METRICS.clone()), Sockets::default());
    let udp = RawAttribute::new(RequestedTransport::TYPE, UDP);
    server.receive(CLIENT, &request(ALLOCATE, &[&udp]).finish(), TIME, &mut sockets);
    let challenge = Message::from_bytes(&sockets.answer).unwrap();
    let nonce = challenge.attribute::<Nonce>().unwrap().nonce().to_owned();
    server.receive(CLIENT, &signed(ALLOCATE, &nonce, &[&udp]), TIME, &mut sockets);
    let (channel, peer) = (ChannelNumber::new(0x4000), XorPeerAddress::new(PEER, 1_u128.into()));
    server.receive(CLIENT, &signed(CHANNEL_BIND, &nonce, &[&channel, &peer]), TIME, &mut sockets);
    assert!(Message::from_bytes(&sockets.answer).unwrap().has_class(MessageClass::Success));
    (server, sockets, nonce)
}

fn request(method: Method, attributes: &[&dyn AttributeWrite]) -> MessageWriteVec {
    let kind = MessageType::from_class_method(MessageClass::Request, method);
    let mut message = Message::builder(kind, 1_u128.into(), MessageWriteVec::new());
    attributes.iter().for_each(|attribute| message.add_attribute(*attribute).unwrap());
    message
}

fn signed(method: Method, nonce: &str, attributes: &[&dyn AttributeWrite]) -> Vec<u8> {
    let (name, realm) = (Username::new(USERNAME).unwrap(), Realm::new(REALM).unwrap());
    let mut message = request(method, &[&name, &realm, &Nonce::new(nonce).unwrap()]);
    attributes.iter().for_each(|attribute| message.add_attribute(*attribute).unwrap());
    message.add_message_integrity_with_key(&KEY, IntegrityAlgorithm::Sha1).unwrap();
    message.finish()
}

fn settings() -> TurnSettings {
    TurnSettings {
        config: TurnServerConfig {
            realm: REALM.to_owned(),
            ports: 50_000..=50_009,
            address_rate: NonZeroU32::MAX,
            ..CONFIG.clone()
        },
        listen: [Some(SERVER), None],
        udp_port: 3478,
        tcp_port: 3478,
        shared_port: None,
        proxies: TrustedProxies::default(),
        proxy_protocol: Policy::Refused,
        public: [Some(SERVER), None],
        secret: Secret::new(SECRET),
        nonce_key: [7; 32],
        peers: PeerFilter { allowed: vec!["203.0.113.0/24".parse().unwrap()], denied: Vec::new() },
        link: None,
        tracked_addresses: 10,
        headroom: None,
        workers: NonZeroUsize::MIN,
    }
}
