//! Implements `waystation admin inspect`, which shows what all regions have for one user.
//!
//! The operator knows one id, and the user may have more: a key has routing tokens and vaults, a session shows the
//! subject of a key, and the keys of a subject. So the regions are asked in *rounds*, until their answers bring no new
//! id. Every look-up is by such an id, and whatever has not answered is listed among the failures.
//!
//! | file | purpose |
//! |---|---|
//! | `records` | the part that one node reads for its cluster: bindings, pushes, refusals and blocks |
//! | `node` | the part of each node: its sessions and its store |

mod node;
mod records;

use std::time::Duration;

use anyhow::ensure;
use bytes::Bytes;
use futures::future::join_all;
use tonic::Status;

use super::client::{check_whole, key_in, without_prefix};
use super::proto::{InspectRequest, InspectResponse, NodeFailure};
use super::regions::failure;
use super::service::Service;
use waystation_cluster::proto::InspectQuery;
use waystation_cluster::proto::admin_query::Request;
use waystation_crypto::identity::ClientId;
use waystation_domain::spelling::unquoted;
use waystation_security::limiter::DigestKey;
use waystation_security::subject::MAX_SUBJECT_BYTES;

/// A subject leads to its keys, and those to their other names.
const MAX_ROUNDS: usize = 3;

/// Most names, and most digests, of one user that are looked up.
const MAX_IDS: usize = 64;

/// Most sessions that one node lists, and most refusals that one cluster does.
const MAX_ITEMS: usize = 1000;

/// Time-out for the reads of a store. It ends before the node that has asked gives up.
const STORE_TIMEOUT: Duration = Duration::from_secs(8);

impl Service {
    pub(super) async fn inspect_user(&self, request: &InspectRequest) -> Result<InspectResponse, Status> {
        let (mut query, mut failures) = (first_query(&request.id)?, Vec::new());
        if !request.from.is_empty() {
            let mut sender = first_query(&request.from)?;
            failures = self.inspect_in_rounds(&mut sender, &request.from).await?.failures;
            (query.sender_digests, query.sender_names) = (sender.digests, sender.names);
        }
        let mut found = self.inspect_in_rounds(&mut query, &request.id).await?;
        if request.count_sent {
            found = self.inspect_regions(&InspectQuery { count_sent: true, ..query.clone() }).await;
        }
        add_new(&mut found.failures, failures);
        if query.names.len().max(query.digests.len()) == MAX_IDS {
            found.failures.push(self.own_failure(&format!("only {MAX_IDS} ids of this user were looked up")));
        }
        Ok(InspectResponse { hashes: query.digests.iter().map(hex::encode).collect(), ..found })
    }

    /// Asks until `query` has all ids that follow from the one that was `given`.
    async fn inspect_in_rounds(&self, query: &mut InspectQuery, given: &str) -> Result<InspectResponse, Status> {
        let (mut found, mut failures) = (InspectResponse::default(), Vec::new());
        for _ in 0..MAX_ROUNDS {
            found = self.inspect_regions(query).await;
            // Whoever has missed a round may have known further ids.
            add_new(&mut failures, std::mem::take(&mut found.failures));
            if !extend(query, &found) {
                break;
            }
        }
        let has_mail = found.stores.iter().any(|it| !it.mailboxes.is_empty() || it.sent.is_some_and(|it| it.blobs > 0));
        // The id of a vault may look like anything, so it is refused only if nothing goes by it.
        if !has_mail && found.bindings.is_empty() && found.sessions.is_empty() && found.blocks.is_empty() {
            check_whole(unquoted(given))?;
        }
        Ok(InspectResponse { failures, ..found })
    }

    async fn inspect_regions(&self, query: &InspectQuery) -> InspectResponse {
        let regions = self.regions();
        let asked = regions.iter().map(|region| self.ask_region::<InspectResponse>(region, Request::Inspect, query));
        let (mut found, answers) = tokio::join!(self.inspect_cluster(query), join_all(asked));
        for (region, answer) in regions.iter().zip(answers) {
            match answer {
                Ok(answer) => {
                    let of_region = |it: &NodeFailure| failure(region, &format!("{}: {}", it.node_id, it.error));
                    let failures = answer.failures.iter().take(MAX_ITEMS).map(of_region).collect();
                    merge(&mut found, InspectResponse { failures, ..answer });
                }
                Err(failure) => found.failures.push(failure),
            }
        }
        found
    }

    /// Answers a federated cluster. Another operator may run that, so it does not learn the addresses of clients.
    pub(super) async fn inspect_for_region(&self, query: InspectQuery) -> anyhow::Result<InspectResponse> {
        let lengths = [query.names.len(), query.digests.len(), query.sender_names.len(), query.sender_digests.len()];
        ensure!(lengths.iter().all(|length| *length <= MAX_IDS), "the query has too many ids");
        let mut found = self.inspect_cluster(&query).await;
        found.sessions.iter_mut().flat_map(|it| &mut it.session).for_each(|session| session.address.clear());
        Ok(found)
    }

    async fn inspect_cluster(&self, query: &InspectQuery) -> InspectResponse {
        // A store may come or go at any time, so it counts as missing if it was so before or after the question.
        let (mut roll, view) = (self.parts.cluster.roll.now(), self.parts.cluster.nodes());
        let readers = view.mine().into_iter().chain(view.other_stores()).map(|node| node.run.node.to_string());
        let query = InspectQuery { readers: readers.collect(), ..query.clone() };
        let asked = join_all(view.members.values().map(|node| self.ask(node, Request::Inspect, &query)));
        let (mut found, answers) = tokio::join!(self.inspect_records(&query), asked);
        for answer in answers {
            match answer {
                Ok(answer) => merge(&mut found, answer),
                Err(failure) => found.failures.push(failure),
            }
        }
        roll.add_missing(self.parts.cluster.roll.now());
        add_new(&mut found.failures, self.failures_in(&roll));
        found
    }

    /// Runs reads of this node's store, and lists the node as failed unless they succeed in time.
    async fn read_store<T>(&self, reads: impl Future<Output = anyhow::Result<T>>) -> Result<T, NodeFailure> {
        let read = tokio::time::timeout(STORE_TIMEOUT, reads).await;
        let read = read.map_err(|_| self.own_failure("its store does not answer"))?;
        read.map_err(|error| self.own_failure(&error.to_string()))
    }

    fn own_failure(&self, error: &str) -> NodeFailure {
        NodeFailure { node_id: self.parts.cluster.me.node.to_string(), error: error.to_owned() }
    }
}

/// Returns the query for all that an id may stand for.
fn first_query(id: &str) -> Result<InspectQuery, Status> {
    let (id, is_subject) = without_prefix(id);
    // A subject may come with its issuer, and a separator.
    if !(1..=2 * MAX_SUBJECT_BYTES + 1).contains(&id.len()) {
        return Err(Status::invalid_argument("name a mailbox, a vault, a peer or a subject"));
    }
    let (mut query, subject) = (InspectQuery::default(), DigestKey::of_subject(id));
    match key_in(id).filter(|_| !is_subject) {
        Some(key) => {
            let peer_id = ClientId(key).peer_id();
            query.digests = [DigestKey::of_key(&key), DigestKey::of_subject(&peer_id)].map(bytes_of).into();
            query.names = vec![hex::encode(key), peer_id];
        }
        None => {
            query.subject = bytes_of(DigestKey::from_hex(id).filter(|_| !is_subject).unwrap_or(subject));
            query.digests.push(query.subject.clone());
        }
    }
    add_new(&mut query.digests, [bytes_of(subject)]);
    add_new(&mut query.names, (!is_subject).then(|| id.to_owned()));
    Ok(query)
}

/// Adds the ids that an answer has brought. Returns whether there were any.
fn extend(query: &mut InspectQuery, found: &InspectResponse) -> bool {
    let before = (query.names.len(), query.digests.len());
    add_new(&mut query.names, found.bindings.iter().map(|binding| binding.name.clone()));
    add_new(&mut query.digests, found.hashes.iter().filter_map(|hash| DigestKey::from_hex(hash)).map(bytes_of));
    for (session, subject) in found.sessions.iter().filter_map(|it| Some((it.session.as_ref()?, &it.subject_hash))) {
        let subject = DigestKey::from_hex(subject).map(bytes_of);
        if subject.as_ref() == Some(&query.subject) {
            add_new(&mut query.names, [session.name.clone(), session.mailbox.clone()]);
        }
        // Anybody can connect under a name, so only a proof shows whose subject this is.
        add_new(&mut query.digests, subject.filter(|_| session.proven));
    }
    query.names.truncate(MAX_IDS);
    query.digests.truncate(MAX_IDS);
    before != (query.names.len(), query.digests.len())
}

/// Adds one answer to another. Regions have copies of the same records, which are listed once.
fn merge(all: &mut InspectResponse, more: InspectResponse) {
    all.sessions.extend(more.sessions);
    all.stores.extend(more.stores);
    add_new(&mut all.hashes, more.hashes);
    add_new(&mut all.bindings, more.bindings);
    add_new(&mut all.pushes, more.pushes);
    add_new(&mut all.refusals, more.refusals);
    add_new(&mut all.blocks, more.blocks);
    add_new(&mut all.sender_blocks, more.sender_blocks);
    add_new(&mut all.failures, more.failures);
}

/// Appends the items that a list lacks. The limit keeps a federated cluster from making that take long.
fn add_new<T: PartialEq>(list: &mut Vec<T>, items: impl IntoIterator<Item = T>) {
    for item in items.into_iter().take(MAX_ITEMS) {
        if !list.contains(&item) {
            list.push(item);
        }
    }
}

fn bytes_of(digest: DigestKey) -> Bytes {
    Bytes::copy_from_slice(&digest.0)
}

fn digests_in(list: &[Bytes]) -> impl Iterator<Item = DigestKey> {
    list.iter().filter_map(|digest| digest[..].try_into().ok().map(DigestKey))
}
