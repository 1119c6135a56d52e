//! Definitions of the settings of logs, traces and metrics.

use std::net::SocketAddr;

use super::kinds::choice;
use crate::kind::Kind;
use crate::setting::{Alias, Setting};
use crate::{LogFormat, Secret, check};

settings! {
    LOGS;

    /// The log level and format.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct LogConfig |values| {}

    LOG_LEVEL => level: String = Setting::new(
        "RELAY_LOG_LEVEL",
        Kind::LogFilter,
        "Log level, or a filter with levels per module",
    )
    .or("info")
    .aliases(&[Alias::whole("LOG_LEVEL"), Alias::whole("RUST_LOG"), Alias::switch("DCP_RELAY_DEBUG", "debug")])
    .flags(&[Alias::whole("--log-level"), Alias::switch("--debug", "debug")]);
    LOG_FORMAT => format: LogFormat = Setting::new("RELAY_LOG_FORMAT", choice(&["text", "json"]), "Format of log lines")
        .or("text");
}

settings! {
    TRACES;

    OTLP_ENDPOINT = Setting::new("RELAY_OTLP_ENDPOINT", Kind::Url, "URL of the OTLP collector for traces")
        .aliases(&[Alias::whole("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT"), Alias::whole("OTEL_EXPORTER_OTLP_ENDPOINT")]);
    TRACE_SAMPLE_RATIO = Setting::new("RELAY_TRACE_SAMPLE_RATIO", Kind::Ratio, "Share of traces that are sent")
        .or("0.1");
}

settings! {
    METRICS;

    /// Settings of the metrics endpoints.
    #[derive(Debug, Clone)]
    pub struct MetricsConfig |values| {
        /// The address of a separate port for metrics; `None`: there is none. Port 0 picks a free port.
        listen: Option<SocketAddr> = values.optional_address(&METRICS_ADDR),
        /// The bearer token that readers of `/metrics` must send; `None`: no token is needed.
        token: Option<Secret> = check::token(values, &METRICS_TOKEN, &METRICS_TOKEN_FILE)?,
    }

    METRICS_ADDR = Setting::new(
        "RELAY_METRICS_ADDR",
        Kind::Address,
        "Address of an optional separate port for /metrics, /health and /ready, which stays reachable when the client \
         port is full",
    );
    METRICS_TOKEN = Setting::new(
        "RELAY_METRICS_TOKEN",
        Kind::Token,
        "Bearer token required for /metrics on either port. If unset, no token is required",
    );
    METRICS_TOKEN_FILE = Setting::new("RELAY_METRICS_TOKEN_FILE", Kind::Path, "File with the token for /metrics");
    PUBLIC_METRICS => public: bool = Setting::new(
        "RELAY_PUBLIC_METRICS",
        Kind::Boolean,
        "Whether the client port serves /metrics. With a key for tokens or a metrics port, the default is false, \
         unless there is a metrics token",
    )
    .or("true");
}
