//! Simulates the links, frames and questions between the nodes of a [`Cluster`].

use std::collections::BTreeSet;
use std::time::Duration;

use tokio_tungstenite::tungstenite::Utf8Bytes;

use crate::frames;
use crate::state::tests::support::{VAULT, handle_frame, remote};
use crate::state::{AnswerVerdict, HandoverReply, Rank};
use waystation_cluster::proto::frame::Body;
use waystation_domain::clock::{Epoch, Millis};
use waystation_domain::ids::RequestId;
use waystation_wire::dcp::envelope::RecordId;

use super::{Cluster, REMOTE_OFFSET};

/// An item in transit on a link.
#[derive(Debug, Clone)]
pub enum Item {
    Frame(Box<Body>),
    Ask(u64, Question),
    Reply(u64, Reply),
}

/// A question to other nodes.
#[derive(Debug, Clone)]
pub enum Question {
    /// A request for handover, for the socket of that epoch, from a node whose best session has that rank.
    Handover(Epoch, Rank),
    Find(RequestId, RecordId),
    Forward(RequestId, Utf8Bytes),
}

#[derive(Debug, Clone, Copy)]
pub enum Reply {
    Outranked(Rank),
    Done(bool),
    /// The answer is stored, but another node may have delivered the request.
    Stray,
}

/// A question to which not all nodes have replied.
pub struct Ask {
    pub requester: usize,
    question: Question,
    waiting: BTreeSet<usize>,
    until: Millis,
    highest: Option<(Rank, usize)>,
    taken: bool,
    /// Whether only one node was asked at first.
    one: bool,
}

impl Cluster {
    pub(super) fn send(&mut self, from: usize, to: usize, body: Body) -> Result<(), Box<Body>> {
        if !self.hosts.get(&from).is_some_and(|host| host.view.contains(&to)) {
            return Err(Box::new(body));
        }
        self.put(from, to, Item::Frame(Box::new(body)));
        Ok(())
    }

    fn put(&mut self, from: usize, to: usize, item: Item) {
        if self.hosts.contains_key(&to) {
            self.links.entry((from, to)).or_default().push_back(item);
        }
    }

    /// Handles the next item on a link.
    pub(super) fn arrive(&mut self, from: usize, to: usize) {
        let Some(item) = self.links.get_mut(&(from, to)).and_then(|queue| queue.pop_front()) else { return };
        match item {
            Item::Frame(body) if from >= REMOTE_OFFSET || to >= REMOTE_OFFSET => {
                self.arrive_from_federation(from, to, *body)
            }
            Item::Frame(body) => drop(self.call(to, handle_frame(&remote(from), *body))),
            Item::Ask(number, question) => {
                let reply = self.reply_to(from, to, question);
                self.put(to, from, Item::Reply(number, reply));
            }
            Item::Reply(number, reply) => {
                let Some(ask) = self.asks.get_mut(&number) else { return };
                ask.waiting.remove(&from);
                match reply {
                    Reply::Outranked(rank) => ask.highest = ask.highest.max(Some((rank, from))),
                    Reply::Done(taken) => ask.taken |= taken,
                    Reply::Stray => {}
                }
                if ask.waiting.is_empty() {
                    self.finish(number);
                }
            }
        }
    }

    fn reply_to(&mut self, from: usize, to: usize, question: Question) -> Reply {
        match question {
            Question::Handover(_, (liveness, epoch)) => {
                let reply =
                    self.call(to, |state, context| state.handle_registered_at(&remote(from), liveness, epoch, context));
                match reply {
                    Some(HandoverReply::Outranked(rank)) => Reply::Outranked(rank),
                    Some(HandoverReply::Sent(_)) | None => Reply::Done(true),
                }
            }
            Question::Find(request, id) => {
                let kept = self.hosts.get(&to).and_then(|host| host.node.state.kept_answer(&request, id).cloned());
                if let Some(answer) = kept {
                    let _ = self.send(to, from, frames::answer(&VAULT.into(), &request, id, &answer));
                }
                Reply::Done(true)
            }
            Question::Forward(request, answer) => {
                let text = answer.to_string();
                let verdict = self.call(to, |state, context| state.handle_vault_answer(&request, answer, context));
                if matches!(verdict, Some(AnswerVerdict::Stored | AnswerVerdict::Stray)) {
                    self.vaults.note_stored(to, &text);
                }
                if verdict == Some(AnswerVerdict::Stray) {
                    return Reply::Stray;
                }
                Reply::Done(verdict == Some(AnswerVerdict::Stored))
            }
        }
    }

    /// Sends a question to `one` node, or to all.
    pub(super) fn ask(&mut self, requester: usize, question: Question, one: Option<usize>) {
        let Some(host) = self.hosts.get(&requester) else { return };
        let others = host.view.iter().copied().filter(|other| *other != requester);
        let waiting: BTreeSet<_> = others.filter(|other| one.is_none_or(|one| one == *other)).collect();
        let timeout = if let Question::Find(..) = question { 500 } else { 1_000 };
        let (number, until) = (self.next_ask, self.now.plus(Duration::from_millis(timeout)));
        self.next_ask += 1;
        for other in &waiting {
            self.put(requester, *other, Item::Ask(number, question.clone()));
        }
        let nobody = waiting.is_empty();
        let ask = Ask { requester, question, waiting, until, highest: None, taken: false, one: one.is_some() };
        self.asks.insert(number, ask);
        if nobody {
            self.finish(number);
        }
    }

    /// Drops the question for handover of a socket that has closed.
    pub(super) fn drop_handover(&mut self, requester: usize, of: Epoch) {
        let dropped = |ask: &Ask| {
            ask.requester == requester && matches!(ask.question, Question::Handover(epoch, _) if epoch == of)
        };
        self.asks.retain(|_, ask| !dropped(ask));
    }

    pub(super) fn find(&mut self, requester: usize, request: RequestId, id: RecordId) {
        self.ask(requester, Question::Find(request, id), None);
    }

    /// Ends the questions that have timed out.
    pub(super) fn end_asks(&mut self) {
        let now = self.now;
        let over: Vec<u64> = self.asks.iter().filter(|(_, ask)| ask.until <= now).map(|(number, _)| *number).collect();
        for number in over {
            self.finish(number);
        }
    }

    /// Stops waiting for the replies of a dead node.
    pub(super) fn forget_asked(&mut self, requester: usize, dead: usize) {
        let mut over = Vec::new();
        for (number, ask) in self.asks.iter_mut().filter(|(_, ask)| ask.requester == requester) {
            if ask.waiting.remove(&dead) && ask.waiting.is_empty() {
                over.push(*number);
            }
        }
        for number in over {
            self.finish(number);
        }
    }

    /// Drops the answers that a dying node was forwarding. The vault sends them again, because it was not told that
    /// they are stored.
    pub(super) fn lose_answers(&mut self, dying: usize) {
        for ask in self.asks.values().filter(|ask| ask.requester == dying && !ask.taken) {
            if let Question::Forward(_, answer) = &ask.question {
                self.vaults.repeat_answer(self.federation.cluster_of(dying), answer.as_str());
            }
        }
    }

    fn finish(&mut self, number: u64) {
        let Some(ask) = self.asks.remove(&number) else { return };
        match ask.question {
            Question::Handover(..) => {
                self.call(ask.requester, |state, context| {
                    match ask.highest {
                        Some((rank, node)) => state.handle_higher_rank(&remote(node), rank, context),
                        None if !ask.waiting.is_empty() => state.find_higher_rank(context),
                        None => {}
                    }
                    state.handle_handover_done(context);
                });
            }
            Question::Find(request, id) => {
                self.call(ask.requester, |state, context| state.handle_answer_not_found(&request, id, context));
            }
            Question::Forward(..) if ask.taken => {}
            // Nodes that did not reply are asked again, because the link may have lost the question.
            Question::Forward(..) if ask.one || !ask.waiting.is_empty() => self.ask(ask.requester, ask.question, None),
            Question::Forward(request, _) => {
                self.log.push(format!("{} nobody takes the answer to {request}", self.clock()));
            }
        }
    }

    /// Breaks a link. Frames in transit are lost; frames sent from now on wait for [`Cluster::repair_links`].
    pub fn break_link(&mut self, from: usize, to: usize) {
        let is_same_cluster = self.federation.cluster_of(from) == self.federation.cluster_of(to);
        if self.hosts.contains_key(&from) && self.hosts.contains_key(&to) && from != to && is_same_cluster {
            let lost = self.links.remove(&(from, to)).unwrap_or_default();
            self.down.insert((from, to));
            self.links_held = false;
            self.agents.stable_since = None;
            self.log.push(format!("{} link {from} to {to} breaks, {} frames lost", self.clock(), lost.len()));
        }
    }

    /// Repairs all broken links; both ends notice.
    pub fn repair_links(&mut self) {
        self.link_clusters();
        for (from, to) in std::mem::take(&mut self.down) {
            self.log.push(format!("{} link {from} to {to} is up", self.clock()));
            for (at, other) in [(from, to), (to, from)] {
                if self.hosts.contains_key(&other) {
                    self.call(at, |state, context| state.handle_link_up(&remote(other), context));
                }
            }
        }
    }
}

/// Formats a frame in a few words.
pub fn describe(body: &Body) -> String {
    match body {
        Body::Deliver(d) if d.guard => format!("guard {}", d.request_id),
        Body::Deliver(d) if !d.answer.is_empty() => format!("keep the answer to {}", d.request_id),
        Body::Deliver(d) => format!("deliver {} for {}", d.request_id, d.origin_node),
        Body::Accepted(a) => format!("accepted {}", a.request_id),
        Body::Answer(a) => format!("answer to {}", a.request_id),
        Body::Refused(r) => format!("{:?} {}", r.reason(), r.request_id),
        other => format!("{other:?}"),
    }
}
