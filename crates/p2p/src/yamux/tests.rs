use futures::future::poll_fn;
use futures::io::Cursor;
use futures::{AsyncReadExt, AsyncWriteExt};
use libp2p::core::muxing::StreamMuxerExt;
use tokio::io::duplex;
use tokio_util::compat::TokioAsyncReadCompatExt;

use super::*;

const DATA: u8 = 0;
const WINDOW: u8 = 1;
const PING: u8 = 2;
const SYN: u8 = 1;
const ACK: u8 = 2;
const FIN: u8 = 4;

/// Initial window of every stream.
const FIRST_WINDOW: u32 = 256 << 10;

/// Largest frame that rust-yamux accepts.
const LARGEST: u32 = 1 << 20;

fn header(kind: u8, flags: u8, stream: u8, length: u32) -> [u8; HEADER_BYTES] {
    let [a, b, c, d] = length.to_be_bytes();
    [0, kind, 0, flags, 0, 0, 0, stream, a, b, c, d]
}

#[tokio::test]
async fn large_frames_are_split_and_no_byte_is_lost() {
    let large: Vec<u8> = (0..3 * MAX_BODY_BYTES + 5).map(|n| (n % 251) as u8).collect();
    let sent = [
        &header(WINDOW, SYN, 1, u32::MAX)[..],
        &header(DATA, ACK | FIN, 1, 3 * MAX_BODY_BYTES + 5),
        &large,
        &header(DATA, 0, 1, MAX_BODY_BYTES),
        &large[..MAX_BODY_BYTES as usize],
        &header(PING, SYN, 0, 9),
    ]
    .concat();
    let mut frames = Filtered::new(Cursor::new(sent), FrameSplitter::START);
    let mut next = async || {
        let mut header = [0; HEADER_BYTES];
        frames.read_exact(&mut header).await.unwrap();
        let mut body = vec![0; Header::new(header).body() as usize];
        frames.read_exact(&mut body).await.unwrap();
        (header, body)
    };
    assert_eq!(next().await.0, header(WINDOW, SYN, 1, u32::MAX));
    let mut received = Vec::new();
    for (flags, length) in [(ACK, MAX_BODY_BYTES), (0, MAX_BODY_BYTES), (0, MAX_BODY_BYTES), (FIN, 5)] {
        let (part, body) = next().await;
        assert_eq!(part, header(DATA, flags, 1, length));
        received.extend(body);
    }
    assert!(received == large);
    assert_eq!(next().await, (header(DATA, 0, 1, MAX_BODY_BYTES), large[..MAX_BODY_BYTES as usize].to_vec()));
    assert_eq!(next().await, (header(PING, SYN, 0, 9), Vec::new()));
    assert_eq!(frames.read(&mut [0]).await.unwrap(), 0, "it ends where a frame would begin");
}

#[tokio::test]
async fn a_connection_that_breaks_within_a_header_is_an_error() {
    let mut frames = Filtered::new(Cursor::new(header(PING, SYN, 0, 9)[..7].to_vec()), FrameSplitter::START);
    assert_eq!(frames.read(&mut [0; 64]).await.unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
}

/// The peer sends as js-libp2p does: one frame that fills the window. It answers the first ping late, so that
/// rust-yamux measures a long round trip and widens the window.
#[tokio::test]
async fn a_frame_that_fills_a_large_window_is_read() {
    let (ours, theirs) = duplex(64 << 10);
    let mut muxer = Yamux(Config::default()).upgrade_inbound(ours.compat(), "/yamux/1.0.0").await.unwrap();
    let relay = tokio::spawn(async move {
        let mut stream = poll_fn(|context| muxer.poll_inbound_unpin(context)).await.unwrap();
        let driving = tokio::spawn(async move { poll_fn(|context| muxer.poll_unpin(context)).await.map(|_| ()) });
        let (mut received, mut block) = (0, vec![0; 64 << 10]);
        loop {
            match stream.read(&mut block).await.unwrap() {
                0 => break driving.abort(),
                read => received += read,
            }
        }
        received
    });

    let (mut from_relay, mut to_relay) = theirs.compat().split();
    let (mut sent, mut largest, mut window, mut flags) = (0, 0, FIRST_WINDOW, SYN);
    let (mut updates, mut pinged) = (0, None);
    while largest <= LARGEST {
        assert!(updates < 1_000, "the window stays too small for such a frame");
        to_relay.write_all(&header(DATA, flags, 1, window)).await.unwrap();
        to_relay.write_all(&vec![7; window as usize]).await.unwrap();
        (sent, largest, window, flags) = (sent + window as usize, largest.max(window), 0, 0);
        while window == 0 {
            let mut received = [0; HEADER_BYTES];
            from_relay.read_exact(&mut received).await.unwrap();
            let length = u32::from_be_bytes([received[8], received[9], received[10], received[11]]);
            match (received[1], received[3]) {
                (WINDOW, _) => (window, updates) = (window + length, updates + 1),
                (PING, SYN) => pinged = Some(length),
                _ => {}
            }
            if updates >= 32
                && let Some(number) = pinged.take()
            {
                to_relay.write_all(&header(PING, ACK, 0, number)).await.unwrap();
            }
        }
    }
    to_relay.write_all(&header(DATA, FIN, 1, 0)).await.unwrap();
    assert_eq!(relay.await.unwrap(), sent);
}
