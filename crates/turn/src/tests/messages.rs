//! Messages from clients, and the responses as clients read them.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use stun_types::AddressFamily;
use stun_types::attribute::{
    Attribute as _, AttributeStaticType as _, ErrorCode, Nonce, RawAttribute, Realm, Username, XorMappedAddress,
};
use stun_types::message::{
    IntegrityAlgorithm, IntegrityKey, LongTermKeyCredentials, Message, MessageClass, MessageType, MessageWrite,
    MessageWriteExt, MessageWriteVec, Method,
};
use turn_types::attribute::{
    AdditionalAddressFamily, AddressErrorCode, ChannelNumber, Data, EvenPort, Lifetime, RequestedAddressFamily,
    RequestedTransport, ReservationToken, XorPeerAddress, XorRelayedAddress,
};
use turn_types::message::SEND;

use crate::Client;
use waystation_security::turn_password::turn_password;

pub const REALM: &str = "north";
pub const SECRET: &[u8] = b"correct horse battery";

/// The time at which each test begins, in seconds since 1970.
pub const START: u64 = 1_800_000_000;

/// The address of the node to which clients send.
const SERVER: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 7));

/// The attribute that each Allocate request needs.
pub const UDP: With<'static> = With::Transport(RequestedTransport::UDP);

#[derive(Debug, Clone, Copy)]
pub enum With<'a> {
    Transport(u8),
    Lifetime(u32),
    Family(AddressFamily),
    /// IPv6 besides IPv4.
    BothFamilies,
    EvenPort {
        and_next: bool,
    },
    Token(u64),
    Peer(SocketAddr),
    Channel(u16),
    Data(&'a [u8]),
    Raw(u16, &'a [u8]),
}

pub fn message(class: MessageClass, method: Method, transaction: u128, attributes: &[With<'_>]) -> MessageWriteVec {
    let kind = MessageType::from_class_method(class, method);
    let mut message = Message::builder(kind, transaction.into(), MessageWriteVec::new());
    for attribute in attributes {
        let added = match *attribute {
            With::Transport(protocol) => message.add_attribute(&RequestedTransport::new(protocol)),
            With::Lifetime(seconds) => message.add_attribute(&Lifetime::new(seconds)),
            With::Family(family) => message.add_attribute(&RequestedAddressFamily::new(family)),
            With::BothFamilies => message.add_attribute(&AdditionalAddressFamily::new(AddressFamily::IPV6)),
            With::EvenPort { and_next } => message.add_attribute(&EvenPort::new(and_next)),
            With::Token(token) => message.add_attribute(&ReservationToken::new(token)),
            With::Peer(peer) => message.add_attribute(&XorPeerAddress::new(peer, transaction.into())),
            With::Channel(number) => message.add_attribute(&ChannelNumber::new(number)),
            With::Data(data) => message.add_attribute(&Data::new(data)),
            With::Raw(kind, value) => message.add_attribute(&RawAttribute::new(kind.into(), value)),
        };
        added.unwrap();
    }
    message
}

pub fn request(method: Method, attributes: &[With<'_>]) -> MessageWriteVec {
    message(MessageClass::Request, method, 1, attributes)
}

pub fn send(attributes: &[With<'_>]) -> Vec<u8> {
    message(MessageClass::Indication, SEND, 1, attributes).finish()
}

/// Data as it goes over a channel.
pub fn on_channel(number: u16, data: &[u8]) -> Vec<u8> {
    let length = u16::try_from(data.len()).unwrap();
    [&number.to_be_bytes()[..], &length.to_be_bytes(), data].concat()
}

#[derive(Clone)]
pub struct User {
    pub client: Client,
    /// The worker that gets its datagrams.
    pub worker: usize,
    pub name: String,
    pub key: IntegrityKey,
}

impl User {
    /// A client at a port of the same machine. Its credentials are valid for a day.
    pub fn new(name: &str, port: u16) -> Self {
        Self::until(name, port, START + 86_400)
    }

    pub fn until(name: &str, port: u16, expires: u64) -> Self {
        Self::called(format!("{expires}:{name}"), port)
    }

    pub fn called(name: String, port: u16) -> Self {
        let credentials = LongTermKeyCredentials::new(name.clone(), turn_password(SECRET, &name), REALM.to_owned());
        let client = Client::over_udp(([198, 51, 100, 1], port).into(), SERVER);
        Self { client, worker: 0, name, key: credentials.make_key(IntegrityAlgorithm::Sha1) }
    }

    /// The same client at another address.
    pub fn at(mut self, ip: [u8; 4]) -> Self {
        self.client.address.set_ip(ip.into());
        self
    }

    pub fn sign(&self, mut message: MessageWriteVec, nonce: &str) -> Vec<u8> {
        message.add_attribute(&Username::new(&self.name).unwrap()).unwrap();
        message.add_attribute(&Realm::new(REALM).unwrap()).unwrap();
        message.add_attribute(&Nonce::new(nonce).unwrap()).unwrap();
        message.add_message_integrity_with_key(&self.key, IntegrityAlgorithm::Sha1).unwrap();
        message.add_fingerprint().unwrap();
        message.finish()
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Response(pub Vec<u8>);

impl Response {
    pub fn message(&self) -> Message<'_> {
        Message::from_bytes(&self.0).unwrap()
    }

    /// The error code; `None`: the request succeeded.
    pub fn error(&self) -> Option<u16> {
        let message = self.message();
        (!message.has_class(MessageClass::Success)).then(|| message.attribute::<ErrorCode>().unwrap().code())
    }

    pub fn realm(&self) -> Option<String> {
        self.message().attribute::<Realm>().ok().map(|realm| realm.realm().to_owned())
    }

    pub fn nonce(&self) -> Option<String> {
        self.message().attribute::<Nonce>().ok().map(|nonce| nonce.nonce().to_owned())
    }

    pub fn lifetime(&self) -> Option<u32> {
        self.message().attribute::<Lifetime>().ok().map(|lifetime| lifetime.seconds())
    }

    pub fn token(&self) -> Option<u64> {
        self.message().attribute::<ReservationToken>().ok().map(|token| token.token())
    }

    pub fn mapped(&self) -> Option<SocketAddr> {
        let message = self.message();
        message.attribute::<XorMappedAddress>().ok().map(|mapped| mapped.addr(message.transaction_id()))
    }

    pub fn relayed(&self) -> Vec<SocketAddr> {
        let message = self.message();
        let relayed = message.iter_attributes().filter(|(_, raw)| raw.get_type() == XorRelayedAddress::TYPE);
        relayed.map(|(_, raw)| XorRelayedAddress::try_from(&raw).unwrap().addr(message.transaction_id())).collect()
    }

    /// The address family that was not allocated, and the error code.
    pub fn missing(&self) -> Option<(AddressFamily, u16)> {
        let missing = self.message().attribute::<AddressErrorCode>().ok()?;
        Some((missing.family(), missing.error().code()))
    }

    /// The peer and the data of a Data indication.
    pub fn data(&self) -> (SocketAddr, Vec<u8>) {
        let message = self.message();
        let peer = message.attribute::<XorPeerAddress>().unwrap().addr(message.transaction_id());
        let data = message.attribute::<Data<'_>>().unwrap().data().to_vec();
        (peer, data)
    }
}
