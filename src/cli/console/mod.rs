//! `waystation console`: calls a node's admin port, and serves a page about its cluster on loopback.
//!
//! | file | purpose |
//! |---|---|
//! | `server`, `guard` | serves the page and its data; refuses requests of other sites |
//! | `poller` | calls the node while a page is open, once for all pages |
//! | `node`, `drain_watch` | the calls, all of which only read; tells whether the node has stopped for a drain |
//! | `doubt` | holds back readings that make healthy nodes look bad for a moment |
//! | `roster`, `databases` | the nodes, federated clusters and databases of the map |
//! | `history`, `series` | the points of the plots; the metrics that the console reads |
//! | `page/` | the page: plain modules, which are compiled into the binary as they are |

mod databases;
mod doubt;
mod drain_watch;
mod guard;
mod history;
mod node;
mod poller;
mod roster;
mod series;
mod server;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use anyhow::Context;
use clap::Args;
use tokio::net::TcpListener;

use self::node::AdminPort;
use self::poller::Poller;
use super::admin::{Connector, Target};

/// The address of the page, unless `--listen` names another.
pub const DEFAULT_ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 9190);

/// Show the cluster of a node in a browser.
#[derive(Debug, Args)]
pub struct ConsoleArgs {
    #[command(flatten)]
    target: Target,
    /// The port or loopback address to serve the console on. Port 0 picks a free port
    #[arg(long, value_name = "ADDRESS", default_value_t = DEFAULT_ADDRESS, value_parser = loopback)]
    listen: SocketAddr,
}

/// Reads a port, or an address with a port. The page asks for no password, so other machines must not reach it.
fn loopback(text: &str) -> Result<SocketAddr, &'static str> {
    let address = match text.strip_prefix("localhost:").unwrap_or(text).parse::<u16>() {
        Ok(port) => (Ipv4Addr::LOCALHOST, port).into(),
        Err(_) => text.parse::<SocketAddr>().map_err(|_| "give a port, or an address such as 127.0.0.1:9190")?,
    };
    match address.ip().is_loopback() {
        true => Ok(address),
        false => Err("the console serves on loopback only: from another machine, forward its port with `ssh -L`"),
    }
}

/// Serves the page until the process is told to stop. A node that does not answer is no error, because it may be back
/// soon.
///
/// # Errors
/// When the options for the node are invalid, or the port is taken.
pub async fn run(ConsoleArgs { target, listen }: ConsoleArgs) -> anyhow::Result<()> {
    let stop = super::stop_signal()?;
    Connector::new(&target)?;
    let listener = TcpListener::bind(listen).await;
    let listener = listener.with_context(|| format!("cannot listen on {listen}; choose another port with --listen"))?;
    say!("the console is at http://{}/ until you press Ctrl+C", listener.local_addr()?);
    tokio::select! {
        () = serve(target, listener) => {}
        () = stop => {}
    }
    Ok(())
}

/// Serves the page for the node at `target`, forever.
pub async fn serve(target: Target, listener: TcpListener) {
    let poller = Arc::new(Poller::new(AdminPort::new(target)));
    tokio::join!(poller.run(), server::serve(listener, poller.clone()));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_loopback_is_listened_on() {
        for (text, address) in [("80", "127.0.0.1:80"), ("localhost:80", "127.0.0.1:80"), ("[::1]:0", "[::1]:0")] {
            assert_eq!(loopback(text).unwrap().to_string(), address);
        }
        for other in ["", "0.0.0.0:80", "[::]:80", "192.0.2.1:80", "example.org:80", "127.0.0.1", "65536"] {
            assert!(loopback(other).is_err(), "{other}");
        }
    }
}
