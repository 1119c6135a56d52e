//! Decides which callers are served.
//!
//! An authority may sign for a whole company, a staging cluster may have a copy of the secret, and anybody can state a
//! region's name. The operator has only expressed trust in whoever answers at a listed URL. That node therefore
//! *vouches* for all nodes of its cluster, in its hello, in its reports, and even when it refuses the call.
//!
//! With certificates, it vouches for their keys, which a caller has to prove. Otherwise it vouches for its members,
//! which a caller merely states. That keeps out a cluster that was removed or copied, but no attacker with the secret.

use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use tonic::{Code, Status};

use super::Inner;
use super::auth::{ClusterAuth, Rejected, Side};
use super::cluster::FederatedCluster;
use super::identity::{MAX_IDENTITY_BYTES, MAX_MEMBERS, Names};
use super::proto::{Hello, Report};
use waystation_cluster::membership::Membership;
use waystation_security::federation_tls::PresentedCertificates;
use waystation_security::relay_certificate::{KeyDigest, RelayCertificate};

/// The entry in a node's gossip that has the key of its certificate.
const GOSSIP_KEY: &str = "federation-key";

/// The reason of the refusal, in metrics and problems.
const UNLISTED: &str = "unlisted";

/// Most marks that are remembered for one URL. Earlier ones are kept, because connections outlive a renewal.
const MAX_MARKS: usize = 4 * MAX_MEMBERS;

/// Something by which the nodes of a listed cluster are recognised.
#[derive(Debug, PartialEq, Eq)]
pub enum Mark {
    /// The key of a node's certificate.
    Key(KeyDigest),
    /// The digest of a node's run.
    Member(u64),
    /// The identity of a region of the cluster.
    Identity(String),
    /// The relay id of a node, which outlasts a restart, with the names of its cluster.
    Relay(String, Names),
}

/// A call from a node of another cluster.
#[derive(Clone)]
pub struct Call {
    pub hello: Hello,
    pub shown: PresentedCertificates,
    pub is_beside_link: bool,
}

impl ClusterAuth {
    /// Tells the other nodes of this cluster the key of this node's certificate, now and after each renewal.
    pub async fn publish_key(self, membership: Membership) {
        let mut files = self.changes();
        while let Some(key) = self.own_key() {
            if let Err(error) = membership.publish(GOSSIP_KEY, &key.to_string()).await {
                tracing::warn!(%error, "cannot publish the key of the federation certificate");
            }
            files.next().await;
        }
    }

    fn own_key(&self) -> Option<KeyDigest> {
        let Self::Certificates(tls, _) = self else { return None };
        tls.current().own.as_ref().map(|own| own.key)
    }
}

impl FederatedCluster {
    pub(super) fn remember(&self, marks: impl IntoIterator<Item = Mark>) {
        let mut known = self.marks.lock();
        for mark in marks {
            known.retain(|other| *other != mark);
            known.insert(0, mark);
        }
        known.truncate(MAX_MARKS);
    }

    /// Whether the caller belongs to this cluster, by what it says of itself.
    fn recognises(&self, Call { hello, is_beside_link, .. }: &Call) -> bool {
        let names = Names::of(hello);
        let identity = names.to_string();
        self.marks.lock().iter().any(|mark| match mark {
            Mark::Member(member) => hello.members.contains(member),
            // Such a call is made only while a link is up, perhaps to another node, which has checked the members.
            Mark::Identity(known) => *is_beside_link && *known == identity,
            // All nodes may have restarted, and wait to catch up before their load balancer lets them answer.
            Mark::Relay(relay, known) => *relay == hello.relay_id && known.is_like(&names),
            Mark::Key(_) => false,
        })
    }
}

fn key_marks(keys: &[u8]) -> impl Iterator<Item = Mark> {
    keys.as_chunks().0.iter().take(MAX_MEMBERS).map(|key| Mark::Key(KeyDigest(*key)))
}

impl Inner {
    /// The keys for which this node vouches.
    pub(super) fn keys(&self) -> Bytes {
        let view = self.cluster.view.borrow().clone();
        let others = view.others().filter_map(|member| member.info.extras.get(GOSSIP_KEY)?.parse().ok());
        self.settings.auth.own_key().into_iter().chain(others).take(MAX_MEMBERS).flat_map(|key| key.0).collect()
    }

    pub(super) fn has_certificates(&self) -> bool {
        matches!(self.settings.auth, ClusterAuth::Certificates(..))
    }

    /// Remembers those for whom a node at a listed URL has vouched in its hello.
    pub(super) fn learn_from_hello(&self, entry: &FederatedCluster, hello: &Hello) {
        if self.has_certificates() {
            return entry.remember(key_marks(&hello.keys));
        }
        let names = Names::of(hello);
        let own = [Mark::Identity(names.to_string()), Mark::Relay(hello.relay_id.clone(), names)];
        entry.remember(hello.members.iter().copied().map(Mark::Member).chain(own));
    }

    /// The same for a report.
    pub(super) fn learn_from_report(&self, entry: &FederatedCluster, report: &Report) {
        if self.has_certificates() {
            return entry.remember(key_marks(&report.keys));
        }
        let identities = report.identities.iter().filter(|identity| identity.len() <= MAX_IDENTITY_BYTES);
        entry.remember(report.members.iter().copied().map(Mark::Member).chain(identities.cloned().map(Mark::Identity)));
    }

    /// The same for the details of a refusal, so that two clusters which list each other can get to know each other.
    pub(super) fn learn_from_refusal(&self, entry: &FederatedCluster, details: &[u8]) {
        if self.has_certificates() {
            entry.remember(key_marks(details));
        } else if let Some(hello) = Hello::decode(details).ok().filter(|hello| self.check_hello(hello).is_ok()) {
            self.learn_from_hello(entry, &hello);
        }
    }

    /// Refuses and reports a caller that is not listed.
    pub(super) fn check_listed(&self, call: &Call) -> Result<(), Status> {
        let hello = &call.hello;
        let Some(name) = self.unlisted(call) else {
            if !call.is_beside_link {
                for entry in self.entries().iter().filter(|entry| entry.recognises(call)) {
                    entry.remember([Mark::Relay(hello.relay_id.clone(), Names::of(hello))]);
                }
            }
            return Ok(());
        };
        let detail = format!(
            "{name:?} calls as {}, but no listed cluster has vouched for it: if it may read and delete all blobs, add \
             its URL to RELAY_FEDERATION_PEERS or {name:?} to RELAY_FEDERATION_CALLERS",
            Names::of(hello)
        );
        // When two clusters meet, the first call is refused as a matter of course. If the caller belongs to a listed
        // cluster that stays out of reach, that is the problem to report.
        if self.called().iter().all(|cluster| cluster.is_up()) {
            self.report_refusal(UNLISTED, &detail);
            self.refuse(UNLISTED, &detail);
        }
        let advice = "it must reach this cluster at a URL in its RELAY_FEDERATION_PEERS, or allow it in its \
                      RELAY_FEDERATION_CALLERS";
        let details = if self.has_certificates() { self.keys() } else { self.link_hello().encode_to_vec().into() };
        Err(Status::with_details(Code::PermissionDenied, advice, details))
    }

    /// Returns once a caller may no longer be served, because its certificate has lapsed or the list has changed.
    pub(super) async fn dismissed(&self, call: &Call) -> Rejected {
        let mut changes = self.changes.subscribe();
        let unlisted = async { while self.unlisted(call).is_none() && changes.changed().await.is_ok() {} };
        tokio::select! {
            rejected = self.invalidated(Side::Called, &call.shown) => rejected,
            () = unlisted => Rejected::new(UNLISTED, "this cluster is no longer listed there"),
        }
    }

    /// If the caller must not be served, returns the entry of `RELAY_FEDERATION_CALLERS` that would allow it.
    fn unlisted(&self, call: &Call) -> Option<String> {
        let (callers, entries) = (&self.settings.config.callers, self.entries());
        if !self.has_certificates() {
            let allows = |name: &String| name == "*" || *name == call.hello.region;
            let is_served = callers.iter().any(allows) || entries.iter().any(|entry| entry.recognises(call));
            return (!is_served).then(|| call.hello.region.clone());
        }
        // Authentication refuses a certificate that cannot be read.
        let certificate = RelayCertificate::read(call.shown.leaf()?)?;
        let key = certificate.key.to_string();
        let allows = |name: &String| name == "*" || *name == key || certificate.relays().any(|relay| relay == name);
        let vouches = |entry: &Arc<FederatedCluster>| entry.marks.lock().contains(&Mark::Key(certificate.key));
        let is_served = callers.iter().any(allows) || entries.iter().any(vouches);
        (!is_served).then(|| certificate.relays().next().unwrap_or(&key).to_owned())
    }
}
