//! The TLS port, and its certificates.

mod acme;
mod authorities;
mod changes;
mod key_exchange;
mod port;
mod refusals;
mod repairs;

use std::net::SocketAddr;

use rustls_pki_types::CertificateDer;
use waystation::admin::proto::{Certificate, ListCertificatesRequest};

use crate::support::admin::admin;
use crate::support::pebble::Pebble;
use crate::support::tls::{Authority, TlsFiles};
use crate::support::tls_client::TlsClient;
use crate::support::{Process, TestNode, until_async};

const NAME: &str = "relay.test";

/// A certificate for [`NAME`] in files.
struct Certified {
    authority: Authority,
    files: TlsFiles,
    paths: [String; 2],
    client: TlsClient,
}

impl Certified {
    fn new() -> Self {
        let authority = Authority::new();
        let files = TlsFiles::new(&authority, &[NAME]);
        let paths = ["cert.pem", "key.pem"].map(|name| files.path(name));
        Self { client: TlsClient::new(&authority.pem(), NAME), authority, files, paths }
    }

    /// The settings of a node that presents it, and more that win over them.
    fn with<'a>(&'a self, more: &[(&'a str, &'a str)]) -> Vec<(&'a str, &'a str)> {
        let [certificate, key] = &self.paths;
        let own = [("RELAY_TLS_LISTEN_ADDR", "127.0.0.1:0"), ("RELAY_TLS_CERT", certificate), ("RELAY_TLS_KEY", key)];
        [&own, more].concat()
    }
}

fn tls_port(node: &TestNode) -> SocketAddr {
    node.node().tls.unwrap()
}

/// Waits until all these nodes present one certificate that `client` accepts, and which is not `old`.
async fn shared_certificate(
    client: &TlsClient,
    nodes: &[TestNode],
    old: Option<&CertificateDer<'_>>,
) -> CertificateDer<'static> {
    let mut shown = Vec::new();
    until_async("all nodes present a new certificate", async || {
        shown = futures::future::join_all(nodes.iter().map(|node| client.certificate(tls_port(node)))).await;
        shown.dedup();
        matches!(&shown[..], [Some(one)] if Some(one) != old)
    })
    .await;
    shown.remove(0).unwrap()
}

/// Waits until the first certificate that a node lists is as `wanted`.
async fn listed(node: &TestNode, wanted: impl Fn(&Certificate) -> bool) -> Certificate {
    let mut admin = admin(node).await;
    let mut first = Certificate::default();
    until_async("the node lists the certificate", async || {
        first = admin.list_certificates(ListCertificatesRequest {}).await.unwrap().into_inner().certificates.remove(0);
        wanted(&first)
    })
    .await;
    first
}

/// The detail of the problem that a failed order is.
fn problem(node: &TestNode) -> Option<String> {
    let mut problems = node.node().metrics.problems.list().into_iter();
    problems.find(|problem| problem.kind == "certificate_order_failed").map(|problem| problem.detail)
}

/// Reads the log up to a line that has all these parts.
async fn expect_line(node: &mut Process, parts: &[&str]) {
    while let Some(line) = node.log_line().await {
        if parts.iter().all(|part| line.contains(part)) {
            return;
        }
    }
    panic!("no line has {parts:?}");
}

/// Starts a node to which the authority's port 443 leads.
async fn node_at_443(pebble: &Pebble, settings: &[(&str, &str)]) -> TestNode {
    let address = crate::support::free_address();
    pebble.port_443.forward_to(&[address]);
    TestNode::start(&[settings, &[("RELAY_TLS_LISTEN_ADDR", &address.to_string())]].concat()).await
}
