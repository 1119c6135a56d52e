//! Exports spans to the OTLP collector: over gRPC or HTTP, with TLS if its URL says `https`.

use std::sync::Arc;
use std::time::Duration;

use http::Uri;
use http::uri::Scheme;
use opentelemetry_otlp::{
    ExporterBuildError, Protocol, SpanExporter, WithExportConfig, WithHttpConfig, WithTonicConfig,
};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::{OTelSdkError, OTelSdkResult};
use opentelemetry_sdk::trace::{SpanData, SpanExporter as Export};
use parking_lot::Mutex;
use rustls::RootCertStore;
use tokio::runtime::Handle;
use tokio::time::Instant;
use tonic::transport::{ClientTlsConfig, Endpoint};
use tracing::Metadata;

use super::otlp_http::Client;
use crate::log_limiter::LogLimiter;
use waystation_config::{OtlpProtocol, TraceConfig};
use waystation_outbound::{Outbound, tcp_connector};

/// Time-out of one request, and of the TLS handshake within it. Over gRPC it includes the retries.
const EXPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// Time within which a batch is sent again over HTTP. The library waits up to 30 seconds if the collector asks for that.
const RETRY_TIMEOUT: Duration = Duration::from_secs(35);

/// Exports spans, and logs a failed export with its cause at most once a minute.
#[derive(Debug)]
pub(super) struct Exporter {
    exporter: SpanExporter,
    /// The client of the exporter, if it uses HTTP.
    http: Option<Arc<Client>>,
    warnings: Mutex<LogLimiter>,
}

impl Exporter {
    /// Makes an exporter to `collector` with the protocol that `config` says. Over `https` the collector's certificate
    /// must chain to one of `roots`. Must be called within a Tokio runtime.
    ///
    /// # Errors
    /// Fails if `collector` is not a usable URL.
    pub(super) fn new(
        collector: &Uri,
        config: &TraceConfig,
        roots: &RootCertStore,
    ) -> Result<Self, ExporterBuildError> {
        let (exporter, http) = match config.protocol {
            OtlpProtocol::Grpc => (grpc(collector, roots)?, None),
            OtlpProtocol::Http => http(collector, config, roots).map(|(exporter, client)| (exporter, Some(client)))?,
        };
        Ok(Self { exporter, http, warnings: Mutex::new(LogLimiter::once_a_minute()) })
    }
}

fn http(
    collector: &Uri,
    config: &TraceConfig,
    roots: &RootCertStore,
) -> Result<(SpanExporter, Arc<Client>), ExporterBuildError> {
    let client = Outbound::direct(roots.clone()).client(EXPORT_TIMEOUT);
    let client = Arc::new(Client {
        client: client.map_err(|error| ExporterBuildError::InternalFailure(error.to_string()))?,
        headers: config.headers.clone(),
        timeout: EXPORT_TIMEOUT,
        runtime: Handle::current(),
        cause: Mutex::default(),
        warnings: Mutex::new(LogLimiter::once_a_minute()),
    });
    let builder = SpanExporter::builder().with_http().with_endpoint(collector.to_string());
    let builder = builder.with_protocol(Protocol::HttpBinary).with_timeout(RETRY_TIMEOUT);
    Ok((builder.with_shared_http_client(client.clone()).build()?, client))
}

fn grpc(collector: &Uri, roots: &RootCertStore) -> Result<SpanExporter, ExporterBuildError> {
    let mut endpoint = Endpoint::from(collector.clone()).connect_timeout(EXPORT_TIMEOUT).timeout(EXPORT_TIMEOUT);
    if collector.scheme() == Some(&Scheme::HTTPS) {
        let tls = ClientTlsConfig::new().trust_anchors(roots.roots.iter().cloned()).timeout(EXPORT_TIMEOUT);
        endpoint = endpoint.tls_config(tls).map_err(|error| ExporterBuildError::InternalFailure(error.to_string()))?;
    }
    // The library's own connector would wait for a silent address for minutes before it tries the next.
    let channel = endpoint.connect_with_connector_lazy(tcp_connector());
    SpanExporter::builder().with_tonic().with_channel(channel).with_timeout(EXPORT_TIMEOUT).build()
}

impl Export for Exporter {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let spans = batch.len();
        let sent = self.exporter.export(batch).await.map_err(|error| {
            self.http
                .as_ref()
                .and_then(|client| client.cause.lock().take())
                .map_or(error, OTelSdkError::InternalFailure)
        });
        if let Err(error) = &sent
            && let Some(left_out) = self.warnings.lock().pass("export", Instant::now())
        {
            tracing::warn!(%error, spans, left_out, "spans were not sent");
        }
        sent
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.exporter.set_resource(resource);
    }
}

/// Whether the OpenTelemetry SDK logs a failed export. Its two lines for every batch repeat the warning of [`Exporter`]
/// for as long as the collector is unreachable.
pub(crate) fn is_logged_by_exporter(event: &Metadata<'_>) -> bool {
    event.name() == "BatchSpanProcessor.ExportError" || event.name().starts_with("Export.Failed.")
}

#[cfg(test)]
mod tests {
    use opentelemetry_http::HttpClient;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_request_to_a_silent_collector_ends_after_five_seconds_and_keeps_its_cause() {
        // The system accepts the connection, and nobody reads from it.
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let client = Client {
            client: Outbound::direct(RootCertStore::empty()).client(RETRY_TIMEOUT).unwrap(),
            headers: Default::default(),
            timeout: EXPORT_TIMEOUT,
            runtime: Handle::current(),
            cause: Mutex::default(),
            warnings: Mutex::new(LogLimiter::once_a_minute()),
        };
        let request = http::Request::post(format!("http://{}/v1/traces", silent.local_addr().unwrap()));
        let begun = Instant::now();
        client.send_bytes(request.body(Default::default()).unwrap()).await.unwrap_err();
        assert_eq!(begun.elapsed(), Duration::from_secs(5));
        assert!(client.cause.lock().is_some());
    }
}
