//! Tests of the `telemetry` block and the OpenTelemetry environment variables.

use std::time::Duration;

use super::super::*;
use super::{bad, good};

fn traced(text: &str, env: &[(&str, &str)]) -> Result<Settings, Report> {
    let env = env.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    load_text("test.hcl", text, &Overrides::default(), &env, "host", Path::new("/srv"))
}

#[test]
fn tracing_is_disabled_unless_an_endpoint_is_configured() {
    assert_eq!(good("").reporting.telemetry, None);
    assert_eq!(good("telemetry { }").reporting.telemetry, None);
    let base = ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://c:4318/");
    let sent_to = |text: &str, env: &[(&str, &str)]| {
        traced(text, env).unwrap().reporting.telemetry.map(|it| it.endpoint.expose().to_owned())
    };
    assert_eq!(sent_to("", &[base]).unwrap(), "http://c:4318/v1/traces");
    let whole = ("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "http://t/in");
    assert_eq!(sent_to("", &[base, whole]).unwrap(), "http://t/in");
    let block = "telemetry {\n otlp {\n endpoint = \"https://x/otlp/v1/traces\"\n }\n}";
    assert_eq!(sent_to(block, &[base]).unwrap(), "https://x/otlp/v1/traces");
    assert_eq!(sent_to("telemetry {\n otlp {\n enabled = false\n }\n}", &[base]), None);
    for off in [("OTEL_SDK_DISABLED", "TRUE"), ("OTEL_TRACES_EXPORTER", "none")] {
        assert_eq!(sent_to("", &[base, off]), None);
        assert!(sent_to(block, &[off]).is_some(), "the file is for this agent alone");
    }
    let warned = traced("", &[("OTEL_EXPORTER_OTLP_ENDPOINT", "collector")]).unwrap();
    assert!(
        warned.reporting.telemetry.is_none() && warned.metadata.warnings.len() == 1,
        "{:?}",
        warned.metadata.warnings
    );
}

#[test]
fn the_environment_fills_in_missing_trace_settings() {
    let env = [
        ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://c:4318"),
        ("OTEL_EXPORTER_OTLP_HEADERS", "X-Key=a%20b,team=net"),
        ("OTEL_RESOURCE_ATTRIBUTES", "service.name=other,deployment.environment.name=lab"),
        ("OTEL_EXPORTER_OTLP_TIMEOUT", "2500"),
        ("FW", "s3cret"),
    ];
    let from_env = traced("", &env).unwrap().reporting.telemetry.unwrap();
    let pair = |key: &str, value: &str| (key.to_owned(), value.to_owned());
    let header = |key: &str, value: &str| (key.to_owned(), quorate_base::credential::Credential::from(value));
    assert_eq!(from_env.headers, [header("team", "net"), header("x-key", "a b")]);
    assert_eq!((from_env.service_name.as_str(), from_env.timeout), ("other", Duration::from_millis(2500)));
    assert_eq!(from_env.resource, [pair("deployment.environment.name", "lab")]);
    let text = "telemetry {\n otlp {\n service_name = \"mine\"\n headers = { x-key = \"{{ env \\\"FW\\\" }}\" }\n }\n}";
    let settings = traced(text, &env).unwrap();
    let mixed = settings.reporting.telemetry.unwrap();
    assert_eq!(mixed.headers, [header("team", "net"), header("x-key", "s3cret")]);
    assert_eq!(mixed.service_name, "mine");
    assert!(settings.metadata.env_names.agent_secrets.contains("FW"), "no run sees it");
    assert!(!format!("{mixed:?}").contains("s3cret"));
}

#[test]
fn a_telemetry_block_that_cannot_work_is_refused() {
    let otlp = |inner: &str| format!("telemetry {{\n otlp {{\n {inner}\n }}\n}}");
    assert!(bad(&otlp(""))[0].contains("has no endpoint"), "{:?}", bad(&otlp("")));
    assert!(bad(&otlp("endpoint = \"localhost:4318\""))[0].contains("is not a valid address"));
    let found = bad(&otlp("endpoint = \"http://c\"\n timeout = \"0s\"\n headers = { \"a b\" = \"c\" }"));
    assert_eq!(found.len(), 2, "{found:?}");
}
