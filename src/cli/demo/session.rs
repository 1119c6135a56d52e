//! The nodes and the pace that two clients of the demo get for their time together.

use std::net::SocketAddr;
use std::time::Duration;

use multiaddr::Multiaddr;
use tokio::time::Instant;

use waystation_client::url::RelayUrl;

/// The addresses of a running node.
#[derive(Debug, Clone)]
pub struct Entrance {
    pub clients: SocketAddr,
    pub admin: SocketAddr,
    pub p2p: Option<Multiaddr>,
    /// The TURN server, and the secret of its credentials.
    pub turn: Option<(SocketAddr, String)>,
}

impl Entrance {
    pub fn url(&self) -> anyhow::Result<RelayUrl> {
        Ok(format!("ws://{}", self.clients).parse()?)
    }
}

/// The time that two clients spend together. Its length and pace are random, so that the plots move.
pub struct Session {
    /// Tells the sessions of one service apart that run at the same time.
    pub number: usize,
    /// The node of the client that sends, and that of the other one. They may be the same.
    pub from: Entrance,
    pub to: Entrance,
    end: Instant,
    mean_pause: Duration,
}

impl Session {
    pub fn new(number: usize, from: Entrance, to: Entrance) -> Self {
        let end = Instant::now() + Duration::from_secs(rand::random_range(8..40));
        Self { number, from, to, end, mean_pause: Duration::from_millis(rand::random_range(200..700)) }
    }

    /// Waits until the next message is due. Returns false if the session is over.
    pub async fn goes_on(&self) -> bool {
        tokio::time::sleep(self.mean_pause.mul_f64(rand::random_range(0.5..1.5))).await;
        Instant::now() < self.end
    }
}

/// Returns up to a kilobyte that looks like ciphertext.
pub fn payload() -> Vec<u8> {
    let mut bytes = vec![0; rand::random_range(200..1000)];
    rand::fill(&mut bytes[..]);
    bytes
}
