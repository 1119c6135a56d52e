//! Looks up the names that the operator has configured, and remembers their addresses, so that a name server that fails
//! does not cut this process off from servers that it knows (RFC 8767).
//!
//! No error is taken to mean that a name is gone. glibc reports the error of the last source in `nsswitch.conf`, so with
//! Red Hat's `files dns myhostname`, a name server that is down reads like one that denies the name.

use std::collections::HashMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::LazyLock;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use super::resolver::literal;

/// How long the name server may take before the last addresses of a name are used (RFC 8767, section 5).
const PATIENCE: Duration = Duration::from_millis(1800);

/// How long look-ups may fail in a row before the last addresses are forgotten. RFC 8767 suggests one to three days.
const MAX_STALE: Duration = Duration::from_hours(24);

/// Most of the time between two failed look-ups that counts towards [`MAX_STALE`]. A name is looked up only for a new
/// connection, so two short outages may be weeks apart with no look-up between them.
const MAX_GAP: Duration = Duration::from_hours(1);

/// Most names that are remembered. A configuration has far fewer.
const MAX_NAMES: usize = 1024;

static NAMES: LazyLock<Names> = LazyLock::new(Names::default);

/// The addresses of `host:port`. They are the last known ones while the look-up fails or gets no answer.
///
/// # Errors
/// If the look-up fails, and has either never succeeded or kept failing for a day.
pub async fn look_up(authority: &str) -> io::Result<Vec<SocketAddr>> {
    let (host, port) = split(authority).ok_or_else(|| io::Error::new(io::ErrorKind::InvalidInput, "no host:port"))?;
    match literal(host) {
        Some(ip) => Ok(vec![SocketAddr::new(ip, port)]),
        None => Ok(with_port(NAMES.look_up(host, ask_system).await?, port)),
    }
}

/// The addresses that [`look_up`] has last found for a name, also if its caller had given up by then.
#[must_use]
pub fn last_known(authority: &str) -> Vec<SocketAddr> {
    split(authority).map(|(host, port)| with_port(NAMES.last_known(host), port)).unwrap_or_default()
}

/// Asks the system's resolver, which blocks for 10 seconds or more if the name server is silent.
pub(super) fn ask_system(host: &str) -> io::Result<Vec<SocketAddr>> {
    Ok((host, 0).to_socket_addrs()?.collect())
}

fn split(authority: &str) -> Option<(&str, u16)> {
    let (host, port) = authority.rsplit_once(':')?;
    Some((host.trim_matches(['[', ']']), port.parse().ok()?))
}

pub(super) fn with_port(mut addresses: Vec<SocketAddr>, port: u16) -> Vec<SocketAddr> {
    addresses.iter_mut().for_each(|address| address.set_port(port));
    addresses
}

#[derive(Default)]
struct Names(Mutex<HashMap<String, Name>>);

/// The latest look-up of a name.
#[derive(Clone)]
struct Name {
    asked: Instant,
    answer: watch::Receiver<Option<io::Result<Vec<SocketAddr>>>>,
    /// The addresses that were known when it began.
    before: Vec<SocketAddr>,
    /// How long the look-ups before it had been failing.
    failing_for: Duration,
}

impl Name {
    fn is_pending(&self) -> bool {
        self.answer.has_changed().is_ok() && self.answer.borrow().is_none()
    }

    fn addresses(&self) -> Vec<SocketAddr> {
        match &*self.answer.borrow() {
            Some(Ok(found)) => found.clone(),
            _ if self.failing_for >= MAX_STALE => Vec::new(),
            _ => self.before.clone(),
        }
    }

    /// How long look-ups have been failing by now, given that this one is over.
    fn failing_until_now(&self) -> Duration {
        match &*self.answer.borrow() {
            Some(Ok(_)) => Duration::ZERO,
            _ => self.failing_for + self.asked.elapsed().min(MAX_GAP),
        }
    }
}

impl Names {
    async fn look_up(
        &self,
        host: &str,
        ask: impl FnOnce(&str) -> io::Result<Vec<SocketAddr>> + Send + 'static,
    ) -> io::Result<Vec<SocketAddr>> {
        let mut name = self.begin(host, ask);
        let deadline = name.asked + PATIENCE;
        let is_new = name.before.is_empty();
        let answered = async { drop(name.answer.wait_for(Option::is_some).await) };
        if is_new {
            answered.await;
        } else {
            // The look-up goes on, and its answer serves the next caller.
            timeout_at(deadline, answered).await.unwrap_or_default();
        }
        let addresses = name.addresses();
        match &*name.answer.borrow() {
            _ if !addresses.is_empty() => Ok(addresses),
            Some(Err(error)) => Err(io::Error::new(error.kind(), error.to_string())),
            _ => Err(io::Error::new(io::ErrorKind::NotFound, "the name has no address")),
        }
    }

    /// Begins a look-up, or joins the one that is pending. A silent name server thus blocks one thread for each name.
    fn begin(&self, host: &str, ask: impl FnOnce(&str) -> io::Result<Vec<SocketAddr>> + Send + 'static) -> Name {
        let mut names = self.0.lock();
        let previous = names.get(host);
        if let Some(pending) = previous.filter(|name| name.is_pending()) {
            return pending.clone();
        }
        let before = previous.map(Name::addresses).unwrap_or_default();
        let failing_for = previous.map(Name::failing_until_now).unwrap_or_default();
        if names.len() >= MAX_NAMES {
            names.clear();
        }
        let (sender, answer) = watch::channel(None);
        let name = Name { asked: Instant::now(), answer, before, failing_for };
        let host = host.to_owned();
        names.insert(host.clone(), name.clone());
        // A disk that hangs can hold all of Tokio's threads. Without a thread, the name keeps its last addresses.
        drop(std::thread::Builder::new().name("look-up".into()).spawn(move || sender.send_replace(Some(ask(&host)))));
        name
    }

    fn last_known(&self, host: &str) -> Vec<SocketAddr> {
        self.0.lock().get(host).map(Name::addresses).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use super::*;

    fn at(host: u8) -> Vec<SocketAddr> {
        vec![([10, 0, 0, host], 0).into()]
    }

    #[tokio::test]
    async fn addresses_outlast_a_failed_look_up_whatever_its_error_says() {
        let names = Names::default();
        let fails = "Temporary failure in name resolution";
        let denies = "Name or service not known";
        for (answer, expected) in [
            (Err(fails), Err(fails)),
            (Ok(1), Ok(1)),
            (Err(fails), Ok(1)),
            (Err(fails), Ok(1)),
            (Ok(2), Ok(2)),
            (Err(denies), Ok(2)),
            (Err(fails), Ok(2)),
        ] {
            let found = names.look_up("db", move |_| answer.map(at).map_err(io::Error::other)).await;
            assert_eq!(found.map_err(|error| error.to_string()), expected.map(at).map_err(str::to_owned));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn addresses_are_forgotten_after_a_day_of_failures_and_not_after_two_distant_ones() {
        let names = Names::default();
        let fail_after = async |pause| {
            tokio::time::advance(pause).await;
            let mut name = names.begin("db", |_| Err(io::Error::other("Name or service not known")));
            name.answer.wait_for(Option::is_some).await.unwrap();
            names.last_known("db")
        };
        names.look_up("db", |_| Ok(at(1))).await.unwrap();
        for _ in 0..2 {
            assert_eq!(fail_after(MAX_STALE * 7).await, at(1));
        }
        for _ in 2..24 {
            assert_eq!(fail_after(Duration::from_hours(1)).await, at(1));
        }
        assert_eq!(fail_after(Duration::from_hours(1)).await, []);

        names.look_up("db", |_| Ok(at(2))).await.unwrap();
        assert_eq!(fail_after(Duration::ZERO).await, at(2));
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_name_server_is_asked_once_and_its_late_answer_is_kept() {
        let names = Names::default();
        names.look_up("db", |_| Ok(at(1))).await.unwrap();
        let (answer, awaited) = std::sync::mpsc::channel();
        let mut slow = pin!(names.look_up("db", move |_| awaited.recv().map_err(io::Error::other)));
        assert!(futures::poll!(&mut slow).is_pending());
        tokio::time::advance(PATIENCE * 2).await;
        assert_eq!(slow.await.unwrap(), at(1));
        assert_eq!(names.look_up("db", |_| Ok(at(3))).await.unwrap(), at(1), "it has asked again");

        let mut pending = names.begin("db", |_| Ok(at(3)));
        answer.send(at(2)).unwrap();
        pending.answer.changed().await.unwrap();
        assert_eq!(names.last_known("db"), at(2));
    }

    #[tokio::test]
    async fn only_so_many_names_are_remembered() {
        let names = Names::default();
        for number in 0..=MAX_NAMES {
            assert_eq!(names.look_up(&format!("host{number}"), |_| Ok(at(1))).await.unwrap(), at(1));
            assert!(names.0.lock().len() <= MAX_NAMES);
        }
    }

    #[test]
    fn a_name_is_found_while_all_threads_for_blocking_calls_hang() {
        let runtime = tokio::runtime::Builder::new_current_thread().max_blocking_threads(1).build().unwrap();
        let (_release, held) = std::sync::mpsc::channel::<()>();
        runtime.spawn_blocking(move || held.recv());
        assert_eq!(runtime.block_on(Names::default().look_up("db", |_| Ok(at(1)))).unwrap(), at(1));
    }

    #[tokio::test]
    async fn an_address_is_read_in_each_form() {
        for (text, expected) in [("10.0.0.1:7", "10.0.0.1:7"), ("[fd00::1]:7", "[fd00::1]:7"), ("::1:7", "[::1]:7")] {
            assert_eq!(look_up(text).await.unwrap(), [expected.parse().unwrap()]);
        }
        assert!(look_up("localhost:7").await.unwrap().iter().all(|found| found.port() == 7));
        assert!(!last_known("localhost:8").is_empty());
    }
}
