//! AutoNAT: tells peers whether they can be reached at their addresses, by dialling them there (specs/autonat).
//!
//! The relay dials only the IP address that a peer is connected from, and only if that is public: peers must not use it
//! to reach machines in its own network. If it does not dial an address, it does not call that unreachable.
//!
//! The crate libp2p-autonat is not used, because its server of version 2 dials private addresses (rust-libp2p#6610).

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use libp2p::multiaddr::Protocol;
use libp2p::swarm::DialError as SwarmDialError;
use libp2p::{Multiaddr, PeerId, Stream, StreamProtocol};
use tokio::sync::{mpsc, oneshot};

use waystation_config::Config;
use waystation_domain::address::is_global;
use waystation_security::limiter::AddressLimiter;
use waystation_wire::p2p::autonat::{self, Dial, DialError, DialRequest, DialStatus, MAX_REQUEST_BYTES, Outcome};

use super::framing;
use super::ip::ip_of;
use super::refusal::StreamRefusal;
use super::streams::Connection;

const VERSION_1: StreamProtocol = StreamProtocol::new("/libp2p/autonat/1.0.0");
const VERSION_2: StreamProtocol = StreamProtocol::new("/libp2p/autonat/2/dial-request");

/// The protocols of both versions.
pub const PROTOCOLS: [StreamProtocol; 2] = [VERSION_1, VERSION_2];

/// The protocol by which version 2 has the peer confirm that it was reached.
const DIAL_BACK: StreamProtocol = StreamProtocol::new("/libp2p/autonat/2/dial-back");

/// Longest confirmation that is read. Its content does not matter.
const MAX_CONFIRMATION_BYTES: usize = 1 << 10;

/// Time-out for reading the request, and for writing the response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Time-outs for a connection to the peer, and for its confirmation. rust-libp2p waits ten seconds for both.
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(4);

/// Maximum number of addresses that are dialled for a request of version 1. libp2p dials as many at once.
const MAX_ADDRESSES: usize = 8;

/// Maximum number of dials that wait for the swarm's task.
const MAX_WAITING: usize = 64;

/// Tells peers whether they can be reached.
pub struct AutoNat {
    dials: mpsc::Sender<DialCommand>,
    rates: AddressLimiter,
}

/// Has the swarm's task connect to a peer, at any of these addresses.
pub struct DialCommand {
    pub peer: PeerId,
    pub addresses: Vec<Multiaddr>,
    pub result: oneshot::Sender<DialResult>,
}

/// The new connection, or why there is none.
pub type DialResult = Result<Arc<Connection>, SwarmDialError>;

impl AutoNat {
    /// Starts without requests. The receiver gets the dials that the swarm's task must make.
    #[must_use]
    pub fn new(config: &Config) -> (Self, mpsc::Receiver<DialCommand>) {
        let (dials, to_dial) = mpsc::channel(MAX_WAITING);
        let rates = AddressLimiter::per_minute(config.p2p.address_rate, config.limits.tracked_addresses);
        (Self { dials, rates }, to_dial)
    }

    /// Applies reloaded limits.
    pub fn reconfigure(&self, config: &Config) {
        self.rates.set_rate(config.p2p.address_rate);
    }

    /// Handles a stream of one of [`PROTOCOLS`].
    pub async fn handle(
        self: Arc<Self>,
        connection: Arc<Connection>,
        protocol: StreamProtocol,
        mut stream: Stream,
    ) -> Result<(), StreamRefusal> {
        let request = framing::in_time(framing::read(&mut stream, MAX_REQUEST_BYTES), REQUEST_TIMEOUT).await?;
        let request = request.map_err(|_| StreamRefusal::Malformed)?;
        let response = if protocol == VERSION_1 {
            let result = match autonat::read_dial(&request) {
                Some(request) => self.dial_any(&connection, &request).await,
                None => Err(DialError::BadRequest),
            };
            autonat::dial_response(result.map(|address| address.to_vec()))
        } else {
            let request = autonat::read_dial_request(&request).ok_or(StreamRefusal::Malformed)?;
            autonat::outcome(self.dial_first(&connection, &request).await)
        };
        framing::respond(stream, &response, REQUEST_TIMEOUT).await;
        Ok(())
    }

    /// Handles a request of version 1. The addresses that the peer lists are often those in its own network, so the
    /// relay dials their ports at the IP address that the peer is connected from. If it lists none that the relay
    /// dials, as go-libp2p does until it has learnt a public address, the relay dials the port that it is connected from.
    /// Returns the address at which the peer was reached.
    async fn dial_any(&self, connection: &Connection, request: &Dial) -> Result<Multiaddr, DialError> {
        if !request.peer.is_empty() && request.peer != connection.peer.to_bytes() {
            return Err(DialError::BadRequest);
        }
        let ip = public_ip(connection).ok_or(DialError::Refused)?;
        let addresses = request.addresses.iter().filter_map(|address| {
            let address = read_address(address, connection.peer)?;
            address.replace(0, |_| Some(ip.into()))
        });
        let mut addresses: Vec<_> = addresses.collect::<BTreeSet<_>>().into_iter().take(MAX_ADDRESSES).collect();
        if addresses.is_empty() {
            // The port from which a peer opens a WebSocket does not serve one.
            let source = connection.remote.iter().take_while(|part| !matches!(part, Protocol::Ws(_) | Protocol::Tls));
            addresses.extend(read_address(&source.collect::<Multiaddr>().to_vec(), connection.peer));
        }
        let dialled = self.dial(connection, addresses).await?;
        Ok(without_id(&dialled.remote, connection.peer))
    }

    /// Handles a request of version 2.
    async fn dial_first(&self, connection: &Connection, request: &DialRequest) -> Outcome {
        let Some(ip) = public_ip(connection) else { return Outcome::Refused };
        let first = (0..).zip(&request.addresses).find_map(|(index, address)| {
            let address = read_address(address, connection.peer)?;
            (ip_of(&address) == Some(ip)).then_some((index, address))
        });
        let Some((index, address)) = first else { return Outcome::Refused };
        match self.dial(connection, vec![address]).await {
            Ok(dialled) => Outcome::Dialled(index, confirm(&dialled, request.nonce).await),
            Err(DialError::Unreachable) => Outcome::Dialled(index, DialStatus::DialError),
            Err(DialError::Refused | DialError::BadRequest) => Outcome::Rejected,
        }
    }

    /// Opens another connection to the peer of `connection`, at any of these addresses.
    async fn dial(&self, connection: &Connection, mut addresses: Vec<Multiaddr>) -> Result<Arc<Connection>, DialError> {
        if addresses.is_empty() || connection.limit_key().is_some_and(|from| self.rates.check(from).is_err()) {
            return Err(DialError::Refused);
        }
        let dialling = async {
            while !addresses.is_empty() {
                let (result, dialled) = oneshot::channel();
                let command = DialCommand { peer: connection.peer, addresses: addresses.clone(), result };
                // Sending fails only if the swarm's task has stopped.
                self.dials.send(command).await.map_err(|_| DialError::Refused)?;
                match dialled.await {
                    Ok(Ok(dialled)) => return Ok(dialled),
                    // Another peer behind the same IP address was faster, which ended the dials of the other ports.
                    Ok(Err(SwarmDialError::WrongPeerId { address, .. } | SwarmDialError::LocalPeerId { address })) => {
                        addresses.retain(|other| !address.starts_with(other));
                    }
                    Ok(Err(SwarmDialError::Transport(_))) => break,
                    Ok(Err(_)) | Err(_) => return Err(DialError::Refused),
                }
            }
            Err(DialError::Unreachable)
        };
        tokio::time::timeout(DIAL_TIMEOUT, dialling).await.unwrap_or(Err(DialError::Unreachable))
    }
}

/// Has the peer confirm that it was reached: only the peer that has sent the request knows its nonce.
async fn confirm(connection: &Connection, nonce: u64) -> DialStatus {
    let confirmation = async {
        let mut stream = connection.open(DIAL_BACK).await.ok()?;
        framing::write(&mut stream, &autonat::dial_back(nonce)).await.ok()?;
        framing::read(&mut stream, MAX_CONFIRMATION_BYTES).await.ok()
    };
    match tokio::time::timeout(CONFIRMATION_TIMEOUT, confirmation).await {
        Ok(Some(_)) => DialStatus::Ok,
        Ok(None) | Err(_) => DialStatus::DialBackError,
    }
}

/// The IP address that the peer is connected from, if that is public.
fn public_ip(connection: &Connection) -> Option<IpAddr> {
    connection.address.and_then(|_| ip_of(&connection.remote)).filter(|ip| is_global(*ip))
}

/// Reads an address of a peer, without the peer's id. `None` if the relay does not dial such addresses, or if the
/// address leads to another peer.
fn read_address(address: &[u8], peer: PeerId) -> Option<Multiaddr> {
    let address = without_id(&Multiaddr::try_from(address.to_vec()).ok()?, peer);
    let mut parts = address.iter();
    let has_ip = matches!(parts.next(), Some(Protocol::Ip4(_) | Protocol::Ip6(_)));
    let is_supported = matches!(
        (parts.next(), parts.next(), parts.next()),
        (Some(Protocol::Tcp(_)), None | Some(Protocol::Ws(_)), None)
            | (Some(Protocol::Udp(_)), Some(Protocol::QuicV1), None)
    );
    (has_ip && is_supported).then_some(address)
}

fn without_id(address: &Multiaddr, peer: PeerId) -> Multiaddr {
    address.iter().filter(|part| *part != Protocol::P2p(peer)).collect()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use libp2p::swarm::ConnectionId;

    use super::*;

    fn connection(remote: &str) -> Connection {
        Connection::inbound(PeerId::random(), ConnectionId::new_unchecked(1), &remote.parse().unwrap())
    }

    fn encoded(addresses: &[&str]) -> Vec<Bytes> {
        addresses.iter().map(|address| address.parse::<Multiaddr>().unwrap().to_vec().into()).collect()
    }

    /// Ends the next dial with this result. Returns the addresses that it was for.
    async fn end_dial(to_dial: &mut mpsc::Receiver<DialCommand>, result: DialResult) -> Vec<String> {
        let command = to_dial.recv().await.unwrap();
        assert!(command.result.send(result).is_ok());
        command.addresses.iter().map(Multiaddr::to_string).collect()
    }

    #[tokio::test]
    async fn an_address_is_called_unreachable_only_if_it_was_dialled() {
        let (autonat, mut to_dial) = AutoNat::new(&Config::from_pairs([]).unwrap());
        let connection = connection("/ip4/8.8.8.8/tcp/50000");
        let addresses = encoded(&["/ip6/2606:4700::1/tcp/4001", "/ip4/8.8.8.8/tcp/4001", "/ip4/8.8.8.8/tcp/4002"]);
        let request = DialRequest { addresses, nonce: 5 };
        for (error, outcome) in [
            (SwarmDialError::Transport(Vec::new()), Outcome::Dialled(1, DialStatus::DialError)),
            (SwarmDialError::Aborted, Outcome::Rejected),
        ] {
            let dial = end_dial(&mut to_dial, Err(error));
            let (told, dialled) = tokio::join!(autonat.dial_first(&connection, &request), dial);
            assert_eq!((told, dialled), (outcome, vec!["/ip4/8.8.8.8/tcp/4001".to_owned()]));
        }
    }

    #[tokio::test]
    async fn addresses_that_the_relay_does_not_dial_are_refused() {
        let (autonat, _to_dial) = AutoNat::new(&Config::from_pairs([]).unwrap());
        let (public, private) = (connection("/ip4/8.8.8.8/tcp/50000"), connection("/ip4/10.0.0.2/tcp/50000"));
        let elsewhere = format!("/ip4/8.8.8.8/tcp/1/p2p/{}", PeerId::random());
        for (connection, address) in [
            (&public, "/ip4/8.8.4.4/tcp/1"),
            (&public, "/dns4/a.example/tcp/1"),
            (&public, "/ip4/8.8.8.8/udp/1/webrtc-direct"),
            (&public, "/ip4/8.8.8.8/tcp/1/ip4/10.0.0.1/tcp/1"),
            (&public, "/ip4/8.8.8.8/tcp/1/p2p-circuit"),
            (&public, elsewhere.as_str()),
            (&private, "/ip4/10.0.0.2/tcp/1"),
        ] {
            let request = DialRequest { addresses: encoded(&[address]), nonce: 5 };
            assert_eq!(autonat.dial_first(connection, &request).await, Outcome::Refused, "{address}");
        }
        let request = Dial { peer: private.peer.to_bytes().into(), addresses: encoded(&["/ip4/10.0.0.2/tcp/1"]) };
        assert_eq!(autonat.dial_any(&private, &request).await, Err(DialError::Refused));
        assert_eq!(autonat.dial_any(&public, &request).await, Err(DialError::BadRequest), "for another peer");
    }

    #[tokio::test]
    async fn version_1_dials_all_ports_of_a_peer_at_once() {
        let (autonat, mut to_dial) = AutoNat::new(&Config::from_pairs([]).unwrap());
        let client = connection("/ip4/8.8.8.8/tcp/50000");
        let own = format!("/ip4/8.8.8.8/tcp/4001/p2p/{}", client.peer);
        let addresses = encoded(&[
            "/ip4/192.168.0.2/tcp/4001",
            &own,
            "/ip4/192.168.0.2/udp/4001/quic-v1",
            "/ip6/fe80::1/tcp/4002",
            "/ip4/127.0.0.1/tcp/4003/ws",
        ]);
        let request = Dial { peer: client.peer.to_bytes().into(), addresses };
        for (result, told) in [
            (Ok(Arc::new(connection(&own))), Ok("/ip4/8.8.8.8/tcp/4001")),
            (Err(SwarmDialError::Transport(Vec::new())), Err(DialError::Unreachable)),
            (Err(SwarmDialError::Aborted), Err(DialError::Refused)),
        ] {
            let dial = end_dial(&mut to_dial, result);
            let (result, dialled) = tokio::join!(autonat.dial_any(&client, &request), dial);
            assert_eq!(result.map(|address| address.to_string()), told.map(str::to_owned));
            let ports = ["tcp/4001", "tcp/4002", "tcp/4003/ws", "udp/4001/quic-v1"];
            assert_eq!(dialled, ports.map(|port| format!("/ip4/8.8.8.8/{port}")));
        }
    }

    #[tokio::test]
    async fn version_1_dials_the_source_port_of_a_peer_that_lists_no_usable_address() {
        let (autonat, mut to_dial) = AutoNat::new(&Config::from_pairs([]).unwrap());
        for (remote, listed, source) in [
            ("tcp/4001", &[][..], "tcp/4001"),
            ("tcp/50000/tls/ws", &[], "tcp/50000"),
            ("udp/4001/quic-v1", &["/ip4/8.8.8.8/udp/1/webrtc-direct"], "udp/4001/quic-v1"),
        ] {
            let client = connection(&format!("/ip4/8.8.8.8/{remote}"));
            let request = Dial { peer: Bytes::new(), addresses: encoded(listed) };
            let dial = end_dial(&mut to_dial, Err(SwarmDialError::Transport(Vec::new())));
            let (result, dialled) = tokio::join!(autonat.dial_any(&client, &request), dial);
            assert_eq!((result, dialled), (Err(DialError::Unreachable), vec![format!("/ip4/8.8.8.8/{source}")]));
        }
    }

    #[tokio::test]
    async fn a_port_that_leads_to_another_peer_does_not_hide_the_other_ports() {
        let (autonat, mut to_dial) = AutoNat::new(&Config::from_pairs([]).unwrap());
        let client = connection("/ip4/8.8.8.8/tcp/50000");
        let [taken, free] = ["/ip4/8.8.8.8/tcp/4001", "/ip4/8.8.8.8/tcp/4002"];
        let request = Dial { peer: client.peer.to_bytes().into(), addresses: encoded(&[taken, free]) };
        let address = format!("{taken}/p2p/{}", client.peer).parse().unwrap();
        let wrong_peer = SwarmDialError::WrongPeerId { obtained: PeerId::random(), address };
        let dials = async {
            let first = end_dial(&mut to_dial, Err(wrong_peer)).await;
            (first, end_dial(&mut to_dial, Ok(Arc::new(connection(free)))).await)
        };
        let (result, dialled) = tokio::join!(autonat.dial_any(&client, &request), dials);
        assert_eq!(result.map(|address| address.to_string()), Ok(free.to_owned()));
        assert_eq!(dialled, (vec![taken.to_owned(), free.to_owned()], vec![free.to_owned()]));
    }
}
