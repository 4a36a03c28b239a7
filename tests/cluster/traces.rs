//! Traces of runs, as a collector gets them: the protobuf is decoded with the messages of OpenTelemetry. Profile `calm`.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::sync::{Arc, Mutex};

use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::common::v1::KeyValue;
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::trace::v1::Span;
use prost::Message as _;
use test_support::server::{Response, serve_concurrently};
use test_support::{Site, Task, eventually};

/// What a collector received: lowercase request headers, resource attributes, and all spans.
#[derive(Default)]
struct Received {
    heads: Vec<String>,
    resources: Vec<BTreeMap<String, String>>,
    spans: Vec<Span>,
    /// The raw bytes, to search them for secrets.
    bytes: Vec<u8>,
}

type Collector = Arc<Mutex<Received>>;

fn collector() -> (u16, Collector) {
    let received = Collector::default();
    let kept = received.clone();
    let addr = serve_concurrently(move |request| {
        let export = ExportTraceServiceRequest::decode(request.body.as_slice()).expect("a request of OTLP");
        let mut kept = kept.lock().unwrap();
        kept.heads.push(request.head.clone());
        kept.bytes.extend(&request.body);
        for spans in export.resource_spans {
            kept.resources.push(texts(&spans.resource.unwrap_or_default().attributes));
            kept.spans.extend(spans.scope_spans.into_iter().flat_map(|scope| scope.spans));
        }
        Response::new(200, "").header("Content-Type", "application/x-protobuf").keep_alive()
    });
    (addr.port(), received)
}

fn texts(attributes: &[KeyValue]) -> BTreeMap<String, String> {
    let text = |pair: &KeyValue| match pair.value.as_ref()?.value.as_ref()? {
        Value::StringValue(text) => Some((pair.key.clone(), text.clone())),
        Value::IntValue(number) => Some((pair.key.clone(), number.to_string())),
        _ => None,
    };
    attributes.iter().filter_map(text).collect()
}

fn about(span: &Span, key: &str) -> Option<String> {
    texts(&span.attributes).remove(key)
}

/// Returns the root span of the task's latest run in this epoch, if it has arrived.
fn root(collector: &Collector, task: &str, epoch: u64) -> Option<Span> {
    let received = collector.lock().unwrap();
    let is_it =
        |span: &&Span| span.name == format!("run {task}") && about(span, "quorate.epoch") == Some(epoch.to_string());
    received.spans.iter().filter(is_it).max_by_key(|span| span.start_time_unix_nano).cloned()
}

/// The spans of a trace besides its root, by name.
fn below(collector: &Collector, root: &Span) -> BTreeMap<String, Span> {
    let received = collector.lock().unwrap();
    let same = received.spans.iter().filter(|span| span.trace_id == root.trace_id && span.span_id != root.span_id);
    same.map(|span| (span.name.clone(), span.clone())).collect()
}

const MODULE: &str = r#"
variable "services" {}
variable "password" {}
resource "terraform_data" "it" {
  input = "made once"
  provisioner "local-exec" { command = "echo \"$TRACEPARENT\" > '${path.module}/traceparent'" }
}
"#;

#[test]
fn traces_cover_every_run_phase_and_failover() {
    let (port, collector) = collector();
    let mut site = Site::new(3, "calm", "1h", vec![Task::long("long")]);
    let module = site.path().join("module");
    std::fs::create_dir_all(&module).unwrap();
    std::fs::write(module.join("main.tf"), MODULE).unwrap();
    site.shape.more = format!(
        r#"
telemetry {{
  otlp {{
    endpoint = "http://127.0.0.1:{port}"
    headers  = {{ x-api-key = "{{{{ env \"OTLP_KEY\" }}}}" }}
  }}
}}
task {{
  name      = "net"
  module    = "{module}"
  variables = {{ password = "\"hunter2-hunter2\"" }}
  sensitive_variables = ["password"]
}}
task {{
  name    = "cmd"
  command = ["/bin/sh", "-c", "echo $TRACEPARENT > {dir}/traceparent; echo hunter2-hunter2; test -e {dir}/well || exit 3"]
  policy {{ retries = 0 }}
}}
"#,
        module = module.display(),
        dir = site.path().display(),
    );
    for number in 0..3 {
        site[number].env.push(("OTLP_KEY".to_owned(), "key-of-the-collector".to_owned()));
        // The trace context of the agent's own environment is not passed on to its runs.
        site[number].env.push(("TRACEPARENT".to_owned(), format!("00-{}-{}-01", "a".repeat(32), "b".repeat(16))));
    }
    site.bootstrap();

    eventually("the module's trace is there", || root(&collector, "net", 1).is_some());
    let net = root(&collector, "net", 1).unwrap();
    assert_eq!(about(&net, "quorate.result").as_deref(), Some("success"));
    assert_eq!(
        (about(&net, "quorate.agent"), about(&net, "quorate.trigger")),
        (Some("a1".into()), Some("take-over".into()))
    );
    let run_id = about(&net, "quorate.run_id").unwrap();
    assert_eq!(run_id.replace('-', ""), hex(&net.trace_id), "the trace has the id of the run");
    assert!(net.parent_span_id.is_empty());
    let parts = below(&collector, &net);
    for name in ["trigger", "journal", "prepare", "init", "plan", "apply", "event"] {
        let Some(part) = parts.get(name) else { panic!("no span {name}: {:?}", parts.keys()) };
        // Without approval one process plans and applies.
        let above = if name == "plan" { &parts["apply"].span_id } else { &net.span_id };
        assert_eq!(part.parent_span_id, *above, "{name} is below the run");
        assert!(net.start_time_unix_nano <= part.start_time_unix_nano, "{name} begins within the run");
        assert!(part.end_time_unix_nano <= net.end_time_unix_nano, "{name} ends within the run");
        assert_eq!(about(part, "quorate.task").as_deref(), Some("net"));
    }
    let at = |name: &str| (parts[name].start_time_unix_nano, parts[name].end_time_unix_nano);
    assert!(at("trigger").1 <= at("journal").0 && at("journal").1 <= at("init").0, "{parts:#?}");
    assert!(at("init").1 <= at("plan").0 && at("plan").1 <= at("apply").1 && at("apply").1 <= at("event").0);
    let told = std::fs::read_to_string(module.join("traceparent")).unwrap_or_default();
    let told = if told.is_empty() { found_below(site.path(), "traceparent", &hex(&net.trace_id)) } else { told };
    assert_eq!(told.trim(), format!("00-{}-{}-01", hex(&net.trace_id), hex(&parts["apply"].span_id)));

    eventually("the command's trace is there", || root(&collector, "cmd", 1).is_some());
    let cmd = root(&collector, "cmd", 1).unwrap();
    assert_eq!(about(&cmd, "quorate.result").as_deref(), Some("failure"));
    let parts = below(&collector, &cmd);
    assert_eq!(about(&parts["command"], "process.exit.code").as_deref(), Some("3"));
    let told = std::fs::read_to_string(site.path().join("traceparent")).unwrap();
    assert_eq!(told.trim(), format!("00-{}-{}-01", hex(&cmd.trace_id), hex(&parts["command"].span_id)));

    // The leader is killed, so the run of `long` never ends by itself.
    let before = site.resource.runs_of("long")[0].id.replace('-', "");
    site[0].kill();
    site.wait_leader(1, &[1, 2]);
    eventually("the next leader tells whose end was not seen", || {
        let received = collector.lock().unwrap();
        received.spans.iter().any(|span| span.name == "interrupted" && hex(&span.trace_id) == before)
    });
    eventually("the take-over is told", || {
        let received = collector.lock().unwrap();
        let is_it = |span: &&Span| span.name == "take-over" && about(span, "quorate.epoch").as_deref() == Some("2");
        received.spans.iter().any(|span| is_it(&span))
    });
    eventually("long runs again", || site.resource.runs_of("long").len() == 2);
    let cancelled = site[1].send("POST", "/v1/tasks/long/cancel", None).unwrap();
    assert_eq!(cancelled.status, 202, "{}", cancelled.body);
    eventually("the trace of the run that followed is there", || root(&collector, "long", 2).is_some());
    let again = root(&collector, "long", 2).unwrap();
    assert_eq!(about(&again, "quorate.result").as_deref(), Some("cancelled"));
    let links: Vec<String> = again.links.iter().map(|link| hex(&link.trace_id)).collect();
    assert!(links.contains(&before), "it follows the interrupted one: {links:?}");
    assert_eq!(links.len(), 2, "and belongs to the take-over");

    let received = collector.lock().unwrap();
    assert!(received.heads.iter().all(|head| head.starts_with("post /v1/traces http/1.1")), "{:?}", received.heads);
    assert!(received.heads.iter().all(|head| head.contains("x-api-key: key-of-the-collector")));
    assert!(
        received.resources.iter().all(|it| it["service.name"] == "quorate" && it.contains_key("service.instance.id"))
    );
    for secret in ["hunter2-hunter2", "key-of-the-collector"] {
        let found = received.bytes.windows(secret.len()).any(|window| window == secret.as_bytes());
        assert!(!found, "{secret} is in a span");
    }
    drop(received);
    let metrics = site[1].get("/metrics").unwrap().body;
    assert!(metrics.contains("quorate_trace_spans_total{outcome=\"sent\"}"), "{metrics}");
    site.end();
}

#[test]
fn an_unresponsive_collector_does_not_block_runs_or_shutdown() {
    let mut site = Site::new(1, "calm", "1h", vec![Task::ticking("tick")]);
    // Connections to this port are never accepted, so requests hang until they time out.
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    for number in 0..1 {
        site[number].env.push(("OTEL_EXPORTER_OTLP_ENDPOINT".to_owned(), format!("http://127.0.0.1:{port}")));
        site[number].env.push(("OTEL_EXPORTER_OTLP_TIMEOUT".to_owned(), "300".to_owned()));
    }
    site.bootstrap();
    site[0].wait_log("traces cannot be delivered");
    let ran = site.resource.runs_of("tick").len();
    eventually("runs go on", || site.resource.runs_of("tick").len() > ran + 2);
    assert_eq!(site[0].log().matches("traces cannot be delivered").count(), 1, "it is said once");
    site[0].signal(rustix::process::Signal::TERM);
    assert_eq!(site[0].wait_end().code(), Some(0));
    drop(listener);
    site.end();
}

fn hex(bytes: &[u8]) -> String {
    quorate_proto::hex(bytes)
}

/// Finds a file with this name and with these words, somewhere below a directory. Returns its text.
fn found_below(dir: &std::path::Path, name: &str, words: &str) -> String {
    let mut dirs = vec![dir.to_owned()];
    while let Some(dir) = dirs.pop() {
        for entry in std::fs::read_dir(dir).unwrap().flatten() {
            let path = entry.path();
            if path.is_dir() && !path.is_symlink() {
                dirs.push(path);
            } else if entry.file_name() == name {
                let text = std::fs::read_to_string(path).unwrap_or_default();
                if text.contains(words) {
                    return text;
                }
            }
        }
    }
    String::new()
}
