//! Reads the standard environment variables of OpenTelemetry (`OTEL_…`), as its specification says:
//! <https://opentelemetry.io/docs/specs/otel/configuration/sdk-environment-variables/> and
//! <https://opentelemetry.io/docs/specs/otel/protocol/exporter/>. They are often set for all programs of a machine or a
//! pod, so the relay's own settings override them; only the switches that turn traces off always apply.
//!
//! The OpenTelemetry library itself reads `OTEL_BSP_…`, the limits of spans, and the headers for gRPC.

use std::collections::BTreeMap;
use std::ffi::OsString;

use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderName, HeaderValue, Uri};
use percent_encoding::percent_decode_str;

use super::error::ConfigError;
use super::ignored_variables::is_service_link;
use super::parse;
use super::setting::Setting;
use super::table::{OTLP_ENDPOINT, TRACE_SAMPLE_RATIO};
use super::values::Values;
use waystation_domain::spelling::unquoted;

const DISABLED: &str = "OTEL_SDK_DISABLED";
const EXPORTER: &str = "OTEL_TRACES_EXPORTER";
const TRACES_ENDPOINT: &str = "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT";
pub(super) const ENDPOINT: &str = "OTEL_EXPORTER_OTLP_ENDPOINT";
const SAMPLER: &str = "OTEL_TRACES_SAMPLER";
const SAMPLER_ARG: &str = "OTEL_TRACES_SAMPLER_ARG";
const SERVICE_NAME: &str = "OTEL_SERVICE_NAME";
const RESOURCE_ATTRIBUTES: &str = "OTEL_RESOURCE_ATTRIBUTES";

/// The path for traces below the URL of a collector that is called over HTTP.
const TRACES_PATH: &str = "/v1/traces";

/// The default ports of a collector, by the specification of OTLP.
const GRPC_PORT: u16 = 4317;
const HTTP_PORT: u16 = 4318;

/// Settings of the export of traces.
#[derive(Debug, Clone, PartialEq)]
pub struct TraceConfig {
    /// The URL of the OTLP collector, `http` or `https`; `None`: no traces are exported.
    pub endpoint: Option<Uri>,
    /// The OTLP transport.
    pub protocol: OtlpProtocol,
    /// Headers for calls over HTTP.
    pub headers: HeaderMap,
    /// The share of traces that are exported, 0 to 1.
    pub sample_ratio: f64,
    /// Whether a trace that started at another node is exported if and only if that node exports it.
    pub follows_parent: bool,
    /// OpenTelemetry resource attributes that add to the node's own or override them.
    pub resource: Vec<(String, String)>,
}

/// The transport of OTLP.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OtlpProtocol {
    /// gRPC.
    Grpc,
    /// HTTP with binary protobuf.
    Http,
}

impl TraceConfig {
    pub(super) fn read(values: &Values, telemetry: &Telemetry<'_>) -> Result<Self, ConfigError> {
        let url = values.optional(&OTLP_ENDPOINT, parse::url)?;
        let protocol =
            telemetry.protocol().or_else(|| url.as_ref().map(implied_protocol)).unwrap_or(OtlpProtocol::Grpc);
        let origins = values.origins();
        let is_by = |setting: &Setting, name| origins.get(setting.name).is_some_and(|origin| origin.name == name);
        let endpoint = match url {
            // The endpoint variable for traces has the full URL; all others have the collector's base URL.
            Some(url) if protocol == OtlpProtocol::Http && !is_by(&OTLP_ENDPOINT, TRACES_ENDPOINT) => below(&url),
            Some(url) => Some(url),
            None if telemetry.is_requested() => Some(Uri::from_static(match protocol {
                OtlpProtocol::Grpc => "http://localhost:4317",
                OtlpProtocol::Http => "http://localhost:4318/v1/traces",
            })),
            None => None,
        };
        let sampler = telemetry.sampler().filter(|_| is_by(&TRACE_SAMPLE_RATIO, SAMPLER));
        Ok(Self {
            endpoint: endpoint.filter(|_| !telemetry.is_off()),
            protocol,
            headers: telemetry.headers().unwrap_or_default(),
            sample_ratio: values.required(&TRACE_SAMPLE_RATIO, parse::ratio)?,
            follows_parent: sampler.is_none_or(|sampler| sampler.follows_parent),
            resource: telemetry.resource(),
        })
    }
}

/// The transport for which a URL was evidently meant. gRPC has no use for a path, and each transport has its own port.
fn implied_protocol(url: &Uri) -> OtlpProtocol {
    match url.port_u16() {
        Some(GRPC_PORT) => OtlpProtocol::Grpc,
        Some(HTTP_PORT) => OtlpProtocol::Http,
        _ if url.path() == "/" => OtlpProtocol::Grpc,
        _ => OtlpProtocol::Http,
    }
}

/// The URL for traces at the collector with base URL `url`, which may have the path for traces already.
fn below(url: &Uri) -> Option<Uri> {
    let mut parts = url.clone().into_parts();
    let path = format!("{}{TRACES_PATH}", url.path().trim_end_matches('/').trim_end_matches(TRACES_PATH));
    parts.path_and_query = Some(PathAndQuery::try_from(path).ok()?);
    Uri::from_parts(parts).ok()
}

/// The sampling decision for traces.
struct Sampler {
    ratio: f64,
    follows_parent: bool,
}

/// The OpenTelemetry variables of an environment.
pub(super) struct Telemetry<'a> {
    environment: &'a BTreeMap<String, OsString>,
}

impl<'a> Telemetry<'a> {
    pub(super) const fn of(environment: &'a BTreeMap<String, OsString>) -> Self {
        Self { environment }
    }

    /// The values that these variables give to settings, each with the variable's name.
    pub(super) fn settings(&self) -> impl Iterator<Item = (&'static Setting, &'static str, String)> {
        let endpoint = self.endpoint().map(|(name, url)| (&OTLP_ENDPOINT, name, url));
        let sampler = self.sampler().map(|sampler| (&TRACE_SAMPLE_RATIO, SAMPLER, sampler.ratio.to_string()));
        endpoint.into_iter().chain(sampler)
    }

    /// Warnings: one line that lists all variables without effect, and one if the collector is called over TLS only
    /// because its URL has no scheme.
    pub(super) fn warnings(&self) -> Vec<String> {
        if self.is_true(DISABLED) {
            return Vec::new();
        }
        let ignored = self.environment.keys().filter(|name| name.starts_with("OTEL_"));
        let ignored = ignored.filter(|name| self.text(name).is_some_and(|text| !self.has_effect(name, text)));
        let ignored: Vec<_> = ignored.map(String::as_str).collect();
        let mut warnings = Vec::new();
        if !ignored.is_empty() {
            let names = ignored.join(", ");
            warnings.push(format!("these variables have no effect here, or not with their values: {names}"));
        }
        let given = self.endpoint().and_then(|(name, _)| Some((name, self.text(name)?)));
        if let Some((name, _)) = given.filter(|(_, text)| !text.contains("://") && !self.is_insecure()) {
            warnings.push(format!(
                "{name} names no scheme, so the collector is called over TLS; \
                 OTEL_EXPORTER_OTLP_INSECURE=true calls it in plain text"
            ));
        }
        warnings
    }

    fn has_effect(&self, name: &str, text: &str) -> bool {
        let exporters =
            |known: &[&str]| text.to_ascii_lowercase().split(',').all(|exporter| known.contains(&exporter.trim()));
        let word = text.to_ascii_lowercase();
        match name {
            EXPORTER => exporters(&["otlp", "none"]),
            "OTEL_METRICS_EXPORTER" | "OTEL_LOGS_EXPORTER" => exporters(&["none"]),
            SAMPLER => self.sampler().is_some(),
            SAMPLER_ARG => parse::ratio(text).is_some(),
            RESOURCE_ATTRIBUTES => pairs(text).is_some(),
            TRACES_ENDPOINT => self.endpoint().is_some_and(|(name, _)| name == TRACES_ENDPOINT),
            DISABLED | ENDPOINT | SERVICE_NAME => true,
            _ => match name.strip_prefix("OTEL_EXPORTER_OTLP_").map(|what| what.trim_start_matches("TRACES_")) {
                Some("PROTOCOL") => ["grpc", "http/protobuf"].contains(&word.as_str()),
                Some("HEADERS") => headers(text).is_some(),
                Some("INSECURE") => true,
                Some("COMPRESSION") => word == "none",
                Some(_) => false,
                None => {
                    ["OTEL_BSP_", "OTEL_SPAN_", "OTEL_RESOURCE_ATTRIBUTES_"].iter().any(|own| name.starts_with(own))
                        || is_service_link(name, text)
                }
            },
        }
    }

    /// The value of a variable; an empty one counts as unset.
    fn text(&self, name: &str) -> Option<&'a str> {
        let text = unquoted(self.environment.get(name)?.to_str()?);
        (!text.is_empty()).then_some(text)
    }

    /// The value of an exporter variable: the one for traces, otherwise the general one.
    fn of_exporter(&self, what: &str) -> Option<&'a str> {
        let general = || self.text(&format!("OTEL_EXPORTER_OTLP_{what}"));
        self.text(&format!("OTEL_EXPORTER_OTLP_TRACES_{what}")).or_else(general)
    }

    fn is_true(&self, name: &str) -> bool {
        self.text(name).is_some_and(|text| text.eq_ignore_ascii_case("true"))
    }

    fn is_insecure(&self) -> bool {
        self.of_exporter("INSECURE").is_some_and(|text| text.eq_ignore_ascii_case("true"))
    }

    /// The variable that names the collector, and its URL. The variable for traces has no effect if it is invalid.
    fn endpoint(&self) -> Option<(&'static str, String)> {
        let traces = self.url(TRACES_ENDPOINT).filter(|url| parse::url(url).is_some());
        let traces = traces.map(|url| (TRACES_ENDPOINT, url));
        traces.or_else(|| Some((ENDPOINT, self.url(ENDPOINT)?)))
    }

    /// The URL in a variable. One without a scheme, such as `collector:4317`, means TLS, unless
    /// `OTEL_EXPORTER_OTLP_INSECURE` is true.
    fn url(&self, name: &str) -> Option<String> {
        let text = self.text(name)?;
        let scheme = match (text.contains("://"), self.is_insecure()) {
            (true, _) => "",
            (false, true) => "http://",
            (false, false) => "https://",
        };
        Some(format!("{scheme}{text}"))
    }

    /// The transport that a variable asks for, if any does.
    fn protocol(&self) -> Option<OtlpProtocol> {
        match self.of_exporter("PROTOCOL")?.to_ascii_lowercase().as_str() {
            // Collectors accept both encodings at the same URL.
            "http/protobuf" | "http/json" => Some(OtlpProtocol::Http),
            "grpc" => Some(OtlpProtocol::Grpc),
            _ => None,
        }
    }

    fn sampler(&self) -> Option<Sampler> {
        let name = self.text(SAMPLER)?.to_ascii_lowercase();
        let root = name.strip_prefix("parentbased_");
        let ratio = match root.unwrap_or(&name) {
            "always_on" => 1.0,
            "always_off" => 0.0,
            "traceidratio" => self.text(SAMPLER_ARG).and_then(parse::ratio).unwrap_or(1.0),
            _ => return None,
        };
        Some(Sampler { ratio, follows_parent: root.is_some() })
    }

    /// Whether `OTEL_TRACES_EXPORTER` lists this exporter.
    fn exports_by(&self, exporter: &str) -> bool {
        self.text(EXPORTER).is_some_and(|text| text.split(',').any(|one| one.trim().eq_ignore_ascii_case(exporter)))
    }

    fn is_requested(&self) -> bool {
        self.exports_by("otlp")
    }

    fn is_off(&self) -> bool {
        self.is_true(DISABLED) || (self.exports_by("none") && !self.is_requested())
    }

    fn headers(&self) -> Option<HeaderMap> {
        headers(self.of_exporter("HEADERS")?)
    }

    fn resource(&self) -> Vec<(String, String)> {
        let mut resource = self.text(RESOURCE_ATTRIBUTES).and_then(pairs).unwrap_or_default();
        resource.extend(self.text(SERVICE_NAME).map(|name| ("service.name".to_owned(), name.to_owned())));
        resource
    }
}

/// Whether this module reads the variable, instead of treating it as an alias of a setting.
pub(super) fn is_standard(name: &str) -> bool {
    name.starts_with("OTEL_")
}

/// Parses comma-separated `key=value` pairs, percent-encoded; `None` if any of them is invalid.
fn pairs(text: &str) -> Option<Vec<(String, String)>> {
    let decoded = |text: &str| Some(percent_decode_str(text.trim()).decode_utf8().ok()?.into_owned());
    let pair = |pair: &str| {
        let (key, value) = pair.split_once('=')?;
        Some((decoded(key).filter(|key| !key.is_empty())?, decoded(value)?))
    };
    text.split(',').filter(|part| !part.trim().is_empty()).map(pair).collect()
}

/// Parses such pairs as headers. Values may be API keys, so they are marked as sensitive and not printed.
fn headers(text: &str) -> Option<HeaderMap> {
    let header = |(name, value): (String, String)| {
        let mut value = HeaderValue::from_bytes(value.as_bytes()).ok()?;
        value.set_sensitive(true);
        Some((name.parse::<HeaderName>().ok()?, value))
    };
    pairs(text)?.into_iter().map(header).collect()
}

#[cfg(test)]
mod tests {
    use crate::Config;

    use super::*;

    type Variables<'a> = &'a [(&'a str, &'a str)];

    fn config(pairs: Variables) -> Config {
        Config::from_pairs(pairs.iter().copied()).unwrap()
    }

    fn endpoint(pairs: Variables) -> Option<String> {
        config(pairs).trace.endpoint.map(|url| url.to_string())
    }

    #[test]
    fn the_collector_is_found_as_the_specification_says() {
        let http = ("OTEL_EXPORTER_OTLP_PROTOCOL", "http/protobuf");
        let insecure = ("OTEL_EXPORTER_OTLP_INSECURE", "True");
        let cases: [(Variables, Option<&str>); 15] = [
            (&[(ENDPOINT, "collector:4317")], Some("https://collector:4317/")),
            (&[(ENDPOINT, "collector:4317"), insecure], Some("http://collector:4317/")),
            (&[(ENDPOINT, "http://all:1"), (TRACES_ENDPOINT, "http://traces:2")], Some("http://traces:2/")),
            (&[(ENDPOINT, "http://all:1"), (TRACES_ENDPOINT, "")], Some("http://all:1/")),
            (&[(ENDPOINT, "http://all:1"), (TRACES_ENDPOINT, "grpc://traces:2")], Some("http://all:1/")),
            (&[(TRACES_ENDPOINT, "unix:///run/collector")], None),
            (&[(ENDPOINT, "http://all:1"), ("RELAY_OTLP_ENDPOINT", "http://own:3")], Some("http://own:3/")),
            (&[(ENDPOINT, "http://all:1/otlp/"), http], Some("http://all:1/otlp/v1/traces")),
            (&[(TRACES_ENDPOINT, "http://traces:2"), http], Some("http://traces:2/")),
            (&[("RELAY_OTLP_ENDPOINT", "http://own:3"), http], Some("http://own:3/v1/traces")),
            (&[(EXPORTER, "otlp")], Some("http://localhost:4317/")),
            (&[(EXPORTER, "otlp,console"), http], Some("http://localhost:4318/v1/traces")),
            (&[(EXPORTER, "none"), (ENDPOINT, "http://all:1")], None),
            (&[(DISABLED, "true"), (ENDPOINT, "http://all:1")], None),
            (&[(DISABLED, "1"), (ENDPOINT, "http://all:1")], Some("http://all:1/")),
        ];
        for (pairs, expected) in cases {
            assert_eq!(endpoint(pairs).as_deref(), expected, "{pairs:?}");
        }
        let error = Config::from_pairs([(ENDPOINT, "no collector")]).unwrap_err().to_string();
        assert!(error.contains(ENDPOINT), "{error}");
    }

    #[test]
    fn the_url_chooses_the_protocol_unless_a_variable_does() {
        use OtlpProtocol::{Grpc, Http};
        for (name, url, protocol, called) in [
            (TRACES_ENDPOINT, "https://hosted/otlp/v1/traces", Http, "https://hosted/otlp/v1/traces"),
            (TRACES_ENDPOINT, "https://hosted/spans", Http, "https://hosted/spans"),
            (ENDPOINT, "https://hosted/otlp", Http, "https://hosted/otlp/v1/traces"),
            ("RELAY_OTLP_ENDPOINT", "https://hosted/otlp/v1/traces", Http, "https://hosted/otlp/v1/traces"),
            ("RELAY_OTLP_ENDPOINT", "http://collector:4318", Http, "http://collector:4318/v1/traces"),
            (TRACES_ENDPOINT, "http://collector:4317/v1/traces", Grpc, "http://collector:4317/v1/traces"),
            (ENDPOINT, "https://hosted", Grpc, "https://hosted/"),
        ] {
            assert_eq!(config(&[(name, url)]).trace.protocol, protocol, "{url}");
            assert_eq!(endpoint(&[(name, url)]).as_deref(), Some(called));
        }
        let asked = config(&[(ENDPOINT, "https://hosted/otlp"), ("OTEL_EXPORTER_OTLP_PROTOCOL", "grpc")]);
        assert_eq!(asked.trace.protocol, Grpc);
    }

    #[test]
    fn the_sampler_decides_unless_the_relay_has_a_share_of_its_own() {
        let sampler = |pairs: Variables| {
            let trace = config(pairs).trace;
            (trace.sample_ratio, trace.follows_parent)
        };
        let quarter = (SAMPLER_ARG, "0.25");
        assert_eq!(sampler(&[]), (0.1, true));
        assert_eq!(sampler(&[(SAMPLER, "always_on")]), (1.0, false));
        assert_eq!(sampler(&[(SAMPLER, "parentbased_always_off")]), (0.0, true));
        assert_eq!(sampler(&[(SAMPLER, "traceidratio"), quarter]), (0.25, false));
        assert_eq!(sampler(&[(SAMPLER, "parentbased_traceidratio"), quarter]), (0.25, true));
        assert_eq!(sampler(&[(SAMPLER, "parentbased_traceidratio"), (SAMPLER_ARG, "many")]), (1.0, true));
        assert_eq!(sampler(&[(SAMPLER, "xray")]), (0.1, true));
        assert_eq!(sampler(&[(SAMPLER, "always_on"), ("RELAY_TRACE_SAMPLE_RATIO", "0.5")]), (0.5, true));
    }

    #[test]
    fn resource_attributes_are_decoded() {
        let resource = |pairs: Variables| config(pairs).trace.resource;
        let named = |pairs: Variables| {
            pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect::<Vec<_>>()
        };
        let given = (RESOURCE_ATTRIBUTES, "team=a%2Cb, service.name = old ,");
        assert_eq!(resource(&[given]), named(&[("team", "a,b"), ("service.name", "old")]));
        let expected = named(&[("team", "a,b"), ("service.name", "old"), ("service.name", "relay")]);
        assert_eq!(resource(&[given, (SERVICE_NAME, "relay")]), expected);
        for bad in ["team", "team=a,%ff=b", "=a"] {
            assert_eq!(resource(&[(RESOURCE_ATTRIBUTES, bad)]), [], "all or nothing: {bad}");
        }
    }

    #[test]
    fn headers_are_kept_and_not_shown() {
        let config = config(&[("OTEL_EXPORTER_OTLP_HEADERS", "x-key=s3cret%20w%C3%B6rd")]);
        assert_eq!(config.trace.headers["x-key"].as_bytes(), "s3cret wörd".as_bytes());
        assert!(!format!("{config:?}").contains("s3cret"));
    }

    #[test]
    fn variables_without_effect_are_listed_in_one_warning() {
        let notes = |pairs: Variables| config(pairs).notes;
        let honoured = [
            (EXPORTER, "otlp"),
            (ENDPOINT, "http://all:1"),
            ("OTEL_EXPORTER_OTLP_TRACES_PROTOCOL", "grpc"),
            (SAMPLER, "always_on"),
            (SERVICE_NAME, "relay"),
            (RESOURCE_ATTRIBUTES, "a=b"),
            ("OTEL_BSP_SCHEDULE_DELAY", "10"),
            ("OTEL_METRICS_EXPORTER", "none"),
            ("OTEL_COLLECTOR_PORT", "tcp://10.96.0.7:4317"),
            ("OTEL_PROPAGATORS", ""),
        ];
        assert_eq!(notes(&honoured), [""; 0]);
        let ignored = [
            (EXPORTER, "zipkin"),
            ("OTEL_EXPORTER_OTLP_PROTOCOL", "http/json"),
            (SAMPLER, "xray"),
            (TRACES_ENDPOINT, "grpc://traces:2"),
            ("OTEL_EXPORTER_OTLP_CERTIFICATE", "/ca.pem"),
            ("OTEL_METRICS_EXPORTER", "otlp"),
        ];
        let warnings = notes(&ignored);
        assert!(warnings.len() == 1 && ignored.iter().all(|(name, _)| warnings[0].contains(name)), "{warnings:?}");
        assert_eq!(notes(&[ignored[0], (DISABLED, "true")]), [""; 0]);
        let warnings = notes(&[(ENDPOINT, "collector:4317")]);
        assert!(warnings.len() == 1 && warnings[0].contains("over TLS"), "{warnings:?}");
    }
}
