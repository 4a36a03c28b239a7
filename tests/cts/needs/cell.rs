//! The cluster of one cell: three agents that each have their own files and tokens, one task, and a file as its device.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};
use test_support::{Consul, Site, stdout, within};

use super::{Need, Role};
use crate::harness::conda;
use crate::vault::{Vault, template};

/// Long, because agents prepare tasks at low priority while all other tests run.
const LIMIT: Duration = Duration::from_mins(4);
/// The agent that is never damaged.
const OBSERVER: usize = 2;
const PROVIDER: &str = "registry.terraform.io/hashicorp/null";

/// The servers that all cells share.
pub(super) struct Servers {
    consul: Consul,
    vault: Vault,
    /// A mirror that Terraform copies providers from. It would symlink an unpacked provider.
    mirror: tempfile::TempDir,
}

impl Servers {
    pub(super) fn start() -> Self {
        let acl = "acl { enabled = true default_policy = \"deny\" tokens { master = \"root\" agent = \"root\" } }";
        let vault = Vault::start();
        vault.put("sys/mounts/secret", &json!({"type": "kv"}));
        vault.put("secret/device", &json!({"password": "of-the-device"}));
        let mirror = tempfile::tempdir().unwrap();
        let only_child = |dir: PathBuf| fs::read_dir(dir).unwrap().next().unwrap().unwrap().path();
        let platform = only_child(only_child(conda("terraform-provider-null").join("plugins").join(PROVIDER)));
        let name = format!("terraform-provider-null_3.0.0_{}.zip", platform.file_name().unwrap().display());
        fs::create_dir_all(mirror.path().join(PROVIDER)).unwrap();
        let mut zip = Command::new("python3");
        zip.args(["-m", "zipfile", "-c"]).arg(mirror.path().join(PROVIDER).join(name)).arg(only_child(platform));
        assert!(zip.status().unwrap().success());
        Self { consul: Consul::start_with(acl, Some("root")), vault, mirror }
    }
}

pub(super) struct Cell<'a> {
    servers: &'a Servers,
    need: Need,
    role: Role,
    site: Site,
    victim: usize,
    /// The identifier for revoking the victim's Consul or Vault token.
    token: Value,
    instances: Vec<Value>,
}

impl<'a> Cell<'a> {
    /// Returns when the task has run, and the victim has its role.
    pub(super) fn start(servers: &'a Servers, need: Need, role: Role) -> Self {
        let site = Site::new(3, "wan", "30s", Vec::new());
        let victim = usize::from(matches!(role, Role::Standby | Role::Executor));
        let mut cell = Self { servers, need, role, site, victim, token: Value::Null, instances: Vec::new() };
        if cell.delegates() {
            cell.site.shape.in_cluster.push_str("executors = \"members\"");
        }
        cell.add_instance();
        for agent in 0..3 {
            cell.site.shape.more = cell.equip(agent);
            cell.site.start(agent);
        }
        if cell.wait_applied() != cell.victim_id() && cell.delegates() {
            let others: Vec<_> = ["a1", "a2", "a3"].into_iter().filter(|id| *id != cell.victim_id()).collect();
            for id in &others {
                cell.command(&["drain", id]);
            }
            assert_eq!(cell.apply_change(), cell.victim_id());
            for id in &others {
                cell.command(&["drain", "-off", id]);
            }
        }
        if cell.has_module() {
            let is_ready = |agent: usize| {
                cell.site[agent].get("/readyz?verbose").is_some_and(|it| it.body.contains("1 of 1 task"))
            };
            wait("all have prepared the task", || (0..3).all(is_ready));
        }
        cell
    }

    pub(super) fn delegates(&self) -> bool {
        matches!(self.role, Role::Executor | Role::LeadingExecutor)
    }

    pub(super) fn victim_id(&self) -> &str {
        &self.site[self.victim].id
    }

    fn has_module(&self) -> bool {
        matches!(
            self.need,
            Need::Terraform | Need::Providers | Need::ProviderSource | Need::ModuleFiles | Need::PrivateFile
        )
    }

    fn service(&self) -> String {
        format!("{:?}-{:?}", self.need, self.role).to_lowercase()
    }

    fn device(&self) -> PathBuf {
        self.site.path().join("device")
    }

    /// Gives an agent its files and tokens. Returns its configuration.
    fn equip(&mut self, agent: usize) -> String {
        let Servers { consul, vault, .. } = self.servers;
        let home = self.site[agent].dir.clone();
        let of_consul = consul.put("acl/token", &json!({"Policies": [{"Name": "global-management"}]}));
        let mut token = of_consul["AccessorID"].clone();
        let mut blocks = String::new();
        let mut source = "";
        let mut password = json!("in-the-configuration");
        match self.need {
            Need::Inventory => {
                symlink(self.site.path().join("instances"), home.join("instances")).unwrap();
                blocks = format!(
                    "inventory \"site\" {{ every = \"1s\" command = {} }}",
                    json!(["cat", home.join("instances")])
                );
                source = "inventory = \"site\"";
            }
            Need::Vault => {
                token = vault.put("auth/token/create", &json!({"policies": ["agent"]}))["auth"]["client_token"].take();
                blocks = vault.block(&token, "");
                password = template("secret/device", "password");
            }
            Need::SecretFile => {
                put(&home.join("password"), "in-a-file");
                password = json!("{{ file \"password\" }}");
            }
            _ if self.has_module() => blocks = self.equip_for_module(&home),
            _ => {}
        }
        if agent == self.victim {
            self.token = token;
        }
        put(&home.join("bin/push"), &format!("#!/bin/sh\necho $AGENT $(cat) >> {}\n", self.device().display()));
        let env = [
            ("PATH", format!("{}/bin:{}", home.display(), std::env::var("PATH").unwrap())),
            ("TF_CLI_CONFIG_FILE", home.join("terraformrc").display().to_string()),
            // This server has no releases, so a missing Terraform cannot be downloaded.
            ("QUORATE_RELEASES_URL", format!("http://127.0.0.1:{}", consul.port())),
        ];
        self.site[agent].env.extend(env.map(|(name, value)| (name.to_owned(), value)));
        format!(
            r#"{blocks}
            consul {{ address = "{address}" token = {secret} service_registration {{ enabled = false }} }}
            buffer_period {{ enabled = false }}
            run_env {{ set = {{ AGENT = "{id}" }} }}
            task {{
              name = "t"
              {work}
              run_env {{ set = {{ PASSWORD = {password} }} }}
              condition "services" {{ {source} names = ["{service}"] }}
            }}
            "#,
            address = consul.address(),
            secret = of_consul["SecretID"],
            id = self.site[agent].id,
            work = if self.has_module() { "module = \"./module\"" } else { "command = [\"push\"]" },
            service = self.service(),
        )
    }

    /// Writes the module, and gives the agent its own Terraform and mirror. Returns the `driver` block.
    fn equip_for_module(&self, home: &Path) -> String {
        let mut resource = "terraform_data";
        put(&home.join("module/variables.tf"), "variable \"services\" {}\n");
        if matches!(self.need, Need::Providers | Need::ProviderSource) {
            resource = "null_resource";
            let text =
                format!("terraform {{\n required_providers {{\n null = {{ source = \"{PROVIDER}\" }}\n }}\n}}\n");
            put(&home.join("module/providers.tf"), &text);
        }
        if self.need == Need::PrivateFile {
            put(&home.join("module/key.tf"), "output \"key\" { value = md5(file(\"${path.module}/key\")) }\n");
            put(&home.join("module/.terraformignore"), "key\n");
            put(&home.join("module/key"), "private");
        }
        let push = "provisioner \"local-exec\" { command = \"echo ${each.value.id} | push\" }";
        put(
            &home.join("module/members.tf"),
            &format!("resource \"{resource}\" \"it\" {{\n for_each = var.services\n {push}\n}}\n"),
        );
        symlink(self.servers.mirror.path(), home.join("mirror")).unwrap();
        let mirror = json!(home.join("mirror"));
        put(
            &home.join("terraformrc"),
            &format!("provider_installation {{\n filesystem_mirror {{ path = {mirror} }}\n}}\n"),
        );
        let found = Command::new("sh").args(["-c", "command -v terraform || command -v tofu"]).output().unwrap();
        symlink(stdout(&found).trim(), home.join("terraform")).unwrap();
        format!("driver \"terraform\" {{ path = {} }}", json!(home))
    }

    /// Breaks this cell's dependency on the victim.
    pub(super) fn damage(&mut self) {
        let home = self.site[self.victim].dir.clone();
        let remove = |path: &str| fs::remove_file(home.join(path)).unwrap();
        if self.role == Role::Executor && matches!(self.need, Need::ModuleFiles | Need::PrivateFile) {
            // On a machine of its own, an executor would not find the leader's directory.
            fs::rename(self.site[0].dir.join("module"), self.site[0].dir.join("moved")).unwrap();
        }
        match self.need {
            Need::Consul => self.servers.consul.delete(&format!("acl/token/{}", self.token.as_str().unwrap())),
            Need::Inventory => remove("instances"),
            Need::Vault => drop(self.servers.vault.put("auth/token/revoke", &json!({"token": self.token}))),
            Need::WorkingDir => {
                // The directory does not exist until the agent has run a task.
                fs::remove_dir_all(home.join("tasks")).ok();
                put(&home.join("tasks"), "no directory");
            }
            Need::Program => remove("bin/push"),
            Need::SecretFile => remove("password"),
            Need::SuppliedValue => self.replace_victim_by_one_without_the_task(),
            Need::Terraform => remove("terraform"),
            Need::Providers => clean_up(&home, "terraform-provider-*"),
            Need::ProviderSource => {
                remove("mirror");
                clean_up(&home, "terraform-provider-*");
            }
            Need::ModuleFiles => {
                fs::rename(home.join("module"), home.join("moved")).unwrap();
                self.apply_change();
                wait("it has a copy", || {
                    home.join(format!("tasks/.standby-{}/t/.terraform/modules/t/members.tf", self.victim_id())).exists()
                });
                clean_up(&home, "members.tf");
            }
            Need::PrivateFile if self.role == Role::LeadingExecutor => fs::remove_dir_all(home.join("module")).unwrap(),
            Need::PrivateFile => remove("module/key"),
        }
    }

    /// Uses a new machine, because removing the task on a known one would count as an edit.
    fn replace_victim_by_one_without_the_task(&mut self) {
        let victim = &mut self.site[self.victim];
        victim.stop();
        fs::remove_dir_all(victim.data()).unwrap();
        let text = fs::read_to_string(victim.config()).unwrap();
        fs::write(victim.config(), text.split_once("task {").unwrap().0).unwrap();
        victim.start();
        wait("it has its vote", || victim.get("/readyz?exclude=eligible").is_some_and(|answer| answer.status == 200));
    }

    pub(super) fn kill_leader(&self) {
        self.site[0].kill();
    }

    /// Adds an instance and returns the agent that applied it to the device.
    pub(super) fn apply_change(&mut self) -> String {
        self.add_instance();
        self.wait_applied()
    }

    fn add_instance(&mut self) {
        let service = self.service();
        let id = format!("{service}-{}", self.instances.len());
        self.instances.push(json!({"id": id, "name": service, "address": "127.0.0.1"}));
        put(&self.site.path().join("instances"), &json!(self.instances).to_string());
        self.servers.consul.register(&service, &id, "127.0.0.1");
    }

    /// Waits until the device has the latest instance and the run has finished. Returns the agent that applied it.
    fn wait_applied(&self) -> String {
        let id = self.instances.last().unwrap()["id"].as_str().unwrap();
        let line = || fs::read_to_string(self.device()).ok()?.lines().find(|line| line.contains(id)).map(str::to_owned);
        wait(&format!("the device has {id}"), || line().is_some());
        let newest = || Some(self.site[OBSERVER].get("/v1/runs?task=t")?.json::<Value>()["runs"][0].take());
        wait("the run succeeds", || newest().is_some_and(|run| run["outcome"] == "success"));
        line().unwrap().split(' ').next().unwrap().to_owned()
    }

    fn command(&self, words: &[&str]) {
        let output = self.site.command(OBSERVER, words);
        assert!(output.status.success(), "{output:?}");
    }

    pub(super) fn end(self) {
        if self.has_module() {
            let device = fs::read_to_string(self.device()).unwrap();
            assert_eq!(device.lines().count(), self.instances.len(), "nothing is created twice: {device}");
        }
        self.site.end();
    }
}

/// Polls slowly to leave CPU time for the agents.
fn wait(what: &str, mut condition: impl FnMut() -> bool) {
    within(LIMIT, what, || {
        std::thread::sleep(Duration::from_millis(300));
        condition()
    });
}

/// Deletes files from an agent's `working_dir` and leaves the directories, as a job that frees disk space does.
fn clean_up(home: &Path, pattern: &str) {
    let mut find = Command::new("find");
    let output =
        find.arg(home.join("tasks")).args(["-type", "f", "-name", pattern, "-print", "-delete"]).output().unwrap();
    assert!(!output.stdout.is_empty(), "nothing is named {pattern}");
}

fn put(path: &Path, text: &str) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, text).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
}
