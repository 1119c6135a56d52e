//! The nodes and links of the model. Each end of a link notices in its own time that the link has broken.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use crate::index::state::{Candidates, Io, State};
use crate::proto::frame::Body;
use crate::view::{Member, View};
use waystation_domain::clock::Millis;
use waystation_domain::ids::NodeRun;

pub const NODES: usize = 5;

enum Frame<M> {
    Index(Body),
    Service(M),
}

#[derive(PartialEq)]
enum Phase {
    Down,
    Up,
    /// Frames are taken and lost. The receiver has yet to notice, and then the sender.
    Cut,
    HalfClosed,
}

struct Link<M> {
    phase: Phase,
    frames: VecDeque<Frame<M>>,
    /// The runs that opened and accepted it.
    ends: (NodeRun, NodeRun),
}

/// `W` waits for a look-up, and `M` is a frame of a service.
pub struct Network<W, M> {
    members: Vec<Member>,
    states: Vec<State<W>>,
    links: Vec<Vec<Link<M>>>,
    /// Nodes whose process is paused.
    stalled: [bool; NODES],
    now: Millis,
    pub ended: Vec<(usize, W, Candidates)>,
    pub arrived: Vec<(usize, usize, M)>,
    pub linked: Vec<(usize, usize)>,
    /// Most entries that have waited in one link.
    pub most_queued: usize,
}

pub fn slot(run: &NodeRun) -> usize {
    run.node.as_str().parse().unwrap()
}

fn alone<W>(member: &Member) -> State<W> {
    State::new(Arc::new(View::assemble(member.clone(), []).0), &mut Io { now: Millis(0), send: &mut |_, _| false })
}

impl<W, M> Default for Network<W, M> {
    fn default() -> Self {
        let members: Vec<_> = (0..NODES).map(|node| Member::test(&node.to_string(), 1)).collect();
        let link = |from: &Member, to: &Member| Link {
            phase: Phase::Down,
            frames: VecDeque::new(),
            ends: (from.run.clone(), to.run.clone()),
        };
        Self {
            states: members.iter().map(alone).collect(),
            links: members.iter().map(|from| members.iter().map(|to| link(from, to)).collect()).collect(),
            members,
            stalled: [false; NODES],
            now: Millis(0),
            ended: Vec::new(),
            arrived: Vec::new(),
            linked: Vec::new(),
            most_queued: 0,
        }
    }
}

impl<M> Link<M> {
    fn push(&mut self, frame: Frame<M>) -> bool {
        if self.phase == Phase::Up {
            self.frames.push_back(frame);
        }
        self.phase != Phase::Down
    }

    fn entries(&self) -> usize {
        let of = |frame: &Frame<M>| if let Frame::Index(Body::IndexUpdate(it)) = frame { it.added.len() } else { 0 };
        self.frames.iter().map(of).sum()
    }
}

impl<W, M> Network<W, M> {
    pub fn run(&self, node: usize) -> NodeRun {
        self.members[node].run.clone()
    }

    pub fn view(&self, node: usize) -> Arc<View> {
        self.states[node].view().clone()
    }

    pub fn seen_by(&self, node: usize) -> Vec<NodeRun> {
        self.states[node].view().others().map(|member| member.run.clone()).collect()
    }

    pub fn with<R>(&mut self, node: usize, action: impl FnOnce(&mut State<W>, &mut Io<'_>) -> R) -> R {
        let (state, links, most_queued) = (&mut self.states[node], &mut self.links[node], &mut self.most_queued);
        let mut send = |to: &NodeRun, body| {
            let link = &mut links[slot(to)];
            *most_queued = link.entries().max(*most_queued);
            link.ends.1 == *to && link.push(Frame::Index(body))
        };
        let mut io = Io { now: self.now, send: &mut send };
        let result = action(state, &mut io);
        while state.can_hand_over() {
            state.hand_over(&mut io);
        }
        self.ended.extend(state.finish(&mut io).into_iter().map(|(waiter, found)| (node, waiter, found)));
        result
    }

    pub fn send(&mut self, from: usize, to: usize, message: M) {
        self.links[from][to].push(Frame::Service(message));
    }

    pub fn tick(&mut self, node: usize) {
        self.now = self.now.plus(Duration::from_millis(150));
        self.with(node, State::tick);
    }

    /// Gives a node the present runs of the others that it sees. It closes the links to and from the rest.
    pub fn see(&mut self, node: usize, sees: impl Fn(usize) -> bool) {
        let others = self.members.iter().filter(|other| slot(&other.run) != node && sees(slot(&other.run)));
        let view = Arc::new(View::assemble(self.members[node].clone(), others.cloned()).0);
        for gone in self.seen_by(node).iter().filter(|run| !view.is_live(run)) {
            self.cut(node, slot(gone));
            self.cut(slot(gone), node);
        }
        self.with(node, |state, io| state.follow(view, io));
    }

    pub fn toggle_draining(&mut self, node: usize) {
        self.members[node].info.draining ^= true;
        self.see(node, |_| true);
    }

    /// Kills a node. Its next run joins when others see it.
    pub fn restart(&mut self, node: usize) {
        for other in 0..NODES {
            self.cut(node, other);
            self.cut(other, node);
        }
        self.members[node] = Member::test(&node.to_string(), self.members[node].run.generation.0 + 1);
        self.states[node] = alone(&self.members[node]);
    }

    pub fn cut(&mut self, from: usize, to: usize) {
        let link = &mut self.links[from][to];
        if link.phase == Phase::Up {
            (link.phase, link.frames) = (Phase::Cut, VecDeque::new());
        }
    }

    /// Has a node read no frame until [`Network::resume`].
    pub fn stall(&mut self, node: usize) {
        self.stalled[node] = true;
    }

    pub fn resume(&mut self) {
        for node in 0..NODES {
            if std::mem::take(&mut self.stalled[node]) {
                self.with(node, State::forget_all);
            }
        }
    }

    /// Lets all frames from a node arrive at a run, as a request does that is answered. False if none would be.
    pub fn flush(&mut self, from: usize, to: &NodeRun) -> bool {
        let link = &self.links[from][slot(to)];
        let is_up = link.phase == Phase::Up && link.ends == (self.run(from), to.clone()) && !self.stalled[slot(to)];
        while is_up && self.advance(from, slot(to)) {}
        is_up
    }

    /// Takes the next step of a link: delivers a frame, notices a break, or reconnects. False if there is none.
    pub fn advance(&mut self, from: usize, to: usize) -> bool {
        let ends = (self.run(from), self.run(to));
        let may_connect = from != to && self.states[from].view().is_live(&ends.1);
        let link = &mut self.links[from][to];
        let sender = link.ends.0.clone();
        match link.phase {
            _ if self.stalled[to] => return false,
            Phase::Up => match link.frames.pop_front() {
                Some(Frame::Index(Body::IndexUpdate(it))) => self.with(to, |s, io| s.handle_update(&sender, &it, io)),
                Some(Frame::Index(Body::IndexReply(it))) => self.with(to, |s, io| s.handle_reply(&sender, it, io)),
                Some(Frame::Index(other)) => panic!("not of the index: {other:?}"),
                Some(Frame::Service(message)) => self.arrived.push((from, to, message)),
                None => return false,
            },
            Phase::Cut => {
                link.phase = Phase::HalfClosed;
                self.with(to, |state, io| state.forget(&sender, io));
            }
            Phase::HalfClosed => link.phase = Phase::Down,
            Phase::Down if may_connect => {
                (link.phase, link.ends) = (Phase::Up, ends.clone());
                self.with(from, |state, io| state.link_up(&ends.1, io));
                self.with(to, |state, io| state.link_up(&ends.0, io));
                self.linked.extend([(from, to), (to, from)]);
            }
            Phase::Down => return false,
        }
        true
    }
}
