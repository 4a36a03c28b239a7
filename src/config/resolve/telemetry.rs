//! `telemetry`: where traces are sent. The standard OpenTelemetry environment variables supply missing values, and can
//! enable tracing without a block.

use std::collections::BTreeMap;
use std::time::Duration;

use percent_encoding::percent_decode_str;
use quorate_base::credential::{Credential, is_single_line};
use quorate_report::telemetry::{Settings, TIMEOUT};

use super::ConfigContext;
use super::secret;
use crate::diagnostic::{Diagnostic, Diagnostics};
use crate::raw::{RawOtlp, RawTelemetry};
use crate::read::Spanned;

/// The path for traces, relative to the address of a collector.
const TRACES_PATH: &str = "/v1/traces";
/// The maximum request timeout.
const TIMEOUT_MAX: Duration = Duration::from_mins(1);
/// The default service name.
const DEFAULT_SERVICE_NAME: &str = "quorate";

/// The value of an environment variable; `None` if it is empty.
fn env<'a>(name: &str, config_context: &ConfigContext<'a>) -> Option<&'a str> {
    config_context.env.get(name).map(|value| value.trim()).filter(|value| !value.is_empty())
}

/// Returns the trace-specific OTLP variable, or else the generic one.
fn otlp_env<'a>(name: &str, config_context: &ConfigContext<'a>) -> Option<&'a str> {
    let trace_specific = env(&format!("OTEL_EXPORTER_OTLP_TRACES_{name}"), config_context);
    trace_specific.or_else(|| env(&format!("OTEL_EXPORTER_OTLP_{name}"), config_context))
}

/// Resolves the tracing settings from the `telemetry` block and the environment. Returns `None` if tracing is disabled.
pub(super) fn telemetry(
    raw: Option<&Spanned<RawTelemetry>>,
    config_context: &ConfigContext<'_>,
    problems: &mut Diagnostics,
) -> Option<Settings> {
    let block = raw.and_then(|raw| raw.value.otlp.as_ref());
    let default = RawOtlp::default();
    let raw = block.map_or(&default, |block| &block.value);
    let env_equals = |name: &str, expected: &str| {
        env(name, config_context).is_some_and(|value| value.eq_ignore_ascii_case(expected))
    };
    let disabled_by_env = env_equals("OTEL_SDK_DISABLED", "true") || env_equals("OTEL_TRACES_EXPORTER", "none");
    if raw.enabled.as_ref().is_some_and(|enabled| !enabled.value) || block.is_none() && disabled_by_env {
        return None;
    }
    let Some(endpoint) = endpoint(raw, config_context, problems) else {
        if let Some(block) = block.filter(|_| raw.endpoint.is_none()) {
            let diagnostic = Diagnostic::error("`otlp` has no endpoint to send traces to");
            problems.add(
                diagnostic
                    .at(&block.span, "no `endpoint`, and no OTEL_EXPORTER_OTLP_ENDPOINT")
                    .help("for example endpoint = \"http://localhost:4318\""),
            );
        }
        return None;
    };
    warn_unsupported_protocol(config_context, problems);
    let resource = parse_pairs(env("OTEL_RESOURCE_ATTRIBUTES", config_context).unwrap_or_default());
    let resource_service_name = resource.iter().find(|(key, _)| key == "service.name").map(|(_, value)| value.clone());
    let service_name = raw.service_name.as_ref().map(|name| name.value.clone());
    let service_name =
        service_name.or_else(|| env("OTEL_SERVICE_NAME", config_context).map(str::to_owned)).or(resource_service_name);
    let ca_cert =
        raw.ca_cert.as_ref().map(|path| path.value.as_str()).or_else(|| otlp_env("CERTIFICATE", config_context));
    Some(Settings {
        endpoint: endpoint.into(),
        headers: headers(raw, config_context, problems),
        service_name: service_name.unwrap_or_else(|| DEFAULT_SERVICE_NAME.to_owned()),
        resource: resource.into_iter().filter(|(key, _)| key != "service.name").collect(),
        timeout: timeout(raw, config_context, problems),
        ca_cert: ca_cert.map(|path| config_context.path(path)),
    })
}

/// Returns the full endpoint URL. As in the OTLP specification, the trace-specific variable is used as is, and the
/// traces path is appended to the generic one. It is also appended to the block's `endpoint` unless already present.
fn endpoint(raw: &RawOtlp, config_context: &ConfigContext<'_>, problems: &mut Diagnostics) -> Option<String> {
    let with_traces_path = |base: &str| {
        let base = base.trim_end_matches('/');
        if base.ends_with(TRACES_PATH) { base.to_owned() } else { format!("{base}{TRACES_PATH}") }
    };
    let is_address = |text: &str| {
        reqwest::Url::parse(text).is_ok_and(|url| matches!(url.scheme(), "http" | "https") && url.has_host())
    };
    if let Some(configured) = &raw.endpoint {
        if is_address(&configured.value) {
            return Some(with_traces_path(&configured.value));
        }
        let diagnostic =
            Diagnostic::error("`endpoint` in `otlp` is not a valid address").at(&configured.span, "invalid URL");
        problems.add(diagnostic.help("use an http:// or https:// URL, for example \"http://localhost:4318\""));
        return None;
    }
    let trace_specific = env("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", config_context);
    let (name, endpoint_url) = match (trace_specific, env("OTEL_EXPORTER_OTLP_ENDPOINT", config_context)) {
        (Some(full_url), _) => ("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", full_url.to_owned()),
        (None, Some(base)) => ("OTEL_EXPORTER_OTLP_ENDPOINT", with_traces_path(base)),
        (None, None) => return None,
    };
    if is_address(&endpoint_url) {
        return Some(endpoint_url);
    }
    // This is only a warning, because other programs read the same variable.
    let warning = Diagnostic::warning(format!("{name} is not a valid address: no traces are sent"));
    problems.add(warning.help("use an http:// or https:// URL, for example http://localhost:4318"));
    None
}

fn warn_unsupported_protocol(config_context: &ConfigContext<'_>, problems: &mut Diagnostics) {
    if let Some(other) = otlp_env("PROTOCOL", config_context).filter(|protocol| *protocol != "http/protobuf") {
        let warning = Diagnostic::warning(format!("OTEL_EXPORTER_OTLP_PROTOCOL is {other:?}: traces are sent by HTTP"));
        problems.add(warning.help("the only supported protocol is \"http/protobuf\", usually on port 4318"));
    }
}

/// Merges the headers from the environment and the block, which takes precedence. Names are case-insensitive.
fn headers(raw: &RawOtlp, config_context: &ConfigContext<'_>, problems: &mut Diagnostics) -> Vec<(String, Credential)> {
    let mut merged: BTreeMap<String, Credential> = BTreeMap::new();
    for (key, value) in parse_pairs(otlp_env("HEADERS", config_context).unwrap_or_default()) {
        merged.insert(key.to_ascii_lowercase(), value.into());
    }
    for (key, value) in raw.headers.iter().flat_map(|headers| &headers.value) {
        let is_valid =
            !key.is_empty() && key.chars().all(|c| c.is_ascii_alphanumeric() || "!#$%&'*+-.^_`|~".contains(c));
        if !is_valid {
            let diagnostic = Diagnostic::error(format!("{key:?} is not a valid header name"));
            problems.add(diagnostic.at(&value.key, "expected letters, digits and `-`"));
            continue;
        }
        let value = secret::credential(value, ("otlp", key), false, is_single_line, config_context, problems);
        merged.insert(key.to_ascii_lowercase(), value);
    }
    merged.into_iter().collect()
}

fn timeout(raw: &RawOtlp, config_context: &ConfigContext<'_>, problems: &mut Diagnostics) -> Duration {
    let Some(configured) = &raw.timeout else {
        let millis =
            otlp_env("TIMEOUT", config_context).and_then(|text| text.parse().ok()).filter(|millis| *millis > 0);
        return millis.map_or(TIMEOUT, Duration::from_millis).min(TIMEOUT_MAX);
    };
    if configured.value.is_zero() || configured.value > TIMEOUT_MAX {
        let diagnostic = Diagnostic::error("`timeout` in `otlp` must be more than zero and at most 1m");
        problems.add(diagnostic.at(&configured.span, "per request").help("omit it to use the default of 10s"));
    }
    configured.value
}

/// Reads `key=value,key=value` with `%xx` in values, as in the specification. Parts without `=` are ignored.
fn parse_pairs(text: &str) -> Vec<(String, String)> {
    let pair = |part: &str| {
        let (key, value) = part.split_once('=')?;
        let value = percent_decode_str(value.trim()).decode_utf8_lossy();
        Some((key.trim().to_owned(), value.into_owned())).filter(|(key, _)| !key.is_empty())
    };
    text.split(',').filter_map(pair).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_value_pairs_from_the_environment_are_percent_decoded() {
        let endpoint_url = parse_pairs("x-key=a%20b%2C, Authorization=Basic%20Zg==,odd,=no,c=%zz%");
        let expected = [("x-key", "a b,"), ("Authorization", "Basic Zg=="), ("c", "%zz%")];
        assert_eq!(endpoint_url, expected.map(|(key, value)| (key.to_owned(), value.to_owned())));
    }
}
