//! Runs the agent with a CTS configuration, and calls its API as CTS clients do.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};

use serde_json::{Value, json};
use test_support::{Agent, ApiClient, Consul, free_port, quorate, until, wait_for};

use super::modules;

/// An agent's working directory with modules, and a Consul address.
#[derive(Debug)]
pub(crate) struct CtsSandbox {
    dir: tempfile::TempDir,
    /// `host:port`.
    pub(crate) consul: String,
    /// Additional configuration, and the `driver` block.
    pub(crate) more: String,
    pub(crate) driver: String,
    pub(crate) port: u16,
}

impl CtsSandbox {
    pub(crate) fn new(consul: &Consul) -> Self {
        let dir = tempfile::tempdir().unwrap();
        modules::write(dir.path());
        let driver = "driver \"terraform\" {\n  log = true\n}\n".to_owned();
        Self { dir, consul: consul.address(), more: String::new(), driver, port: free_port() }
    }

    pub(crate) fn path(&self) -> &Path {
        self.dir.path()
    }

    /// Writes one more module.
    pub(crate) fn module(&self, name: &str, text: &str) {
        let dir = self.path().join("modules").join(name);
        fs::create_dir_all(&dir).unwrap();
        fs::write(dir.join("main.tf"), text).unwrap();
    }

    /// Returns the path of a file in the task directory.
    pub(crate) fn of(&self, task: &str, file: &str) -> PathBuf {
        self.path().join("sync-tasks").join(task).join(file)
    }

    /// Returns a task's `terraform.tfvars`, or an empty string if it is missing.
    pub(crate) fn tfvars(&self, task: &str) -> String {
        fs::read_to_string(self.of(task, "terraform.tfvars")).unwrap_or_default()
    }

    /// The files that [`modules`] write for instances: names without `.txt`, sorted.
    pub(crate) fn resources(&self, task: &str) -> Vec<String> {
        let entries = fs::read_dir(self.of(task, "resources")).into_iter().flatten();
        let name = |entry: fs::DirEntry| entry.file_name().to_string_lossy().trim_end_matches(".txt").to_owned();
        let mut names: Vec<_> = entries.map(|entry| name(entry.unwrap())).collect();
        names.sort();
        names
    }

    /// Writes the configuration: CTS's test fixture and these tasks.
    pub(crate) fn configure(&self, tasks: &str) -> PathBuf {
        let Self { consul, more, driver, port, .. } = self;
        let text = format!(
            "log_level = \"DEBUG\"\nconsul {{\n  address = \"{consul}\"\n  {more}\n}}\nbuffer_period {{\n  enabled = \
             false\n}}\n{driver}{tasks}\nport = {port}\n"
        );
        let path = self.path().join("config.hcl");
        fs::write(&path, text).unwrap();
        path
    }

    pub(crate) fn command(&self, args: &[&str]) -> Command {
        let mut command = quorate(args);
        command.current_dir(self.path());
        command
    }

    /// Starts a daemon and waits until it is the leader and lists all its tasks.
    pub(crate) fn serve(&self, tasks: &str) -> CtsAgent<'_> {
        self.configure(tasks);
        let agent = self.spawn();
        agent.wait_up(tasks.matches("task {\n").count());
        agent
    }

    /// Like [`Self::serve`], but also waits until every enabled task has run.
    pub(crate) fn ready(&self, tasks: &str) -> CtsAgent<'_> {
        let agent = self.serve(tasks);
        agent.wait_ready();
        agent
    }

    /// Starts a daemon with the latest configuration.
    pub(crate) fn spawn(&self) -> CtsAgent<'_> {
        self.spawn_with_env(&[])
    }

    pub(crate) fn spawn_with_env(&self, env: &[(&str, &Path)]) -> CtsAgent<'_> {
        let mut daemon = Agent::single("the daemon", self.path().to_owned(), ApiClient::local(self.port));
        daemon.start_as(self.command(&["start", "-config-file=config.hcl"]).envs(env.iter().copied()));
        CtsAgent { sandbox: self, daemon }
    }

    /// Runs the agent to completion and returns its exit code and log.
    pub(crate) fn start(&self, tasks: &str, flags: &[&str]) -> (i32, String) {
        self.configure(tasks);
        let output = self.command(&["start", "-config-file=config.hcl"]).args(flags).output().unwrap();
        (output.status.code().unwrap(), String::from_utf8_lossy(&output.stderr).into_owned())
    }

    /// Returns the logs of all daemons in this sandbox.
    pub(crate) fn log(&self) -> String {
        fs::read_to_string(self.path().join("log")).unwrap_or_default()
    }
}

/// An agent with an API client for paths under `/v1/`. Each request checks that the agent is still running.
#[derive(Debug)]
pub(crate) struct CtsAgent<'a> {
    pub(crate) sandbox: &'a CtsSandbox,
    daemon: Agent,
}

impl CtsAgent<'_> {
    pub(crate) fn kill(&self) {
        self.daemon.kill();
    }

    /// Waits until the agent is the leader and lists this many tasks.
    pub(crate) fn wait_up(&self, tasks: usize) {
        until("the daemon leads", || {
            self.daemon.assert_running();
            self.daemon.leads() && self.get("status/tasks").as_object().is_some_and(|it| it.len() == tasks)
        });
    }

    /// Sends SIGINT and returns the exit status.
    pub(crate) fn interrupt(&self) -> ExitStatus {
        self.daemon.interrupt()
    }

    /// Returns the response status and body. A non-JSON body becomes a string.
    #[track_caller]
    pub(crate) fn call(&self, method: &str, path: &str, body: Option<&Value>) -> (u16, Value) {
        self.daemon.assert_running();
        let answer = self.daemon.send(method, &format!("/v1/{path}"), body);
        answer.unwrap_or_else(|| panic!("no answer to {method} {path}")).parts()
    }

    #[track_caller]
    pub(crate) fn get(&self, path: &str) -> Value {
        let (status, body) = self.call("GET", path, None);
        assert_eq!(status, 200, "{path}: {body}");
        body
    }

    /// Enables or disables a task; `query` may be `?run=now` and the like.
    pub(crate) fn enable(&self, task: &str, enabled: bool, query: &str) -> (u16, Value) {
        self.call("PATCH", &format!("tasks/{task}{query}"), Some(&json!({"enabled": enabled})))
    }

    pub(crate) fn create(&self, task: &Value, query: &str) -> (u16, Value) {
        self.call("POST", &format!("tasks{query}"), Some(&json!({"task": task})))
    }

    pub(crate) fn delete(&self, task: &str) {
        assert_eq!(self.call("DELETE", &format!("tasks/{task}"), None).0, 202);
        until("the task is gone", || self.call("GET", &format!("tasks/{task}"), None).0 == 404);
    }

    /// Waits until each enabled task has run.
    #[track_caller]
    pub(crate) fn wait_ready(&self) {
        wait_for("every enabled task has run", || {
            let tasks = self.get("status/tasks");
            let waits = |task: &Value| task["enabled"] == true && task["status"] == "unknown";
            (!tasks.as_object()?.values().any(waits)).then_some(())
        });
    }

    /// Returns the task's CTS status, such as `successful`.
    pub(crate) fn status(&self, task: &str) -> String {
        self.get(&format!("status/tasks/{task}"))[task]["status"].as_str().unwrap().to_owned()
    }

    /// Stored events of a task, newest first.
    pub(crate) fn events(&self, task: &str) -> Vec<Value> {
        let status = self.get(&format!("status/tasks/{task}?include=events"));
        status[task]["events"].as_array().cloned().unwrap_or_default()
    }

    /// Starts to count events from here.
    pub(crate) fn checkpoint(&self, task: &str) -> Checkpoint<'_> {
        let last = self.events(task).first().map(|event| event["id"].clone());
        Checkpoint { agent: self, task: task.to_owned(), last }
    }
}

/// A position in a task's event history.
#[derive(Debug)]
pub(crate) struct Checkpoint<'a> {
    agent: &'a CtsAgent<'a>,
    task: String,
    last: Option<Value>,
}

impl Checkpoint<'_> {
    /// Returns the events since the checkpoint, latest first.
    pub(crate) fn events(&self) -> Vec<Value> {
        let events = self.agent.events(&self.task);
        match &self.last {
            None => events,
            Some(last) => {
                let known = events.iter().position(|event| event["id"] == *last);
                events[..known.expect("no more than five events since the mark")].to_vec()
            }
        }
    }

    /// Waits for `count` events since the checkpoint. Panics if any failed or if there are more.
    #[track_caller]
    pub(crate) fn wait(&self, count: usize) {
        let what = format!("{count} new events of {}", self.task);
        let found = wait_for(&what, || Some(self.events()).filter(|found| found.len() >= count));
        assert_eq!(found.len(), count, "{}: {found:#?}", self.task);
        assert!(found.iter().all(|event| event["success"] == true), "{}: {found:#?}", self.task);
    }
}
