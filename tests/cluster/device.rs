//! A cluster whose only task, `net`, uses a real provider. Profile `calm`.

use std::fs;

use serde_json::{Value, json};
use test_support::programs::fetch;
use test_support::{Site, stderr, stdout, wait_for};

pub(crate) struct DeviceSite {
    pub(crate) site: Site,
    provider: &'static str,
}

impl DeviceSite {
    /// Configures the agents without starting them. `options` is added to the task. In all text, `DIR` stands for the
    /// test directory.
    pub(crate) fn new(agents: usize, provider: &'static str, resources: &str, options: &str) -> Self {
        let mut this = Self { site: Site::new(agents, "calm", "5400ms", Vec::new()), provider };
        let mirror = json!(fetch("conda", &[&format!("terraform-provider-{provider}")]).join("plugins"));
        this.write("terraformrc", &format!("provider_installation {{\n filesystem_mirror {{ path = {mirror} }}\n}}\n"));
        fs::create_dir(this.site.path().join("module")).unwrap();
        this.write_module(resources);
        this.site.shape.more = this.expand(&format!(
            "run_env {{ set = {{ TF_CLI_CONFIG_FILE = \"DIR/terraformrc\" }} }}\n\
             task {{\n name = \"net\"\n module = \"DIR/module\"\n {options}\n}}\n"
        ));
        this
    }

    fn expand(&self, text: &str) -> String {
        text.replace("DIR/", &format!("{}/", self.site.path().display()))
    }

    pub(crate) fn write_module(&self, resources: &str) {
        let source = format!("{0} = {{ source = \"registry.terraform.io/hashicorp/{0}\" }}", self.provider);
        let header = format!("terraform {{\n required_providers {{\n {source}\n }}\n}}\nvariable \"services\" {{}}\n");
        self.write("module/main.tf", &(header + resources));
    }

    pub(crate) fn write(&self, name: &str, text: &str) {
        fs::write(self.site.path().join(name), self.expand(text)).unwrap();
    }

    pub(crate) fn read(&self, name: &str) -> String {
        fs::read_to_string(self.site.path().join(name)).unwrap_or_default()
    }

    pub(crate) fn remove(&self, name: &str) {
        fs::remove_file(self.site.path().join(name)).unwrap();
    }

    /// Runs a command that must succeed, and returns its output.
    #[track_caller]
    pub(crate) fn run(&self, agent: usize, command: &str) -> String {
        let output = self.site.command(agent, &command.split(' ').collect::<Vec<_>>());
        assert!(output.status.success(), "{command}: {}{}", stdout(&output), stderr(&output));
        stdout(&output)
    }

    /// Waits until the task has this status, and no run after a latest run with this outcome.
    #[track_caller]
    pub(crate) fn wait(&self, agent: usize, status: &str, outcome: &str) -> Value {
        wait_for(&format!("the task is {status} after the outcome {outcome}"), || {
            let task = self.site[agent].get("/v1/cluster/tasks")?.json::<Value>()["tasks"][0].take();
            let is_idle = !matches!(task["activity"]["state"].as_str()?, "running" | "retrying");
            (is_idle && task["summary"]["status"] == status && task["events"][0]["outcome"] == outcome).then_some(task)
        })
    }
}
