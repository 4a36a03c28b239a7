//! Snapshots: saving, corruption, restoring into another cluster, and the return of the lost cluster's agents.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use serde_json::{Value, json};
use test_support::{Site, Task, binary, eventually, new_key};

const ALL: [usize; 3] = [0, 1, 2];

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn succeeds(output: &Output) -> String {
    assert!(output.status.success(), "{}", text(&output.stderr));
    text(&output.stdout)
}

fn fails(output: &Output, words: &str) {
    let error = text(&output.stderr);
    assert!(output.status.code() == Some(11) && error.contains(words), "{error}");
}

fn parsed(output: &Output) -> Value {
    serde_json::from_str(&succeeds(output)).unwrap()
}

/// `quorate snapshot WORDS..` without an agent.
fn offline(words: &[&str]) -> Output {
    Command::new(binary()).arg("snapshot").args(words).output().unwrap()
}

fn restore(site: &Site, number: usize, words: &[&str]) -> Output {
    site.command(number, &[&["snapshot", "restore", "-auto-approve", "-json"], words].concat())
}

fn file(site: &Site, name: &str) -> String {
    site.path().join(name).display().to_string()
}

/// Waits for a leader that all of these agents know, and returns its number.
fn settled(site: &Site, among: &[usize]) -> usize {
    let mut leader = None;
    eventually("a leader answers on all agents", || {
        leader = among.iter().copied().find(|number| site[*number].leads());
        leader.is_some() && among.iter().all(|number| site[*number].tasks().is_some())
    });
    leader.unwrap()
}

/// Stores a state of about this size, and returns it.
fn push(site: &Site, task: &str, size: usize) -> String {
    let outputs = json!({"secret": {"value": format!("hunter2{}", "x".repeat(size)), "type": "string"}});
    let state = json!({"version": 4, "serial": 3, "lineage": task, "outputs": outputs, "resources": []});
    let answer = site[0].send("PUT", &format!("/v1/cluster/state/{task}"), Some(&state)).unwrap();
    assert_eq!(answer.status, 200, "{}", answer.body);
    state.to_string()
}

fn states(site: &Site, number: usize) -> Vec<String> {
    let listed = parsed(&site.command(number, &["state", "list", "-json"]));
    listed["states"].as_array().unwrap().iter().map(|state| state["task"].as_str().unwrap().to_owned()).collect()
}

/// Kills all agents, moves their data to `lost`, and bootstraps a paused cluster with the same configuration.
fn found_again(site: &mut Site, numbers: &[usize]) {
    for number in numbers {
        if site[*number].is_running() {
            site[*number].kill();
        }
        std::fs::rename(site[*number].data(), site[*number].dir.join("lost")).unwrap();
        site[*number].launcher = ["sh", "-c", "exec \"$@\" -paused", "sh"].map(str::to_owned).into();
    }
    site.start_all();
    settled(site, numbers);
}

#[test]
fn a_new_cluster_resumes_from_a_snapshot_and_the_old_clusters_agents_stop() {
    let mut site = Site::new(3, "calm", "5400ms", vec![Task::ticking("tick")]);
    site.bootstrap();
    let (state, saved, bad) = (push(&site, "net", 5000), file(&site, "saved"), file(&site, "bad"));
    assert_eq!(parsed(&site.command(2, &["snapshot", "save", "-json", &saved]))["source"], "leader");
    assert_eq!(std::fs::metadata(&saved).unwrap().permissions().mode() & 0o777, 0o600);
    assert_eq!(succeeds(&offline(&["inspect", "-state", "net", &saved])), state);
    succeeds(&site.command(0, &["step-down"]));
    site.wait_leader(1, &ALL);
    site.wait_all_ran(1);
    found_again(&mut site, &ALL);
    let runs = site.resource.runs().len();

    let whole = std::fs::read(&saved).unwrap();
    let mut changed = whole.clone();
    changed[whole.len() - 100] ^= 1;
    for (bytes, why) in [(&whole[..whole.len() - 1], "truncated"), (&changed, "damaged")] {
        std::fs::write(&bad, bytes).unwrap();
        fails(&restore(&site, 1, &[&bad]), why);
        let answer = answer_of(upload(&site, 1, bytes, bytes.len()));
        assert!(answer.starts_with("HTTP/1.1 400") && answer.contains(why), "{answer}");
    }
    fails(&site.command(1, &["snapshot", "restore", &saved]), "no confirmation received");
    assert!(states(&site, 1).is_empty());

    let first = parsed(&restore(&site, 2, &[&saved]))["epoch"].as_u64().unwrap();
    settled(&site, &ALL);
    push(&site, "own", 10);
    fails(&restore(&site, 0, &[&saved]), "-force");
    let second = parsed(&restore(&site, 0, &["-force", &saved]))["epoch"].as_u64().unwrap();
    assert!(1 << 40 < first && first < second && second < 1 << 53, "{first} {second}");
    settled(&site, &ALL);
    assert_eq!(states(&site, 1), ["net"]);
    assert_eq!(succeeds(&site.command(1, &["state", "pull", "net"])), state);
    assert!(succeeds(&site.command(1, &["status"])).contains("restored the snapshot"));

    // A majority of the lost cluster returns, with its IDs, addresses and key.
    for number in [1, 2] {
        site[number].kill();
        std::fs::rename(site[number].data(), site[number].dir.join("new")).unwrap();
        std::fs::rename(site[number].dir.join("lost"), site[number].data()).unwrap();
        site[number].launcher.clear();
    }
    site[1].start();
    site[2].start();
    for number in [1, 2] {
        assert!(!site[number].wait_end().success());
        site[number].wait_log("belongs to a lost cluster");
        std::fs::remove_dir_all(site[number].data()).unwrap();
    }
    assert_eq!(site.resource.runs().len(), runs, "nothing ran");

    // One has its disk again. The other one joins with an empty directory, whose epoch is far below that of the cluster.
    std::fs::rename(site[1].dir.join("new"), site[1].data()).unwrap();
    site.start(1);
    site.start(2);
    let leader = settled(&site, &ALL);
    succeeds(&site.command(2, &["resume"]));
    site.wait_all_ran(leader);
    assert!(site.resource.runs()[runs].epoch >= second);
    site.end();
}

/// Sends the first bytes of a body of this length.
fn upload(site: &Site, number: usize, bytes: &[u8], length: usize) -> std::net::TcpStream {
    let mut stream = std::net::TcpStream::connect(site[number].addr).unwrap();
    let head = format!("Host: localhost\r\nConnection: close\r\nContent-Length: {length}");
    write!(stream, "PUT /v1/snapshot?force HTTP/1.1\r\n{head}\r\n\r\n").unwrap();
    stream.write_all(bytes).unwrap();
    stream
}

fn answer_of(mut stream: std::net::TcpStream) -> String {
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    answer
}

#[test]
fn a_restore_whose_leader_dies_halfway_changes_nothing_and_can_be_repeated() {
    let mut site = Site::new(3, "calm", "5400ms", Vec::new());
    site.bootstrap();
    let saved = file(&site, "saved");
    for task in ["a", "b", "c"] {
        push(&site, task, 900_000);
    }
    let in_parts = push(&site, "d", 1_100_000);
    succeeds(&site.command(0, &["snapshot", "save", &saved]));
    assert!(succeeds(&offline(&["inspect", "-state", "d", &saved])) == in_parts, "the saved state differs");
    found_again(&mut site, &ALL);
    push(&site, "own", 10);
    let whole = std::fs::read(&saved).unwrap();
    let (begun, rest) = whole.split_at(whole.len() - 1000);
    let mut stream = upload(&site, 2, begun, whole.len());
    eventually("a part is staged", || site[1].data().join("blobs").read_dir().unwrap().count() >= 2);
    site[0].kill();
    stream.write_all(rest).unwrap();
    let answer = answer_of(stream);
    assert!(answer.starts_with("HTTP/1.1 503") && answer.contains("nothing has changed"), "{answer}");
    settled(&site, &[1, 2]);
    assert_eq!(states(&site, 2), ["own"]);
    succeeds(&restore(&site, 2, &["-force", &saved]));
    assert_eq!(states(&site, 2), ["a", "b", "c", "d"]);
    assert!(succeeds(&site.command(2, &["state", "pull", "d"])) == in_parts, "the restored state differs");
    site.end();
}

fn contents(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = directory.read_dir().unwrap().map(|entry| entry.unwrap().path());
    let read = |path: PathBuf| {
        if path.is_dir() { contents(&path) } else { [(path.clone(), std::fs::read(path).unwrap_or_default())].into() }
    };
    paths.flat_map(read).collect()
}

#[test]
fn a_replacement_without_data_saves_no_snapshot_and_points_to_the_survivor() {
    let mut site = Site::new(2, "calm", "5400ms", Vec::new());
    site.bootstrap();
    let (state, saved) = (push(&site, "net", 10), file(&site, "saved"));
    site[0].kill();
    site.wait_view(1, "nobody leads", |view| view.leader.is_none());
    let new = site.add();
    site.start(new);
    site.wait_view(new, "it finds the survivor", |view| view.reason.contains("the data is on a2"));
    succeeds(&site.command(1, &["snapshot", "save", "-stale", &saved]));
    fails(&site.command(new, &["snapshot", "save", "-stale", &saved]), "has no data");
    assert_eq!(site[new].send("GET", "/v1/snapshot?stale=true", None).unwrap().status, 409);
    assert_eq!(site[new].send("GET", "/v1/status/tasks", None).unwrap().status, 503);
    site[new].kill_with_guardian();
    fails(&offline(&["save", "-data-dir", &site[new].data().display().to_string(), &saved]), "has no data");
    assert_eq!(succeeds(&offline(&["inspect", "-state", "net", &saved])), state);
    site.end();
}

#[test]
fn an_encrypted_snapshot_can_be_saved_from_a_running_or_stopped_surviving_agent() {
    let mut site = Site::new(2, "calm", "5400ms", Vec::new());
    let (key, stale, stopped) = (file(&site, "key"), file(&site, "stale"), file(&site, "stopped"));
    std::fs::write(&key, new_key()).unwrap();
    site.shape.in_cluster = format!("at_rest {{ key_file = \"{key}\" }}");
    site.bootstrap();
    let (state, data) = (push(&site, "net", 5000), site[1].data().display().to_string());
    site[0].kill();
    site.wait_view(1, "nobody leads", |view| view.leader.is_none());
    fails(&site.command(1, &["snapshot", "save", &stale]), "-stale");
    assert!(!Path::new(&stale).exists());
    assert!(text(&site.command(1, &["snapshot", "save", "-stale", &stale]).stderr).contains("may be missing"));
    fails(&offline(&["save", "-data-dir", &data, &stopped]), "in use");
    site[1].kill_with_guardian();
    let before = contents(&site[1].data());
    assert!(text(&offline(&["save", "-data-dir", &data, &stopped]).stderr).contains("may be missing"));
    assert!(contents(&site[1].data()) == before, "the directory has changed");
    for saved in [&stale, &stopped] {
        assert!(!text(&std::fs::read(saved).unwrap()).contains("hunter2"));
        let id = parsed(&offline(&["inspect", "-json", saved]))["keys"][0].as_str().unwrap().to_owned();
        fails(&offline(&["inspect", "-state", "net", saved]), &id);
        assert_eq!(succeeds(&offline(&["inspect", "-state", "net", "-key-file", &key, saved])), state);
    }

    let with_key = std::mem::take(&mut site.shape.in_cluster);
    found_again(&mut site, &[0, 1]);
    fails(&restore(&site, 1, &[&stopped]), "encrypted with key");
    site[0].kill();
    site[1].kill();
    site.shape.in_cluster = with_key;
    site.start_all();
    settled(&site, &[0, 1]);
    succeeds(&restore(&site, 1, &[&stopped]));
    assert_eq!(succeeds(&site.command(1, &["state", "pull", "net"])), state);
    site.end();
}

/// The sample never changes: later versions must restore it.
#[test]
fn a_snapshot_of_format_1_is_restored() {
    let sample = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/upgrade/data/format-1.snap");
    let mut site = Site::new(1, "calm", "5400ms", Vec::new());
    site.bootstrap();
    let shown = parsed(&offline(&["inspect", "-json", sample]));
    succeeds(&restore(&site, 0, &[sample]));
    assert_eq!(shown["tasks"][0], json!({"name": "made", "origin": "api"}));
    assert!(!site[0].tasks().unwrap()["made"].events.as_ref().unwrap().is_empty());
    let state = parsed(&site.command(0, &["state", "pull", "net"]));
    assert_eq!((&state["lineage"], &state["serial"]), (&shown["states"][0]["lineage"], &json!(3)));
    site.end();
}
