//! A store on the shared server, for the nodes of one test.

use std::net::Ipv4Addr;

use bytes::Bytes;
use parking_lot::Mutex;
use tempfile::TempDir;
use waystation::config::Config;
use waystation::domain::clock::Millis;
use waystation::domain::mailbox::{MailboxKey, MessageKey, Quota, SenderKey};
use waystation::observe::metrics::Metrics;
use waystation::platform::time::now;
use waystation::store::{Mailboxes, Moment, NewBlob, PostgresStore, Put};

use crate::support::cluster::all_meet;
use crate::support::postgres::{new_schema, shared};
use crate::support::{TcpProxy, TestNode, as_settings, id};

/// A schema, which its nodes reach through a proxy.
pub struct Database {
    schema: String,
    url: String,
    proxy: TcpProxy,
    directories: Mutex<Vec<TempDir>>,
}

impl Database {
    pub async fn new() -> Self {
        let (server, proxy) = (shared(), TcpProxy::start(&[]).await);
        let url = server.url().replace(&format!(":{}/", server.port()), &format!(":{}/", proxy.address.port()));
        let this = Self { schema: new_schema(), url, proxy, directories: Mutex::default() };
        this.comes_back();
        this
    }

    /// Cuts the nodes off.
    pub fn goes_away(&self) {
        self.proxy.disconnect();
    }

    pub fn comes_back(&self) {
        self.proxy.forward_to(&[(Ipv4Addr::LOCALHOST, shared().port()).into()]);
    }

    /// The settings that have a node use it.
    pub fn settings(&self) -> [(&'static str, &str); 3] {
        [
            ("RELAY_STORAGE_BACKEND", "postgres"),
            ("RELAY_POSTGRES_URL", &self.url),
            ("RELAY_POSTGRES_SCHEMA", &self.schema),
        ]
    }

    /// The same with a new data directory, and these settings.
    pub fn of_new_node(&self, more: &[(&'static str, &str)]) -> Vec<(&'static str, String)> {
        let directory = tempfile::tempdir().unwrap();
        let all = [&self.settings()[..], &[("RELAY_DATA_DIR", directory.path().to_str().unwrap())], more].concat();
        let all = all.into_iter().map(|(name, value)| (name, value.to_owned())).collect();
        self.directories.lock().push(directory);
        all
    }

    /// Starts a cluster whose nodes all use it.
    pub async fn cluster(&self, count: usize, more: &[(&'static str, &str)]) -> Vec<TestNode> {
        // The schema would refuse a later cluster with another id.
        let first = self.of_new_node(&[&[("RELAY_CLUSTER_ID", self.schema.as_str())], more].concat());
        let mut nodes = vec![TestNode::start(&as_settings(&first)).await];
        while nodes.len() < count {
            self.add_node(&mut nodes, more).await;
        }
        nodes
    }

    /// Adds a node that uses it to a cluster.
    pub async fn add_node(&self, nodes: &mut Vec<TestNode>, more: &[(&'static str, &str)]) {
        let node = nodes[0].join(&as_settings(&self.of_new_node(more))).await;
        nodes.push(node);
        all_meet(nodes).await;
    }

    /// Opens the store beside the nodes, and past the proxy.
    pub async fn open(&self) -> PostgresStore {
        let url = shared().url();
        let [backend, _, schema] = self.settings();
        let config = Config::from_pairs([backend, ("RELAY_POSTGRES_URL", &url), schema]).unwrap();
        PostgresStore::open(&config.postgres.unwrap(), Metrics::new().postgres.clone()).await.unwrap()
    }

    /// Stores a blob from `a` to `b` as a node does that dies before it announces it.
    pub async fn store_in_silence(&self, message_id: &str, body: &'static [u8]) {
        let blob = NewBlob {
            mailbox: MailboxKey::blobs(&id('b')),
            message: MessageKey::of(&id('a'), &id('b'), message_id).of_contents(body),
            rank: 0,
            from: SenderKey([1; 16]),
            // The sender id `S`, after its length.
            header: Bytes::from_static(b"\0\x01S"),
            receipt: Bytes::new(),
            body: Bytes::from_static(body),
            lifetime: None,
        };
        let put = self.open().await.put(blob, Quota::UNLIMITED, Moment { now: now(), horizon: Millis(0) }).await;
        assert!(matches!(put, Ok(Put::Stored(_))), "{put:?}");
    }

    /// Number of stored blobs.
    pub async fn blobs(&self) -> u64 {
        self.open().await.usage().await.unwrap().blobs
    }
}
