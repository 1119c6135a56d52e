//! The page that a browser gets at `/`: what this server is, and where clients connect.
//!
//! It has nothing of the request and nothing that identifies the node. Its script fills in the address, because only the
//! browser knows the name and the scheme by which it came through proxies.

use axum::extract::Request;
use axum::response::{Html, IntoResponse, Response};
use http::header::{ACCEPT, CONTENT_SECURITY_POLICY, VARY};
use http::{HeaderMap, HeaderValue};

use super::ServiceGate;
use crate::errors;
use waystation_config::Service;

/// The page loads nothing. Its own style and script may run, since all of its text is constant.
const POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; script-src 'unsafe-inline'; img-src data:";

const START: &str = r#"<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width">
<meta name="color-scheme" content="light dark">
<meta name="robots" content="noindex">
<link rel="icon" href="data:,">
<title>Waystation</title>
<style>
body { font: 1rem/1.5 system-ui, sans-serif; max-width: 40rem; margin: 3rem auto; padding: 0 1rem }
dt { font-weight: 600; margin-top: 1rem }
dd { margin: 0 }
code { font-size: 0.95rem; overflow-wrap: anywhere }
</style>
<h1>Waystation</h1>
<p>This is a relay. It passes on encrypted traffic between applications that cannot reach each other directly. There is
nothing to do here in a browser: enter its address in your application.</p>
<dl>
"#;

const END: &str = r#"</dl>
<p>Operators see the cluster with the command <code>waystation console</code>.</p>
<script>
for (const code of document.querySelectorAll("code")) {
  code.textContent = code.textContent.replace(/ws:\/\/HOST|HOST/, (found) =>
    found === "HOST" ? location.hostname : location.origin.replace("http", "ws"))
}
</script>
"#;

/// Answers a request that is no WebSocket handshake: with the page if a browser opens `/`, and otherwise with 404.
pub(super) fn page_or_not_found(gate: &ServiceGate, request: &Request) -> Response {
    let mut response = if request.uri().path() == "/" && asks_for_page(request.headers()) {
        let entries: String = Service::ALL.into_iter().filter(|service| gate.serves(*service)).map(entry).collect();
        ([(CONTENT_SECURITY_POLICY, POLICY)], Html([START, &entries, END].concat())).into_response()
    } else {
        errors::not_found(request.method(), request.uri())
    };
    response.headers_mut().append(VARY, HeaderValue::from_static("Accept"));
    response
}

/// Whether `Accept` names HTML first and without a weight, as browsers do when they open an address.
fn asks_for_page(headers: &HeaderMap) -> bool {
    let first = headers.get(ACCEPT).and_then(|accept| accept.to_str().ok()?.split(',').next());
    first.is_some_and(|media_type| media_type.trim().eq_ignore_ascii_case("text/html"))
}

const fn entry(service: Service) -> &'static str {
    match service {
        Service::Vault => {
            "<dt>Vaults and agents (DCP)<dd>Relay URL <code>ws://HOST</code>. Vaults append <code>/ws</code>, and \
             agents <code>/ws-client</code>.\n"
        }
        Service::Mailbox => "<dt>Mailboxes (Vauchi)<dd>Relay URL <code>ws://HOST</code>.\n",
        Service::P2p => "<dt>libp2p peers (Dusk)<dd>The address that the node prints at its start: ask its operator.\n",
        Service::Turn => {
            "<dt>Calls (TURN)<dd>By default <code>turn:HOST:3478</code>, with credentials from your application.\n"
        }
    }
}
