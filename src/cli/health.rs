//! Checks the health of a node over HTTP, for the health checks of containers.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use futures::future::join_all;
use http::Uri;
use http_body_util::{BodyExt, Limited};
use rustls::RootCertStore;

use super::url::check_port;
use waystation_domain::text::shown_url;
use waystation_outbound::Outbound;
use waystation_runtime::loopback::reached_from_here;

/// Time-out for the whole exchange.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Pause before a check that has failed is repeated.
const RETRY: Duration = Duration::from_secs(1);

/// Longest response body that is read, in bytes.
const MAX_BODY_BYTES: usize = 64 * 1024;

/// Returns the base URL of the node on this machine that listens on `listen`.
pub(super) fn local_url(listen: SocketAddr) -> String {
    format!("http://{}", reached_from_here(listen))
}

/// A health check of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Probe {
    /// Liveness.
    Health,
    /// Readiness for clients.
    Ready,
    /// Readiness, and an empty list of problems.
    Problems,
}

impl Probe {
    fn path(self) -> &'static str {
        match self {
            Self::Health => "/health",
            Self::Ready => "/ready",
            Self::Problems => "/problems",
        }
    }

    /// Printed for a response of 200 without a status.
    fn default_status(self) -> &'static str {
        match self {
            Self::Health | Self::Problems => "200 OK",
            Self::Ready => "ready",
        }
    }
}

/// Checks all nodes at once, each until it passes or `wait` seconds are over, and returns their statuses.
///
/// # Errors
/// The last reason of each node that has not passed.
pub(super) async fn check_all(urls: &[String], probe: Probe, wait: u32) -> anyhow::Result<Vec<String>> {
    let deadline = Instant::now() + Duration::from_secs(wait.into());
    let until_passed = async |url: &String| {
        let is_named = |stricter: &Probe| url.trim().trim_end_matches('/').ends_with(stricter.path());
        let probe = [Probe::Ready, Probe::Problems].into_iter().find(is_named).unwrap_or(probe);
        probe_uri(url, probe)?;
        loop {
            match check(url, probe).await {
                Err(_) if Instant::now() < deadline => tokio::time::sleep(RETRY).await,
                result => return result,
            }
        }
    };
    let results = join_all(urls.iter().map(until_passed)).await;
    let reasons: Vec<_> = results.iter().filter_map(|result| Some(format!("{:#}", result.as_ref().err()?))).collect();
    ensure!(reasons.is_empty(), "{}", reasons.join("\n"));
    results.into_iter().collect()
}

/// Asks the node at `url`, its base URL or the URL of a probe, and returns the status that it reports.
///
/// # Errors
/// Anything but a response of 200 within five seconds.
async fn check(url: &str, probe: Probe) -> anyhow::Result<String> {
    let uri = probe_uri(url, probe)?;
    tokio::time::timeout(TIMEOUT, request_status(uri.clone()))
        .await
        .with_context(|| format!("no answer from {uri} within {} seconds", TIMEOUT.as_secs()))?
        .map(|status| status.unwrap_or_else(|| probe.default_status().to_owned()))
        .with_context(|| match probe {
            Probe::Health => format!("{uri} is not healthy"),
            Probe::Ready => format!("{uri} is not ready for clients"),
            Probe::Problems => format!("{uri} reports a problem"),
        })
}

/// Returns the status that the node reports, if its response has one.
async fn request_status(uri: Uri) -> anyhow::Result<Option<String>> {
    // Probes use plain HTTP, so no certificate authority is needed.
    let client = Outbound::direct(RootCertStore::empty()).client(TIMEOUT)?;
    let advice = "cannot reach the node (check that it is running, or pass its URL as an argument)";
    let request = http::Request::get(uri).body(Default::default())?;
    let response = client.request(request).await.context(advice)?;
    let code = response.status();
    let body = Limited::new(response.into_body(), MAX_BODY_BYTES).collect().await;
    let body = body.map_err(|error| anyhow::anyhow!(error))?.to_bytes();
    let status = status_in(&body);
    if code != http::StatusCode::OK {
        bail!("HTTP {code}{}", status.map(|status| format!(", status {status:?}")).unwrap_or_default());
    }
    Ok(status)
}

/// Returns the `status` of a health report, if `body` is one. That in the answer of `/ready` is not about readiness.
fn status_in(body: &[u8]) -> Option<String> {
    let report: serde_json::Value = serde_json::from_slice(body).ok()?;
    report.get("status").filter(|_| report.get("ready").is_none())?.as_str().map(str::to_owned)
}

fn probe_uri(url: &str, probe: Probe) -> anyhow::Result<Uri> {
    let shown = shown_url(url);
    let uri: Uri = url.trim().parse().with_context(|| format!("{shown:?} is not a URL"))?;
    let (Some("http"), Some(authority)) = (uri.scheme_str(), uri.authority()) else {
        bail!("{shown:?} must be a plain http:// URL, such as http://127.0.0.1:8080");
    };
    check_port(url)?;
    // Credentials are not sent, and would stand in messages.
    let address = authority.as_str().rsplit('@').next().unwrap_or_default();
    let path = uri.path().trim_end_matches('/');
    let given = [Probe::Health, Probe::Ready, Probe::Problems].iter().find_map(|probe| path.strip_suffix(probe.path()));
    let base = given.unwrap_or(path);
    format!("http://{address}{base}{}", probe.path()).parse().with_context(|| format!("{shown:?} is not a URL"))
}

#[cfg(test)]
mod tests {
    use axum::Router;
    use axum::routing::get;

    use super::*;

    /// Starts a node whose `/health` responds with `code` and `body`; returns its base URL.
    async fn node(code: u16, body: &'static str) -> String {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = local_url(listener.local_addr().unwrap());
        let code = http::StatusCode::from_u16(code).unwrap();
        let router = Router::new().route("/health", get(move || async move { (code, body) }));
        tokio::spawn(async move { axum::serve(listener, router).await });
        url
    }

    #[tokio::test]
    async fn the_status_of_a_healthy_node_is_returned() {
        let url = node(200, r#"{"status":"ok","version":"1"}"#).await;
        assert_eq!(check(&url, Probe::Health).await.unwrap(), "ok");
        assert_eq!(check(&format!("{url}/health"), Probe::Health).await.unwrap(), "ok");
    }

    #[tokio::test]
    async fn any_other_response_is_a_failure_with_its_reason() {
        let url = node(503, r#"{"status":"draining"}"#).await;
        let reason = format!("{:#}", check(&url, Probe::Health).await.unwrap_err());
        assert!(reason.contains("503") && reason.contains("draining"), "{reason}");
    }

    #[tokio::test]
    async fn the_url_of_readiness_does_not_pass_for_a_node_that_is_only_alive() {
        let url = node(200, "").await;
        let reason = check_all(&[format!("{url}/ready")], Probe::Health, 0).await.unwrap_err().to_string();
        assert!(reason.contains("is not ready"), "{reason}");
    }

    #[tokio::test]
    async fn an_unreachable_node_is_a_failure() {
        // A port that is bound but does not listen refuses connections, and no other test can take it.
        let closed = tokio::net::TcpSocket::new_v4().unwrap();
        closed.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let url = local_url(closed.local_addr().unwrap());
        let reason = format!("{:#}", check(&url, Probe::Health).await.unwrap_err());
        assert!(reason.contains("check that it is running"), "{reason}");
    }

    #[test]
    fn the_path_is_added_unless_it_is_there() {
        let health_uri = |url| probe_uri(url, Probe::Health);
        for url in ["http://h:1", "http://h:1/", "http://h:1/health", "http://h:1/health/"] {
            assert_eq!(health_uri(url).unwrap(), "http://h:1/health", "{url}");
        }
        assert_eq!(health_uri("http://h/relay").unwrap(), "http://h/relay/health");
        assert_eq!(health_uri("http://user:pass@h:1").unwrap(), "http://h:1/health");
        assert_eq!(probe_uri("http://h:1/health", Probe::Ready).unwrap(), "http://h:1/ready");
        for bad in [
            "https://h",
            "h:1",
            "/health",
            "not a url",
            "https://user:pass@h",
            "http://user:pass@h h",
            "http://h:99999",
        ] {
            let shown = format!("{:#}", health_uri(bad).unwrap_err());
            assert!(!shown.contains("pass"), "{shown}");
        }
    }
}
