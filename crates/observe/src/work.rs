//! Tracks whether the node's work for clients succeeds, so that it notices failures which no specific health check
//! covers.
//!
//! For each kind of [`Work`], the services report when they have served a client, and when they have failed for a
//! reason that is not the client's fault. Work that keeps failing raises the problem `service_failing`. If it fails
//! without any success in between, the node also counts as *unfit*, and stops being ready if another node can take its
//! clients. Reporting a success costs one atomic read while nothing fails.

use std::fmt::Display;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::problems::{Kind, Problems};
use waystation_config::{Service, ServiceSet};

/// Work counts as failing once it has failed this many times, over at least [`MIN_DURATION`].
const MIN_FAILURES: u32 = 3;

/// How long failures must continue before they are reported, and how long work must then succeed to clear them.
const MIN_DURATION: Duration = Duration::from_secs(5);

/// How long after the last failure it is still reported, if no success has followed. A node that is not ready gets no
/// clients and so cannot succeed, so it has to become ready again by itself.
const REPORT_FOR: Duration = Duration::from_secs(20);

/// How long a failure still adds up with the next one, if no success comes in between. This is long so that a node with
/// few clients also notices that it serves none of them.
const REMEMBER_FOR: Duration = Duration::from_secs(600);

/// The problems that explain a failure of any work that needs this node's store.
const STORE_PROBLEMS: &[Kind] = &[Kind::DiskFailing, Kind::DatabaseAway];

/// The problem that explains why a node cannot tell which key owns a name.
const BINDING_PROBLEMS: &[Kind] = &[Kind::BindingsUnknown];

/// The problems that explain why vaults are unreachable.
const LINK_PROBLEMS: &[Kind] = &[Kind::LinkDown, Kind::FederationDown];

/// The problems that explain why a node refuses new blobs.
const SPACE_PROBLEMS: &[Kind] = &[Kind::DiskFull, Kind::StorageFull];

/// Which node is to blame when a kind of work fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    /// This node or its store is to blame, so another node could serve the client.
    Own,
    /// Another node may be to blame, so sending clients elsewhere would not help.
    Unknown,
}

macro_rules! kinds_of_work {
    ($($work:ident = $name:literal, $failure:literal, $fault:ident, [$($causes:expr),*];)+) => {
        /// A kind of work that a node does for clients.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Work {
            $(#[doc = concat!("When it fails, ", $failure, ".")] $work,)+
        }

        impl Work {
            /// All kinds.
            pub const ALL: &[Self] = &[$(Self::$work,)+];

            /// The name of the work, which is the subject of its `service_failing` problem. It must never change.
            #[must_use]
            pub fn name(self) -> &'static str {
                [$($name,)+][self as usize]
            }

            fn failure(self) -> &'static str {
                [$($failure,)+][self as usize]
            }

            fn fault(self) -> Fault {
                [$(Fault::$fault,)+][self as usize]
            }

            /// The problems that explain a failure of this work more precisely than `service_failing` does.
            fn known_causes(self) -> &'static [&'static [Kind]] {
                match self {
                    $(Self::$work => &[$($causes),*],)+
                }
            }
        }
    };
}

kinds_of_work! {
    Connections = "connections", "connections of clients are not accepted", Own, [];
    Proofs = "proofs", "clients cannot prove their keys", Own, [STORE_PROBLEMS, BINDING_PROBLEMS];
    Owners = "owners", "the node cannot tell who owns a name", Own, [STORE_PROBLEMS, BINDING_PROBLEMS];
    Requests = "requests", "requests do not reach their vaults", Unknown, [LINK_PROBLEMS];
    Pairing = "pairing", "pairing requests fail", Own, [STORE_PROBLEMS];
    Blobs = "blobs", "blobs are not stored", Own, [STORE_PROBLEMS, SPACE_PROBLEMS];
    Deliveries = "deliveries", "blobs cannot be read for their recipients", Own, [STORE_PROBLEMS];
    Acknowledgments = "acknowledgments", "acknowledgments are not stored", Own, [STORE_PROBLEMS];
    Records = "records", "purges, recovery proofs, subscriptions or lists of devices are not stored", Own,
        [STORE_PROBLEMS, &[Kind::DiskFull]];
    Reservations = "reservations", "libp2p peers get no reservations", Own, [];
    Registrations = "registrations", "registrations or profiles of libp2p peers are not stored", Own,
        [&[Kind::DiskFailing]];
    Allocations = "allocations", "TURN clients get no allocations", Own, [&[Kind::TurnUnavailable]];
}

/// The recent outcomes of each kind of work at one node.
#[derive(Debug, Default)]
pub struct Outcomes {
    tallies: [Tally; Work::ALL.len()],
    has_one_service: AtomicBool,
}

#[derive(Debug, Default)]
struct Tally {
    /// Whether the last outcome was a failure.
    has_failed: AtomicBool,
    failures: Mutex<Option<Failures>>,
}

/// The recent failures of one kind of work.
#[derive(Debug)]
struct Failures {
    all: Series,
    /// The failures since the last success.
    in_a_row: Series,
    last: Instant,
    last_error: String,
    /// Whether one of the work's known causes was listed as a problem at the last assessment.
    is_explained: bool,
}

/// A run of failures: the time of the first one, and their number.
#[derive(Debug, Clone, Copy)]
struct Series {
    first: Instant,
    count: u32,
}

impl Series {
    fn has_lasted(self, last: Instant) -> bool {
        self.count >= MIN_FAILURES && last.saturating_duration_since(self.first) >= MIN_DURATION
    }
}

impl Failures {
    /// Whether these failures are old enough to be forgotten. `has_failed` says that no success has followed them.
    fn are_over(&self, has_failed: bool, now: Instant) -> bool {
        now.saturating_duration_since(self.last) >= if has_failed { REMEMBER_FOR } else { MIN_DURATION }
    }
}

impl Outcomes {
    /// Reports that a client was served.
    pub fn served(&self, work: Work) {
        let has_failed = &self.tallies[work as usize].has_failed;
        if has_failed.load(Ordering::Relaxed) {
            has_failed.store(false, Ordering::Relaxed);
        }
    }

    /// Reports that a client was not served, for a reason that is not the client's fault.
    pub fn failed(&self, work: Work, error: impl Display) {
        self.failed_at(work, error, Instant::now());
    }

    /// Sets the services that the node offers.
    pub fn set_services(&self, services: ServiceSet) {
        let offered = Service::ALL.into_iter().filter(|service| services.has(*service)).count();
        self.has_one_service.store(offered == 1, Ordering::Relaxed);
    }

    /// Reports that a client was not served because its service has reached a limit. Clients can cause that themselves,
    /// so it counts as a failure only if the node offers no other service for which it should stay ready.
    pub fn limited(&self, work: Work, error: impl Display) {
        if self.has_one_service.load(Ordering::Relaxed) {
            self.failed(work, error);
        }
    }

    /// Reports a success or a failure.
    pub fn record<T>(&self, work: Work, outcome: &Result<T, impl Display>) {
        match outcome {
            Ok(_) => self.served(work),
            Err(error) => self.failed(work, error),
        }
    }

    /// Raises or clears `service_failing` for each kind of work. It is not raised if another problem already explains
    /// the failures. Returns whether the node is unfit: by its own fault, it fails every client of some kind of work.
    pub fn assess(&self, problems: &Problems, now: Instant) -> bool {
        let mut is_unfit = false;
        for (work, tally) in Work::ALL.iter().zip(&self.tallies) {
            let is_explained = work.known_causes().iter().copied().flatten().any(|kind| problems.has(*kind));
            let mut failures = tally.failures.lock();
            let has_failed = tally.has_failed.load(Ordering::Relaxed);
            // Forget failures once the problem that explained them has cleared, even if no client has succeeded yet.
            failures.take_if(|failures| failures.are_over(has_failed, now) || (failures.is_explained && !is_explained));
            let mut detail = None;
            if let Some(failures) = failures.as_mut().filter(|it| now.saturating_duration_since(it.last) < REPORT_FOR) {
                failures.is_explained = is_explained;
                is_unfit |= work.fault() == Fault::Own && has_failed && failures.in_a_row.has_lasted(failures.last);
                if !is_explained && failures.all.has_lasted(failures.last) {
                    detail = Some(format!("{}; the last error was: {}", work.failure(), failures.last_error));
                }
            }
            problems.set(Kind::ServiceFailing, work.name(), detail);
        }
        is_unfit
    }

    fn failed_at(&self, work: Work, error: impl Display, now: Instant) {
        let tally = &self.tallies[work as usize];
        let last_error = error.to_string();
        let mut failures = tally.failures.lock();
        let has_failed = tally.has_failed.swap(true, Ordering::Relaxed);
        let before = failures.take().filter(|failures| !failures.are_over(has_failed, now));
        let extend = |series: Option<Series>| match series {
            Some(Series { first, count }) => Series { first, count: count.saturating_add(1) },
            None => Series { first: now, count: 1 },
        };
        *failures = Some(Failures {
            all: extend(before.as_ref().map(|before| before.all)),
            in_a_row: extend(before.as_ref().filter(|_| has_failed).map(|before| before.in_a_row)),
            last: now,
            last_error,
            is_explained: before.is_some_and(|before| before.is_explained),
        });
    }
}

#[cfg(test)]
mod tests;
