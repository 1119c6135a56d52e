//! `/metrics` and `/stats`: Prometheus text, and the JSON of the original DCP relay.

use axum::Router;
use axum::extract::{Query, State};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, VARY, WWW_AUTHENTICATE};
use http::{HeaderMap, StatusCode};
use serde::Deserialize;
use serde_json::{Value, json};
use subtle::ConstantTimeEq;

use super::Services;
use crate::errors::json as json_response;
use crate::refusal::Refused;
use waystation_config::Secret;
use waystation_domain::spelling::unquoted;
use waystation_observe::metrics::Metrics;
use waystation_platform::time;
use waystation_vault::VaultService;
use waystation_vault::pairing::{Counts, PairingStats};
use waystation_wire::dcp::time::format;

/// Access to `/metrics`.
#[derive(Clone)]
pub struct MetricsAccess {
    /// Whether it is also on the public port.
    pub public: bool,
    /// The bearer token that requests must have; `None` if they need none.
    pub token: Option<Secret>,
}

impl MetricsAccess {
    /// Returns whether a request with these headers may read the metrics (RFC 6750, section 2.1).
    fn may_read(&self, headers: &HeaderMap) -> bool {
        let Some(token) = &self.token else { return true };
        let shown = headers.get(AUTHORIZATION).and_then(|value| value.as_bytes().split_at_checked(7));
        shown.is_some_and(|(scheme, shown)| {
            // Quotes around the setting are not part of the token, but readers may have been set up with them.
            let bare = str::from_utf8(shown).map_or(shown, |shown| unquoted(shown).as_bytes());
            // A token that was withdrawn is empty.
            scheme.eq_ignore_ascii_case(b"Bearer ") && !bare.is_empty() && bare.ct_eq(token.current().expose()).into()
        })
    }
}

/// Returns the routes of each port that serves metrics.
pub fn routes() -> Router<Services> {
    Router::new().route("/metrics", get(metrics))
}

/// `GET /` of the port for metrics.
pub async fn index() -> Response {
    let endpoints = ["/metrics", "/health", "/ready", "/pubkey"];
    let version = env!("CARGO_PKG_VERSION");
    json_response(StatusCode::OK, &json!({"endpoints": endpoints, "service": "waystation-metrics", "version": version}))
}

/// The query of `/metrics`.
#[derive(Deserialize)]
pub struct MetricsQuery {
    format: Option<String>,
}

/// `GET /metrics`: Prometheus text, or JSON if the `Accept` header prefers it.
async fn metrics(State(services): State<Services>, Query(query): Query<MetricsQuery>, headers: HeaderMap) -> Response {
    if !services.metrics_access.may_read(&headers) {
        services.edge.metrics.refusal_log.log(&Refused::MetricsToken, None);
        return (StatusCode::UNAUTHORIZED, [(WWW_AUTHENTICATE, "Bearer")], "Unauthorized").into_response();
    }
    let accepts = headers.get(ACCEPT).and_then(|accept| accept.to_str().ok()).unwrap_or_default();
    let pairing = services.vault.pairing().stats(time::now());
    if query.format.as_deref() != Some("prometheus") && prefers_json(accepts) {
        return ([(VARY, "accept")], json_response(StatusCode::OK, &json_metrics(&services, &pairing))).into_response();
    }
    let text = services.edge.metrics.prometheus() + &dcp_text(&services, &pairing);
    ([(CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8"), (VARY, "accept")], text).into_response()
}

/// Returns whether an `Accept` header (RFC 9110, section 12.5.1) names JSON, and does not prefer plain text to it.
fn prefers_json(accept: &str) -> bool {
    let quality = |media_type: &str| {
        let mut named = accept.split(',').map(|item| item.split(';').map(str::trim));
        let mut parts = named.find_map(|mut parts| parts.next()?.eq_ignore_ascii_case(media_type).then_some(parts))?;
        Some(parts.find_map(|part| part.strip_prefix("q=")?.parse::<f64>().ok()).unwrap_or(1.0))
    };
    let json = quality("application/json").unwrap_or(0.0);
    json > 0.0 && json >= quality("text/plain").unwrap_or(0.0)
}

/// `GET /stats`.
pub async fn stats(State(services): State<Services>) -> Response {
    let pairing = services.vault.pairing().stats(time::now());
    let mut body = messages(&services);
    body["connectedVaults"] = services.edge.metrics.vault.vaults.get().into();
    body["rateLimit"] = rate_limit(&services.vault);
    body["pairingClaims"] = claims(&pairing.claims);
    body["mobilePairings"] = mobile_pairings(&pairing.phones);
    body["push"] = json!({"registeredPushTokens": pairing.push_tokens});
    body["timestamp"] = format(time::now()).into();
    json_response(StatusCode::OK, &body)
}

fn json_metrics(services: &Services, pairing: &PairingStats) -> Value {
    let Metrics { edge, vault, .. } = &*services.edge.metrics;
    let uptime = services.edge.metrics.uptime_secs();
    json!({
        "messages": messages(services),
        "connections": {"connectedVaults": vault.vaults.get()},
        "rateLimit": rate_limit(&services.vault),
        "pairingClaims": claims(&pairing.claims),
        "mobilePairings": mobile_pairings(&pairing.phones),
        "push": {"registeredPushTokens": pairing.push_tokens},
        "websockets": {
            "vaultConnections": vault.sockets.get(), "clientConnections": vault.agent_sockets.get(),
            "pendingClientRequests": vault.pending.get(),
        },
        "config": {
            "rateLimitPerMinute": services.vault.rate(), "rateLimitWindowMs": 60_000, "messageTtlMs": 300_000,
            "heartbeatIntervalMs": 30_000,
        },
        "uptime": uptime,
        "timestamp": format(time::now()),
        "total_connections": edge.accepted.get(),
        "active_connections": edge.websockets.get(),
        "total_messages": vault.total_messages(),
        "errors": vault.error_count.get(),
        "uptime_seconds": uptime.floor() as u64,
        "rate_limits_hit": vault.rate_limited_count.get(),
    })
}

fn messages(services: &Services) -> Value {
    let vault = &services.edge.metrics.vault;
    let records = vault.records.get();
    let undelivered = vault.undelivered.get();
    json!({
        "totalMessages": records, "pendingMessages": undelivered, "deliveredMessages": records - undelivered,
        "vaultCount": services.vault.tracked_vaults(),
    })
}

fn rate_limit(vault: &VaultService) -> Value {
    json!({"trackedVaults": vault.tracked_vaults(), "maxRequests": vault.rate(), "windowMs": 60_000})
}

fn claims(claims: &Counts) -> Value {
    json!({
        "totalClaims": claims.total, "pendingClaims": claims.pending,
        "approvedClaims": claims.approved, "deniedClaims": claims.denied,
    })
}

fn mobile_pairings(phones: &Counts) -> Value {
    json!({
        "totalMobilePairings": phones.total, "approvedMobilePairings": phones.approved,
        "deniedMobilePairings": phones.denied,
    })
}

/// The gauges of the original relay, and the three that the documentation of DCP's relay names.
fn dcp_text(services: &Services, pairing: &PairingStats) -> String {
    let Metrics { edge, vault, .. } = &*services.edge.metrics;
    let records = vault.records.get();
    let undelivered = vault.undelivered.get();
    let rows: [(&str, &str, &str, i64); 14] = [
        ("dcp_relay_messages_total", "gauge", "Messages in the store", records),
        ("dcp_relay_messages_pending", "gauge", "Messages not delivered yet", undelivered),
        ("dcp_relay_messages_delivered", "gauge", "Messages delivered", records - undelivered),
        ("dcp_relay_vaults_connected", "gauge", "Vaults connected", vault.vaults.get()),
        ("dcp_relay_vaults_tracked", "gauge", "Vaults in the rate limiter", services.vault.tracked_vaults() as i64),
        ("dcp_relay_rate_limit_max", "gauge", "Requests per minute and vault", i64::from(services.vault.rate())),
        ("dcp_relay_ws_clients", "gauge", "Agent sockets", vault.agent_sockets.get()),
        ("dcp_relay_pairing_claims_total", "gauge", "Pairing claims", pairing.claims.total),
        ("dcp_relay_pairing_claims_pending", "gauge", "Pairing claims pending", pairing.claims.pending),
        ("dcp_relay_mobile_pairings_total", "gauge", "Phone pairings", pairing.phones.total),
        ("dcp_relay_push_tokens_registered", "gauge", "Push tokens", pairing.push_tokens as i64),
        ("dcp_active_connections", "gauge", "WebSockets open", edge.websockets.get()),
        (
            "dcp_total_messages",
            "counter",
            "Requests, responses and messages of session mode carried",
            vault.total_messages() as i64,
        ),
        ("dcp_errors", "counter", "Errors told to clients", vault.error_count.get() as i64),
    ];
    let mut text = String::new();
    for (name, kind, help, value) in rows {
        text.push_str(&format!("# HELP {name} {help}.\n# TYPE {name} {kind}\n{name} {value}\n"));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_is_returned_if_the_client_prefers_it() {
        for accept in ["application/json", "application/json, text/plain, */*", "text/plain;q=0.5, application/json"] {
            assert!(prefers_json(accept), "{accept}");
        }
        let old = "text/plain;version=0.0.4;q=0.3,application/json;schema=\"prometheus/telemetry\";q=0.2,*/*;q=0.1";
        for accept in ["", "*/*", "text/plain", "text/plain, application/json;q=0.1", "application/json;q=0", old] {
            assert!(!prefers_json(accept), "{accept}");
        }
    }
}
