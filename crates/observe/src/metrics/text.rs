//! Renders a metrics registry in the Prometheus text format 0.0.4; the library itself writes OpenMetrics.
//!
//! The formats differ in the `_total` suffix of counters: OpenMetrics omits it in HELP and TYPE, so a reader of 0.0.4
//! would take the samples for untyped ones.

use std::collections::{HashMap, HashSet};

use prometheus_client::registry::Registry;

/// Renders the whole registry.
pub fn render(registry: &Registry) -> String {
    let mut open = String::new();
    if prometheus_client::encoding::text::encode(&mut open, registry).is_err() {
        // Encoding fails only if the writer does, and writing to a String cannot fail.
        return String::new();
    }
    let mut out = String::with_capacity(open.len() + 1024);
    let mut help: Option<&str> = None;
    for line in open.lines() {
        if line == "# EOF" || line.starts_with("# UNIT ") {
            continue;
        }
        if let Some(rest) = line.strip_prefix("# HELP ") {
            help = Some(rest);
            continue;
        }
        let Some((name, kind)) = line.strip_prefix("# TYPE ").and_then(|rest| rest.split_once(' ')) else {
            out.push_str(line);
            out.push('\n');
            continue;
        };
        let suffix = if kind == "counter" { "_total" } else { "" };
        if let Some((_, text)) = help.take().and_then(|h| h.split_once(' ')) {
            out.push_str(&format!("# HELP {name}{suffix} {text}\n"));
        }
        out.push_str(&format!("# TYPE {name}{suffix} {kind}\n"));
    }
    out
}

/// Returns the value of each time series whose metric has one of `names`, or of all if there are no names. The library
/// shows the series of a family only in its text.
pub fn values(registry: &Registry, names: &[String]) -> HashMap<String, f64> {
    let mut open = String::new();
    // Writing to a String cannot fail.
    let _ = prometheus_client::encoding::text::encode_registry(&mut open, registry);
    let names: HashSet<_> = names.iter().map(String::as_str).collect();
    let samples = open.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.rsplit_once(' '));
    let wanted = samples.filter(|(series, _)| {
        names.is_empty() || names.contains(series.split_once('{').map_or(*series, |(name, _)| name))
    });
    wanted.filter_map(|(series, value)| Some((series.to_owned(), value.parse().ok()?))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use prometheus_client::metrics::counter::Counter;
    use prometheus_client::metrics::gauge::Gauge;

    #[test]
    fn a_counter_carries_its_suffix_in_type_and_sample() {
        let mut registry = Registry::with_prefix("waystation");
        let counter: Counter = Counter::default();
        counter.inc();
        registry.register("errors", "Errors", counter);
        registry.register("depth", "Depth", Gauge::<i64>::default());
        assert_eq!(
            render(&registry),
            "# HELP waystation_errors_total Errors.\n# TYPE waystation_errors_total counter\n\
             waystation_errors_total 1\n# HELP waystation_depth Depth.\n# TYPE waystation_depth gauge\n\
             waystation_depth 0\n"
        );
    }
}
