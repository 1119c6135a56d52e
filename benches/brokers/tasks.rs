//! Runs the clients of a round, each in a task of its own.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::sleep_until;

use super::client::{Client, Pair, Protocol, Requester, Socket};
use super::{Pace, Work};

/// The moment at which clients stop sending.
#[derive(Clone, Copy)]
pub enum Until {
    Elapsed(Duration),
    EachHasSent(usize),
}

impl Until {
    fn is_reached(self, elapsed: Duration, sent: usize) -> bool {
        match self {
            Self::Elapsed(length) => elapsed >= length,
            Self::EachHasSent(count) => sent >= count,
        }
    }
}

/// A semaphore that gains a permit for each blob that the recipient acknowledges. JetStream does not report
/// acknowledgments to the sender, so the senders of all sides wait on this semaphore instead.
type Acknowledged = Option<Arc<Semaphore>>;

/// The clients of a round. They stay connected until this is dropped, so that closing is not measured.
#[derive(Default)]
pub struct Clients {
    drivers: Vec<Driver>,
    responders: JoinSet<anyhow::Result<Infallible>>,
}

impl Clients {
    pub fn new(pairs: Vec<Pair>, work: Work) -> Self {
        let mut clients = Self::default();
        for Pair { requester: (socket, protocol), responder } in pairs {
            let acknowledged = (work == Work::Deliveries).then(|| Arc::new(Semaphore::new(0)));
            if let Some(responder) = responder {
                clients.responders.spawn(respond(responder, acknowledged.clone()));
            }
            let (pending, latencies) = Default::default();
            clients.drivers.push(Driver { socket, protocol, acknowledged, next_number: 0, pending, latencies });
        }
        clients
    }

    /// Sends requests, and waits for the last answers. Returns the latencies of all operations.
    pub async fn run(&mut self, pace: Pace, until: Until) -> anyhow::Result<Vec<Duration>> {
        let (begun, count, mut tasks) = (Instant::now(), self.drivers.len() as u32, JoinSet::new());
        for (index, driver) in (0..).zip(self.drivers.drain(..)) {
            match pace {
                Pace::InFlight(in_flight) => tasks.spawn(driver.keep_in_flight(in_flight, begun, until)),
                Pace::Every(interval) => {
                    tasks.spawn(driver.send_every(interval, interval * index / count, begun, until))
                }
            };
        }
        let mut latencies = Vec::new();
        loop {
            let finished = tokio::select! {
                finished = tasks.join_next() => finished,
                Some(failed) = self.responders.join_next() => match failed?? {},
            };
            let Some(finished) = finished else { return Ok(latencies) };
            let mut driver = finished??;
            latencies.append(&mut driver.latencies);
            self.drivers.push(driver);
        }
    }
}

/// Sends the requests of one client, and measures their latencies. All servers answer requests in order.
struct Driver {
    socket: Socket,
    protocol: Box<dyn Requester>,
    acknowledged: Acknowledged,
    next_number: usize,
    /// The send times of the requests that are still unanswered.
    pending: VecDeque<Instant>,
    latencies: Vec<Duration>,
}

impl Driver {
    async fn keep_in_flight(mut self, in_flight: usize, begun: Instant, until: Until) -> anyhow::Result<Self> {
        loop {
            let sent = self.latencies.len() + self.pending.len();
            if self.pending.len() < in_flight && !until.is_reached(begun.elapsed(), sent) {
                self.send().await?;
            } else if self.pending.is_empty() {
                return Ok(self);
            } else {
                self.receive().await?;
            }
        }
    }

    /// Sends one request every `interval`, starting `due` after `begun`. Fails if an answer is too late for that
    /// schedule, because a slow server would otherwise get a lighter load.
    async fn send_every(
        mut self,
        interval: Duration,
        mut due: Duration,
        begun: Instant,
        until: Until,
    ) -> anyhow::Result<Self> {
        while !until.is_reached(due, self.latencies.len()) {
            sleep_until((begun + due).into()).await;
            self.send().await?;
            self.receive().await?;
            due += interval;
            ensure!(begun.elapsed() < due, "an answer came after the next request was due");
        }
        Ok(self)
    }

    async fn send(&mut self) -> anyhow::Result<()> {
        self.protocol.request(self.next_number, &mut self.socket.outbox);
        self.next_number += 1;
        self.pending.push_back(Instant::now());
        self.socket.flush().await
    }

    /// Waits for at least one answer.
    async fn receive(&mut self) -> anyhow::Result<()> {
        for _ in 0..self.socket.exchange(|message, outbox| self.protocol.read(message, outbox)).await? {
            if let Some(acknowledged) = &self.acknowledged {
                acknowledged.acquire().await?.forget();
            }
            self.latencies.push(self.pending.pop_front().context("an answer came twice")?.elapsed());
        }
        Ok(())
    }
}

/// Answers requests, or acknowledges blobs, until the connection fails.
async fn respond(
    (mut socket, mut protocol): Client<dyn Protocol>,
    acknowledged: Acknowledged,
) -> anyhow::Result<Infallible> {
    loop {
        let count = socket.exchange(|message, outbox| protocol.read(message, outbox)).await?;
        if let Some(acknowledged) = &acknowledged {
            acknowledged.add_permits(count);
        }
    }
}
