//! Test clusters with tasks and state for the UI to show.

use std::fs;

use serde_json::{Value, json};
use test_support::api_site::text;
use test_support::{ApiSite, until};

use crate::browser::Browser;

/// Starts `count` agents, with `head` before their tasks. `talk` waits for the file `gate` in the directory of the
/// site.
pub(crate) fn site(count: usize, head: &str) -> ApiSite {
    let mut site = ApiSite::new(count, "");
    let gate = site.dir.path().join("gate");
    let script = site.dir.path().join("talk.sh");
    let said = format!(
        "printf 'first \\033[1;32mgreen\\033[0m line\\n'\nprintf 'Plan: 3 to add, 1 to change, 0 to destroy.\\n'\n\
         while [ ! -e '{}' ]; do sleep 0.02; done\necho last line\n",
        gate.display()
    );
    fs::write(&script, said).unwrap();
    let tasks = format!(
        "{head}\ntask {{\n  name = \"talk\"\n  description = \"Says what it does\"\n  command = [\"sh\", \"{}\"]\n  timeout = \"0s\"\n  \
         grace = \"1s\"\n}}\ntask {{\n  name = \"fails\"\n  command = [\"sh\", \"-c\", \"echo '<b id=bold>oops</b>' >&2; exit \
         3\"]\n}}\ntask {{\n  name = \"idle\"\n  command = [\"true\"]\n}}\n",
        script.display()
    );
    for agent in 0..count {
        let file = site[agent].config();
        let own = fs::read_to_string(&file).unwrap();
        fs::write(file, own + &tasks).unwrap();
    }
    site.bootstrap();
    site
}

pub(crate) fn open_gate(site: &ApiSite) {
    fs::write(site.dir.path().join("gate"), "").unwrap();
}

pub(crate) fn page(site: &ApiSite, agent: usize, route: &str) -> String {
    format!("http://{}/ui/#/{route}", site[agent].addr)
}

#[track_caller]
pub(crate) fn run_of(site: &ApiSite, token: Option<&str>, task: &str) -> String {
    let mut run = String::new();
    until(&format!("{task} has a run"), || {
        let (_, body) = site.call(0, "GET", &format!("/v1/runs?task={task}"), token);
        let Some(first) = body["runs"].as_array().and_then(|runs| runs.first()) else { return false };
        run = text(&first["id"]);
        true
    });
    run
}

/// A task with its activity.
pub(crate) fn task(site: &ApiSite, name: &str) -> Value {
    site.call(0, "GET", &format!("/v1/cluster/tasks?task={name}"), None).1["tasks"][0].clone()
}

/// Asserts that the current page does not overflow a phone or desktop viewport.
#[track_caller]
pub(crate) fn fits(browser: &Browser, what: &str) {
    for (width, height) in [(360, 740), (1280, 900)] {
        browser.resize(width, height);
        let wide = browser.run(&format!("return document.documentElement.scrollWidth - {width}"));
        assert!(wide.as_i64().unwrap() <= 0, "{what} is {wide} pixels wider than a screen of {width}");
    }
}

/// Stores a state of `idle`. Terraform marks only one of the password's copies in it.
pub(crate) fn push_state(site: &ApiSite, serial: u64, size: &str, password: &str) {
    let attributes = json!({
        "id": "w1", "size": size, "login": password, "api_token": password, "note": "<i>kept</i>",
        "private_ip": format!("10.0.0.{serial}"), "private_key": password,
    });
    let instance = json!({
        "schema_version": 0,
        "attributes": attributes,
        "sensitive_attributes": [[{"type": "get_attr", "value": "login"}]],
    });
    let state = json!({
        "version": 4, "serial": serial, "lineage": "3f1c", "terraform_version": "1.9.0",
        "outputs": {"door": {"value": password, "type": "string", "sensitive": true}, "size": {"value": size, "type": "string"}},
        "resources": [{"mode": "managed", "type": "wall", "name": "north", "provider": "p", "instances": [instance]}],
    });
    let state = state.to_string();
    // No state can be pushed during a run.
    until("the state is stored", || {
        let answer: Option<(u16, Value)> = site.send(0, "PUT", "/v1/cluster/state/idle", None, Some(&state));
        answer.is_some_and(|(status, body)| {
            assert!(matches!(status, 200 | 409), "{body}");
            status == 200
        })
    });
}

/// Asserts that the browser logged no errors, and sent requests only to these agents.
#[track_caller]
pub(crate) fn assert_quiet(browser: &Browser, ours: &[String]) {
    assert_eq!(browser.errors(), Vec::<String>::new(), "at {}", browser.url());
    let requests = browser.requests();
    assert!(!requests.is_empty(), "requests are seen");
    let strange: Vec<&String> = requests
        .iter()
        .filter(|url| !url.starts_with("data:") && !ours.iter().any(|base| url.starts_with(base)))
        .collect();
    assert!(strange.is_empty(), "requests to other hosts: {strange:?}");
}
