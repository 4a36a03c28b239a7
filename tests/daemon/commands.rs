//! The `task` commands against an agent with real Terraform: CTS's scenarios for commands, and its other scenarios that
//! need no Consul (`tests/cts/README.md`). Needs Terraform on the PATH.

use std::io::Write as _;
use std::path::PathBuf;
use std::process::{Output, Stdio};
use std::time::Duration;

use serde_json::{Value, json};
use test_support::{Agent, Sandbox, poll};

/// Writes a file at each change of `text`.
const MODULE: &str = r#"variable "services" {}
variable "out" {}
variable "text" { default = "none" }
resource "terraform_data" "file" {
  triggers_replace = [var.text]
  provisioner "local-exec" { command = "echo ${var.text} > ${var.out}" }
}
"#;
/// Fails only at apply time.
const BROKEN: &str = "variable \"services\" {}\nvariable \"out\" {}\nresource \"terraform_data\" \"x\" {\n  provisioner \"local-exec\" { command = \"exit 3\" }\n}\n";
const NEVER: &str = "0 0 1 1 *";
const EVERY_SECOND: &str = "* * * * * * *";

#[test]
fn usage_and_api_errors_have_the_expected_messages_and_exit_codes() {
    let sandbox = sandbox();
    let agent = sandbox.start("");
    agent.wait_leading();
    for command in ["enable", "disable", "delete"] {
        let check = |args: &[&str], expected: i32, words: &[&str]| {
            let out = cli(&sandbox, &agent, &[&["task", command], args].concat(), "yes\n");
            assert_eq!(out.status.code(), Some(expected), "{command} {args:?}: {out:?}");
            let said = stderr(&out);
            assert!(words.iter().all(|part| said.contains(part)), "{command} {args:?}: {said}");
        };
        check(&[], 13, &["Error: this command requires one argument", "For additional help try"]);
        check(&["a", "b"], 13, &["All flags are required to appear before positional arguments"]);
        check(&["-unknown", "a"], 14, &["Error: unsupported arguments in flags"]);
        check(&["-http-addr=http://127.0.0.1:1", "a"], 11, &["connection refused"]);
        let refused = if command == "delete" { "404 Not Found: a task with name" } else { "returned 404 status code" };
        check(&["none"], 11, &[refused, "none"]);
    }
    let out = cli(&sandbox, &agent, &["task", "create"], "yes\n");
    assert_eq!(out.status.code(), Some(13), "{out:?}");
    let words = "no task file provided\n    For additional help try 'quorate task create --help'";
    assert!(stderr(&out).contains(words), "{out:?}");
    assert_eq!(agent.json("/v1/tasks")["tasks"], json!([]));
}

#[test]
fn task_enable_requires_confirmation_or_auto_approve() {
    let sandbox = sandbox();
    let tasks: String =
        ["asked", "told", "left"].iter().map(|name| task(&sandbox, name, NEVER, "enabled = false")).collect();
    let agent = sandbox.start(&tasks);
    agent.wait_leading();

    let no = cli(&sandbox, &agent, &["task", "enable", "left"], "no\n");
    assert_eq!(no.status.code(), Some(0), "{no:?}");
    assert!(stdout(&no).contains("Plan: 1 to add, 0 to change, 0 to destroy."), "{no:?}");
    assert!(stdout(&no).ends_with("==> Cancelled enabling task 'left'\n"), "{no:?}");
    assert!(!made(&sandbox, "left").exists() && !enabled(&agent, "left"));

    let yes = cli(&sandbox, &agent, &["task", "enable", "asked"], "yes\n");
    let question = "Do you want to perform these actions for 'asked'?";
    assert!(stdout(&yes).contains(question) && stdout(&yes).ends_with("==> 'asked' enable complete!\n"), "{yes:?}");
    assert!(made(&sandbox, "asked").exists() && enabled(&agent, "asked"), "{yes:?}");

    let told = cli(&sandbox, &agent, &["task", "enable", "-auto-approve", "told"], "");
    assert!(told.status.success() && !stdout(&told).contains("Do you want"), "{told:?}");
    assert!(made(&sandbox, "told").exists() && enabled(&agent, "told"), "{told:?}");

    // Without changes there is no prompt and no run.
    let events = agent.events("told").len();
    let again = cli(&sandbox, &agent, &["task", "enable", "told"], "");
    assert!(again.status.success() && stdout(&again).contains("No changes."), "{again:?}");
    assert_eq!(agent.events("told").len(), events);
}

#[test]
fn a_disabled_task_does_not_run_until_it_is_enabled_again() {
    let sandbox = sandbox();
    let agent = sandbox.start(&task(&sandbox, "clock", EVERY_SECOND, ""));
    poll(|| (agent.events("clock").len() > 1).then_some(()));
    let out = cli(&sandbox, &agent, &["task", "disable", "clock"], "");
    // A scheduled run may have just started.
    let said =
        stdout(&out).replace("    A run is still active and will finish (use 'task cancel clock' to stop it).\n", "");
    assert_eq!((out.status.code(), said.as_str()), (Some(0), "==> 'clock' disable complete!\n"));
    assert!(!enabled(&agent, "clock") && made(&sandbox, "clock").exists());
    let newest = quiet(&agent, "clock");
    std::thread::sleep(Duration::from_millis(2500));
    assert_eq!(agent.event("clock")["id"], newest, "no run after it was disabled");
    let out = cli(&sandbox, &agent, &["task", "enable", "clock"], "");
    assert!(out.status.success() && enabled(&agent, "clock"), "{out:?}");
    poll(|| (agent.event("clock")["id"] != newest).then_some(()));
}

#[test]
fn a_task_is_created_from_a_file_after_confirmation() {
    let sandbox = sandbox();
    let agent = sandbox.start("");
    agent.wait_leading();
    sandbox.file("asked.hcl", task(&sandbox, "asked", NEVER, ""));
    let no = cli(&sandbox, &agent, &["task", "create", "-task-file=asked.hcl"], "no\n");
    assert_eq!(no.status.code(), Some(0), "{no:?}");
    for part in [
        "    Request ID: '",
        "    Request Payload:\n    {\n",
        "\"name\": \"asked\"",
        "    Plan:\n",
        "Plan: 1 to add, 0 to change, 0 to destroy.",
        "Creating the task will perform the actions described above.",
        "==> Cancelled creating task 'asked'\n",
    ] {
        assert!(stdout(&no).contains(part), "{part}\n{}", stdout(&no));
    }
    assert!(agent.call("GET", "/v1/tasks/asked", None).0 == 404 && !made(&sandbox, "asked").exists());

    let yes = cli(&sandbox, &agent, &["task", "create", "-task-file=asked.hcl"], "yes\n");
    assert!(yes.status.success() && stdout(&yes).contains("==> Task 'asked' created\n    Request ID: '"), "{yes:?}");
    assert!(made(&sandbox, "asked").exists() && agent.events("asked").len() == 1);

    let exists = cli(&sandbox, &agent, &["task", "create", "-task-file", "asked.hcl"], "yes\n");
    assert_eq!(exists.status.code(), Some(11));
    let said = stderr(&exists);
    assert!(said.starts_with("==> Error: unable to generate plan for 'asked'\n    400 Bad Request: "), "{said}");
    let words = ["task with name asked already exists", ", see logs for more details (Request ID: "];
    assert!(words.iter().all(|part| said.contains(part)), "{said}");
}

#[test]
fn task_create_reads_variable_files_on_the_client() {
    let sandbox = sandbox();
    let agent = sandbox.start("");
    agent.wait_leading();
    // These files are on the client, not on the agent.
    let out = made(&sandbox, "filed");
    sandbox.file("client/one.tfvars", format!("out = \"{}\"\ntext = \"first\"\n", out.display()));
    sandbox.file("client/two.tfvars", "text = \"second\"\n");
    let module = sandbox.path("module");
    let text = format!(
        "task {{\n  name = \"filed\"\n  module = \"{}\"\n  variable_files = [\"one.tfvars\", \"two.tfvars\"]\n  condition \
         \"schedule\" {{ cron = \"{NEVER}\" }}\n}}\n",
        module.display()
    );
    sandbox.file("client/task.hcl", text);
    let command = &["task", "create", "-auto-approve", "-task-file=task.hcl"];
    let address = format!("http://{}", agent.addr);
    let mut command = sandbox.command(command);
    let created = command.current_dir(sandbox.path("client")).env("CTS_ADDRESS", address).stdin(Stdio::null());
    let created = created.output().unwrap();
    assert!(created.status.success() && !stdout(&created).contains("Do you want"), "{created:?}");
    assert_eq!(std::fs::read_to_string(out).unwrap(), "second\n");
    assert_eq!(agent.json("/v1/tasks/filed")["task"]["variables"]["text"], "\"second\"");
}

#[test]
fn files_without_exactly_one_task_in_current_syntax_are_refused() {
    let sandbox = sandbox();
    let one = task(&sandbox, "one", NEVER, "");
    for (text, words) in [
        (one.clone() + &task(&sandbox, "two", NEVER, ""), "cannot contain more than 1 task, contains 2 tasks"),
        ("log_level = \"INFO\"\n".to_owned(), "does not contain a task"),
        (
            task(&sandbox, "old", NEVER, "services = [\"web\"]"),
            "the 'services' field in the task block is no longer supported",
        ),
    ] {
        sandbox.file("task.hcl", &text);
        // Rejected before any agent is contacted.
        let out = sandbox.run(&["task", "create", "-http-addr=http://127.0.0.1:1", "-task-file=task.hcl"]);
        assert_eq!(out.status.code(), Some(15), "{out:?}");
        assert!(stderr(&out).contains(words), "{}", stderr(&out));
    }
}

#[test]
fn a_task_is_deleted_after_confirmation() {
    let sandbox = sandbox();
    let agent = sandbox.start(&(task(&sandbox, "asked", NEVER, "") + &task(&sandbox, "told", NEVER, "")));
    agent.event("asked");
    agent.event("told");
    let no = cli(&sandbox, &agent, &["task", "delete", "asked"], "\n");
    assert!(no.status.success() && stdout(&no).ends_with("==> Cancelled deleting task 'asked'\n"), "{no:?}");
    assert_eq!(agent.call("GET", "/v1/tasks/asked", None).0, 200);
    let marked = "has been marked for deletion and will be deleted when not running.\n";
    let yes = cli(&sandbox, &agent, &["task", "delete", "asked"], "yes\n");
    assert!(stdout(&yes).contains("Do you want to delete 'asked'?") && stdout(&yes).contains(marked), "{yes:?}");
    let told = cli(&sandbox, &agent, &["task", "delete", "-auto-approve", "told"], "");
    let files = "    The configuration files still define it. It stays deleted";
    assert!(stdout(&told).starts_with(&format!("==> Task 'told' {marked}{files}")), "{told:?}");
    let status = stdout(&cli(&sandbox, &agent, &["status"], ""));
    assert!(status.contains("Deleted  asked, told: in the leader's configuration"), "{status}");
    sandbox.file("told.hcl", task(&sandbox, "told", NEVER, ""));
    let again = cli(&sandbox, &agent, &["task", "create", "-auto-approve", "-task-file=told.hcl"], "");
    assert!(again.status.success(), "{again:?}");
    assert!(stdout(&cli(&sandbox, &agent, &["status"], "")).contains("Deleted  asked: "), "it is back");
    assert!(stdout(&yes).contains("'quorate task deploy asked'"), "{yes:?}");
    let deployed = cli(&sandbox, &agent, &["task", "deploy", "-auto-approve", "asked"], "");
    assert!(deployed.status.success(), "{deployed:?}");
    assert!(!stdout(&cli(&sandbox, &agent, &["status"], "")).contains("Deleted"), "both are back");
    for name in ["asked", "told"] {
        assert!(cli(&sandbox, &agent, &["task", "delete", "-auto-approve", name], "").status.success());
    }
    poll(|| (agent.json("/v1/tasks")["tasks"] == json!([])).then_some(()));
    assert!(made(&sandbox, "asked").exists(), "its output stays");
}

#[test]
fn a_task_name_can_be_reused_and_each_creation_records_one_event() {
    let sandbox = sandbox();
    let agent = sandbox.start("");
    agent.wait_leading();
    sandbox.file("task.hcl", task(&sandbox, "again", NEVER, ""));
    for _ in 0..2 {
        let created = cli(&sandbox, &agent, &["task", "create", "-auto-approve", "-task-file=task.hcl"], "");
        assert!(created.status.success(), "{created:?}");
        assert_eq!(agent.events("again").len(), 1);
        let deleted = cli(&sandbox, &agent, &["task", "delete", "-auto-approve", "again"], "");
        assert!(deleted.status.success(), "{deleted:?}");
        poll(|| (agent.call("GET", "/v1/tasks/again", None).0 == 404).then_some(()));
    }
}

#[test]
fn a_creation_that_fails_leaves_nothing_behind() {
    let sandbox = sandbox();
    let agent = sandbox.start("");
    agent.wait_leading();
    sandbox.file("bad.hcl", task(&sandbox, "bad", NEVER, "").replace("module\"\n", "broken\"\n"));
    let create =
        |file: &str| cli(&sandbox, &agent, &["task", "create", "-auto-approve", &format!("-task-file={file}")], "");
    let failed = create("bad.hcl");
    assert_eq!(failed.status.code(), Some(11), "{failed:?}");
    let said = stderr(&failed);
    assert!(said.starts_with("==> Error: unable to create 'bad'\n    500 Internal Server Error: "), "{said}");
    assert!(said.contains("see logs for more details (Request ID: "), "{said}");
    assert_eq!(agent.call("GET", "/v1/tasks/bad", None).0, 404);
    assert!(!stdout(&failed).contains("Task 'bad' created"));
    sandbox.file("good.hcl", task(&sandbox, "bad", NEVER, ""));
    let good = create("good.hcl");
    assert!(good.status.success() && made(&sandbox, "bad").exists(), "{good:?}");
}

#[test]
fn a_schedule_begins_with_the_creation_and_ends_with_the_deletion() {
    let sandbox = sandbox();
    let agent = sandbox.start("");
    agent.wait_leading();
    sandbox.file("task.hcl", task(&sandbox, "clock", EVERY_SECOND, ""));
    let create = |answer: &str| cli(&sandbox, &agent, &["task", "create", "-task-file=task.hcl"], answer);
    assert!(stdout(&create("no\n")).ends_with("==> Cancelled creating task 'clock'\n"));
    std::thread::sleep(Duration::from_millis(2200));
    assert!(!agent.log().contains("running task task=\"clock\""), "a cancelled creation schedules nothing");
    assert!(create("yes\n").status.success());
    poll(|| (agent.events("clock").len() > 2).then_some(()));
    assert!(cli(&sandbox, &agent, &["task", "delete", "-auto-approve", "clock"], "").status.success());
    poll(|| (agent.call("GET", "/v1/tasks/clock", None).0 == 404).then_some(()));
    // Logging is asynchronous. Once a later line appears, the log has the lines of all runs.
    let later = json!({"name": "later", "command": ["true"], "condition": {"schedule": {"cron": NEVER}}});
    assert_eq!(agent.post("/v1/tasks", &json!({"task": later}).to_string()).0, 201);
    agent.wait_log("task created through the API task=\"later\"");
    let runs = || agent.log().matches("running task task=\"clock\"").count();
    let seen = runs();
    std::thread::sleep(Duration::from_millis(2200));
    assert_eq!(runs(), seen, "a deleted task runs no more");
}

#[test]
fn a_task_can_be_run_on_demand_listed_and_shown() {
    let sandbox = sandbox();
    let agent = sandbox.start(&task(&sandbox, "net", NEVER, ""));
    let first = agent.event("net")["id"].clone();
    let out = cli(&sandbox, &agent, &["task", "run", "net"], "");
    assert!(out.status.success(), "{out:?}");
    poll(|| (agent.event("net")["id"] != first).then_some(()));
    let list = cli(&sandbox, &agent, &["task", "list", "-json"], "");
    let list: Value = serde_json::from_slice(&list.stdout).unwrap();
    assert_eq!(list["tasks"][0]["name"], "net");
    let show = cli(&sandbox, &agent, &["task", "show", "-json", "net"], "");
    let show: Value = serde_json::from_slice(&show.stdout).unwrap();
    assert!(show["events"].as_array().unwrap().len() > 1, "{show}");
}

fn sandbox() -> Sandbox {
    let sandbox = Sandbox::new();
    sandbox.file("module/main.tf", MODULE);
    sandbox.file("broken/main.tf", BROKEN);
    sandbox
}

/// A task block; its module writes the file of [`made`].
fn task(sandbox: &Sandbox, name: &str, cron: &str, more: &str) -> String {
    format!(
        "task {{\n  name = \"{name}\"\n  module = \"{}\"\n  variables = {{ out = \"\\\"{}\\\"\" }}\n  {more}\n  condition \
         \"schedule\" {{ cron = \"{cron}\" }}\n}}\n",
        sandbox.path("module").display(),
        made(sandbox, name).display()
    )
}

fn made(sandbox: &Sandbox, name: &str) -> PathBuf {
    sandbox.path(&format!("{name}.made"))
}

fn enabled(agent: &Agent, name: &str) -> bool {
    agent.json("/v1/status/tasks")[name]["enabled"] == json!(true)
}

/// Runs a command against this agent, with `input` on standard input.
fn cli(sandbox: &Sandbox, agent: &Agent, args: &[&str], input: &str) -> Output {
    let mut command = sandbox.command(args);
    command.env("CTS_ADDRESS", format!("http://{}", agent.addr)).env_remove("QUORATE_HTTP_ADDR");
    let command = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    // The command may exit without reading.
    drop(child.stdin.take().unwrap().write_all(input.as_bytes()));
    child.wait_with_output().unwrap()
}

fn stdout(out: &Output) -> String {
    String::from_utf8(out.stdout.clone()).unwrap()
}

fn stderr(out: &Output) -> String {
    String::from_utf8(out.stderr.clone()).unwrap()
}

/// Waits until the task is idle, and returns its latest event ID.
fn quiet(agent: &Agent, name: &str) -> Value {
    poll(|| {
        let now = agent.json("/v1/cluster/tasks");
        let task = now["tasks"].as_array().unwrap().iter().find(|task| task["name"] == name).cloned().unwrap();
        (task["activity"]["state"] != "running").then(|| task["events"][0]["id"].clone())
    })
}
