//! Opens the TCP connections to another node. No other part of a link looks up a name or connects a socket.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::time::timeout;
use tokio_util::either::Either;

use super::stream::AnyTcp;
use waystation_outbound::{ATTEMPT_DELAY, Order, connect_any, last_known, look_up};
use waystation_runtime::simulator::{self, Port};

/// How long the name server is waited for. The look-up goes on, and a later attempt uses its answer.
const NAME_TIMEOUT: Duration = Duration::from_millis(250);

/// Time-out for one address. The other node's kernel accepts, however busy the node is. After lost packets TCP pauses
/// for seconds, so another attempt notices sooner that the network works again.
const TCP_TIMEOUT: Duration = Duration::from_secs(2);

/// Connects to the node that has published `grpc`, which is `host:port`, and the address `gossip`.
pub async fn connect(grpc: &str, gossip: SocketAddr) -> io::Result<AnyTcp> {
    if let Some(simulator) = simulator::installed() {
        return timeout(TCP_TIMEOUT, simulator.connect(&gossip.ip().to_string(), Port::Nodes))
            .await?
            .map(Either::Right);
    }
    let addresses = match grpc.parse() {
        Ok(address) => vec![address],
        Err(_) => {
            let found = timeout(NAME_TIMEOUT, look_up(grpc)).await.ok().and_then(Result::ok);
            with_fallback(found.unwrap_or_else(|| last_known(grpc)), grpc, gossip)
        }
    };
    let head_starts = ATTEMPT_DELAY * addresses.len().saturating_sub(1) as u32;
    timeout(TCP_TIMEOUT + head_starts, connect_any(&addresses)).await?.map(Either::Left)
}

/// Adds the address that the node itself has found for its name, so that a link needs no name server. It comes last,
/// because the name follows a machine that moves.
fn with_fallback(found: Vec<SocketAddr>, grpc: &str, mut gossip: SocketAddr) -> Vec<SocketAddr> {
    let mut addresses = Order::From(0).arrange(found);
    if let Some(port) = grpc.rsplit(':').next().and_then(|port| port.parse().ok()) {
        gossip.set_port(port);
        if !addresses.contains(&gossip) {
            addresses.push(gossip);
        }
    }
    addresses
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn a_node_whose_name_does_not_lead_to_it_is_reached_at_the_address_of_its_gossip() {
        let ip = Ipv4Addr::new(127, 0, 0, 2);
        let listener = TcpListener::bind((ip, 0)).await.unwrap();
        let address = listener.local_addr().unwrap();
        // The system refuses a name with an empty label without asking a name server.
        for name in ["relay..invalid", "localhost"] {
            let tcp = connect(&format!("{name}:{}", address.port()), (ip, 7401).into()).await.unwrap();
            assert!(matches!(tcp, Either::Left(tcp) if tcp.peer_addr().unwrap() == address), "{name}");
        }
    }
}
