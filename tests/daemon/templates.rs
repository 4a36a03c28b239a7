//! `template` blocks on one agent. The device is a command that records the text that it loads, and rejects "bad".

use std::fs;
use std::process::{Command, Output};

use serde_json::{Value, json};
use test_support::{Agent, Sandbox, until};

const POOL: &str = r#"{{ range service "web" }}{{ .ID }} {{ end }}"#;
const RELOAD: &str = "touch started; while [ -e hold ]; do sleep 0.05; done
cat conf.d/pool >>loads; echo >>loads
if [ -e report ]; then cat report; exit $(grep -c failed-services report); fi
! grep bad conf.d/pool";
const INVENTORY: &str = r#"inventory "site" { command = ["cat", "instances"]  every = "1h" }"#;

struct Balancer {
    sandbox: Sandbox,
}

impl Balancer {
    fn new(template: &str, instances: &[&str]) -> Self {
        let balancer = Self { sandbox: Sandbox::new() };
        balancer.sandbox.file("pool.ctmpl", template);
        balancer.sandbox.file("reload", RELOAD);
        balancer.list(instances);
        balancer
    }

    fn task(&self, in_template: &str, in_task: &str) -> String {
        format!(
            r#"task {{
              name = "lb"
              template {{ source = "pool.ctmpl"  destination = "{}"  command = ["sh", "reload"]  {in_template} }}
              policy {{ retries = 0  retry_later = false }}
              buffer_period {{ enabled = false }}
              condition "services" {{ inventory = "site"  names = ["web"] }}
              {in_task}
            }}"#,
            self.sandbox.path("conf.d/pool").display()
        )
    }

    fn start(&self, more: &str) -> Agent {
        let agent =
            self.sandbox.start_with_env(&["start", "-config-file", &self.configure(more)], &[("PSK", "hunter2")]);
        agent.wait_leading();
        agent
    }

    fn configure(&self, more: &str) -> String {
        let text = format!("id = \"a1\"\nhttp_addr = \"127.0.0.1:0\"\n{INVENTORY}\n{more}");
        self.sandbox.file("agent.hcl", text).display().to_string()
    }

    fn list(&self, ids: &[&str]) {
        let instances: Value = ids.iter().map(|id| json!({"id": id, "name": "web", "address": "10.0.0.1"})).collect();
        self.sandbox.file("instances", instances.to_string());
    }

    /// Returns whether a command succeeded, and all that it printed.
    fn quorate(&self, agent: &Agent, command: &str) -> (bool, String) {
        let mut command = self.sandbox.command(&command.split(' ').collect::<Vec<_>>());
        result(&command.env("QUORATE_HTTP_ADDR", format!("http://{}", agent.addr)).output().unwrap())
    }

    #[track_caller]
    fn succeed(&self, agent: &Agent, command: &str) -> String {
        let (succeeded, text) = self.quorate(agent, command);
        assert!(succeeded, "{command}: {text}");
        text
    }

    #[track_caller]
    fn change(&self, agent: &Agent, ids: &[&str]) {
        self.list(ids);
        self.succeed(agent, "inventory refresh site");
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.sandbox.path(name)).unwrap_or_default()
    }

    fn loads(&self) -> Vec<String> {
        self.read("loads").lines().map(|line| line.trim().to_owned()).collect()
    }
}

fn result(output: &Output) -> (bool, String) {
    (output.status.success(), String::from_utf8_lossy(&[&output.stdout[..], &output.stderr[..]].concat()).into_owned())
}

#[test]
fn the_command_runs_for_changed_text_and_on_request_and_a_restart_restores_a_lost_file() {
    let balancer = Balancer::new(r#"{{ len (service "web") }}"#, &["a", "b"]);
    let agent = balancer.start(&balancer.task("", ""));
    balancer.succeed(&agent, "task wait");
    for ids in [&["a", "c"][..], &["a", "c", "d"]] {
        balancer.change(&agent, ids);
        balancer.succeed(&agent, "task wait");
    }
    assert_eq!(balancer.loads(), ["2", "3"]);
    balancer.succeed(&agent, "task run lb");
    until("the request reloads", || balancer.loads().len() == 3);
    balancer.succeed(&agent, "task wait");
    agent.stop();

    fs::remove_dir_all(balancer.sandbox.path("conf.d")).unwrap();
    let _agent = balancer.start(&balancer.task("", ""));
    until("the file is loaded again", || balancer.loads() == ["2", "3", "3", "3"]);
}

#[test]
fn a_rejected_file_is_put_back_even_if_the_agent_is_killed_during_the_reload() {
    let balancer = Balancer::new(POOL, &["a"]);
    let agent = balancer.start(&balancer.task("", ""));
    balancer.succeed(&agent, "task wait");
    let hold = balancer.sandbox.file("hold", "");
    fs::remove_file(balancer.sandbox.path("started")).unwrap();
    balancer.change(&agent, &["a", "bad"]);
    until("the reload starts", || balancer.sandbox.path("started").exists());
    agent.kill_with_guardian();
    assert_eq!(balancer.read("conf.d/pool"), "a bad ");
    fs::remove_file(hold).unwrap();

    let agent = balancer.start(&balancer.task("", "grace = \"1s\""));
    until("the file is put back", || balancer.read("conf.d/pool") == "a ");
    balancer.change(&agent, &["a"]);
    until("the old text is loaded again", || balancer.loads().ends_with(&["a bad".into(), "a".into()]));
    balancer.succeed(&agent, "task wait");
    assert_eq!(fs::read_dir(balancer.sandbox.path("conf.d")).unwrap().count(), 1);
}

#[test]
fn once_reloads_unchanged_text_only_after_a_failure_or_a_report() {
    let balancer = Balancer::new(POOL, &["a"]);
    let config = balancer.configure(&balancer.task("", "per_service = true"));
    let once = |ids: &[&str]| {
        balancer.list(ids);
        (
            balancer.sandbox.run(&["start", "-once", "-config-file", &config]).status.success(),
            balancer.read("conf.d/pool"),
        )
    };
    assert_eq!([once(&["a"]), once(&["a"])], [(true, "a ".into()), (true, "a ".into())]);
    assert_eq!([once(&["bad"]), once(&["a"])], [(false, "a ".into()), (true, "a ".into())]);
    for (id, prefix) in [("b", "quorate-failed-services"), ("c", "quorate-unready-instances")] {
        let report = balancer.sandbox.file("report", format!("{prefix}: {{\"db\": \"no route\"}}\n"));
        assert_eq!(once(&[id]), (false, format!("{id} ")), "the new file stays");
        fs::remove_file(report).unwrap();
        assert!(once(&[id]).0 && once(&[id]).0);
    }
    assert_eq!(balancer.loads(), ["a", "bad", "a", "b", "b", "c", "c"]);
}

#[test]
fn a_deployment_shows_the_diff_and_a_rollback_restores_the_text() {
    let balancer = Balancer::new(&format!("first {POOL}"), &["a"]);
    let agent = balancer.start("");
    balancer.sandbox.file("lb.hcl", balancer.task("", ""));
    balancer.succeed(&agent, "task deploy -auto-approve -task-file lb.hcl");
    balancer.sandbox.file("pool.ctmpl", format!("second {POOL}"));
    let plan = balancer.succeed(&agent, "task deploy -inspect -task-file lb.hcl");
    assert!(plan.contains("-first a") && plan.contains("+second a") && !plan.contains("range"), "{plan}");
    assert_eq!(balancer.loads(), ["first a"]);

    assert!(Command::new("git").arg("init").arg(balancer.sandbox.path("")).output().unwrap().status.success());
    balancer.sandbox.file(".gitignore", "*.ctmpl");
    let output = balancer.succeed(&agent, "task deploy -auto-approve -task-file lb.hcl");
    assert!(output.contains("Git ignores") && !output.contains("second"), "{output}");
    let history = balancer.succeed(&agent, "task history lb");
    assert!(history.contains("conf.d/pool") && !history.contains("second"), "{history}");
    balancer.succeed(&agent, "task rollback -auto-approve lb");
    assert_eq!(balancer.loads(), ["first a", "second a", "first a"]);
}

#[test]
fn a_reader_sees_no_text_and_nobody_sees_a_secret() {
    let balancer = Balancer::new(r#"bad {{ env "PSK" }}"#, &["a"]);
    let agent = balancer.start(&format!("access {{ default = \"read\" }}\n{}", balancer.task("perms = 0644", "")));
    let error = agent.event("lb");
    assert_eq!(balancer.loads(), ["bad hunter2"]);
    let block = &agent.json("/v1/tasks/lb")["task"]["template"][0];
    assert_eq!((&block["contents"], &block["command"]), (&json!("(sensitive value)"), &json!(["sh"])));
    let socket = balancer.sandbox.path("quorate-data/admin.sock");
    let admin =
        |command: &str| balancer.succeed(&agent, &format!("task {command} -http-addr unix://{} lb", socket.display()));
    let (log, plan) = (admin("logs"), admin("inspect"));
    assert!(log.contains("bad (sensitive value)") && log.contains("put back"), "{log}");
    assert!(plan.contains("not shown, because its template reads secrets"), "{plan}");
    assert!(!format!("{error}{log}{plan}{}", agent.log()).contains("hunter2"));
}

#[test]
fn the_api_rejects_a_source_and_the_destination_of_another_task() {
    let balancer = Balancer::new(POOL, &["a"]);
    let agent = balancer.start(&balancer.task("", ""));
    for (template, expected) in [
        (json!({"source": "/etc/hostname", "destination": "/tmp/copy"}), "send the text as `contents`"),
        (json!({"contents": "", "destination": balancer.sandbox.path("conf.d/./pool")}), "both write"),
    ] {
        let body = json!({"task": {"name": "other", "condition": {}, "template": [template]}});
        let (status, response) = agent.post("/v1/tasks", &body.to_string());
        assert!(status == 400 && response.to_string().contains(expected), "{response}");
    }
}

#[test]
fn config_check_says_how_to_fix_a_block() {
    let sandbox = Sandbox::new();
    let block = |body: &str| format!("template {{ contents = \"\" destination = \"/out\" {body} }}");
    let file = sandbox.file("file", "").display().to_string();
    std::os::unix::fs::symlink("file", sandbox.path("link")).unwrap();
    let to = |name: &str| block("").replace("/out", &sandbox.path(name).display().to_string());
    for (body, expected) in [
        (to("file") + &to("link"), "two templates of task 't' have the destination"),
        (format!("template {{ source = \"{file}\" destination = \"{file}\" }}"), "would overwrite its template"),
        (block("exec { command = [] }"), "use `command`, and the task's `timeout`"),
        (block("user = \"www\""), "use the task's `run_as`"),
        (block("backup = true"), "remove it"),
        (block("perms = 644"), "must be an octal mode"),
        (block("source = \"a\""), "not both"),
        (block("") + " module = \"a/b/c\"", "cannot have a `template`"),
        (block("command = [\"a\"]") + " command = [\"a\"]", "only one command"),
        (block("") + &block(""), "two templates of task 't' have the destination /out"),
        (block("") + " } task { name = \"u\" " + &block(""), "tasks 't' and 'u' both write /out"),
        ("template { contents = \"\" destination = \"out\" }".into(), "must be the absolute path"),
        ("template { source = \"gone\" destination = \"/out\" }".into(), "failed to read"),
        ("template { contents = \"{{ env `A` }}\" destination = \"/out\" }".into(), "must set `perms`"),
        ("template { contents = \"{{ service `a` }}\" destination = \"/out\" }".into(), "line 1: no block selects"),
        ("template { contents = \"{{ secret `a` }}\" destination = \"/out\" perms = \"0600\" }".into(), "Vault is not"),
    ] {
        sandbox.file("a.hcl", format!("task {{ name = \"t\" {body} }}"));
        let (is_valid, text) = result(&sandbox.run(&["config", "check", "-config-file", "a.hcl"]));
        let text = text.replace('│', " ").split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(!is_valid && text.contains(expected), "{body}: {text}");
    }
}
