//! Asks the nodes that the cluster's index names about users and clients, and answers their queries.

use std::net::SocketAddr;
use std::sync::Weak;
use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use waystation_cluster::Cluster;
use waystation_cluster::index::Topic;
use waystation_cluster::proto::turn_query::Subject;
use waystation_cluster::proto::{TurnFound, TurnQuery, frame::Body, reply};
use waystation_domain::clock::Millis;
use waystation_domain::ids::NodeRun;
use waystation_domain::placement::KeyHash;
use waystation_platform::time;

use super::look_ups::{Answer, Location, Question};
use super::own_clients::{address_key, write_address};
use super::quota::UserDigest;
use super::remote_clients::read_address;
use super::shared::Shared;
use super::worker::{Workers, now};

/// Most questions of all workers that are queued, and as many that are being asked.
pub const MAX_QUESTIONS: usize = 8_192;

/// Time-out of a query. Clients over UDP repeat their requests after as long.
const QUERY_TIMEOUT: Duration = Duration::from_millis(500);

/// Finds the answers to the questions of the workers, and gives them to these.
pub async fn run(questions: mpsc::Receiver<Question>, shared: &Shared, workers: Weak<Workers>, cluster: Cluster) {
    let workers = &workers;
    let cluster = &cluster;
    let handle = |question: Question| async move {
        // The node is listed before it counts, and until the allocation has a listing of its own. So the owner gets
        // both in one batch.
        let _listing = question.user.map(|user| cluster.index.list(Topic::TurnUsers, user.key()));
        let answer = match question.user {
            Some(user) => Answer::Allocations(user, count(shared, cluster, user).await),
            None => Answer::Location(locate(shared, cluster, question.client.address).await),
        };
        if let Some(workers) = workers.upgrade() {
            workers.run(&workers.all[question.worker], |server, io| server.resume(question, answer, now(), io));
        }
    };
    ReceiverStream::new(questions).for_each_concurrent(MAX_QUESTIONS, handle).await;
}

/// The allocations of a silent node do not count, like those of a dead one.
async fn count(shared: &Shared, cluster: &Cluster, user: UserDigest) -> usize {
    let replies = ask(shared, cluster, (Topic::TurnUsers, user.key()), Subject::User(user.0)).await;
    let counts = replies.into_iter().filter_map(|(_, found)| found).map(|found| found.allocations as usize);
    counts.fold(0, usize::saturating_add)
}

async fn locate(shared: &Shared, cluster: &Cluster, address: SocketAddr) -> Location {
    let subject = Subject::Address(write_address(address));
    let replies = ask(shared, cluster, (Topic::TurnClients, address_key(address)), subject).await;
    let is_complete = replies.iter().all(|(_, found)| found.is_some());
    let holders = replies.into_iter().filter_map(|(node, found)| Some((node, found.filter(|f| f.allocations > 0)?)));
    match holders.min_by_key(|(_, found)| found.age_ms) {
        Some((node, found)) => Location::At(node, Millis(time::monotonic().0.saturating_sub(found.age_ms))),
        None if is_complete => Location::Nowhere,
        None => Location::Unknown,
    }
}

/// Asks the nodes that may have something of a key. Those of earlier releases announce their clients instead.
async fn ask(
    shared: &Shared,
    cluster: &Cluster,
    (topic, key): (Topic, KeyHash),
    subject: Subject,
) -> Vec<(NodeRun, Option<TurnFound>)> {
    let mut nodes = cluster.index.nodes_with(topic, key).await;
    nodes.retain(|node| shared.nodes.load().indexed.contains(node));
    let query = &Body::TurnQuery(TurnQuery { subject: Some(subject) });
    let ask_one = |node: NodeRun| async move {
        match cluster.links.ask(&node, query.clone(), QUERY_TIMEOUT).await {
            Ok(reply::Body::TurnFound(found)) => (node, Some(found)),
            _ => (node, None),
        }
    };
    join_all(nodes.into_iter().map(ask_one)).await
}

/// The reply to the query of another node.
pub fn answer(shared: &Shared, query: &TurnQuery, now: Millis) -> TurnFound {
    match &query.subject {
        Some(Subject::User(user)) => {
            let allocations = shared.quota.allocations_of(UserDigest(*user));
            TurnFound { allocations: u32::try_from(allocations).unwrap_or(u32::MAX), age_ms: 0 }
        }
        Some(Subject::Address(address)) => {
            let since = read_address(address).and_then(|address| shared.own_clients.since(address));
            since.map(|since| TurnFound { allocations: 1, age_ms: now.0.saturating_sub(since.0) }).unwrap_or_default()
        }
        None => TurnFound::default(),
    }
}
