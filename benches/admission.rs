//! Measures the overhead of admission and Web Push for a client that has no push subscription. The result is the CPU
//! time of nodes with both features, divided by that of nodes without them. The two sides take turns, and both store on
//! disk.
//!
//! Run it with `cargo bench --bench admission`. `WAYSTATION_BASE` selects another binary for the side without the
//! features.

mod servers;

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{env, fs};

use anyhow::{Context, ensure};
use aws_lc_rs::hmac;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::rsa::KeySize;
use aws_lc_rs::signature::{self, EcdsaKeyPair, Ed25519KeyPair, KeyPair, RsaKeyPair, RsaPublicKeyComponents};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use futures::{SinkExt, StreamExt, TryStreamExt, stream};
use serde_json::json;
use servers::{CURRENT, Server, UNLIMITED_MAILBOXES, free_port, local};
use waystation::bench::mailbox::{ANSWER_TIMEOUT, MailboxLoad};
use waystation::bench::process::usage;
use waystation::platform::time::now;
use waystation::wire::vauchi::handshake::Handshake;
use waystation::wire::vauchi::incoming::Incoming;
use waystation::wire::vauchi::payload::ClientPayload;

const SECRET: &str = "the secret of this benchmark, long enough";
const AUDIENCE: &str = "bench";

/// The number of measured rounds. The report gives the median and the range of their ratios.
const ROUNDS: usize = 9;

/// The number of handshakes in one round, each with its own token. `AT_ONCE` of them run concurrently.
const HANDSHAKES: usize = 3000;
const AT_ONCE: usize = 32;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    // `cargo test --benches` asks only whether this builds.
    if env::args().any(|argument| argument == "--test") {
        return Ok(());
    }
    let issuer = Issuer::new()?;
    let keys = tempfile::NamedTempFile::new()?;
    fs::write(&keys, issuer.jwk_set())?;
    let features = [
        ("RELAY_AUTH_SECRET", SECRET),
        ("RELAY_AUTH_JWKS", keys.path().to_str().context("no path")?),
        ("RELAY_AUTH_AUDIENCE", AUDIENCE),
        ("RELAY_SUBJECT_RATE_LIMIT", "100000000"),
        ("RELAY_WEB_PUSH_CONTACT", "operator@relay.example"),
    ];
    let base = env::var_os("WAYSTATION_BASE").map_or(CURRENT.into(), PathBuf::from);
    let start = |count| anyhow::Ok([cluster(&base, count, &[])?, cluster(Path::new(CURRENT), count, &features)?]);

    for (name, count) in [("a store, one node", 1), ("a store, three nodes", 3)] {
        compare(name, &start(count)?, &[issuer.query("HS256", 0)?], stores).await?;
    }
    for algorithm in ["HS256", "RS256", "ES256", "EdDSA"] {
        let queries: Vec<_> = (0..HANDSHAKES).map(|user| issuer.query(algorithm, user)).collect::<Result<_, _>>()?;
        for (name, proves) in [("with", true), ("without", false)] {
            let name = format!("a handshake {name} a proof, {algorithm}");
            compare(&name, &start(1)?, &queries, async |nodes, queries| handshakes(&nodes[0], queries, proves).await)
                .await?;
        }
    }
    Ok(())
}

fn cluster(binary: &Path, count: usize, features: &[(&str, &str)]) -> anyhow::Result<Vec<Server>> {
    let ports: Vec<_> = (0..count).map(|_| free_port()).collect();
    let seeds = if count > 1 { local(ports[0]) } else { String::new() };
    let own = [("RELAY_CLUSTER_SEEDS", seeds.as_str()), ("RELAY_SERVICES", "mailbox"), ("RELAY_LOG_LEVEL", "error")];
    let settings = [&UNLIMITED_MAILBOXES[..], &own, features].concat();
    ports.into_iter().map(|port| Server::serve_with(binary, "a node", port, &settings)).collect()
}

/// Runs `load` on both sides and prints the ratio. `load` returns the CPU time of one operation in µs. Only the second
/// side, which has the features, is sent the tokens.
async fn compare(
    name: &str,
    sides: &[Vec<Server>; 2],
    queries: &[String],
    load: impl AsyncFn(&[Server], &[String]) -> anyhow::Result<f64>,
) -> anyhow::Result<()> {
    let without = vec![String::new(); queries.len()];
    let mut rounds = Vec::new();
    for round in 0..=ROUNDS {
        let mut times = [0.0; 2];
        for side in [round % 2, 1 - round % 2] {
            times[side] = load(&sides[side], [&without, queries][side]).await?;
        }
        // The first round only warms up, and binds the keys.
        rounds.extend((round > 0).then_some((times[1] / times[0], times)));
    }
    rounds.sort_by(|one, other| one.0.total_cmp(&other.0));
    let [(least, _), (ratio, [off, on]), (most, _)] = [0, ROUNDS / 2, ROUNDS - 1].map(|index| rounds[index]);
    println!("{name:<36} {ratio:.2} ({least:.2} to {most:.2}): {on:.1} us against {off:.1}");
    Ok(())
}

/// Measures the CPU time of storing a blob. The blobs go to many mailboxes, so that caching a look-up gains nothing.
async fn stores(nodes: &[Server], queries: &[String]) -> anyhow::Result<f64> {
    let url = format!("{}/{}", nodes[0].address, queries[0]);
    let load = MailboxLoad {
        url: url.parse()?,
        recipient_url: url.parse()?,
        clients: 64,
        in_flight: 1,
        payload_bytes: 256,
        mailboxes: 2000,
        deliver: false,
        duration: Duration::from_secs(2),
        timeout: ANSWER_TIMEOUT,
        processes: nodes.iter().map(|node| node.child.id()).collect(),
    };
    let report = load.run().await?;
    ensure!(report.stored > 0 && report.failed == 0 && report.errors.is_empty(), "{report}");
    Ok(report.processes.iter().map(|process| report.cpu_us_per_store(process)).sum())
}

async fn handshakes(node: &Server, queries: &[String], proves: bool) -> anyhow::Result<f64> {
    let frames: Vec<_> = (0..queries.len()).map(|user| handshake(user, proves)).collect::<Result<_, _>>()?;
    let before = usage(node.child.id())?.cpu;
    let visits = stream::iter(queries.iter().zip(frames)).map(async |(query, frame)| {
        let url = format!("{}/{query}", node.address);
        let (mut socket, _) = tokio_tungstenite::connect_async_with_config(url, None, true).await?;
        socket.send(frame.into()).await?;
        let answer = socket.next().await.context("no answer")??;
        ensure!(answer.is_binary(), "the handshake was refused: {answer}");
        socket.close(None).await?;
        while let Some(Ok(_)) = socket.next().await {}
        Ok(())
    });
    visits.buffer_unordered(AT_ONCE).try_collect::<()>().await?;
    Ok((usage(node.child.id())?.cpu - before).as_secs_f64() * 1e6 / queries.len() as f64)
}

fn handshake(user: usize, proves: bool) -> anyhow::Result<Vec<u8>> {
    let key = Ed25519KeyPair::from_seed_unchecked(format!("{user:032}").as_bytes())?;
    let (name, nonce, timestamp) = (hex::encode(key.public_key()), rand::random::<[u8; 32]>(), now().0 / 1000);
    let mut handshake = Handshake::plain(&name, None);
    if proves {
        handshake.identity_public_key = Some(name.as_str().into());
        handshake.nonce = Some(hex::encode(nonce).into());
        handshake.signature = Some(hex::encode(key.sign(&[&nonce[..], &timestamp.to_be_bytes()].concat())).into());
        handshake.timestamp = Some(timestamp);
    }
    Ok(Incoming { version: 1, message_id: "h".into(), timestamp, payload: ClientPayload::Handshake(handshake) }
        .encode()
        .into())
}

/// Issues tokens as an application's server would, with a key for each algorithm.
struct Issuer {
    rsa: RsaKeyPair,
    ecdsa: EcdsaKeyPair,
    eddsa: Ed25519KeyPair,
}

impl Issuer {
    fn new() -> anyhow::Result<Self> {
        Ok(Self {
            rsa: RsaKeyPair::generate(KeySize::Rsa2048)?,
            ecdsa: EcdsaKeyPair::generate(&signature::ECDSA_P256_SHA256_FIXED_SIGNING)?,
            eddsa: Ed25519KeyPair::generate()?,
        })
    }

    fn jwk_set(&self) -> String {
        let RsaPublicKeyComponents::<Vec<u8>> { n, e } = self.rsa.public_key().into();
        let (x, y) = self.ecdsa.public_key().as_ref()[1..].split_at(32);
        let keys = [
            json!({"kty": "RSA", "n": base64url(n), "e": base64url(e)}),
            json!({"kty": "EC", "crv": "P-256", "x": base64url(x), "y": base64url(y)}),
            json!({"kty": "OKP", "crv": "Ed25519", "x": base64url(self.eddsa.public_key())}),
        ];
        json!({"keys": keys}).to_string()
    }

    /// Returns the query of a URL with a token for this user.
    fn query(&self, algorithm: &str, user: usize) -> anyhow::Result<String> {
        let claims = json!({"sub": format!("user-{user}"), "aud": AUDIENCE, "exp": now().0 / 1000 + 3600});
        let message =
            [json!({"alg": algorithm, "typ": "JWT"}), claims].map(|part| base64url(part.to_string())).join(".");
        let (bytes, random) = (message.as_bytes(), SystemRandom::new());
        let signature = match algorithm {
            "RS256" => {
                let mut signed = [0; 256];
                self.rsa.sign(&signature::RSA_PKCS1_SHA256, &random, bytes, &mut signed)?;
                base64url(signed)
            }
            "ES256" => base64url(self.ecdsa.sign(&random, bytes)?),
            "EdDSA" => base64url(self.eddsa.sign(bytes)),
            _ => base64url(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, SECRET.as_bytes()), bytes)),
        };
        Ok(format!("?access_token={message}.{signature}"))
    }
}

fn base64url(bytes: impl AsRef<[u8]>) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}
