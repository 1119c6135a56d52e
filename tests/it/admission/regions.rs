//! A region without a key for tokens opens no region that requires them, unless its operator says so.

use std::net::SocketAddr;

use waystation::observe::problems::Kind;

use super::lost_keys::{WAIVED, stops};
use super::{SECRET, verdict};
use crate::support::federation::{
    FEDERATION_SECRET, NO_CATCH_UP, federation_link_is, federation_settings, is_federated, other_cluster,
};
use crate::support::metrics::{metric, metric_is};
use crate::support::problems::{ends, listed};
use crate::support::release::released;
use crate::support::{Process, TestNode, free_address, until};

const REFUSED: &str = r#"waystation_federation_refused_total{reason="no_key"}"#;

/// One of two regions that list each other.
struct Region {
    name: &'static str,
    address: String,
    other: String,
}

impl Region {
    fn pair() -> [Self; 2] {
        let region = |name, own: SocketAddr, other: SocketAddr| Self {
            name,
            address: own.to_string(),
            other: format!("https://{other}"),
        };
        let [eu, us] = [free_address(), free_address()];
        [region("eu", eu, us), region("us", us, eu)]
    }

    fn with<'a>(&'a self, more: &[(&'a str, &'a str)]) -> Vec<(&'a str, &'a str)> {
        [&federation_settings(self.name, &self.address, &self.other)[..], &[FEDERATION_SECRET], more].concat()
    }
}

#[tokio::test]
async fn one_that_starts_beside_a_closed_region_serves_only_on_purpose() {
    let [eu, us] = Region::pair();
    let closed = TestNode::start(&eu.with(&[SECRET])).await;
    stops(Process::launch_with_log(&us.with(&[])), "the region eu").await;
    stops(Process::launch_with_log(&us.with(&[NO_CATCH_UP])), "the region eu").await;
    assert_eq!(other_cluster(&closed).region, "", "no link has carried anything");

    let open = TestNode::start(&us.with(&[WAIVED])).await;
    is_federated(&closed, 1).await;
    is_federated(&open, 1).await;
    assert_eq!(verdict(open.public, "guess").await, "Stored");
}

#[tokio::test]
async fn one_that_was_there_first_serves_on_but_does_not_link() {
    let [eu, us] = Region::pair();
    let open = TestNode::start(&us.with(&[NO_CATCH_UP])).await;
    let closed = TestNode::start(&eu.with(&[SECRET])).await;
    for node in [&open, &closed] {
        let is_told = || other_cluster(node).last_error.is_some_and(|error| error.contains("RELAY_AUTH_SERVICES=none"));
        until("the link's error has the way out", is_told).await;
        assert!(!other_cluster(node).up);
    }
    metric_is(open.public, REFUSED, |count| count >= 2.0).await;
    assert_eq!(metric(open.public, "waystation_federation_callers").await, 0.0);
    assert_eq!(verdict(open.public, "guess").await, "Stored");
}

#[tokio::test]
async fn links_stay_while_admission_is_turned_on_region_by_region_and_the_open_one_is_a_problem() {
    let [eu, us] = Region::pair();
    let mut open = Process::start(&us.with(&[])).await;
    let before = TestNode::named("eu-1", "eu", "", &eu.with(&[])).await;
    federation_link_is(open.public, &us.other, true).await;
    before.stop().await;
    federation_link_is(open.public, &us.other, false).await;

    let closed = TestNode::named("eu-1", "eu", "", &eu.with(&[SECRET])).await;
    federation_link_is(open.public, &us.other, true).await;
    let problem = listed(&closed, Kind::AdmissionDiffers).await;
    assert!(problem.detail.contains("no token in the region us"), "{problem:?}");
    open.sigterm();
    assert!(open.ended().await.success());

    let _open = TestNode::start(&us.with(&[WAIVED])).await;
    until("the region has reported", || other_cluster(&closed).report.is_some()).await;
    ends(&closed, Kind::AdmissionDiffers).await;
}

#[tokio::test]
#[ignore = "needs the last release"]
async fn a_closed_region_of_the_last_release_stops_it_too() {
    let [eu, us] = Region::pair();
    let _closed = Process::start_binary(&released(), &eu.with(&[SECRET])).await;
    stops(Process::launch_with_log(&us.with(&[])), "the region eu").await;
}
