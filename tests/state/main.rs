//! Terraform state kept by the cluster: the real program against the real listener and decisions, over registers in
//! memory.
//!
//! Needs `terraform` or `tofu` on the PATH: without one these tests fail, unless scripts/test leaves them out
//! (tests/needs.txt). The modules use only what is built in, so nothing is downloaded.

mod support;

use std::fs;

use quorate::agent::handle::{self, ApiRequest};
use quorate::api::respond_to_state_call as answer;
use quorate::cluster::settings::LeadershipMode;
use quorate::state::{
    ALIVE_MODE_ERROR, CONTENT_MAX, StateCaller, StateMetadata, StateRequest, StateResponse, UnsavedStateRecord,
};
use quorate::task::RunId;
use quorate::terraform::backend_http;

use self::support::{Cluster, Module, StateListener, call, id, text, token};

const INIT: [&str; 3] = ["init", "-no-color", "-input=false"];
const APPLY: [&str; 4] = ["apply", "-no-color", "-auto-approve", "-input=false"];
const ONE: &str = "resource \"terraform_data\" \"it\" { input = 1 }\n";
const PATH: &str = "/v1/state/edge";

/// Waits in the middle of an apply until the file `go` is there; makes `begun` first.
const SLOW: &str = "resource \"terraform_data\" \"it\" {\n  provisioner \"local-exec\" {\n    command = \"touch begun; while [ ! \
                    -e go ]; do sleep 0.05; done\"\n  }\n}\n";

#[test]
fn a_second_run_on_another_agent_skips_init_and_changes_nothing() {
    let cluster = Cluster::new(LeadershipMode::Quorum);
    let (a1, a2) = (StateListener::start("a1", &cluster), StateListener::start("a2", &cluster));
    let module = Module::new(ONE);
    let first = a1.begin(&cluster, token(6, 1));
    module.ok(&a1, &first, &INIT);
    assert!(module.ok(&a1, &first, &APPLY).contains("1 added, 0 changed, 0 destroyed"));
    let summary = cluster.summary();
    assert_eq!(
        (summary.lock, summary.versions[0].epoch, summary.current),
        (None, Some(6), Some(summary.versions[0].version))
    );

    // Terraform's `init` stores neither the address nor the secret of the backend.
    let remembered = fs::read_to_string(module.path(".terraform/terraform.tfstate")).unwrap();
    for secret in [&first.username, &first.password, &a1.addr().to_string()] {
        assert!(!remembered.contains(secret.as_str()), "{remembered}");
    }
    assert!(!module.path("terraform.tfstate").exists() && !module.path("errored.tfstate").exists());

    // Address, user and password are new, but no `init` is needed.
    cluster.lead("a2", 7);
    let second = a2.begin(&cluster, token(7, 2));
    assert!(module.ok(&a2, &second, &APPLY).contains("0 added, 0 changed, 0 destroyed"));
    let lineage = &summary.versions[0].lineage;
    assert!(cluster.summary().versions.iter().all(|version| version.lineage == *lineage));
}

#[test]
fn a_second_holder_of_the_lock_is_refused() {
    let cluster = Cluster::new(LeadershipMode::Quorum);
    let agent = StateListener::start("a1", &cluster);
    let module = Module::new(ONE);
    let run = agent.begin(&cluster, token(6, 1));
    module.ok(&agent, &run, &INIT);
    let info = br#"{"ID":"11111111-2222-3333-4444-555555555555","Operation":"OperationTypeApply","Who":"me"}"#;
    assert_eq!(call(agent.addr(), Some(&run), "LOCK", PATH, "", info).status, 200);
    assert_eq!(call(agent.addr(), Some(&run), "LOCK", PATH, "", info).status, 200, "repeated");
    let output = module.run(&agent, &run, &APPLY);
    assert!(!output.status.success());
    let said = text(&output);
    assert!(said.contains("Error acquiring the state lock"), "{said}");
    assert!(said.contains("11111111-2222-3333-4444-555555555555"), "{said}");
    let other = br#"{"ID":"other"}"#;
    let refused = call(agent.addr(), Some(&run), "LOCK", PATH, "", other);
    assert_eq!((refused.status, refused.body.as_slice()), (423, &info[..]));
    assert_eq!(call(agent.addr(), Some(&run), "UNLOCK", PATH, "", other).status, 423);
    assert_eq!(call(agent.addr(), Some(&run), "POST", "/v1/state/edge?ID=other", "", b"{}").status, 423);
    assert_eq!(call(agent.addr(), Some(&run), "UNLOCK", PATH, "", info).status, 200);
    assert!(module.ok(&agent, &run, &APPLY).contains("1 added"));
}

#[test]
fn a_10_mib_state_is_stored_and_one_above_the_limit_is_rejected() {
    let cluster = Cluster::new(LeadershipMode::Quorum);
    let agent = StateListener::start("a1", &cluster);
    // Input and output of the resource: five mebibytes each.
    let module = Module::new(&format!(
        "resource \"terraform_data\" \"it\" {{ input = join(\"\", [for i in range(1024) : \"{}\"]) }}\n",
        "x".repeat(5 * 1024)
    ));
    let run = agent.begin(&cluster, token(6, 1));
    module.ok(&agent, &run, &INIT);
    assert!(module.ok(&agent, &run, &APPLY).contains("1 added"));
    let size = cluster.summary().versions[0].size;
    assert!(size > 10 << 20, "{size}");
    let second = agent.begin(&cluster, token(6, 2));
    assert!(module.ok(&agent, &second, &APPLY).contains("0 added, 0 changed, 0 destroyed"));

    let length = format!("Content-Length: {}\r\n", CONTENT_MAX + 1);
    assert_eq!(call(agent.addr(), Some(&second), "POST", PATH, &length, b"").status, 413);
}

#[test]
fn a_body_with_a_checksum_mismatch_is_rejected() {
    let cluster = Cluster::new(LeadershipMode::Quorum);
    let agent = StateListener::start("a1", &cluster);
    let run = agent.begin(&cluster, token(6, 1));
    assert_eq!(call(agent.addr(), Some(&run), "LOCK", PATH, "", br#"{"ID":"l"}"#).status, 200);
    let state = br#"{"version":4,"serial":1,"lineage":"l"}"#;
    let of_another = "Content-MD5: 1B2M2Y8AsgTpgAmY7PhCfg==\r\n";
    let refused = call(agent.addr(), Some(&run), "POST", "/v1/state/edge?ID=l", of_another, state);
    assert_eq!(refused.status, 400);
    assert!(refused.json()["error"]["message"].as_str().unwrap().contains("Content-MD5"));
    assert_eq!(cluster.current(), None);
    assert_eq!(call(agent.addr(), Some(&run), "POST", "/v1/state/edge?ID=l", "", state).status, 200);
    let got = call(agent.addr(), Some(&run), "GET", PATH, "", b"");
    assert_eq!((got.status, got.body.as_slice()), (200, &state[..]));
    assert!(got.head.to_ascii_lowercase().contains("content-md5: "), "{}", got.head);
}

#[test]
fn a_fenced_run_saves_its_state_locally_for_an_operator_to_push() {
    let cluster = Cluster::new(LeadershipMode::Quorum);
    let agent = StateListener::start("a1", &cluster);
    let module = Module::new(SLOW);
    let run = agent.begin(&cluster, token(6, 1));
    module.ok(&agent, &run, &INIT);
    let apply = module.start(&agent, &run, &APPLY);
    test_support::until("the apply has begun", || module.path("begun").exists());
    // The successor has waited W, and the run has not ended.
    cluster.lead("a2", 7);
    cluster.journal(token(7, 2), false);
    fs::write(module.path("go"), "").unwrap();
    let output = apply.wait_with_output().unwrap();
    assert!(!output.status.success(), "{}", text(&output));
    assert!(text(&output).contains("errored.tfstate"), "{}", text(&output));

    let refused = call(agent.addr(), Some(&run), "POST", "/v1/state/edge?ID=x", "", b"{}");
    assert_eq!(refused.status, 409);
    let body = refused.json();
    assert_eq!((body["leader"].as_str(), body["epoch"].as_u64()), (Some("a2"), Some(7)));
    let why = body["error"]["message"].as_str().unwrap();
    assert!(why.ends_with("the task's latest run started in epoch 7; a2 is the leader in epoch 7"), "{why}");

    let dir = module.path("");
    assert!(backend_http::collect_errored(&dir, "01", "", |_| true).unwrap());
    let errored = backend_http::unreported_states(&dir).unwrap().remove(0);
    let content = StateMetadata::parse(&errored.content).unwrap();
    let file = errored.path.to_str().unwrap().to_owned();
    let aside = UnsavedStateRecord::new(&content, token(6, 1), id("a1"), file.clone(), 0);
    assert_eq!(cluster.ask(StateCaller::Agent(id("a1")), StateRequest::ReportUnsaved(aside)), StateResponse::Done);
    let shown = &cluster.summary().errored[0];
    assert_eq!((shown.lineage.as_str(), shown.serial, shown.epoch), (content.lineage.as_str(), content.serial, 6));
    assert!(shown.command.ends_with(&format!("quorate state push edge {file}")), "{}", shown.command);

    let before = cluster.current();
    let push = |force: bool| {
        operator_request(&cluster, "PUT", &format!("/v1/cluster/state/edge?force={force}"), &errored.content)
    };
    let (status, body) = push(true);
    assert_eq!(status, 409, "a run is in flight");
    assert!(String::from_utf8_lossy(&body).contains("in flight"));
    assert_eq!(cluster.current(), before, "never by itself");
    cluster.journal(token(7, 2), true);
    assert_eq!(push(false).0, 200);
    let after = cluster.summary();
    // The first run was rejected before it could create a lineage, so its state gets one now.
    assert_eq!((after.versions[0].lineage.len(), after.errored), (36, vec![]));

    // The next run finds the resource, so nothing is created twice.
    let next = agent.begin(&cluster, token(7, 3));
    assert!(module.ok(&agent, &next, &APPLY).contains("0 added, 0 changed, 0 destroyed"));
}

#[test]
fn a_draining_run_saves_through_the_new_leader() {
    let cluster = Cluster::new(LeadershipMode::Quorum);
    let agent = StateListener::start("a1", &cluster);
    let module = Module::new(SLOW);
    let run = agent.begin(&cluster, token(6, 1));
    module.ok(&agent, &run, &INIT);
    let apply = module.start(&agent, &run, &APPLY);
    test_support::until("the apply has begun", || module.path("begun").exists());
    cluster.lose_leader();
    fs::write(module.path("go"), "").unwrap();
    // Terraform itself would give up sooner, so this shows that the agent retries the request.
    std::thread::sleep(std::time::Duration::from_secs(8));
    cluster.lead("a2", 7);
    let output = apply.wait_with_output().unwrap();
    assert!(output.status.success(), "{}", text(&output));
    let summary = cluster.summary();
    assert_eq!((summary.versions[0].epoch, summary.lock), (Some(6), None));
    assert!(String::from_utf8(cluster.current().unwrap()).unwrap().contains("terraform_data"));
}

#[test]
fn the_lock_of_a_killed_run_is_taken_over_by_the_next() {
    let cluster = Cluster::new(LeadershipMode::Quorum);
    let (a1, a2) = (StateListener::start("a1", &cluster), StateListener::start("a2", &cluster));
    let module = Module::new(SLOW);
    let first = a1.begin(&cluster, token(6, 1));
    module.ok(&a1, &first, &INIT);
    let mut apply = module.start(&a1, &first, &APPLY);
    test_support::until("the apply has begun", || module.path("begun").exists());
    apply.kill().unwrap();
    apply.wait().unwrap();
    fs::write(module.path("go"), "").unwrap();
    let lock = cluster.summary().lock.unwrap();
    assert_eq!(lock.epoch, 6);

    cluster.lead("a2", 7);
    let second = a2.begin(&cluster, token(7, 2));
    assert!(module.ok(&a2, &second, &APPLY).contains("1 added"));
    assert_eq!(cluster.summary().lock, None);
    // The right lock ID does not help.
    let target = format!("/v1/state/edge?ID={}", lock.id);
    let before = cluster.current();
    for method in ["POST", "DELETE", "LOCK", "UNLOCK", "GET"] {
        let body = format!(r#"{{"ID":"{}","version":4,"serial":99,"lineage":"x"}}"#, lock.id);
        assert_eq!(call(a1.addr(), Some(&first), method, &target, "", body.as_bytes()).status, 409, "{method}");
    }
    assert_eq!(cluster.current(), before);
}

#[test]
fn local_state_files_are_migrated_automatically() {
    let cluster = Cluster::new(LeadershipMode::Quorum);
    let agent = StateListener::start("a1", &cluster);
    let module = Module::new(ONE);
    let run = agent.begin(&cluster, token(6, 1));
    // The task had a local backend before, with a workspace of its name.
    let main = fs::read_to_string(module.path("main.tf")).unwrap();
    fs::write(module.path("main.tf"), main.replace("\"http\"", "\"local\"")).unwrap();
    module.ok(&agent, &run, &INIT);
    module.ok(&agent, &run, &["workspace", "new", "-no-color", "edge"]);
    assert!(module.ok(&agent, &run, &APPLY).contains("1 added"));

    fs::write(module.path("main.tf"), main).unwrap();
    module.ok(&agent, &run, &["init", "-no-color", "-input=false", "-force-copy"]);
    assert!(module.ok(&agent, &run, &APPLY).contains("0 added, 0 changed, 0 destroyed"));
    assert!(String::from_utf8(cluster.current().unwrap()).unwrap().contains("terraform_data"));
    assert_eq!(cluster.summary().lock, None);
}

#[test]
fn state_access_requires_the_active_runs_credentials() {
    let cluster = Cluster::new(LeadershipMode::Quorum);
    let (a1, a2) = (StateListener::start("a1", &cluster), StateListener::start("a2", &cluster));
    let run = a1.begin(&cluster, token(6, 1));
    let mut wrong = run.clone();
    wrong.password = "0".repeat(32);
    let status = |agent: &StateListener, who, path: &str, headers: &str| {
        call(agent.addr(), who, "GET", path, headers, b"").status
    };
    assert_eq!(status(&a1, Some(&run), PATH, ""), 404, "there is no state yet");
    assert_eq!(status(&a1, None, PATH, ""), 401);
    assert_eq!(status(&a1, Some(&wrong), PATH, ""), 401);
    assert_eq!(status(&a2, Some(&run), PATH, ""), 401, "a2 did not start it");
    assert_eq!(status(&a1, Some(&run), "/v1/state/other", ""), 403);
    assert_eq!(status(&a1, Some(&run), "/v1/tasks", ""), 404);
    assert_eq!(call(a1.addr(), Some(&run), "PUT", PATH, "", b"{}").status, 405);
    assert_eq!(status(&a1, None, PATH, "Authorization: Bearer x\r\n"), 401);
    a1.credentials.revoke(RunId::from_bytes([1; 16]));
    assert_eq!(status(&a1, Some(&run), PATH, ""), 401, "it is over");
}

#[test]
fn the_state_backend_returns_501_in_alive_mode() {
    let cluster = Cluster::new(LeadershipMode::Alive);
    let agent = StateListener::start("a1", &cluster);
    let run = agent.begin(&cluster, token(6, 1));
    let refused = call(agent.addr(), Some(&run), "LOCK", PATH, "", br#"{"ID":"l"}"#);
    assert_eq!((refused.status, refused.json()["error"]["message"].as_str()), (501, Some(ALIVE_MODE_ERROR)));
}

#[test]
fn operators_list_pull_push_and_restore() {
    let cluster = Cluster::new(LeadershipMode::Quorum);
    let state = |serial: u64| format!(r#"{{"version":4,"serial":{serial},"lineage":"l"}}"#).into_bytes();
    for serial in 1..=3 {
        assert_eq!(operator_request(&cluster, "PUT", "/v1/cluster/state/edge", &state(serial)).0, 200);
    }
    let (status, body) = operator_request(&cluster, "PUT", "/v1/cluster/state/edge", &state(2));
    assert_eq!(status, 409);
    assert!(String::from_utf8_lossy(&body).contains("older serial"), "{}", String::from_utf8_lossy(&body));
    assert_eq!(operator_request(&cluster, "GET", "/v1/cluster/state/edge?version=2", b""), (200, state(2)));
    assert_eq!(operator_request(&cluster, "POST", "/v1/cluster/state/edge/restore?version=1", b"").0, 200);
    assert_eq!(operator_request(&cluster, "GET", "/v1/cluster/state/edge", b""), (200, state(1)));
    let list: serde_json::Value =
        serde_json::from_slice(&operator_request(&cluster, "GET", "/v1/cluster/state", b"").1).unwrap();
    let one = &list["states"][0];
    assert_eq!((one["task"].as_str(), one["current"].as_u64()), (Some("edge"), Some(4)));
    assert_eq!(one["versions"].as_array().unwrap().len(), 4);
    assert_eq!(operator_request(&cluster, "GET", "/v1/cluster/state/none", b"").0, 404);
    cluster.lose_leader();
    assert_eq!(operator_request(&cluster, "GET", "/v1/cluster/state", b"").0, 503);
}

fn operator_request(cluster: &Cluster, method: &str, target: &str, body: &[u8]) -> (u16, Vec<u8>) {
    let request = ApiRequest {
        method: method.to_owned(),
        target: target.to_owned(),
        body: body.to_vec(),
        request_id: "r".to_owned(),
        caller: handle::Caller::unknown(),
    };
    let answer = support::block_on(answer(cluster, &request, &quorate::access::ScopedRoles::unrestricted()));
    (answer.status, answer.body)
}
