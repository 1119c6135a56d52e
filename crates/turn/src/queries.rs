//! Asks the nodes that the cluster's index names about users and clients, and answers their queries.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use waystation_cluster::index::Topic;
use waystation_cluster::links::Links;
use waystation_cluster::proto::turn_query::Subject;
use waystation_cluster::proto::{TurnFound, TurnQuery, frame::Body, reply};
use waystation_cluster::{Cluster, FrameHandler};
use waystation_domain::clock::Millis;
use waystation_domain::ids::NodeRun;
use waystation_platform::time;

use super::look_ups::{Answer, Location, Question};
use super::own_clients::{address_key, read_address, write_address};
use super::quota::UserDigest;
use super::shared::Shared;
use super::worker::{Workers, now};

/// Most questions of all workers that are queued, and as many that are being asked.
pub const MAX_QUESTIONS: usize = 8_192;

/// Time-out of a query. Clients over UDP repeat their requests after as long.
const QUERY_TIMEOUT: Duration = Duration::from_millis(500);

/// A node that was asked, and its reply unless it was silent.
type Reply = (NodeRun, Option<TurnFound>);

/// Replies to the queries of other nodes.
pub struct Responder {
    pub shared: Arc<Shared>,
    pub links: Links,
}

impl FrameHandler for Responder {
    fn frame(&self, from: &NodeRun, ask: u64, body: Body) {
        if let Body::TurnQuery(query) = body {
            self.links.reply(from, ask, reply::Body::TurnFound(answer(&self.shared, &query, time::monotonic())));
        }
    }

    /// Nothing is sent again: a query that was lost times out, and the client repeats its request.
    fn link_up(&self, _: &NodeRun) {}
}

/// Finds the answers to the questions of the workers, and gives them to these.
pub async fn run(questions: mpsc::Receiver<Question>, shared: &Shared, workers: Weak<Workers>, cluster: Cluster) {
    let workers = &workers;
    let cluster = &cluster;
    let handle = |question: Question| async move {
        // The node is listed before it counts, and until the allocation has a listing of its own. So the owner gets
        // both in one batch.
        let _listing = question.user.map(|user| cluster.index.list(Topic::TurnUsers, user.key()));
        let replies = ask(shared, cluster, question).await;
        let answer = combine(question, replies, time::monotonic());
        if let Some(workers) = workers.upgrade() {
            workers.run(&workers.all[question.worker], |server, io| server.resume(question, answer, now(), io));
        }
    };
    ReceiverStream::new(questions).for_each_concurrent(MAX_QUESTIONS, handle).await;
}

/// Asks the nodes that the index names for the user or the client of a question.
async fn ask(shared: &Shared, cluster: &Cluster, question: Question) -> Vec<Reply> {
    let (topic, key) = match question.user {
        Some(user) => (Topic::TurnUsers, user.key()),
        None => (Topic::TurnClients, address_key(question.client.address)),
    };
    let mut nodes = cluster.index.nodes_with(topic, key).await;
    nodes.retain(|node| shared.nodes.load().turn_nodes.contains(node));
    let query = &Body::TurnQuery(query(question));
    let ask_one = |node: NodeRun| async move {
        match cluster.links.ask(&node, query.clone(), QUERY_TIMEOUT).await {
            Ok(reply::Body::TurnFound(found)) => (node, Some(found)),
            _ => (node, None),
        }
    };
    join_all(nodes.into_iter().map(ask_one)).await
}

/// A question as other nodes get it.
pub fn query(question: Question) -> TurnQuery {
    let subject = match question.user {
        Some(user) => Subject::User(user.0),
        None => Subject::Address(write_address(question.client.address)),
    };
    TurnQuery { subject: Some(subject) }
}

/// Combines the replies of all nodes that were asked. The allocations of a silent node do not count, like those of a
/// dead one.
pub fn combine(question: Question, replies: Vec<Reply>, now: Millis) -> Answer {
    let is_complete = replies.iter().all(|(_, found)| found.is_some());
    let holders = replies.into_iter().filter_map(|(node, found)| Some((node, found.filter(|f| f.allocations > 0)?)));
    if let Some(user) = question.user {
        let counts = holders.map(|(_, found)| found.allocations as usize);
        return Answer::Allocations(user, counts.fold(0, usize::saturating_add));
    }
    Answer::Location(match holders.min_by_key(|(_, found)| found.age_ms) {
        Some((node, found)) => Location::At(node, Millis(now.0.saturating_sub(found.age_ms))),
        None if is_complete => Location::Nowhere,
        None => Location::Unknown,
    })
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
