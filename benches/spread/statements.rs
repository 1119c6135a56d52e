//! Counts SQL statements in a proxy. Letting PostgreSQL count them would add to the CPU time that is being measured.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use anyhow::Context;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};

/// Numbers of statements by the function or table that they use.
pub type Statements = BTreeMap<String, f64>;

/// A counting proxy in front of one PostgreSQL server.
pub struct Counter {
    /// The database URL that connects through the proxy.
    pub url: String,
    counts: Arc<Mutex<Statements>>,
}

impl Counter {
    pub async fn before(url: String) -> anyhow::Result<Self> {
        let server = url.split(['@', '/']).nth(3).context("the URL has no host")?.to_owned();
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let url = format!("{}?sslmode=disable", url.replace(&server, &listener.local_addr()?.to_string()));
        let this = Self { url, counts: Arc::default() };
        let counts = this.counts.clone();
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(forward(client, server.clone(), counts.clone()));
            }
        });
        Ok(this)
    }

    /// Returns the counts since the last call, and resets them.
    pub fn take(&self) -> Statements {
        std::mem::take(&mut self.counts.lock())
    }
}

async fn forward(mut client: TcpStream, server: String, counts: Arc<Mutex<Statements>>) -> io::Result<()> {
    let mut server = TcpStream::connect(server).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let ((from_client, mut to_client), (mut from_server, to_server)) = (client.split(), server.split());
    tokio::select! {
        ended = count(from_client, to_server, &counts) => ended,
        ended = tokio::io::copy(&mut from_server, &mut to_client) => ended.map(drop),
    }
}

async fn count(mut from: ReadHalf<'_>, mut to: WriteHalf<'_>, counts: &Mutex<Statements>) -> io::Result<()> {
    // Every message except the startup message begins with a type byte. A dummy byte in front lets the loop parse the
    // startup message like the others.
    let (mut pending, mut buffer) = (vec![0], vec![0; 64 << 10]);
    while let length @ 1.. = from.read(&mut buffer).await? {
        to.write_all(&buffer[..length]).await?;
        pending.extend_from_slice(&buffer[..length]);
        while let Some(&[kind, a, b, c, d]) = pending.first_chunk()
            && let Some(body) = pending.get(5..=u32::from_be_bytes([a, b, c, d]) as usize)
        {
            // Nodes reuse no prepared statements, so each statement arrives as a `Parse` or a `Query` message.
            if matches!(kind, b'P' | b'Q') {
                *counts.lock().entry(name_of(&String::from_utf8_lossy(body))).or_default() += 1.0;
            }
            pending.drain(..5 + body.len());
        }
    }
    Ok(())
}

fn name_of(sql: &str) -> String {
    let called = sql.split_once("SELECT * FROM ").and_then(|(_, rest)| rest.split_once('.')?.1.split_once('('));
    called.map(|(name, _)| name).filter(|name| !name.contains(' ')).unwrap_or("other").to_owned()
}
