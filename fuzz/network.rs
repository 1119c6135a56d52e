//! Forwarding headers, gossip datagrams, and messages on the links between nodes and clusters.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Instant;

use bolero::check;
use http::{HeaderMap, HeaderName, HeaderValue};
use prost::Message;
use waystation::cluster::links::bounded_codec::{self, Undecoded};
use waystation::domain::ids::{ClusterId, Generation, NodeRun};
use waystation::federation::proto::Batch;
use waystation::federation::read_limits::Position;
use waystation::security::proxies::TrustedProxies;
use waystation::wire::gossip::{MAX_PAYLOAD_BYTES, Reassembler, Sealer};
use waystation::wire::turn_link::{self, Kind, LinkKey, Opened};

use super::ITERATIONS;

const PROXY: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 1));
const UNTRUSTED: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));
const CLIENT: IpAddr = IpAddr::V4(Ipv4Addr::new(198, 51, 100, 7));

/// Each line is a header: the first byte selects its name, and the rest is its value.
#[test]
fn client_address() {
    let networks = vec!["10.0.0.0/8".parse().unwrap(), "fd00::/8".parse().unwrap()];
    let proxies = TrustedProxies { networks, header: None };
    check!().with_iterations(ITERATIONS).for_each(|input: &[u8]| {
        let mut headers = HeaderMap::new();
        for line in input.split(|byte| *byte == b'\n').take(32) {
            let Some((name, value)) = line.split_first() else { continue };
            let name = if *name == b'f' { "forwarded" } else { "x-forwarded-for" };
            if let Ok(value) = HeaderValue::from_bytes(value) {
                headers.append(HeaderName::from_static(name), value);
            }
        }
        assert_eq!(proxies.client_ip(UNTRUSTED, &headers), UNTRUSTED);
        let seen = proxies.client_ip(PROXY, &headers);
        assert_eq!(seen, seen.to_canonical());
        // The address that the proxy appends counts, whatever comes before it.
        for (name, last) in [("x-forwarded-for", "198.51.100.7"), ("forwarded", "for=198.51.100.7")] {
            let proxies = TrustedProxies { header: Some(HeaderName::from_static(name)), ..proxies.clone() };
            let mut headers = headers.clone();
            headers.append(name, HeaderValue::from_static(last));
            assert_eq!(proxies.client_ip(PROXY, &headers), CLIENT);
        }
    });
}

#[test]
fn gossip_datagram() {
    let sealer = sealer();
    check!().with_iterations(ITERATIONS).for_each(|input: &[u8]| {
        if let Err(rejected) = sealer.open(input) {
            assert!(!rejected.reason().is_empty());
        }
    });
}

/// The first two bytes select how often the rest is repeated, and which byte is damaged.
#[test]
fn gossip_round_trip() {
    let (sealer, now) = (sealer(), Instant::now());
    let sender = SocketAddr::new(PROXY, 7401);
    check!().with_iterations(ITERATIONS).for_each(|input: &[u8]| {
        let [times, damage, rest @ ..] = input else { return };
        let payload = rest.repeat(1 + usize::from(times % 32));
        let mut calls = 0_u8;
        let nonce = || {
            calls += 1;
            [calls; 12]
        };
        let Ok(datagrams) = sealer.seal(&payload, nonce) else {
            assert!(payload.len() > MAX_PAYLOAD_BYTES);
            return;
        };
        let mut reassembler = Reassembler::default();
        let mut whole = None;
        for datagram in datagrams.iter().rev() {
            let part = sealer.open(datagram).expect("what was sealed can be opened");
            whole = whole.or(reassembler.add(sender, part, now));
            let mut damaged = datagram.clone();
            let at = usize::from(*damage) % damaged.len();
            damaged[at] ^= 1;
            assert!(sealer.open(&damaged).is_err());
        }
        assert!(whole.as_deref() == Some(&payload[..]), "{} bytes came out otherwise", payload.len());
    });
}

/// A node opens only datagrams that another one has sealed for its TURN server, and gets their content unchanged. The
/// first byte selects the byte that is damaged, and the kind of the datagram.
#[test]
fn turn_link_datagram() {
    let run = |node: &str| NodeRun { node: node.parse().unwrap(), generation: Generation(1) };
    let key = LinkKey::new(&[7; 32], &run("a"), &run("b")).unwrap();
    let relayed = [IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)), IpAddr::V6(Ipv6Addr::LOCALHOST)];
    let (mut datagram, mut counter) = (Vec::new(), 0);
    check!().with_iterations(ITERATIONS).for_each(|input: &[u8]| {
        assert!(turn_link::key_id(input) != Ok(key.id) || key.open(&mut input.to_vec()).is_err());
        let [damage, data @ ..] = input else { return };
        let kind = [Kind::Data, Kind::FromClient, Kind::ToClient][usize::from(damage % 3)];
        for ip in relayed {
            let (from, to) = (SocketAddr::new(ip, 50_001), SocketAddr::new(ip, 50_002));
            counter += 1;
            assert!(key.seal(counter, kind, [from, to], data, &mut datagram));
            let mut damaged = datagram.clone();
            damaged[usize::from(*damage) % datagram.len()] ^= 1;
            assert!(turn_link::key_id(&damaged) != Ok(key.id) || key.open(&mut damaged).is_err());
            let opened = key.open(&mut datagram).expect("what was sealed can be opened");
            assert_eq!(opened, Opened { counter, kind, from, to, data });
        }
    });
}

/// The first byte is the number of parts that may be read of the rest. The result is the same as that of plain
/// protobuf.
#[test]
fn bounded_message() {
    check!().with_iterations(ITERATIONS).for_each(|input: &[u8]| {
        let [reads, rest @ ..] = input else { return };
        let (reads, whole) = (usize::from(*reads), Batch::decode(rest));
        match bounded_codec::decode::<Batch>(rest, reads) {
            Ok(batch) => {
                assert!(2 * batch.frames.len() <= reads);
                assert_eq!(Ok(batch), whole);
            }
            Err(Undecoded::TooMany(_)) => {}
            Err(Undecoded::Malformed(_)) => assert!(whole.is_err()),
        }
        assert_eq!(bounded_codec::decode::<Batch>(rest, usize::MAX).ok(), whole.ok());
    });
}

/// The first byte is the size of the parts into which the rest is cut. It does not change the lengths of the messages.
#[test]
fn message_lengths() {
    check!().with_iterations(ITERATIONS).for_each(|input: &[u8]| {
        let [part, rest @ ..] = input else { return };
        let lengths = |part: usize| {
            let (mut position, mut lengths) = (Position::default(), Vec::new());
            for mut bytes in rest.chunks(part) {
                while !bytes.is_empty() {
                    let (passed, begun) = position.advance(bytes);
                    bytes = &bytes[passed..];
                    lengths.extend(begun);
                    assert!(passed > 0);
                }
            }
            lengths
        };
        assert_eq!(lengths(usize::from(*part).max(1)), lengths(rest.len().max(1)));
    });
}

fn sealer() -> Sealer {
    let cluster: ClusterId = "waystation".parse().unwrap();
    Sealer::new(&[7; 32], &cluster).unwrap()
}
