//! Writes the stores of an application that has had many users for a week, without a running node.
//!
//! Users are numbered, so that a benchmark can work out what each has. Write a user's number as 32 bytes, big-endian.
//! For the first [`REAL_KEYS`] users that is the seed of the key, and the other keys are its SHA-256. The first byte of
//! that hash, modulo the number of stores, says which store has the user's first blob, and so on.
//!
//! The stores are as release 0.4.0 leaves them, so a node first has to list most belongings of each key.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use futures::{StreamExt, TryStreamExt, stream};
use prost::Message;
use sha2::{Digest, Sha256};

use waystation_cluster::claims::bindings::{Binding, Bindings};
use waystation_cluster::proto::{MailPurge, PushSubscription, SharedRecord};
use waystation_cluster::purges::Subject;
use waystation_cluster::replicated_records::{SharedKind, hash, proof};
use waystation_config::PostgresConfig;
use waystation_crypto::ed25519::{PublicKey, SigningKey};
use waystation_domain::clock::{Epoch, Millis};
use waystation_domain::mailbox::{MailboxKey, MessageKey, Quota, SenderKey};
use waystation_domain::placement::{self, KeyHash};
use waystation_domain::principal::Principal;
use waystation_mailbox::{BlobHeader, Receipt};
use waystation_platform::time::now;
use waystation_store::{Mailboxes, Moment, NewBlob, PostgresStore, Put, Record, Records, RocksStore, data_dir};

/// The number of users who can connect. Deriving more keys would only take time.
pub const REAL_KEYS: u64 = 20_000;

const DAY: Duration = Duration::from_hours(24);
const LIFETIME: Duration = Duration::from_hours(90 * 24);
const BLOB_BYTES: usize = 256;

/// The number of users that are written concurrently, so that they share commits.
const PARALLEL: usize = 1_000;

/// The generator of P-256, which stands for the key of every device.
const DEVICE_KEY: &str = "046b17d1f2e12c4247f8bce6e563a440f277037d812deb33a0f4a13945d898c296\
                          4fe342e2fe1a7f9b8ee7eb4a7c0f9e162bce33576b315ececbb6406837bf51f5";

/// What the stores get. Every user has a key binding.
#[derive(Default, clap::Args)]
pub struct History {
    /// The number of users.
    #[arg(long)]
    pub users: u64,
    /// The blobs that wait for each user.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(..=32))]
    pub blobs: u8,
    /// The number of mailboxes that were purged before their blobs arrived.
    #[arg(long, default_value_t = 0)]
    pub purges: u64,
    /// The number of further users who were erased.
    #[arg(long, default_value_t = 0)]
    pub erased: u64,
    /// The number of users who also have a routing token and a recovery proof. Every tenth of them has begun an upload.
    #[arg(long, default_value_t = 0)]
    pub tokens: u64,
    /// The URL of a push service, at which every user has subscribed under a path that ends with the user's number.
    #[arg(long)]
    pub push_service: Option<String>,
}

/// The store of one node, or of all nodes on one database.
pub struct Store {
    /// The hash with which its node owns records.
    node: KeyHash,
    blobs: Arc<dyn Mailboxes>,
    records: Arc<dyn Records>,
}

impl Store {
    /// Opens the store in the data directory of the node with this id.
    ///
    /// # Errors
    /// When it cannot be opened.
    pub fn in_directory(node: &str, directory: &Path) -> anyhow::Result<Self> {
        std::fs::create_dir_all(directory)?;
        let store = Arc::new(RocksStore::open(&directory.join(data_dir::STORE))?);
        Ok(Self { node: KeyHash::of(&[node.as_bytes()]), blobs: store.clone(), records: store })
    }

    /// Opens the store in a database, of which the node with this id is one user.
    ///
    /// # Errors
    /// When it cannot be opened.
    pub async fn in_database(node: &str, url: &str) -> anyhow::Result<Self> {
        let config = PostgresConfig { url: url.parse()?, schema: "waystation".to_owned(), connections: 8 };
        let store = Arc::new(PostgresStore::open(&config, Default::default()).await?);
        Ok(Self { node: KeyHash::of(&[node.as_bytes()]), blobs: store.clone(), records: store })
    }
}

impl History {
    /// Writes the history into the stores of federated clusters. Each cluster gets all records, and a share of the
    /// blobs.
    ///
    /// # Errors
    /// When a store fails.
    pub async fn write(&self, clusters: &[Vec<Store>]) -> anyhow::Result<()> {
        let stores = clusters.iter().flatten().collect();
        let writer = Writer { history: self, clusters, stores, begun: now().shifted(-7 * DAY.as_millis() as i64) };
        let numbers = stream::iter(0..self.purges.max(self.users + self.erased));
        numbers.map(Ok).try_for_each_concurrent(PARALLEL, |number| writer.write_user(number)).await
    }
}

struct Writer<'a> {
    history: &'a History,
    clusters: &'a [Vec<Store>],
    stores: Vec<&'a Store>,
    /// When all keys were bound and all purges were made. The blobs have arrived over the next six days.
    begun: Millis,
}

impl Writer<'_> {
    async fn write_user(&self, number: u64) -> anyhow::Result<()> {
        let History { users, blobs, purges, erased, tokens, ref push_service } = *self.history;
        let mut seed = [0; 32];
        seed[24..].copy_from_slice(&number.to_be_bytes());
        let noise: [u8; 32] = Sha256::digest(seed).into();
        let key = if number < REAL_KEYS { SigningKey::from_seed(&seed)?.public_key() } else { PublicKey(noise) };
        let name = hex::encode(key.0);
        let (mailbox, is_erased) = (MailboxKey::blobs(&name), (users..users + erased).contains(&number));
        if is_erased || number < purges {
            self.purge(Subject::Mailbox(mailbox), is_erased).await?;
        }
        if is_erased {
            self.purge(Subject::Devices(&name), true).await?;
        }
        if number < users + erased {
            self.bind(Principal::mailbox_client(&name), key).await?;
        }
        if number >= users {
            return Ok(());
        }
        let other_name = hex::encode(Sha256::digest(noise));
        if let Some(service) = push_service {
            let subscription = PushSubscription {
                endpoint: format!("{service}/{other_name}/{number}"),
                p256dh: hex::decode(DEVICE_KEY)?.into(),
                auth: noise[..16].to_vec().into(),
                subscriber: vec![noise[16..].to_vec().into()],
                ..PushSubscription::default()
            };
            self.replicate(SharedKind::Subscription, hex::encode(mailbox.0), subscription.encode_to_vec()).await?;
        }
        let stored = self.begun.plus(DAY.mul_f64(6.0 * (number + 1) as f64 / users as f64));
        if number < tokens {
            self.bind(Principal::mailbox_token(&other_name), key).await?;
            let proof = proof::encode(Some(&key), Some(&noise.repeat(8)));
            self.replicate(SharedKind::RecoveryProof, other_name, proof.into()).await?;
            if number.is_multiple_of(10) {
                self.put(noise[0], MailboxKey::attachment(&key.0, &noise), 1, &name, stored).await?;
            }
        }
        for (index, place) in (0..blobs).zip(noise) {
            let sender = hex::encode(Sha256::digest([&noise[..], &[index]].concat()));
            self.put(place, mailbox, 0, &sender, stored).await?;
        }
        Ok(())
    }

    async fn bind(&self, name: Principal, key: PublicKey) -> anyhow::Result<()> {
        let binding = Binding { key: key.0.to_vec().into(), bound_at: self.epoch() };
        let bind = async |store: &&Store| Bindings::new(store.records.clone()).merge(&name, binding.clone()).await;
        Ok(try_join_all(self.stores.iter().map(bind)).await.map(drop)?)
    }

    async fn purge(&self, subject: Subject<'_>, erases: bool) -> anyhow::Result<()> {
        let purge = MailPurge { until_ms: self.begun.0, epoch: self.epoch().0, erases, ..subject.purge() };
        let record = Record::until(purge.encode_to_vec(), self.begun.plus(LIFETIME));
        let writes = self.stores.iter().map(|store| store.records.put(subject.key(), record.clone(), now()));
        Ok(try_join_all(writes).await.map(drop)?)
    }

    /// Stores a record at its two owners in each cluster, and at any node as the one that has written it.
    async fn replicate(&self, kind: SharedKind, id: String, value: Vec<u8>) -> anyhow::Result<()> {
        let (hash, key) = (hash(kind.name(), &id), [&kind.prefix(), id.as_bytes()].concat());
        let (version, expires) = (self.epoch().0, self.begun.plus(LIFETIME));
        let (kind, value, expires_ms) = (kind.into(), value.into(), expires.0);
        let record = SharedRecord { kind, id, tag: String::new(), value, version, expires_ms };
        let record = Record::until(record.encode_to_vec(), expires);
        let mut writes = Vec::new();
        for cluster in self.clusters {
            let writer = &cluster[hash.0 as usize % cluster.len()];
            let owners = placement::owners(hash, cluster.iter().map(|store| (store, store.node)));
            let homes = owners.filter(|owner| owner.node != writer.node).chain([writer]);
            writes.extend(homes.map(|store| store.records.put(key.clone().into(), record.clone(), now())));
        }
        Ok(try_join_all(writes).await.map(drop)?)
    }

    /// Stores a blob whose first byte is the number of its store.
    async fn put(&self, place: u8, mailbox: MailboxKey, rank: u64, sender: &str, at: Millis) -> anyhow::Result<()> {
        let (place, hash) = (usize::from(place) % self.stores.len(), Sha256::digest(sender));
        let message = if rank == 0 { MessageKey::of(sender, "", "") } else { MessageKey::of_rank(mailbox, rank) };
        // Like ciphertext, the body cannot be compressed.
        let noise = (0..=u8::MAX).flat_map(|block| Sha256::digest([&hash[..], &[block]].concat()));
        let body = std::iter::once(place as u8).chain(noise).take(BLOB_BYTES).collect();
        let (header, receipt) = (BlobHeader::encode(sender), Receipt::encode(sender, &sender[..32]));
        let from = SenderKey(hash[..16].try_into()?);
        let blob = NewBlob { mailbox, message, rank, from, header, receipt, body, lifetime: None };
        let put = self.stores[place].blobs.put(blob, Quota::UNLIMITED, Moment { now: at, horizon: Millis(0) }).await?;
        anyhow::ensure!(matches!(put, Put::Stored(_)), "a blob was not stored, so the store is full or was not empty");
        Ok(())
    }

    fn epoch(&self) -> Epoch {
        Epoch(self.begun.0 << 16)
    }
}
