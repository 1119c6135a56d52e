//! What a seed chooses before the run begins.
//!
//! Each seed has only some kinds of faults and of requests. A fault excuses a lot, so a run with all of them would
//! check little, and a rare pair of them would seldom meet.

use std::fmt;

use rand::RngExt;
use rand::seq::IndexedRandom;

/// A kind of fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// A node is killed, and comes back with its disk.
    Crash,
    /// A node drains, stops and starts.
    Restart,
    /// A node stands still.
    Pause,
    /// A node runs only in short bursts.
    Starvation,
    /// Some nodes cannot reach the others.
    Partition,
    /// Two nodes cannot reach each other, or only by gossip.
    Cut,
    /// A disk answers late, or not at all. That holds up the store and the small files beside it.
    SlowStore,
    /// The clocks differ, and are set now and then.
    WrongClock,
    /// A node comes back with an empty disk, and perhaps later with its own.
    LostVolume,
    /// A node hands everything over, and is replaced.
    Evacuation,
    /// A node loses its disk, and starts from a backup.
    Restore,
}

/// What clients and operators do besides sending and acknowledging.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Habit {
    Purge,
    Erase,
    Refuse,
    Attach,
    Intrude,
}

pub struct NodePlan {
    pub name: String,
    pub region: usize,
    pub store_bytes: u64,
    /// Whether it keeps its data in memory. Clients then avoid it.
    pub is_in_memory: bool,
}

pub struct Plan {
    pub regions: usize,
    pub nodes: Vec<NodePlan>,
    pub faults: Vec<Fault>,
    /// How many faults can be under way at once.
    pub concurrent_faults: usize,
    pub habits: Vec<Habit>,
    /// The users below this number connect all the time, and the others only at the end.
    pub active_users: usize,
    pub users: usize,
    /// The size of a mailbox, if it is small enough to fill up.
    pub mailbox_bytes: Option<u64>,
    /// The most by which a clock is ahead or behind.
    pub clock_error_ms: i64,
}

impl Plan {
    pub fn choose() -> Self {
        use Fault::*;
        use Habit::*;
        let regions = pick(&[1, 1, 1, 1, 1, 1, 1, 1, 2, 2, 2, 2, 3, 3, 4, 5]);
        let sizes: &[u64] = pick(&[&[1_100_000, 1_100_000, 2_000_000][..], &[1_100_000, 30_000_000], &[30_000_000]]);
        let mut nodes = Vec::new();
        for (region, letter) in ('a'..).take(regions).enumerate() {
            let count = rand::random_range(match regions {
                1 => 2..=4,
                2 | 3 => 1..=3,
                _ => 1..=2,
            });
            nodes.extend((1..=count).map(|number| NodePlan {
                name: format!("{letter}{number}"),
                region,
                store_bytes: pick(sizes),
                is_in_memory: false,
            }));
        }
        let all =
            [Crash, Restart, Pause, Starvation, Partition, Cut, SlowStore, WrongClock, LostVolume, Evacuation, Restore];
        let count = pick(&[1, 1, 2, 2, 2, 3, 3, 4, 6, all.len()]);
        let faults: Vec<_> = all.sample(&mut rand::rng(), count).copied().collect();
        // An evacuation takes any room that it finds.
        if regions == 1 && !faults.contains(&Evacuation) && rand::random_ratio(1, 10) {
            nodes.push(NodePlan { name: "a9".to_owned(), region: 0, store_bytes: 30_000_000, is_in_memory: true });
        }
        let active_users = rand::random_range(3..=6);
        Self {
            regions,
            nodes,
            clock_error_ms: if faults.contains(&WrongClock) { pick(&[50, 500, 3_000]) } else { 0 },
            faults,
            concurrent_faults: pick(&[1, 1, 2, 2, 3]),
            habits: [Purge, Erase, Refuse, Attach, Intrude].into_iter().filter(|_| rand::random_ratio(2, 5)).collect(),
            active_users,
            users: active_users + pick(&[0, 2, 6]),
            mailbox_bytes: rand::rng().random_ratio(1, 3).then(|| pick(&[200_000, 400_000])),
        }
    }

    pub fn has(&self, habit: Habit) -> bool {
        self.habits.contains(&habit)
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for NodePlan { name, store_bytes, is_in_memory, .. } in &self.nodes {
            write!(f, "{name} ({} kB{}), ", store_bytes / 1000, if *is_in_memory { " in memory" } else { "" })?;
        }
        write!(f, "{} users, {:?}, {:?}", self.users, self.faults, self.habits)?;
        self.mailbox_bytes.map_or(Ok(()), |bytes| write!(f, ", mailboxes of {} kB", bytes / 1000))
    }
}

/// One of the choices, of which there must be some.
pub fn pick<T: Copy>(choices: &[T]) -> T {
    choices[rand::random_range(0..choices.len())]
}
