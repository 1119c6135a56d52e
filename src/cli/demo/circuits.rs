//! A libp2p peer of the demo makes a reservation, and another one sends it data over a circuit.
//!
//! These peers speak just enough for that. A relay does not look into a circuit, so they send it random bytes.

use std::convert::Infallible;
use std::future::poll_fn;

use anyhow::{Context, ensure};
use futures::{AsyncReadExt, AsyncWriteExt};
use libp2p::core::muxing::{StreamMuxerBox, StreamMuxerExt, SubstreamBox};
use libp2p::core::transport::{DialOpts, PortUse};
use libp2p::core::upgrade::Version;
use libp2p::core::{Endpoint, Transport};
use libp2p::identity::Keypair;
use libp2p::{noise, tcp, yamux};
use tokio::task::JoinSet;

use super::session::{Entrance, Session, payload};
use waystation_wire::p2p::circuit::{HopRequest, MAX_MESSAGE_BYTES, grants_request, hop_request, stop_accept};
use waystation_wire::p2p::delimited::Length;

/// The lines of multistream-select, by which the two ends of a stream agree on its protocol.
const MULTISTREAM: &str = "/multistream/1.0.0\n";
const HOP: &str = "/libp2p/circuit/relay/0.2.0/hop\n";
const STOP: &str = "/libp2p/circuit/relay/0.2.0/stop\n";
const UNSUPPORTED: &str = "na\n";

pub async fn exchange(session: Session) -> anyhow::Result<()> {
    let mut connections = JoinSet::new();
    let target = Keypair::generate_ed25519();
    ask(&mut connections, &session.to, &target, HopRequest::Reserve).await?;
    // Peers wait to be dialled for a while, so there are more reservations than circuits.
    for _ in 0..5 {
        session.goes_on().await;
    }
    let connect = HopRequest::Connect { target: target.public().to_peer_id().to_bytes().into() };
    let mut circuit = ask(&mut connections, &session.from, &Keypair::generate_ed25519(), connect).await?;
    while session.goes_on().await {
        circuit.write_all(&payload()).await?;
        circuit.flush().await?;
    }
    Ok(circuit.close().await?)
}

/// Connects a peer to a node, and returns the stream on which the node has granted its request.
async fn ask(
    connections: &mut JoinSet<anyhow::Result<Infallible>>,
    node: &Entrance,
    key: &Keypair,
    request: HopRequest,
) -> anyhow::Result<SubstreamBox> {
    let address = node.p2p.clone().context("the node serves no libp2p peers")?;
    let tcp = tcp::tokio::Transport::new(tcp::Config::default()).upgrade(Version::V1);
    let mut transport = tcp.authenticate(noise::Config::new(key)?).multiplex(yamux::Config::default()).boxed();
    let dial = transport.dial(address, DialOpts { role: Endpoint::Dialer, port_use: PortUse::New })?;
    let (_, mut connection) = dial.await?;
    let mut stream = poll_fn(|context| connection.poll_outbound_unpin(context)).await?;
    connections.spawn(accept_streams(connection));
    write_lines(&mut stream, &[MULTISTREAM, HOP]).await?;
    read(&mut stream).await?;
    ensure!(read(&mut stream).await? == HOP.as_bytes(), "the node is no relay");
    stream.write_all(&hop_request(request)).await?;
    stream.flush().await?;
    ensure!(grants_request(&read(&mut stream).await?), "the node has refused the request");
    Ok(stream)
}

/// Serves the streams that the node opens. Waiting for them also moves the data of all other streams.
async fn accept_streams(mut connection: StreamMuxerBox) -> anyhow::Result<Infallible> {
    let mut streams = JoinSet::new();
    loop {
        streams.spawn(accept_circuit(poll_fn(|context| connection.poll_inbound_unpin(context)).await?));
    }
}

/// Accepts a circuit and reads it to its end. Other protocols, such as identify, are declined.
async fn accept_circuit(mut stream: SubstreamBox) -> anyhow::Result<()> {
    read(&mut stream).await?;
    write_lines(&mut stream, &[MULTISTREAM]).await?;
    while read(&mut stream).await? != STOP.as_bytes() {
        write_lines(&mut stream, &[UNSUPPORTED]).await?;
    }
    write_lines(&mut stream, &[STOP]).await?;
    read(&mut stream).await?;
    stream.write_all(&stop_accept()).await?;
    stream.flush().await?;
    futures::io::copy(stream, &mut futures::io::sink()).await?;
    Ok(())
}

/// Writes lines that are short enough for a length prefix of one byte.
async fn write_lines(stream: &mut SubstreamBox, lines: &[&str]) -> std::io::Result<()> {
    for line in lines {
        stream.write_all(&[&[line.len() as u8], line.as_bytes()].concat()).await?;
    }
    stream.flush().await
}

/// Reads a line or a message, both of which have a length prefix.
async fn read(stream: &mut SubstreamBox) -> anyhow::Result<Vec<u8>> {
    let mut prefix = Length::at_most(MAX_MESSAGE_BYTES);
    loop {
        let mut byte = [0];
        stream.read_exact(&mut byte).await?;
        if let Some(length) = prefix.push(byte[0])? {
            let mut message = vec![0; length];
            stream.read_exact(&mut message).await?;
            return Ok(message);
        }
    }
}
