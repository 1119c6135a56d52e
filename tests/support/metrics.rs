//! Metrics of a node, as monitoring reads them and as the node counts them.
//!
//! A node may count an event after its client has seen the effect. So a test never asserts that a counter has risen, but
//! waits for it: with [`counter_is`] in this process, and with [`metric_is`] over HTTP.

use std::fmt::Debug;
use std::net::SocketAddr;
use std::panic::Location;
use std::time::{Duration, Instant};

use futures::future::join_all;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use waystation::observe::metrics::Reason;

use super::http::get;
use super::{CHECK_INTERVAL, LONG_TIMEOUT, poll_interval};

/// Shortest interval between two reads of a metric over HTTP.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Value of a metric, whose `name` includes its labels as they are printed. Zero if there is none.
pub async fn metric(address: SocketAddr, name: &str) -> f64 {
    let text = get(address, "/metrics?format=prometheus").await.text;
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    value.map_or(0.0, |value| value.parse().unwrap())
}

/// Waits until `read`, which reads metrics of a node in this process, returns `expected`.
#[track_caller]
pub fn counter_is<T: PartialEq + Debug>(read: impl Fn() -> T, expected: T) -> impl Future<Output = ()> {
    let what = format!("the counter at {}, which should be {expected:?},", Location::caller());
    async move { wait(&what, |_| CHECK_INTERVAL, || std::future::ready(read()), |value| *value == expected).await }
}

/// Waits until `wanted` holds for a metric.
pub async fn metric_is(address: SocketAddr, name: &str, wanted: impl Fn(f64) -> bool) {
    metrics_are(&[address], name, wanted).await;
}

/// Waits until the values of all these nodes add up to `sum`.
pub async fn metrics_sum_to(addresses: &[SocketAddr], name: &str, sum: f64) {
    metrics_are(addresses, name, |value| value == sum).await;
}

/// Waits until `wanted` holds for the sum of a metric over these nodes.
async fn metrics_are(addresses: &[SocketAddr], name: &str, wanted: impl Fn(f64) -> bool) {
    let sum = || async { join_all(addresses.iter().map(|address| metric(*address, name))).await.iter().sum::<f64>() };
    wait(name, |begun| poll_interval(begun).max(POLL_INTERVAL), sum, |sum| wanted(*sum)).await;
}

/// Reads a value until it is `wanted`. If that takes too long, the test fails with the last one.
async fn wait<T: Debug, F: Future<Output = T>>(
    what: &str,
    interval: fn(Instant) -> Duration,
    read: impl Fn() -> F,
    wanted: impl Fn(&T) -> bool,
) {
    let begun = Instant::now();
    loop {
        let value = read().await;
        if wanted(&value) {
            return;
        }
        assert!(begun.elapsed() < LONG_TIMEOUT, "{what} is {value:?} after {LONG_TIMEOUT:?}");
        tokio::time::sleep(interval(begun)).await;
    }
}

/// How often something was counted with this reason.
pub fn count(family: &Family<Reason, Counter>, reason: &'static str) -> u64 {
    family.get_or_create(&Reason { reason }).get()
}
