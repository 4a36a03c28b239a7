//! A task loses its state, its cluster or its file. The device notes each creation, so a duplicate shows.

use std::fs;

use serde_json::{Value, json};
use test_support::{Consul, Mode, Site, eventually, stderr, stdout, wait_for};

const MODULE: &str = r#"
variable "services" {}
resource "terraform_data" "member" {
  for_each = toset([for instance in var.services : instance.id])
  provisioner "local-exec" { command = "echo ${each.key} >> DIR/created" }
}
"#;
const INVENTORY: &str = "inventory \"site\" { command = [\"cat\", \"DIR/instances.json\"] every = \"1s\" }\n";
const CONDITION: &str =
    r#"condition "services" { inventory = "site" names = ["web"] } buffer_period { enabled = false }"#;
const STATE_KEY: &str = "states/terraform-env:lb";

/// Agents whose only task is `lb`.
struct Fixture(Site);

impl Fixture {
    /// Starts the agents with the instances `a` and `b`. `work` is the rest of the task block.
    fn start(agents: usize, config: &str, work: &str) -> Self {
        let mut fixture = Self(Site::new(agents, "calm", "5400ms", Vec::new()));
        fs::create_dir(fixture.0.path().join("module")).unwrap();
        fs::write(fixture.0.path().join("module/main.tf"), fixture.expand(MODULE)).unwrap();
        fixture.list(&["a", "b"]);
        fixture.0.shape.more =
            fixture.expand(&format!("{config}\n{INVENTORY}task {{ name = \"lb\" {CONDITION} {work} }}\n"));
        fixture.0.bootstrap();
        fixture.run(0, "task wait lb");
        fixture
    }

    fn with_module(agents: usize, config: &str) -> Self {
        let policy = r#"policy { retries = 0 retry_later_base = "2s" retry_later_cap = "2s" }"#;
        Self::start(agents, config, &format!("module = \"DIR/module\" {policy}"))
    }

    fn with_state_in(consul: &Consul, agents: usize) -> Self {
        let backend = format!(
            r#"backend "consul" {{ address = "{}" path = "states/terraform" gzip = false }}"#,
            consul.address()
        );
        Self::with_module(agents, &format!("driver \"terraform\" {{ {backend} }}"))
    }

    fn expand(&self, text: &str) -> String {
        text.replace("DIR", &self.0.path().display().to_string())
    }

    fn list(&self, ids: &[&str]) {
        let instance = |id: &&str| json!({"id": id, "name": "web", "address": format!("{id}.example"), "port": 80});
        let next = self.0.path().join("next.json");
        fs::write(&next, ids.iter().map(instance).collect::<Value>().to_string()).unwrap();
        fs::rename(next, self.0.path().join("instances.json")).unwrap();
    }

    fn lines(&self, file: &str) -> Vec<String> {
        let text = fs::read_to_string(self.0.path().join(file)).unwrap_or_default();
        let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
        lines.sort();
        lines
    }

    #[track_caller]
    fn run(&self, agent: usize, command: &str) -> String {
        let output = self.0.command(agent, &command.split(' ').collect::<Vec<_>>());
        assert!(output.status.success(), "{command}: {}{}", stdout(&output), stderr(&output));
        stdout(&output)
    }

    #[track_caller]
    fn wait_task(&self, agent: usize, what: &str, condition: impl Fn(&Value) -> bool) {
        wait_for(what, || {
            Some(self.0[agent].get("/v1/cluster/tasks")?.json::<Value>()["tasks"][0].take()).filter(&condition)
        });
    }

    /// Waits until a run on this agent has failed because of the state, and left a warning.
    #[track_caller]
    fn wait_for_loss(&self, agent: usize) {
        self.wait_task(agent, "a run has not found the state", |task| {
            let (event, warning) = (&task["events"][0], &task["holds"][0]);
            event["agent"] == self.0[agent].id.as_str()
                && event.to_string().contains("state-not-found")
                && (&warning["reason"], &warning["held"]) == (&json!("state-not-found"), &json!(false))
        });
    }

    #[track_caller]
    fn wait_until_recovered(&self, agent: usize) {
        self.wait_task(agent, "the task is in sync", |task| {
            task["sync"]["state"] == "in-sync" && task["holds"].is_null()
        });
    }

    /// Empties the leader's file of tasks, and reloads it.
    fn remove_task(&mut self) -> String {
        let without_task = self.expand(INVENTORY);
        let complete = std::mem::replace(&mut self.0.shape.more, without_task);
        self.0.configure(0);
        assert!(self.run(0, "reload").contains("removed: lb"));
        complete
    }
}

/// Returns the state in Base64.
fn read_state(consul: &Consul) -> Value {
    consul.get(&format!("kv/{STATE_KEY}"))[0]["Value"].take()
}

fn write_state(consul: &Consul, state: &Value) {
    consul.put("txn", &json!([{"KV": {"Verb": "set", "Key": STATE_KEY, "Value": state}}]));
}

#[test]
fn a_deleted_or_older_state_stops_the_task_through_a_failover_until_it_is_restored() {
    let consul = Consul::start();
    let lb = Fixture::with_state_in(&consul, 3);
    let older = read_state(&consul);
    lb.list(&["a", "b", "c"]);
    lb.run(0, "task wait -added c lb");
    let latest = read_state(&consul);

    consul.delete_key(STATE_KEY);
    lb.list(&["a", "b", "c", "d"]);
    lb.wait_for_loss(0);
    for command in ["task inspect lb", "task terraform lb -- refresh"] {
        eventually("the command finds the loss too", || {
            stderr(&lb.0.command(0, &command.split(' ').collect::<Vec<_>>())).contains("state-not-found")
        });
    }
    write_state(&consul, &older);
    assert!(lb.0[0].stop().success());
    lb.wait_for_loss(1);
    let task = lb.0[1].json("/v1/cluster/tasks")["tasks"][0].take();
    assert_eq!(task["holds"].as_array().unwrap().len(), 1, "each failure repeats one warning: {task}");

    write_state(&consul, &latest);
    lb.wait_until_recovered(1);
    assert_eq!(lb.lines("created"), ["a", "b", "c", "d"]);
    lb.0.end();
}

#[test]
fn dismissing_a_lost_state_runs_the_task_with_what_the_backend_has_once_its_source_responds() {
    let consul = Consul::start();
    let lb = Fixture::with_state_in(&consul, 1);
    consul.delete_key(STATE_KEY);
    lb.list(&["a"]);
    lb.wait_for_loss(0);
    fs::remove_file(lb.0.path().join("instances.json")).unwrap();
    lb.wait_task(0, "the source fails", |task| task["obstacles"].to_string().contains("source-failing"));
    lb.run(0, "state dismiss lb");
    lb.wait_task(0, "the run waits", |task| task["obstacles"].to_string().contains("waiting for current data"));
    assert_eq!(lb.lines("created"), ["a", "b"]);
    lb.list(&["a"]);
    lb.wait_until_recovered(0);
    assert_eq!(lb.lines("created"), ["a", "a", "b"]);
    lb.0.end();
}

#[test]
fn a_cluster_that_is_rebuilt_without_a_pause_waits_for_its_states_on_every_agent() {
    let mut lb = Fixture::with_module(3, "");
    let file = lb.0.path().join("lb.tfstate");
    fs::write(&file, lb.run(0, "state pull lb")).unwrap();
    for agent in (0..3).rev() {
        assert!(lb.0[agent].stop().success());
        fs::remove_dir_all(lb.0[agent].data()).unwrap();
    }
    lb.0.bootstrap();
    lb.wait_for_loss(0);
    assert!(lb.0[0].stop().success());
    lb.wait_for_loss(1);

    eventually("the state is pushed between two runs", || {
        lb.0.command(1, &["state", "push", "lb", file.to_str().unwrap()]).status.success()
    });
    lb.wait_until_recovered(1);
    assert_eq!(lb.lines("created"), ["a", "b"]);
    lb.0.end();
}

#[test]
fn a_task_returns_disabled_and_with_its_pending_removals() {
    let mut lb =
        Fixture::start(3, "", r#"changes = true command = ["sh", "-c", "cat >> DIR/inputs; echo >> DIR/inputs"]"#);
    lb.run(0, "task disable lb");
    let complete = lb.remove_task();
    let reload_followers = |lb: &mut Fixture| {
        for agent in [1, 2] {
            lb.0.configure(agent);
            lb.run(agent, "reload");
        }
    };
    reload_followers(&mut lb);
    lb.list(&["b"]);
    assert!(lb.0[0].stop().success());
    lb.0.wait_leader(1, &[1, 2]);
    assert_eq!(lb.0[1].json("/v1/tasks")["tasks"], json!([]));

    lb.0.shape.more = complete;
    reload_followers(&mut lb);
    lb.0.start(0);
    lb.0.wait_leader(0, &[0, 1, 2]);
    lb.wait_task(0, "the task is back", |task| task["summary"]["status"] == "disabled");
    assert_eq!(lb.0[0].json("/v1/tasks/lb/inputs")["inputs"]["removed"][0]["id"], "a");
    assert_eq!(lb.lines("inputs").iter().filter(|line| line.contains("\"services\"")).count(), 1);
    lb.0.end();
}

#[test]
fn a_task_returns_with_its_guard_baseline_and_the_decision_of_its_guard() {
    let mut lb = Fixture::start(1, "", r#"command = ["sh", "-c", "echo run >> DIR/runs"]"#);
    let complete = lb.remove_task();
    lb.list(&[]);
    lb.0.shape.more = complete;
    lb.0.configure(0);
    lb.run(0, "reload");
    lb.wait_task(0, "the guard blocks the task", |task| task["next"]["cause"] == "guard");
    assert_eq!(lb.lines("runs").len(), 1);

    lb.list(&["a"]);
    lb.run(0, "task wait -added a lb");
    lb.run(0, "pause");
    lb.list(&[]);
    eventually("the leader sees the removal", || {
        lb.0[0].json("/v1/tasks/lb/inputs")["inputs"]["services"] == json!({})
    });
    lb.0.shape.more = lb.remove_task();
    lb.0.configure(0);
    lb.run(0, "reload");
    lb.run(0, "resume");
    lb.run(0, "task wait lb");
    lb.0.end();
}

#[test]
fn an_agent_with_data_from_alive_mode_explains_why_it_cannot_use_a_quorum() {
    let mut site = Site::new(1, "calm", "5400ms", Vec::new());
    site.shape.mode = Mode::Alive;
    site.bootstrap();
    assert!(site[0].stop().success());
    let database = site[0].data().join("quorate.redb");
    let stored = fs::read(&database).unwrap();

    site.shape.mode = Mode::Quorum;
    site.configure(0);
    let output = site[0].start_command().output().unwrap();
    let said = stdout(&output) + &stderr(&output);
    assert!(!output.status.success() && said.contains("quorate snapshot save -data-dir"), "{said}");
    assert!(fs::read(&database).unwrap() == stored, "the data is unchanged");

    site.shape.mode = Mode::Alive;
    site.bootstrap();
    site.end();
}
