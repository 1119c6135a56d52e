//! Two TURN clients of the demo call each other over UDP, through the server of one node.

use std::net::{Ipv4Addr, SocketAddr};

use anyhow::{Context, bail};
use stun_types::attribute::{ErrorCode, Nonce, Realm, Username};
use stun_types::message::{
    IntegrityAlgorithm, LongTermKeyCredentials, Message, MessageWrite, MessageWriteExt, MessageWriteVec, Method,
    StunWriteError,
};
use tokio::net::UdpSocket;
use turn_types::attribute::{ChannelNumber, Lifetime, RequestedTransport, XorPeerAddress, XorRelayedAddress};
use turn_types::message::{ALLOCATE, CHANNEL_BIND, REFRESH};

use super::session::{Session, payload};
use waystation_platform::time;
use waystation_security::turn_password::turn_password;

/// The channel of the other client.
const CHANNEL: u16 = 0x4000;

const MAX_DATAGRAM_BYTES: usize = 1500;

/// Lifetime of credentials, which is longer than any session.
const CREDENTIALS_SECS: u64 = 600;

pub async fn exchange(session: Session) -> anyhow::Result<()> {
    let (server, secret) = session.from.turn.as_ref().context("the node has no TURN server")?;
    let username = format!("{}:demo-{}", time::now().0 / 1000 + CREDENTIALS_SECS, session.number);
    let (mut caller, at_caller) = Client::allocate(*server, &username, secret).await?;
    let (mut callee, at_callee) = Client::allocate(*server, &username, secret).await?;
    caller.bind_channel(at_callee).await?;
    callee.bind_channel(at_caller).await?;
    while session.goes_on().await {
        for (speaker, listener) in [(&caller, &callee), (&callee, &caller)] {
            let data = payload();
            speaker
                .socket
                .send(&[&CHANNEL.to_be_bytes(), &(data.len() as u16).to_be_bytes(), &data[..]].concat())
                .await?;
            listener.receive().await?;
        }
    }
    for client in [&mut caller, &mut callee] {
        client.request(REFRESH, |message| message.add_attribute(&Lifetime::new(0))).await?;
    }
    Ok(())
}

struct Client {
    socket: UdpSocket,
    username: String,
    password: String,
    /// Realm and nonce, once the server has asked for credentials.
    challenge: Option<(String, String)>,
}

impl Client {
    /// Returns a client with an allocation, and its relayed address.
    async fn allocate(server: SocketAddr, username: &str, secret: &str) -> anyhow::Result<(Self, SocketAddr)> {
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        socket.connect(server).await?;
        let password = turn_password(secret.as_bytes(), username);
        let mut client = Self { socket, username: username.to_owned(), password, challenge: None };
        let transport = RequestedTransport::new(RequestedTransport::UDP);
        let datagram = client.request(ALLOCATE, |message| message.add_attribute(&transport)).await?;
        let answer = Message::from_bytes(&datagram)?;
        Ok((client, answer.attribute::<XorRelayedAddress>()?.addr(answer.transaction_id())))
    }

    async fn bind_channel(&mut self, peer: SocketAddr) -> anyhow::Result<()> {
        let write = |message: &mut MessageWriteVec| {
            let transaction = message.transaction_id();
            message.add_attribute(&ChannelNumber::new(CHANNEL))?;
            message.add_attribute(&XorPeerAddress::new(peer, transaction))
        };
        self.request(CHANNEL_BIND, write).await.map(drop)
    }

    /// Sends a request, and once more if the server answers with a challenge. Returns the success response.
    async fn request(
        &mut self,
        method: Method,
        write: impl Fn(&mut MessageWriteVec) -> Result<(), StunWriteError>,
    ) -> anyhow::Result<Vec<u8>> {
        for _ in 0..2 {
            let mut message = Message::builder_request(method, MessageWriteVec::new());
            write(&mut message)?;
            self.sign(&mut message)?;
            self.socket.send(&message.finish()).await?;
            let datagram = self.receive().await?;
            let answer = Message::from_bytes(&datagram)?;
            if answer.attribute::<ErrorCode>().is_err() {
                return Ok(datagram);
            }
            let (realm, nonce) = (answer.attribute::<Realm>()?, answer.attribute::<Nonce>()?);
            self.challenge = Some((realm.realm().to_owned(), nonce.nonce().to_owned()));
        }
        bail!("the TURN server does not accept the credentials")
    }

    fn sign(&self, message: &mut MessageWriteVec) -> Result<(), StunWriteError> {
        let Some((realm, nonce)) = &self.challenge else { return Ok(()) };
        message.add_attribute(&Username::new(&self.username)?)?;
        message.add_attribute(&Realm::new(realm)?)?;
        message.add_attribute(&Nonce::new(nonce)?)?;
        let credentials = LongTermKeyCredentials::new(self.username.clone(), self.password.clone(), realm.clone());
        message
            .add_message_integrity_with_key(&credentials.make_key(IntegrityAlgorithm::Sha1), IntegrityAlgorithm::Sha1)
    }

    async fn receive(&self) -> std::io::Result<Vec<u8>> {
        let mut datagram = Vec::with_capacity(MAX_DATAGRAM_BYTES);
        self.socket.recv_buf(&mut datagram).await?;
        Ok(datagram)
    }
}
