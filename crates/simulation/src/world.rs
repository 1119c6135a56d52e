//! The state of a run, which its clients, its faults and its checks share.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fmt::Display;
use std::ops::RangeInclusive;
use std::rc::Rc;
use std::time::Duration;

use tokio::sync::watch;
use waystation::crypto::ed25519::SigningKey;

use crate::history::History;
use crate::machine;
use crate::node::Node;
use crate::plan::{Plan, pick};
use crate::trace::{self, About};
use crate::troubles::Troubles;

/// When the faults and the users' activity end.
pub const END_OF_FAULTS: Duration = Duration::from_secs(100);

pub struct User {
    pub key: SigningKey,
    pub id: String,
    pub home: usize,
    /// The node that the user tries next, if it is not left to chance.
    pub next_node: Cell<Option<usize>>,
    /// The connection on which the user reads now.
    pub session: RefCell<Option<Session>>,
}

pub struct Session {
    pub node: usize,
    pub opened: Duration,
    /// When each message has arrived on it.
    pub delivered: BTreeMap<usize, Duration>,
}

/// A step that only the loop around turmoil can take.
pub enum Power {
    Off(usize),
    On(usize),
}

/// A promise that the relay has broken.
pub struct Failure {
    pub text: String,
    /// The lines of the trace that explain it, besides the faults.
    pub about: Vec<About>,
}

pub struct World {
    pub plan: Plan,
    pub nodes: Vec<Rc<Node>>,
    /// The last one is a stranger, to whom nobody writes.
    pub users: Vec<User>,
    pub history: RefCell<History>,
    pub troubles: RefCell<Troubles>,
    /// The node at which a fault has last begun or ended.
    pub changed: watch::Sender<usize>,
    pub power: RefCell<Vec<Power>>,
    /// For each node, when its store was last more than two fifths full.
    pub last_filled: Vec<Cell<Duration>>,
    pub failure: RefCell<Option<Failure>>,
}

impl World {
    pub fn new(plan: Plan) -> anyhow::Result<Self> {
        let machines = machine::install(&plan);
        let nodes = (0..machines.len()).map(|number| Node::new(&plan, machines, number).map(Rc::new));
        let user = |_| {
            let key = SigningKey::from_seed(&rand::random())?;
            let (id, home) = (hex::encode(key.public_key().0), rand::random_range(0..plan.regions));
            anyhow::Ok(User { key, id, home, next_node: Cell::default(), session: RefCell::default() })
        };
        // Each of two clocks may be set from one end of its range to the other, and the lines take time too.
        let purge_error = Duration::from_millis(4 * plan.clock_error_ms.unsigned_abs() + 500);
        Ok(Self {
            nodes: nodes.collect::<Result<_, _>>()?,
            users: (0..=plan.users).map(user).collect::<Result<_, _>>()?,
            history: History { purge_error, ..History::default() }.into(),
            troubles: RefCell::default(),
            changed: watch::Sender::default(),
            power: RefCell::default(),
            last_filled: vec![Cell::default(); machines.len()],
            failure: RefCell::default(),
            plan,
        })
    }

    pub fn name(&self, node: usize) -> &'static str {
        self.nodes[node].name()
    }

    pub fn neighbours(&self, node: usize) -> impl Iterator<Item = &Rc<Node>> {
        self.nodes.iter().filter(move |other| other.region == self.nodes[node].region && other.number != node)
    }

    /// Returns a node shortly after a fault has begun or ended there. Most of the relay's mistakes need a request at
    /// such a moment, which chance alone would seldom hit.
    pub async fn next_change(&self) -> usize {
        let mut changes = self.changed.subscribe();
        // The sender lives as long as the run.
        drop(changes.changed().await);
        let node = *changes.borrow();
        linger(0..=pick(&[50, 1_200, 4_000])).await;
        node
    }

    /// Ends the run after this step, unless it has failed already.
    pub fn fail(&self, about: impl Into<Vec<About>>, text: impl Display) {
        if self.failure.borrow().is_none() {
            trace::note(About::Cluster, format_args!("FAILURE: {text}"));
            self.failure.replace(Some(Failure { text: text.to_string(), about: about.into() }));
        }
    }

    /// Does the same for a promise about one message.
    pub fn fail_message(&self, number: usize, text: impl Display) {
        let recipient = self.history.borrow().messages[number].to;
        self.fail([About::Message(number), About::User(recipient)], format_args!("{text} (m{number})"));
    }
}

pub fn has_faults() -> bool {
    trace::now() < END_OF_FAULTS
}

pub fn random_time(millis: RangeInclusive<u64>) -> Duration {
    Duration::from_millis(rand::random_range(millis))
}

/// Waits for a random time, but not beyond the end of the faults.
pub async fn linger(millis: RangeInclusive<u64>) {
    tokio::time::sleep(random_time(millis).min(END_OF_FAULTS.saturating_sub(trace::now()))).await;
}

/// Waits until a condition holds, and returns whether it did within the limit.
pub async fn within(limit: Duration, mut holds: impl FnMut() -> bool) -> bool {
    let deadline = trace::now() + limit;
    while !holds() {
        if trace::now() > deadline {
            return false;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    true
}
