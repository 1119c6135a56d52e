//! A node with every kind of record moves to a new machine, the moment that this is ready. Afterwards the new store has
//! every row of the old one. `EVACUATION_BINDINGS` sets the number of key bindings.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::join_all;
use prost::Message;
use tempfile::TempDir;
use waystation::admin::proto::{DrainRequest, DrainStatusResponse, WatchDrainRequest};
use waystation::admin_client::AdminClient;
use waystation::cluster::claims::bindings::{Binding, Bindings};
use waystation::cluster::proto::MailPurge;
use waystation::domain::clock::{Epoch, Millis};
use waystation::domain::mailbox::{BlobId, MailboxKey, MessageKey, Stamp};
use waystation::domain::principal::Principal;
use waystation::platform::time::now;
use waystation::store::RecordKind::{Nonce, Profile, Registration, RelayKey, SeenStore};
use waystation::store::{ForwardingEntry, Mailboxes, Moment, PageLimit, Record, RecordKind, Records, RocksStore};

use crate::support::admin::channel;
use crate::support::everything::{SETTINGS, write_through};
use crate::support::{Process, TestMailbox, as_settings, free_address, id, on_disk, within};

/// Rows are read as of a time before they were written, so that expired ones are found too.
const AT: Moment = Moment { now: Millis(1), horizon: Millis(0) };

/// Far more than an unoptimized build needs for the largest store.
const TIMEOUT: Duration = Duration::from_secs(500);

/// A machine whose node can be killed and started again.
struct Machine {
    directory: TempDir,
    admin: SocketAddr,
    gossip: SocketAddr,
    cluster: &'static str,
}

impl Machine {
    fn new(cluster: &'static str) -> Self {
        Self { directory: tempfile::tempdir().unwrap(), admin: free_address(), gossip: free_address(), cluster }
    }

    async fn start(&self, seed: Option<&Self>) -> Process {
        let own = [
            ("RELAY_ADMIN_ADDR", self.admin.to_string()),
            ("RELAY_GOSSIP_ADDR", self.gossip.to_string()),
            ("RELAY_CLUSTER_SEEDS", seed.unwrap_or(self).gossip.to_string()),
            ("RELAY_CLUSTER_ID", self.cluster.to_owned()),
        ];
        Process::start(&[SETTINGS, &as_settings(&own), &on_disk(self.directory.path())].concat()).await
    }

    /// Evacuates its node until a status meets the condition.
    async fn evacuate_until(&self, is_met: impl Fn(&DrainStatusResponse) -> bool) -> DrainStatusResponse {
        let mut admin = AdminClient::new(channel(self.admin).await);
        admin.drain(DrainRequest { timeout_secs: None, evacuate: true, stay: true }).await.unwrap();
        let mut statuses = admin.watch_drain(WatchDrainRequest {}).await.unwrap().into_inner();
        let met = async {
            loop {
                let status = statuses.message().await.unwrap().unwrap();
                if status.settled || is_met(&status) {
                    return status;
                }
            }
        };
        within(TIMEOUT, "the evacuation goes on", met).await
    }
}

async fn kill(mut process: Process) {
    process.sigkill();
    process.ended().await;
}

fn open(directory: &Path) -> Arc<RocksStore> {
    Arc::new(RocksStore::open(&directory.join("store")).unwrap())
}

/// Writes the bindings, a nonce that outlasts the test, and the kinds that clients of a single node without libp2p do not cause.
async fn write_directly(store: Arc<RocksStore>, count: u64) {
    let (bindings, later) = (Bindings::new(store.clone()), now().plus(Duration::from_secs(3600)));
    let names: Vec<_> = (0..count).map(|number| Principal::vault(&format!("vault-{number}"))).collect();
    for some in names.chunks(1000) {
        let bind = |name| bindings.merge(name, Binding { key: vec![7; 32].into(), bound_at: Epoch(1) });
        assert!(join_all(some.iter().map(bind)).await.iter().all(Result::is_ok));
    }
    for kind in [Nonce, SeenStore, RelayKey, Registration, Profile] {
        Records::put(&*store, format!("{}away", kind.prefix()).into(), Record::until("", later), now()).await.unwrap();
    }
    let (mailbox, destination) = (MailboxKey::blobs("moved"), Bytes::from("https://eu.invalid:7402"));
    let id = |name| BlobId::new(Stamp::new(1).unwrap(), MessageKey::of("sender", "moved", name));
    let entry = |name, ack_pending| {
        (mailbox, ForwardingEntry { expires: later, id: id(name), ack_pending, destination: destination.clone() })
    };
    store.import_forwarding_entries(vec![entry("waits", false), entry("acknowledged", true)], AT).await.unwrap();
    let offer = [&(destination.len() as u16).to_be_bytes()[..], &destination, &mailbox.0, &id("offered").to_bytes()];
    let key = format!("{}1", RecordKind::Offer.prefix());
    Records::put(&*store, key.into(), Record::lasting(offer.concat()), now()).await.unwrap();
}

/// Returns the value of a record without the part that each store has for itself.
fn comparable(kind: RecordKind, value: &Bytes) -> Bytes {
    if kind != RecordKind::Purge {
        return value.clone();
    }
    MailPurge { clock_origin_ms: 0, ..MailPurge::decode(value.clone()).unwrap() }.encode_to_vec().into()
}

/// Describes every row of a store that has to outlive its node, with the expiry of each record. With `is_source`, checks
/// that no kind is missing.
async fn rows(store: &RocksStore, is_source: bool) -> BTreeMap<String, Option<Millis>> {
    let mut rows = BTreeMap::new();
    // These two concern one store only.
    let kinds = RecordKind::ALL.iter().filter(|kind| ![RecordKind::Lease, RecordKind::Unannounced].contains(kind));
    for kind in kinds {
        let mut after = None::<Bytes>;
        while let page = store.scan(kind.prefix().as_bytes(), after.as_deref(), 1000, AT.now).await.unwrap()
            && let Some((last, _)) = page.last()
        {
            after = Some(last.clone());
            let describe = |key: &Bytes, record: &Record| format!("{key:?} {:?}", comparable(*kind, &record.value));
            rows.extend(page.iter().map(|(key, record)| (describe(key, record), record.expires)));
        }
        assert!(after.is_some() || !is_source, "the test writes no record of the kind {kind:?}");
    }
    let tombstones = store.tombstones(None, 1000, AT).await.unwrap();
    let mut entries = store.forwarding_entries(None, None, 1000, AT).await.unwrap();
    let blobs = store.oldest(None, u8::MAX, PageLimit { blobs: 1000, bytes: 1 << 20 }, AT).await.unwrap().blobs;
    entries.retain(|(_, entry)| entry.destination.starts_with(b"https"));
    assert!(!is_source || ![tombstones.len(), entries.len(), blobs.len()].contains(&0));
    rows.extend(tombstones.iter().map(|tombstone| (format!("{tombstone:?}"), None)));
    rows.extend(entries.iter().map(|entry| (format!("{entry:?}"), None)));
    rows.extend(blobs.iter().map(|blob| (format!("{:?}", (blob.mailbox, blob.position, &blob.body)), None)));
    rows
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Victim {
    Leaving,
    Receiving,
}

async fn nothing_is_missing(cluster: &'static str, victim: Option<Victim>) {
    let count = std::env::var("EVACUATION_BINDINGS").map_or(2_000, |count| count.parse().unwrap());
    let (old, new) = (Machine::new(cluster), Machine::new(cluster));
    let mut leaving = old.start(None).await;
    write_through(0, leaving.public).await;
    TestMailbox::plain(leaving.public, &id('e')).await.purge().await;
    kill(leaving).await;
    write_directly(open(old.directory.path()), count).await;
    // With a store that is away, the acknowledgment of an unknown message leaves a replicated tombstone, with a tag.
    leaving = old.start(None).await;
    let mut recipient = TestMailbox::quiet(leaving.public, &id('f')).await;
    let unknown = BlobId::new(Stamp::new(now().0 << 12).unwrap(), MessageKey::of("sender", "f", "unknown"));
    recipient.acknowledge(&unknown.to_string(), "Delivered").await;
    recipient.settle().await;
    kill(leaving).await;
    let mut expected = rows(&open(old.directory.path()), true).await;

    leaving = old.start(None).await;
    let (mut receiving, begun) = (new.start(Some(&old)).await, Instant::now());
    if let Some(victim) = victim {
        let left = |status: &DrainStatusResponse| status.records_left_by_kind.get("key bindings").copied();
        // Profiles are counted last.
        let is_counted = |status: &DrainStatusResponse| status.records_left_by_kind.contains_key("profiles");
        let status = old.evacuate_until(|status| is_counted(status) && left(status) < Some(count / 2)).await;
        println!("killing the node ({victim:?}) with {:?} key bindings left", left(&status));
        if victim == Victim::Leaving {
            kill(leaving).await;
            leaving = old.start(Some(&new)).await;
        } else {
            kill(receiving).await;
            receiving = new.start(Some(&old)).await;
        }
    }
    let status = old.evacuate_until(|_| false).await;
    assert!(!status.unfinished && status.blobs_left + status.records_left == 0, "{status:?}");
    let took = begun.elapsed();
    tokio::join!(kill(receiving), kill(leaving));
    let found = rows(&open(new.directory.path()), false).await;
    // The nonces of clients last for minutes only, and those that have expired need not move.
    expected.retain(|_, expires| expires.is_none_or(|expires| now() < expires));
    let missing: Vec<_> = expected.keys().filter(|row| !found.contains_key(*row)).collect();
    assert!(missing.is_empty(), "{} rows are missing, such as {}", missing.len(), missing[0]);
    println!("all {} rows and blobs have arrived, in {took:.1?}", expected.len());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_new_node_gets_every_row() {
    nothing_is_missing("evacuation", None).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_new_node_gets_every_row_although_the_leaving_one_is_killed_meanwhile() {
    nothing_is_missing("evacuation-of-a-killed-node", Some(Victim::Leaving)).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_new_node_gets_every_row_although_it_is_killed_meanwhile() {
    nothing_is_missing("evacuation-to-a-killed-node", Some(Victim::Receiving)).await;
}
