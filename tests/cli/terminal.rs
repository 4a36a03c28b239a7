//! What real agents look like through a pseudo-terminal, which `script` provides.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::process::{Command, Stdio};

use test_support::programs::isolated;
use test_support::{ApiSite, Sandbox, binary, until};

use super::stdout;

const WIDTHS: [usize; 2] = [80, 120];

/// Runs a shell line on a terminal of this width. `$Q` is the binary.
fn terminal(site: &ApiSite, width: usize, line: &str) -> Command {
    let mut command = isolated("script");
    command.args(["-qec", &format!("stty cols {width}; {line}"), "/dev/null"]);
    command.env("Q", binary()).env("QUORATE_HTTP_ADDR", format!("http://{}", site[0].addr));
    command.envs([("SHELL", "/bin/sh"), ("TERM", "xterm"), ("NO_COLOR", "1")]);
    command
}

fn read(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    stdout(&output).replace("\r\n", "\n")
}

/// Returns the screen of a `quorate` command, which must fit the terminal without being cut.
fn screen(site: &ApiSite, width: usize, args: &str) -> String {
    let text = read(&mut terminal(site, width, &format!("\"$Q\" {args}")));
    assert!(text.lines().all(|line| line.chars().count() <= width) && !text.contains(['…', '\x1b']), "{text}");
    text
}

#[track_caller]
fn assert_once(text: &str, facts: &[&str]) {
    let words = text.split_whitespace().collect::<Vec<_>>().join(" ");
    for fact in facts {
        assert_eq!(words.matches(fact).count(), 1, "{fact:?} in:\n{text}");
    }
}

fn wait_for_runs(site: &ApiSite, token: Option<&str>) {
    until("every task has run", || {
        let body = site.call(0, "GET", "/v1/cluster/tasks", token).1;
        let has_run =
            |task: &serde_json::Value| task["events"][0].is_object() && task["activity"]["state"] != "running";
        body["tasks"].as_array().is_some_and(|tasks| !tasks.is_empty() && tasks.iter().all(has_run))
    });
}

#[test]
fn the_verdict_follows_a_cluster_from_healthy_to_unavailable() {
    let mut site = ApiSite::new(3, r#"task { name = "dns"  command = ["true"] }"#);
    site.bootstrap();
    wait_for_runs(&site, None);
    let wait_for_health = |status: &str, problems: usize| {
        until(status, || {
            let health = &site.call(0, "GET", "/v1/cluster", None).1["health"];
            health["status"] == status && health["problems"].as_array().unwrap().len() >= problems
        });
    };
    wait_for_health("healthy", 0);
    until("the cluster has settled", || {
        let text = screen(&site, 120, "status");
        text.contains("survives 1 failure") && text.lines().count() == 5
    });
    for width in WIDTHS {
        let (brief, verbose) = (screen(&site, width, "status"), screen(&site, width, "status -verbose"));
        assert_once(&brief, &["Cluster access is healthy: 3 of 3 voters", "in sync", "a2"]);
        assert!(brief.lines().count() <= 10, "{brief}");
        assert_once(&verbose, &["Epoch", "cluster version", "API ADDRESS"]);
        for (args, detail) in
            [("members", "cluster version"), ("leaders", "EPOCH"), ("task show dns", "EPOCH"), ("task list", "SOURCE")]
        {
            assert!(!screen(&site, width, args).contains(detail), "{args}");
            assert_once(&screen(&site, width, &format!("{args} -verbose")), &[detail]);
        }
    }
    site[2].kill();
    wait_for_health("degraded", 1);
    for width in WIDTHS {
        assert_once(
            &screen(&site, width, "status"),
            &["degraded: 2 of 3", "no response from a3", "quorate force-leave a3"],
        );
    }
    site[1].kill();
    wait_for_health("unavailable", 3);
    until("a1 has no leader", || site.call(0, "GET", "/v1/cluster", None).1["leader"].is_null());
    for width in WIDTHS {
        let text = screen(&site, width, "status");
        assert_once(&text, &["is unavailable", "1 of 3", "no response from a2", "Start them", "dns blocked"]);
        assert!(!text.contains("force-leave"), "{text}");
    }
}

#[test]
fn task_show_says_what_a_task_runs() {
    let tasks = r#"task { name = "dns"  command = ["true"]  condition "schedule" { cron = "* * * * * * *" } }
task { name = "fw"  module = "acme/fw/panos"  enabled = false }"#;
    let mut site = ApiSite::new(1, tasks);
    site.bootstrap();
    let piped = || read(&mut terminal(&site, 80, "\"$Q\" task show dns | cat"));
    until("the task has run twice", || piped().matches(" success\n").count() >= 2);
    assert_once(&piped(), &["Command true"]);
    let text = screen(&site, 80, "task show dns");
    assert_once(&text, &["Command true"]);
    assert!(!text.contains("inputs changed"), "{text}");
    assert_once(&screen(&site, 80, "task show fw"), &["Module acme/fw/panos"]);
}

#[test]
fn a_pipe_gets_the_verbose_view_without_color_or_wrapping() {
    let error = "the device refused the change ".repeat(6);
    let tasks = format!(
        r#"task {{ name = "lb"  command = ["sh", "-c", "echo {error} >&2; false"]  policy {{ retries = 0 }} }}
task {{ name = "dns"  command = ["true"] }}
task {{ name = "later"  command = ["true"]  after = ["lb"] }}"#
    );
    let mut site = ApiSite::new(1, &tasks);
    site.bootstrap();
    until("one task has failed and one is in sync", || {
        let text = screen(&site, 1000, "status");
        text.contains("failing") && text.contains("in sync")
    });
    for (command, task) in [("status", ""), ("task show", "lb"), ("task show", "dns")] {
        // The ages in the two outputs differ if a second starts in between.
        until(&format!("`{command} {task}` prints the same to a pipe"), || {
            let piped = read(terminal(&site, 60, &format!("\"$Q\" {command} {task} | cat")).env_remove("NO_COLOR"));
            assert_eq!(piped.contains(error.trim()), task != "dns", "{piped}");
            piped == screen(&site, 1000, &format!("{command} -verbose {task}"))
        });
    }
}

#[test]
fn config_check_fits_the_terminal_and_breaks_no_word() {
    let sandbox = Sandbox::new();
    let config = r#"data_dir = "data"
http_addr = "127.0.0.1:0"
buffer_period { min = "10s" }
consul {}
task {
  name = "update-the-load-balancer-pool"
  command = ["no-such-program", "--with-a-long-option"]
  condition "services" { regexp = "web.*" }
}
"#;
    let args = format!("config check -config-file {}", sandbox.file("a.hcl", config).display());
    let check = |width, pipe: &str| {
        let line = format!("stty cols {width}; \"$Q\" {args} {pipe}");
        read(isolated("script").args(["-qec", &line, "/dev/null"]).env("Q", binary()).current_dir(sandbox.path("")))
    };
    let piped = check(60, "| cat");
    assert!(piped.contains("services change  no-such-program --with-a-long-option\n"), "{piped}");
    for width in [60, 80] {
        let text = check(width, "");
        let is_path = |line: &str| line.contains('/') && !line.trim().contains(' ');
        assert!(text.lines().all(|line| line.chars().count() <= width || is_path(line)), "{text}");
        assert!(text.contains("\ncluster  none") && text.contains("\n         data in"), "{text}");
        assert!(text.split_whitespace().eq(piped.split_whitespace()), "{text}");
    }
}

#[test]
fn config_check_underlines_a_value_beyond_the_terminals_width() {
    let sandbox = Sandbox::new();
    let config = r#"task { name = "edge"  command = ["true"]  description = "Updates the pool"  timeout = "soon" }"#;
    let file = sandbox.file("a.hcl", config);
    let line = format!("stty cols 60; ! \"$Q\" config check -config-file {}", file.display());
    let text = read(isolated("script").args(["-qec", &line, "/dev/null"]).env("Q", binary()).env("NO_COLOR", "1"));
    let column = |mark: &str| text.lines().find_map(|line| Some(line.split_once(mark)?.0.chars().count()));
    assert!(column("\"soon\" }").is_some() && column("\"soon\" }") == column("───┬"), "{text}");
}

#[test]
fn a_rejected_configuration_shows_its_cause_once() {
    let sandbox = Sandbox::new();
    let config = sandbox.file("lb.cfg", "backend web\n  server a 127.0.0.1:80 chek\n");
    let check = format!("PATH=$PATH:/usr/sbin haproxy -c -f {}", config.display());
    let resource =
        format!("resource \"terraform_data\" \"pool\" {{\n provisioner \"local-exec\" {{ command = {check:?} }}\n}}");
    sandbox.file("lb/main.tf", format!("variable \"services\" {{ type = any }}\n{resource}\n"));
    let module = sandbox.path("lb").display().to_string();
    let policy = r#"policy { retries = 2  base = "10ms"  cap = "10ms" }"#;
    let tasks = format!(
        r#"
task {{ name = "lb"  module = "{module}"  {policy} }}
task {{ name = "proxy"  command = ["sh", "-c", {check:?}]  {policy} }}
task {{ name = "py"  command = ["python3", "-c", "import json; json.loads('')"]  {policy} }}
task {{ name = "fw"  module = "{module}"  approval = "always" }}
"#
    );
    let mut site = ApiSite::new(1, &tasks);
    site.bootstrap();
    wait_for_runs(&site, None);
    let (haproxy, python) = ("unknown keyword 'chek'", "Expecting value: line 1");
    for width in WIDTHS {
        assert_once(&screen(&site, width, "status"), &[haproxy, python, "needs approval", "quorate task approve fw"]);
        for (task, cause, line_start) in
            [("lb", haproxy, "\n  [ALERT] "), ("proxy", haproxy, "\n  [ALERT] "), ("py", python, "\n    File ")]
        {
            let facts = [cause, "failing", &format!("quorate task logs {task}")];
            let list = screen(&site, width, &format!("task list {task}"));
            assert_once(&list, &facts);
            assert!(!list.contains("Fatal errors") && !list.contains("Traceback"), "{list}");
            let shown = screen(&site, width, &format!("task show {task}"));
            assert_once(&shown, &[&facts[..], &["Obstacle failed"]].concat());
            assert!(shown.contains(line_start) && shown.contains("3 attempts failed, both retries"), "{shown}");
        }
    }
}

#[test]
fn many_tasks_fit_one_screen_and_only_a_pipe_changes_the_layout() {
    let long_name = "n".repeat(60);
    let task = |name: &str, script: &str| {
        format!(
            "task {{ name = {name:?}  command = [\"sh\", \"-c\", {script:?}]  policy {{ retries = 0  retry_later = true }} }}\n"
        )
    };
    let tasks = (0..12).map(|it| task(&format!("t{it}"), if it < 6 { "echo HTTP 403 >&2; false" } else { "true" }));
    let mut site = ApiSite::new(1, &(tasks.collect::<String>() + &task(&long_name, "echo HTTP 503 >&2; false")));
    site.bootstrap();
    wait_for_runs(&site, None);
    for width in WIDTHS {
        let text = screen(&site, width, "status");
        assert_once(&text, &["HTTP 403; next retry in", "HTTP 503", "t5", "6 in sync"]);
        assert!(text.lines().count() <= 24 && text.contains(&format!("quorate task logs {long_name}\n")), "{text}");
        assert_once(&screen(&site, width, "task list"), &[&long_name, "t11 in sync"]);
    }
    let colored = read(terminal(&site, 80, "\"$Q\" status").env_remove("NO_COLOR"));
    assert!(colored.contains("\x1b[1mDETAIL\x1b[0m"), "{colored}");
    let piped = read(&mut terminal(&site, 80, "\"$Q\" task list -verbose | cat"));
    assert_once(&piped, &["TASK ENABLED STATUS LAST RUN NOW SOURCE SUMMARY"]);

    assert!(site.quorate(0, None, &["pause", "-reason", "maintenance"]).status.success());
    for args in ["status", "task list", "task show t0"] {
        assert_once(&screen(&site, 80, args), &["maintenance", "quorate resume"]);
    }

    let (recording, marker) = (site.dir.path().join("watch"), site.dir.path().join("running"));
    std::fs::write(&marker, "").unwrap();
    let line = format!("\"$Q\" status -watch & while [ -e '{}' ]; do sleep 0.1; done; kill $!", marker.display());
    let mut watch = terminal(&site, 80, &line).stdout(std::fs::File::create(&recording).unwrap()).spawn().unwrap();
    until("the screen is drawn", || {
        let text = std::fs::read_to_string(&recording).unwrap();
        text.contains("\x1b[H\x1b[JCluster  a1 is ") && text.contains("DETAIL")
    });
    std::fs::remove_file(marker).unwrap();
    watch.wait().unwrap();
}

#[test]
fn a_read_token_learns_what_it_needs_to_see_the_error() {
    let config = r#"
access { default = "deny" }
task { name = "lb"  command = ["sh", "-c", "echo HTTP $((400 + 3)) >&2; false"]  policy { retries = 0 } }
"#;
    let mut site = ApiSite::new(1, config);
    site.bootstrap();
    let created = site.admin(0, &["token", "create", "-json", "-role", "read"]);
    let created: serde_json::Value = serde_json::from_slice(&created.stdout).unwrap();
    let token = created["secret"].as_str().unwrap();
    wait_for_runs(&site, Some(token));
    for args in ["status", "task list", "task show lb"] {
        let text = read(terminal(&site, 80, &format!("\"$Q\" {args}")).env("QUORATE_TOKEN", token));
        assert_once(&text, &["failing", "requires the operate role", "quorate task logs lb"]);
        assert!(!text.contains("HTTP 403"), "{text}");
    }
}

#[test]
fn the_cause_is_shown_before_the_retries_finish_but_not_to_a_read_token() {
    let config = r#"
access { default = "read" }
task {
  name    = "lb"
  command = ["sh", "-c", "echo HTTP $((400 + 3)); echo '[WARNING]: deprecated' >&2; false"]
  policy { base = "10m"  cap = "10m" }
}
"#;
    let mut site = ApiSite::new(1, config);
    site.bootstrap();
    let created = site.admin(0, &["token", "create", "-json", "-role", "operate"]);
    let created: serde_json::Value = serde_json::from_slice(&created.stdout).unwrap();
    let task = || site.call(0, "GET", "/v1/cluster/tasks", None).1["tasks"][0].clone();
    until("an attempt has failed", || task()["activity"]["state"] == "retrying");
    assert!(!task().to_string().contains("HTTP 403"));
    for args in ["status", "task show lb"] {
        let mut command = terminal(&site, 80, &format!("\"$Q\" {args}"));
        assert_once(&read(command.env("QUORATE_TOKEN", created["secret"].as_str().unwrap())), &["failing", "HTTP 403"]);
    }
}

/// Runs `quorate ARGS` on a terminal, calls `meanwhile` when it prompts, and answers. Returns whether it succeeded, and the screen.
fn answer_prompt(site: &ApiSite, args: &str, meanwhile: impl FnOnce(), answer: &str) -> (bool, String) {
    let mut command = terminal(site, 200, &format!("\"$Q\" {args}"));
    let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut output = BufReader::new(process.stdout.take().unwrap());
    let mut screen = String::new();
    while !screen.contains("Only 'yes' approves") {
        assert_ne!(output.read_line(&mut screen).unwrap(), 0, "no prompt: {screen}");
    }
    meanwhile();
    writeln!(process.stdin.as_ref().unwrap(), "{answer}").unwrap();
    output.read_to_string(&mut screen).unwrap();
    (process.wait().unwrap().success(), screen)
}

#[test]
fn an_override_lists_its_removal_and_confirms_only_that() {
    let sandbox = Sandbox::new();
    let list = |count: u8| {
        let instance =
            |n| serde_json::json!({"id": format!("web-{n}"), "name": "web", "address": format!("10.0.0.{n}")});
        sandbox.file("instances", (1..=count).map(instance).collect::<serde_json::Value>().to_string())
    };
    let config = format!(
        r#"buffer_period {{ enabled = false }}
        inventory "site" {{ command = ["cat", "{}"]  every = "1h" }}
        task {{ name = "lb"  command = ["true"]  min_instances = 5  condition "services" {{ inventory = "site"  names = ["web"] }} }}"#,
        list(5).display()
    );
    let mut site = ApiSite::new(1, &config);
    site.bootstrap();
    wait_for_runs(&site, None);
    let wait_for_missing = |total: u8| {
        until("the removal has this size", || site.call(0, "GET", "/v1/tasks/lb/removal", None).1["total"] == total);
    };
    let shrink = |count: u8| {
        list(count);
        assert!(site.quorate(0, None, &["inventory", "refresh", "site"]).status.success());
        wait_for_missing(5 - count);
    };
    shrink(4);
    let (_, declined) = answer_prompt(&site, "task run -override-guard lb", || (), "no");
    assert_once(&declined, &["removes 1 entry: - web-5 10.0.0.5", "Cancelled"]);
    for (name, count) in [("lb", 3), ("'l*'", 2)] {
        let (is_success, text) =
            answer_prompt(&site, &format!("task run -override-guard {name}"), || shrink(count), "yes");
        assert!(!is_success && text.contains("- web-5") && text.contains("the removal has changed"), "{text}");
    }
    let json = sandbox.path("json");
    let args = format!("task run -override-guard -json lb > {}", json.display());
    let (is_success, text) = answer_prompt(&site, &args, || (), "yes");
    assert!(is_success && text.contains("removes 3 entries"), "{text}");
    assert_eq!(
        serde_json::from_slice::<serde_json::Value>(&std::fs::read(json).unwrap()).unwrap()["removed_instances"],
        3
    );
    wait_for_missing(0);
    assert!(!screen(&site, 200, "task run -override-guard -auto-approve lb").contains("Enter a value"));
}
