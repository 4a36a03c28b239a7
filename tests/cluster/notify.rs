//! Notifications to an external receiver, across a failover. Profile `calm`.

use std::sync::{Arc, Mutex};

use rustix::process::Signal;
use serde_json::Value;
use test_support::request::Request;
use test_support::server::{Response, accept};
use test_support::{Site, eventually};

/// The received requests: lowercase headers and the body.
type Received = Arc<Mutex<Vec<(String, Value)>>>;

/// Receives notifications, and responds to the first one with 503. Records each only after its response was sent.
fn receiver() -> (u16, Received) {
    let received = Received::default();
    let kept = received.clone();
    let addr = accept(move |stream| {
        let is_first = kept.lock().unwrap().is_empty();
        let Some(Request { head, body, .. }) = Request::read(&stream) else { return Ok(()) };
        Response::new(if is_first { 503 } else { 204 }, "").write(&stream)?;
        kept.lock().unwrap().push((head, serde_json::from_slice(&body)?));
        Ok(())
    });
    (addr.port(), received)
}

fn ids(received: &Received, kind: &str) -> Vec<String> {
    let all = received.lock().unwrap();
    let of_kind = all.iter().filter(|(_, body)| body["kind"] == kind);
    of_kind.map(|(_, body)| body["id"].as_str().unwrap().to_owned()).collect()
}

/// A cluster that notifies this port. Its task fails unless the returned file exists.
fn failing(port: u16) -> (Site, std::path::PathBuf) {
    let mut site = Site::new(3, "calm", "5400ms", Vec::new());
    let flag = site.path().join("well");
    site.shape.more = format!(
        r#"
log_level = "DEBUG"
task {{
  name    = "web"
  command = ["/bin/sh", "-c", "test -e {flag} || {{ echo no such firewall >&2; exit 3; }}"]
  policy {{ retries = 0 }}
}}
notify "ops" {{
  on      = ["failure", "recovery", "leader"]
  webhook = "http://127.0.0.1:{port}/hook"
  secret  = "a secret of ours"
}}
"#,
        flag = flag.display()
    );
    site.bootstrap();
    (site, flag)
}

#[test]
fn a_new_leader_sends_pending_notifications_before_its_own() {
    let (port, received) = receiver();
    let (site, flag) = failing(port);
    eventually("the first delivery is refused", || !received.lock().unwrap().is_empty());
    site[0].wait_log("could not apply changes for task web");
    eventually("a majority has the failure", || !site[0].events("web").is_empty());
    std::fs::write(&flag, "").unwrap();
    site[0].kill();
    site[1].wait_log("notification delivered: task web recovered");
    site[1].wait_log("notification delivered: a2 became the leader");
    eventually("the receiver has noted the recovery", || !ids(&received, "recovery").is_empty());
    let last = received.lock().unwrap().iter().rfind(|(_, body)| body["task"] == "web").cloned().unwrap();
    assert_eq!(last.1["kind"], "recovery");
    site.end();
}

#[test]
fn failures_are_reported_once_however_often_the_leader_changes() {
    let (port, received) = receiver();
    let (site, flag) = failing(port);
    eventually("the failure is told", || !ids(&received, "failure").is_empty() && !ids(&received, "leader").is_empty());
    let first = received.lock().unwrap().iter().find(|(_, body)| body["kind"] == "failure").cloned().unwrap();
    assert!(
        first.0.contains("x-quorate-signature: sha256=") && first.0.contains("x-quorate-timestamp: "),
        "{}",
        first.0
    );
    assert_eq!((first.1["task"].as_str(), first.1["text"].as_str()), (Some("web"), Some("task web failed")));
    assert!(first.1["detail"].as_str().unwrap().contains("no such firewall"), "{}", first.1);

    std::fs::write(&flag, "").unwrap();
    assert_eq!(site[1].send("POST", "/v1/tasks/web/run", None).unwrap().status, 202);
    eventually("the recovery is told", || ids(&received, "recovery").len() == 1);
    // A leader that dies before it has stored a delivery causes a repetition.
    site[0].wait_log(&format!("processed notification {}", ids(&received, "recovery")[0]));
    std::fs::remove_file(&flag).unwrap();
    site[0].kill();
    site.wait_leader(1, &[1, 2]);
    eventually("the new leader is told", || ids(&received, "leader").iter().any(|id| id == "leader-2"));
    assert_eq!(site[1].send("POST", "/v1/tasks/web/run", None).unwrap().status, 202);
    let newest = || site[2].tasks().and_then(|tasks| Some(tasks["web"].events.as_ref()?.first()?.id.clone()));
    let mut failed = String::new();
    eventually("the second failure is told", || {
        failed = format!("run-{}", newest().unwrap_or_default());
        ids(&received, "failure").contains(&failed)
    });
    // The first delivery was rejected and retried. All other notifications arrived once.
    let all: Vec<String> = received.lock().unwrap().iter().map(|(_, body)| body["id"].to_string()).collect();
    let again: Vec<&String> =
        all.iter().skip(2).filter(|id| all.iter().filter(|other| other == id).count() > 1).collect();
    assert!(all[0] == all[1] && again.is_empty(), "{all:?}");
    let metrics = site[1].get("/metrics").unwrap().body;
    assert!(metrics.contains("quorate_notices_total{notify=\"ops\",outcome=\"delivered\"}"), "{metrics}");
    assert!(!site[1].log().contains("a secret of ours") && !site[0].log().contains("/hook"));
    site.end();
}

#[test]
fn each_member_outage_sends_down_and_alive_notifications() {
    let (port, received) = receiver();
    let mut site = Site::new(3, "calm", "5400ms", Vec::new());
    site.shape.more =
        format!("notify \"ops\" {{\n on = [\"member\"]\n webhook = \"http://127.0.0.1:{port}/hook\"\n}}\n");
    site.bootstrap();
    let about_a3 = |what: &str| {
        let ids = ids(&received, "member").into_iter().filter(|id| id.starts_with(&format!("member-a3-{what}")));
        ids.collect::<std::collections::BTreeSet<_>>().len()
    };
    for _ in 0..2 {
        let (down, back) = (about_a3("down"), about_a3("alive"));
        site[2].signal(Signal::STOP);
        eventually("it is reported as down", || about_a3("down") > down);
        site[2].signal(Signal::CONT);
        eventually("it is reported as back", || about_a3("alive") > back);
    }
    site.end();
}

#[test]
fn a_recovery_notification_is_sent_even_if_the_next_leader_sees_only_successes() {
    let (port, received) = receiver();
    let (site, flag) = failing(port);
    eventually("the failure is delivered", || ids(&received, "failure").len() + ids(&received, "leader").len() > 2);
    site[0].wait_log(&format!("processed notification {}", ids(&received, "failure")[0]));
    std::fs::write(&flag, "").unwrap();
    {
        // The receiver waits for this lock before it responds.
        let _hangs = received.lock().unwrap();
        for _ in 0..7 {
            assert!(site.command(0, &["task", "run", "-wait", "web"]).status.success());
        }
        site[0].kill();
        site.wait_leader(1, &[1, 2]);
    }
    site[1].wait_log("notification delivered: task web recovered");
    site.end();
}
