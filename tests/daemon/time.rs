//! The formats of timestamps, and local time around daylight saving changes. Programs parse these, and agents of
//! different releases must run a schedule at the same times.

use serde_json::{Value, json};
use test_support::agent::Agent;
use test_support::programs::{quorate_at, stderr};
use test_support::{Sandbox, eventually};

const BERLIN_RULES: &str = "CET-1CEST,M3.5.0,M10.5.0/3";
const SECONDS: &str = r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d";

#[test]
fn a_schedule_without_a_time_zone_follows_the_local_daylight_saving_rules() {
    let with_line_end = format!("{BERLIN_RULES}\r");
    let berlin = ["Europe/Berlin", ":Europe/Berlin", "/usr/share/zoneinfo/Europe/Berlin", BERLIN_RULES, &with_line_end];
    for zone in berlin {
        assert_eq!(
            next_times(zone, "2026-03-28 12:00:00", "30 2 * * *"),
            json!(["2026-03-29T03:00:00+02:00", "2026-03-30T02:30:00+02:00", "2026-03-31T02:30:00+02:00"]),
            "{zone}"
        );
        assert_eq!(
            next_times(zone, "2026-10-24 12:00:00", "30 2 * * *"),
            json!(["2026-10-25T02:30:00+02:00", "2026-10-26T02:30:00+01:00", "2026-10-27T02:30:00+01:00"]),
            "{zone}"
        );
        assert_eq!(
            next_times(zone, "2026-10-25 01:45:00", "30 * * * *"),
            json!(["2026-10-25T02:30:00+02:00", "2026-10-25T02:30:00+01:00", "2026-10-25T03:30:00+01:00"]),
            "{zone}"
        );
    }
    for zone in ["UTC", ""] {
        assert_eq!(next_times(zone, "2026-03-28 12:00:00", "0 9 1 1 * 2099"), json!(["2099-01-01T09:00:00+00:00"]));
    }
}

#[test]
fn timestamps_keep_their_precision_and_offset() {
    for (zone, api_offset, log_offset) in [("UTC", "Z", r"\+0000"), ("IST-5:30", r"\+05:30", r"\+0530")] {
        let sandbox = Sandbox::new();
        let agent = start_in_zone(&sandbox, zone);
        assert_eq!(agent.post("/v1/tasks", &json!({"task": ticking_task()}).to_string()).0, 201);
        eventually("the task has run", || !agent.events("tick").is_empty());
        let (_, paused) = agent.post("/v1/cluster/pause", r#"{"reason": "test"}"#);
        let audit = || std::fs::read_to_string(sandbox.path("audit.log")).unwrap();
        eventually("the audit trail has a line", || audit().contains('\n'));
        let audited: Value = serde_json::from_str(audit().lines().next().unwrap()).unwrap();
        let event = agent.events("tick").remove(0);

        assert_form(&event["start_time"].to_string(), &format!(r#"^"{SECONDS}\.\d{{9}}{api_offset}"$"#));
        assert_form(&event["end_time"].to_string(), &format!(r#"^"{SECONDS}\.\d{{9}}{api_offset}"$"#));
        assert_form(&paused.to_string(), &format!(r#""since":"{SECONDS}\.\d{{3}}Z""#));
        assert_form(&audited["time"].to_string(), &format!(r#"^"{SECONDS}\.\d{{6}}Z"$"#));
        assert_form(&agent.log(), &format!(r"^{SECONDS}\.\d{{3}}{log_offset} "));
        assert_form(&std::fs::read_to_string(sandbox.path("ticks")).unwrap(), &format!("^{SECONDS}Z\n"));
    }
}

#[test]
fn a_local_period_covers_a_repeated_hour_and_moves_past_a_skipped_one() {
    let sandbox = Sandbox::new();
    let agent = start_in_zone(&sandbox, BERLIN_RULES);
    // The error for a period that ends before it starts shows both times.
    let rejection = |now: &str, since: &str, until: &str| {
        let mut runs = at_time(BERLIN_RULES, now);
        runs.args(["runs", "-http-addr", &agent.addr.to_string(), "-since", since, "-until", until]);
        stderr(&runs.output().unwrap())
    };
    for (now, time, start, end) in [
        ("2026-11-01 12:00:00", "2026-10-25 02:30", "2026-10-25T02:30:00+02:00", "2026-10-25T02:30:59.999999999+01:00"),
        ("2026-11-01 12:00:00", "2026-03-29 02:30", "2026-03-29T03:30:00+02:00", "2026-03-29T03:30:59.999999999+02:00"),
        ("2026-11-01 12:00:00", "10-25", "2026-10-25T00:00:00+02:00", "2026-10-25T23:59:59.999999999+01:00"),
        ("2026-10-25 12:00:00", "02:30", "2026-10-25T02:30:00+01:00", ""),
        ("2026-03-29 12:00:00", "02:30", "2026-03-28T02:30:00+01:00", ""),
    ] {
        let said = rejection(now, time, "1971-01-01");
        assert!(said.contains(&format!("since ({start})")), "{time}: {said}");
        if !end.is_empty() {
            let said = rejection(now, "2030-01-01", time);
            assert!(said.contains(&format!("until ({end})")), "{time}: {said}");
        }
    }
}

#[test]
fn a_period_may_span_every_year_of_rfc_3339() {
    let sandbox = Sandbox::new();
    let agent = start_in_zone(&sandbox, "UTC");
    let (status, body) = agent.call("GET", "/v1/runs?since=0001-01-01T00:00:00Z&until=9999-12-31T23:59:59Z", None);
    assert_eq!(status, 200, "{body}");
    for until in ["9999-12-31", "9999-12-31T23:59:59Z"] {
        let listed = sandbox.run(&["runs", "-http-addr", &agent.addr.to_string(), "-until", until]);
        assert!(listed.status.success(), "{until}: {}", stderr(&listed));
    }
}

#[test]
fn a_certificate_without_an_expiry_shows_the_last_second_of_9999() {
    let sandbox = Sandbox::new();
    let key = rcgen::KeyPair::generate().unwrap();
    let mut parameters = rcgen::CertificateParams::new(["localhost".to_owned()]).unwrap();
    parameters.not_after = rcgen::date_time_ymd(9999, 12, 31) + std::time::Duration::from_secs(86_399);
    sandbox.file("api.pem", parameters.self_signed(&key).unwrap().pem());
    sandbox.file("api.key", key.serialize_pem());
    let agent = sandbox.start(r#"tls { cert = "api.pem" key = "api.key" }"#);
    let (_, cluster) = super::tls::get(agent.addr, "/v1/cluster?full=true", Some("api.pem"), None, &sandbox).unwrap();
    assert_form(&cluster, r#""certificate_expiry":"9999-12-31T23:59:59\.000Z""#);
}

/// Returns a `quorate` command in this zone, whose clock stands at this local time.
fn at_time(zone: &str, now: &str) -> std::process::Command {
    let mut command = quorate_at(now);
    command.env("TZ", zone);
    command
}

fn next_times(zone: &str, now: &str, cron: &str) -> Value {
    let sandbox = Sandbox::new();
    let task =
        format!("task {{\n name = \"t\"\n command = [\"true\"]\n condition \"schedule\" {{ cron = {cron:?} }}\n}}\n");
    let mut check = at_time(zone, now);
    check.args(["config", "check", "-json", "-config-file"]).arg(sandbox.file("agent.hcl", task));
    let output = check.current_dir(sandbox.path("")).output().unwrap();
    let checked: Value = serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
    checked["summary"]["tasks"][0]["schedule"]["next"].clone()
}

fn start_in_zone(sandbox: &Sandbox, zone: &str) -> Agent {
    sandbox.file("agent.hcl", "id = \"a1\"\nhttp_addr = \"127.0.0.1:0\"\naudit { file = \"audit.log\" }\n");
    let agent = sandbox.start_with_env(&["start", "-config-file", "agent.hcl"], &[("TZ", zone)]);
    agent.wait_leading();
    agent
}

fn ticking_task() -> Value {
    let command = ["sh", "-c", "echo $QUORATE_SCHEDULED_TIME >> ticks"];
    json!({"name": "tick", "command": command, "condition": {"schedule": {"cron": "* * * * * * *"}}})
}

fn assert_form(text: &str, form: &str) {
    assert!(regex::Regex::new(form).unwrap().is_match(text), "{form} does not match {text}");
}
