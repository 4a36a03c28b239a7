//! Stored values are encrypted before they leave the leader: Terraform state, tasks created at run time, and events.
//! Needs Terraform.

use serde_json::json;
use test_support::files::files_with;
use test_support::{Site, eventually, until};

/// This text is repeated in a value that is large enough for a file in `blobs`.
const MARK: &str = "mark-Tz6uY1";
const MODULE: &str = r#"variable "services" {}
variable "made" {}
resource "terraform_data" "it" {
  input = join(" ", [for i in range(400) : "mark-Tz6uY1"])
  provisioner "local-exec" { command = "echo made >> ${var.made}" }
}
"#;
const KEYS: [&str; 2] =
    ["q83vEjRWeJCrze8SNFZ4kKvN7xI0VniQq83vEjRWeJA=", "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8="];

fn events(site: &Site, number: usize) -> Vec<(bool, String)> {
    events_of(site, number, "net")
}

fn events_of(site: &Site, number: usize, task: &str) -> Vec<(bool, String)> {
    let Some(tasks) = site[number].tasks() else { return Vec::new() };
    let events = tasks.get(task).and_then(|task| task.events.clone()).unwrap_or_default();
    events.iter().map(|event| (event.success, format!("{:?}", event.error))).collect()
}

/// Strings from the task and its runs that must not appear on disk.
const TOLD: [&str; 3] = ["mark-description-Hq3", "mark-argument-Wd8", "mark-output-Xc5"];

/// Strings that appear on disk without `at_rest`. A long history is compressed, so its header replaces the output.
const UNSEALED: [&str; 3] = [TOLD[0], TOLD[1], "\0QrZ\x01"];

/// Creates two tasks through the API: one that fails with long output, and one that waits for its schedule.
fn make_tasks(site: &Site, number: usize) {
    let [description, argument, output] = TOLD;
    let (before, after) = output.split_once("-output").expect("a mark");
    // The script assembles the text, so it is not in the task.
    let shell = format!("for i in $(seq 200); do echo {before}\"-out\"put{after} >&2; done; exit 3");
    let made = |name: &str, cron: &str, command: serde_json::Value| {
        let task = json!({"name": name, "description": description, "command": command,
            "condition": {"schedule": {"cron": cron}}});
        let answer = site[number].send("POST", "/v1/tasks", Some(&json!({"task": task}))).expect("an answer");
        assert!(answer.status < 300, "{} {}", answer.status, answer.body);
    };
    made("fails", "* * * * * * *", json!(["sh", "-c", shell, argument]));
    made("rests", "0 0 1 1 *", json!(["true", argument.repeat(500)]));
    eventually("the task has failed, and says why", || {
        events_of(site, number, "fails").first().is_some_and(|event| !event.0 && event.1.contains(output))
    });
}

/// Whether this agent reports the created tasks and their results.
fn knows_tasks(site: &Site, number: usize) -> bool {
    let shown = site[number].get("/v1/tasks/rests").is_some_and(|answer| answer.body.contains(TOLD[0]));
    shown && events_of(site, number, "fails").iter().any(|event| event.1.contains(TOLD[2]))
}

fn assert_sealed(site: &Site, number: usize) {
    for text in TOLD.into_iter().chain(UNSEALED) {
        let found = files_with(&site[number].data(), text);
        assert_eq!(found, Vec::<std::path::PathBuf>::new(), "{text} on the disk of agent {number}");
    }
}

fn state(site: &Site, number: usize) -> (u16, String) {
    let answer = site[number].get("/v1/cluster/state/net").expect("an answer");
    (answer.status, answer.body)
}

fn restart(site: &mut Site, number: usize) {
    site[number].signal(rustix::process::Signal::TERM);
    site[number].wait_end();
    site.start(number);
    site.wait_leader(number, &[number]);
}

#[test]
fn state_is_unreadable_on_disks_and_readable_by_any_leader_with_the_key() {
    let mut site = Site::new(3, "calm", "5400ms", Vec::new());
    let (module, made, keys) = (site.path().join("module"), site.path().join("made"), site.path().join("keys"));
    std::fs::create_dir_all(&module).unwrap();
    std::fs::write(module.join("main.tf"), MODULE).unwrap();
    std::fs::write(&keys, KEYS[0]).unwrap();
    site.shape.in_cluster = format!("at_rest {{ key_file = \"{}\" }}", keys.display());
    site.shape.more = format!(
        "\ntask {{\n  name = \"net\"\n  module = \"{}\"\n  variables = {{ made = \"\\\"{}\\\"\" }}\n}}\n",
        module.display(),
        made.display(),
    );
    site.bootstrap();
    until("the task has run", || events(&site, 0).first().is_some_and(|event| event.0));
    for number in 0..3 {
        let (status, body) = state(&site, number);
        assert!(status == 200 && body.contains(MARK), "{status} {body}");
        assert_eq!(files_with(&site[number].data(), MARK), Vec::<std::path::PathBuf>::new(), "agent {number}");
    }
    site[0].kill();
    site.wait_leader(1, &[1, 2]);
    assert!(state(&site, 1).1.contains(MARK), "the next leader reads it");
    assert!(state(&site, 2).1.contains(MARK), "and others through it");
    assert_eq!(std::fs::read_to_string(&made).unwrap(), "made\n", "nothing was applied again");
}

#[test]
fn user_data_is_unreadable_on_disks_and_readable_by_any_leader_with_a_key() {
    let mut site = Site::new(3, "calm", "5400ms", Vec::new());
    let keys = site.path().join("keys");
    std::fs::write(&keys, KEYS[0]).unwrap();
    // Verify the search first: without `at_rest`, every disk contains all the strings.
    site.bootstrap();
    make_tasks(&site, 2);
    for number in 0..3 {
        for text in UNSEALED {
            eventually("it is there in plain text", || !files_with(&site[number].data(), text).is_empty());
        }
        let blobs = site[number].data().join("blobs");
        eventually("also as a large value", || !files_with(&blobs, TOLD[1]).is_empty());
    }
    (0..3).for_each(|number| site[number].kill());
    for number in 0..3 {
        std::fs::remove_dir_all(site[number].data()).unwrap();
    }
    site.shape.in_cluster = format!("at_rest {{ key_file = \"{}\" }}", keys.display());
    site.bootstrap();
    make_tasks(&site, 1);
    (0..3).for_each(|number| assert_sealed(&site, number));
    let answer = site[2].send("POST", "/v1/tasks/rests/run", None).expect("an answer");
    assert_eq!(answer.status, 202, "{}", answer.body);
    eventually("it has run", || events_of(&site, 0, "rests").first().is_some_and(|event| event.0));
    site[0].kill();
    site.wait_leader(1, &[1, 2]);
    for number in 1..3 {
        eventually("the next leader knows the tasks", || knows_tasks(&site, number));
        assert_sealed(&site, number);
    }
    site[1].kill();
    // There is no leader. The last agent responds from its own disk.
    eventually("the copy is read", || {
        let answer = site[2].get("/v1/tasks/rests");
        answer.is_some_and(|answer| answer.status == 200 && answer.body.contains(TOLD[0]))
    });
    assert!(site[2].get("/v1/cluster/status").is_none_or(|answer| !answer.body.contains(KEYS[0])));
}

#[test]
fn keys_installed_at_runtime_encrypt_data_and_a_removed_key_is_no_longer_needed() {
    let mut site = Site::new(3, "calm", "5400ms", Vec::new());
    // First in plaintext, then encrypted with the configured key.
    site.bootstrap();
    make_tasks(&site, 0);
    site.shape.in_cluster = "at_rest {}".to_owned();
    for number in [2, 1, 0] {
        site[number].signal(rustix::process::Signal::TERM);
        site[number].wait_end();
        site.start(number);
    }
    site.wait_leader(0, &[0, 1, 2]);
    eventually("the first leader has rewritten it", || {
        (0..3).any(|number| site[number].log().contains("re-encrypted stored values"))
    });
    eventually("the tasks are known", || knows_tasks(&site, 0));

    let keyring = |number: usize, words: &[&str]| {
        let all: Vec<&str> = std::iter::once("keyring").chain(words.iter().copied()).collect();
        let output = site.command(number, &all);
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        assert!(output.status.success(), "{}", text(&output.stderr));
        text(&output.stdout)
    };
    let listed = |number: usize| {
        let listed: quorate::api::bodies::Keyring = site[number].get("/v1/keyring").expect("an answer").json();
        listed.keys.into_iter().map(|key| key.fingerprint).collect::<Vec<_>>()
    };
    let old = listed(0).remove(0);
    let file = site.path().join("new.key");
    let told = keyring(1, &["install", "-generate", file.to_str().unwrap()]);
    let new = told.split_whitespace().find(|word| word.len() == 16).expect("a fingerprint").to_owned();
    keyring(2, &["use", &new]);
    // The command waits until nothing is encrypted with the old key.
    keyring(0, &["remove", &old]);
    assert_eq!(listed(2), [new]);
    eventually("the tasks are known", || knows_tasks(&site, 2));

    // Every file still has only the old key. The data directories contain the keys that the cluster agreed on.
    for number in 0..3 {
        site[number].kill();
    }
    site.start_all();
    site.wait_leader(0, &[0, 1, 2]);
    for number in 0..3 {
        eventually("the tasks are known after a restart", || knows_tasks(&site, number));
    }
    site[0].kill();
    site.wait_leader(1, &[1, 2]);
    eventually("and to the next leader", || knows_tasks(&site, 2));
}

#[test]
fn an_agent_without_the_key_gives_up_leadership_and_raises_an_alarm() {
    let mut site = Site::new(3, "calm", "5400ms", Vec::new());
    let keys = site.path().join("keys");
    std::fs::write(&keys, KEYS[0]).unwrap();
    site.shape.in_cluster = format!("at_rest {{ key_file = \"{}\" }}", keys.display());
    site.bootstrap();
    make_tasks(&site, 0);
    site[0].signal(rustix::process::Signal::TERM);
    site[0].wait_end();
    site.wait_leader(1, &[1, 2]);

    // a1 restarts without the key. Its ID is the lowest, so it would become the leader, but it is ineligible.
    let mut without = site.shape.clone();
    without.in_cluster = String::new();
    site.configure_as(0, &without);
    site[0].start();
    site[0].wait_up();
    site[0].wait_log("which this agent does not have");
    site.wait_leader(1, &[0, 1, 2]);
    eventually("the tasks go on", || knows_tasks(&site, 1));
    eventually("it says why", || {
        let alarms = site.view(0).map_or_default(|shown| shown.alarms);
        alarms.iter().any(|alarm| alarm.contains("which this agent does not have"))
    });

    // With the key, a1 becomes the leader again.
    site[0].signal(rustix::process::Signal::TERM);
    site[0].wait_end();
    site.start(0);
    site.wait_leader(0, &[0, 1, 2]);
    eventually("it knows the tasks", || knows_tasks(&site, 0));
    assert!(site.view(0).expect("an answer").alarms.is_empty());
}

#[test]
fn a_wrong_key_is_reported_and_loses_nothing_and_keys_are_rotated_by_a_list() {
    let mut site = Site::new(1, "calm", "5400ms", Vec::new());
    let (module, made, keys) = (site.path().join("module"), site.path().join("made"), site.path().join("keys"));
    std::fs::create_dir_all(&module).unwrap();
    std::fs::write(module.join("main.tf"), MODULE).unwrap();
    site.shape.more = format!(
        "\ntask {{\n  name = \"net\"\n  module = \"{}\"\n  policy {{ retries = 0 }}\n  variables = {{ made = \"\\\"{}\\\"\" }}\n}}\n",
        module.display(),
        made.display(),
    );
    // At first the values are stored in plain text.
    site.bootstrap();
    until("the task has run", || events(&site, 0).first().is_some_and(|event| event.0));
    assert!(!files_with(&site[0].data().join("blobs"), MARK).is_empty(), "it is there to be found");

    std::fs::write(&keys, KEYS[0]).unwrap();
    site.shape.in_cluster = format!("at_rest {{ key_file = \"{}\" }}", keys.display());
    restart(&mut site, 0);
    site[0].wait_log("re-encrypted stored values");
    // Replaced contents are retained for 30 seconds.
    until("no file holds it in plain text", || files_with(&site[0].data().join("blobs"), MARK).is_empty());
    assert!(state(&site, 0).1.contains(MARK));

    // The agent is not the leader. It must not report that the state or the tasks do not exist.
    std::fs::write(&keys, KEYS[1]).unwrap();
    site[0].signal(rustix::process::Signal::TERM);
    site[0].wait_end();
    site.start(0);
    site[0].wait_log("this agent is permanently giving up leadership");
    for path in ["/v1/cluster/state/net", "/v1/tasks/net", "/v1/tasks", "/v1/status/tasks", "/v1/status"] {
        eventually("it says why nobody leads", || {
            let answer = site[0].get(path).expect("an answer");
            let told = answer.body.contains("which this agent does not have") && answer.body.contains("not lost");
            assert!(answer.status >= 400, "{path}: {} {}", answer.status, answer.body);
            told
        });
    }
    let answer = site[0].send("POST", "/v1/tasks/net/run", None).expect("an answer");
    assert!(answer.status == 503 && answer.body.contains("is encrypted with key"), "{} {}", answer.status, answer.body);
    let (ready, health) = (site[0].get("/readyz").unwrap(), site[0].get("/v1/health").unwrap());
    assert!(ready.status == 503 && health.status == 503, "{} {}", ready.body, health.body);
    assert!(ready.body.contains("which this agent does not have"), "{}", ready.body);

    std::fs::write(&keys, format!("# new\n{}\n# old\n{}\n", KEYS[1], KEYS[0])).unwrap();
    restart(&mut site, 0);
    assert!(state(&site, 0).1.contains(MARK));
    site[0].wait_log("re-encrypted stored values");
    eventually("it is sealed with the new key", || {
        let log = site[0].log();
        log.matches("re-encrypted stored values").count() == 2
    });
    std::fs::write(&keys, KEYS[1]).unwrap();
    restart(&mut site, 0);
    assert!(state(&site, 0).1.contains(MARK), "the old key is not needed any more");
    assert_eq!(std::fs::read_to_string(&made).unwrap(), "made\n", "nothing was applied again");
}
