//! Run logs with real agents. Any agent can stream a log. Logs survive failover, have a size limit, require the right
//! role, and contain no secrets.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::{Command, Stdio};

use serde_json::Value;
use test_support::api_site::text;
use test_support::{ApiSite, binary, stderr, stdout, until};

use crate::cluster::first;

const SECRET: &str = "swordfish-Qx81";

/// `talk` prints a little, waits for a file, and prints more. `count` prints the number of its run.
fn tasks(authorizer: &str) -> String {
    format!(
        "
access {{ default = \"deny\" }}
runs {{
  keep     = 3
  max_size = \"16KiB\"
}}
task {{
  name    = \"talk\"
  command = [\"sh\", \"-c\", \"echo pw=$DB_PASSWORD; echo first line; while [ ! -e {authorizer} ]; do sleep 0.02; done; echo oops >&2; echo last line\"]
  timeout = \"0s\"
  run_env {{ set {{ DB_PASSWORD = file(\"secret\") }} }}
}}
task {{
  name    = \"count\"
  command = [\"sh\", \"-c\", \"echo x >> runs; echo this is run $(wc -l < runs)\"]
}}
task {{
  name    = \"flood\"
  command = [\"sh\", \"-c\", \"echo the beginning; base64 -w 76 /dev/urandom | head -c 2000000; echo; echo the end\"]
}}
"
    )
}

fn runs(site: &ApiSite, agent: usize, token: &str, task: &str) -> Vec<Value> {
    let (status, body) = site.call(agent, "GET", &format!("/v1/runs?task={task}"), Some(token));
    if status == 200 { body["runs"].as_array().unwrap().clone() } else { Vec::new() }
}

fn logs(site: &ApiSite, agent: usize, token: &str, words: &[&str]) -> String {
    let output = site.quorate(agent, Some(token), &[&["task", "logs"], words].concat());
    assert!(output.status.success(), "{}", stderr(&output));
    stdout(&output)
}

/// Returns the raw response to a request with these headers.
fn raw(site: &ApiSite, agent: usize, token: &str, path: &str, headers: &str) -> String {
    let mut stream = TcpStream::connect(site[agent].addr).unwrap();
    let head =
        format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nAuthorization: Bearer {token}\r\n");
    stream.write_all(format!("{head}{headers}\r\n").as_bytes()).unwrap();
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).unwrap();
    String::from_utf8_lossy(&answer).into_owned()
}

#[test]
fn a_run_log_streams_from_any_agent_and_survives_failover() {
    let gate_dir = tempfile::tempdir().unwrap();
    let authorizer = gate_dir.path().join("gate");
    let mut site = ApiSite::new(3, &tasks(&authorizer.display().to_string()));
    for agent in 0..3 {
        std::fs::write(site[agent].dir.join("secret"), SECRET).unwrap();
    }
    site.bootstrap();
    let root = first(&site, 1);

    // The log is readable while the run is in progress.
    until("the run has said something", || {
        let Some(run) = runs(&site, 2, &root, "talk").first().map(|run| text(&run["id"])) else { return false };
        let (_, said) = site.call(2, "GET", &format!("/v1/runs/{run}/log"), Some(&root));
        said.as_str().is_some_and(|said| said.contains("first line"))
    });
    let mut command = Command::new(binary());
    command.args(["task", "logs", "-follow", "talk"]).env("QUORATE_TOKEN", &root);
    command.env("QUORATE_HTTP_ADDR", format!("http://{}", site[2].addr)).stdout(Stdio::piped());
    let mut follower = command.spawn().unwrap();
    let mut lines = BufReader::new(follower.stdout.take().unwrap()).lines().map(Result::unwrap);
    let mut seen: Vec<String> = lines.by_ref().take_while(|line| line != "first line").collect();
    assert!(seen[0].starts_with("==> ") && seen[0].contains(" of talk by a1, epoch 1: take-over"), "{seen:?}");
    assert_eq!(seen[1], "pw=(sensitive value)");
    let run = runs(&site, 1, &root, "talk")[0].clone();
    assert_eq!((&run["state"], &run["outcome"]), (&Value::from("running"), &Value::Null));
    let path = format!("/v1/runs/{}/log", text(&run["id"]));
    let now = raw(&site, 2, &root, &path, "Accept: text/event-stream\r\n");
    assert!(now.contains("content-type: text/event-stream") && now.contains("event: log\nid: "), "{now}");
    assert!(now.contains("first line") && now.contains("event: end\ndata: {\"why\":null}"), "{now}");
    std::fs::write(&authorizer, "").unwrap();
    seen.extend(lines);
    assert!(follower.wait().unwrap().success());
    assert!(seen.contains(&"oops".to_owned()) && seen.contains(&"last line".to_owned()), "{seen:?}");
    assert!(seen.last().unwrap().ends_with(" success"), "{seen:?}");

    // Only callers with the right role may read it.
    let (reader, _) = site.create(0, &root, &["-role", "read"]);
    let (other, _) = site.create(0, &root, &["-role", "operate", "-tasks", "count"]);
    until("both tokens are known on a3", || {
        [&reader, &other].iter().all(|token| site.call(2, "GET", "/v1/tokens/self", Some(token)).0 == 200)
    });
    for agent in 0..3 {
        assert_eq!(site.call(agent, "GET", &path, Some(&reader)).0, 403);
        assert_eq!(site.call(agent, "GET", &path, Some(&other)).0, 404, "of a task that this one does not see");
        assert_eq!(runs(&site, agent, &other, "talk"), Vec::<Value>::new());
        assert_eq!(site.call(agent, "GET", &path, None).0, 401);
    }

    // Logs beyond the limits are removed or shortened.
    let ended = |task: &str| {
        let found = runs(&site, 1, &root, task);
        found.iter().filter(|run| run["log"]["open"] == false).map(|run| text(&run["id"])).collect::<Vec<_>>()
    };
    // Logs are stored in completion order, so a majority has this one once old logs of `count` are pruned.
    until("the flood is over", || !ended("flood").is_empty());
    // A pending run would also satisfy requests that arrive before it starts.
    let over = || runs(&site, 1, &root, "count").iter().filter(|run| run["state"] == "ended").count();
    for number in 1..=5 {
        until("the run before is over", || over() >= number);
        assert!(site.quorate(1, Some(&root), &["task", "run", "count"]).status.success());
    }
    until("the last run is over", || over() == 6);
    until("three logs are left", || ended("count").len() == 3);
    until("all runs are told", || runs(&site, 1, &root, "count").len() == 6);
    assert!(logs(&site, 1, &root, &["count"]).contains("\nthis is run 6\n"));
    let flood = logs(&site, 2, &root, &["flood"]);
    assert!(flood.contains("\nthe beginning\n") && flood.contains("\nthe end\n"), "{}", flood.len());
    assert!(flood.contains(" bytes omitted") && flood.len() < 40_000, "{}", flood.len());

    // The logs survive the death of the leader.
    until("the log of talk is kept", || ended("talk").len() == 1);
    let id = text(&run["id"]);
    let before = logs(&site, 0, &root, &["talk"]);
    let flood = logs(&site, 0, &root, &["-run", &ended("flood")[0], "flood"]);
    site[0].kill();
    site.wait_leader(1);
    for agent in 1..3 {
        until("the next leader tells the runs", || !runs(&site, agent, &root, "talk").is_empty());
        assert_eq!(logs(&site, agent, &root, &["-run", &id, "talk"]), before);
        let (_, shown) = site.call(agent, "GET", &format!("/v1/runs/{id}"), Some(&root));
        assert_eq!(shown["run"]["outcome"], "success", "{shown}");
        let of_flood = runs(&site, agent, &root, "flood");
        let first = of_flood.last().unwrap();
        assert_eq!(logs(&site, agent, &root, &["-run", &text(&first["id"]), "flood"]), flood);
    }
    // Without quorum, an agent serves its local copy.
    site[1].kill();
    until("a3 knows that nobody leads", || site.call(2, "GET", "/v1/cluster", Some(&root)).1["leader"].is_null());
    assert_eq!(logs(&site, 2, &root, &["-run", &id, "talk"]), before);

    let mut found = site.files_with(SECRET);
    found.retain(|path| !path.ends_with("secret"));
    assert_eq!(found, Vec::<std::path::PathBuf>::new());
}
