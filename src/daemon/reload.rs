//! Reloads the configuration of a running agent.

use std::path::PathBuf;
use std::sync::Arc;

use quorate_agent::settings::{CommitReload, ConfigOnDisk, Reload, ReloadError, ReloadedConfig};
use quorate_config::{Overrides, REPORT_WIDTH, Settings, Severity};
use quorate_core::definition::TaskSpec;
use quorate_core::keyring::KeyringReport;
use quorate_core::state::shell_quote;
use quorate_terraform::revision::VariableFiles;

use super::env::Environment;
use super::objects::TaskObjectCodec;
use super::pending_restart;
use super::service_manager::ServiceManager;

/// The configuration sources, retained for reloads.
#[derive(Debug)]
pub(super) struct ConfigReloader {
    paths: Vec<PathBuf>,
    overrides: Overrides,
    /// The settings that this process started with.
    started: Arc<Settings>,
    manager: ServiceManager,
    /// The API's task parser, which also depends on the global buffer period.
    objects: TaskObjectCodec,
    variables: VariableFiles,
    check_command: String,
}

impl ConfigReloader {
    pub(super) fn new(
        paths: Vec<PathBuf>,
        overrides: Overrides,
        running: &Settings,
        manager: ServiceManager,
        objects: TaskObjectCodec,
    ) -> Self {
        let variables = VariableFiles::from_paths(&running.metadata.variable_files);
        let flags = paths.iter().map(|path| {
            let flag = if path.is_dir() { "-config-dir" } else { "-config-file" };
            let path: PathBuf = running.api.object_context.cwd.join(path).components().collect();
            format!("{flag} {}", shell_quote(&path.to_string_lossy()))
        });
        let check_command = format!("quorate config check {}", flags.collect::<Vec<_>>().join(" "));
        Self { paths, overrides, started: running.clone().into(), manager, objects, variables, check_command }
    }
}

impl ConfigOnDisk for ConfigReloader {
    fn tasks(&self) -> Option<Vec<TaskSpec>> {
        let environment = Environment::read();
        quorate_config::load_tasks(
            &self.paths,
            &self.overrides,
            &environment.env,
            &environment.hostname,
            &environment.cwd,
        )
    }
}

impl Reload for ConfigReloader {
    fn load(&self) -> Result<ReloadedConfig, ReloadError> {
        let loaded = self.read(&Environment::read());
        self.manager.ready();
        loaded
    }

    fn check_command(&self) -> String {
        self.check_command.clone()
    }

    fn variable_files(&self) -> VariableFiles {
        self.variables.clone()
    }
}

impl ConfigReloader {
    fn read(&self, environment: &Environment) -> Result<ReloadedConfig, ReloadError> {
        let mut settings = quorate_config::load(
            &self.paths,
            &self.overrides,
            &environment.env,
            &environment.hostname,
            &environment.cwd,
        )
        .map_err(|report| ReloadError(report.render(false, REPORT_WIDTH)))?;
        settings.metadata.warnings.iter().filter(|it| it.severity == Severity::Warning).for_each(super::log_diagnostic);
        if !settings.metadata.is_id_configured {
            settings.id = self.started.id.clone(); // A restart would also keep this ID.
        }
        self.variables.add(&settings.metadata.variable_files);
        Ok(ReloadedConfig {
            tasks: settings.tasks.clone(),
            blocks: settings.blocks.clone(),
            inventories: settings.sources.inventories.clone(),
            terraform: settings.terraform.clone(),
            secret_variables: settings.metadata.env_names.all(),
            commit: Box::new(PendingReload { settings, started: self.started.clone(), objects: self.objects.clone() }),
        })
    }
}

/// A configuration that was read, and that the agent has not accepted yet.
#[derive(Debug)]
struct PendingReload {
    settings: Settings,
    started: Arc<Settings>,
    objects: TaskObjectCodec,
}

impl CommitReload for PendingReload {
    fn commit(self: Box<Self>, terraform: &quorate_terraform::Settings, keyring: Option<KeyringReport>) -> Vec<String> {
        self.objects.reload(&self.settings, terraform);
        let mut running = Settings { terraform: terraform.clone(), ..Settings::clone(&self.started) };
        if let Some(keyring) = keyring {
            pending_restart::follow_keyring(&mut running, &self.settings, &keyring);
        }
        pending_restart::changed_keys(&running, &self.settings)
    }
}

#[cfg(test)]
mod tests {
    use quorate_agent::handle::TaskObjects as _;

    use super::*;

    /// An agent that was started with a configuration, and reloads others.
    struct Agent {
        dir: tempfile::TempDir,
        files: ConfigReloader,
        objects: TaskObjectCodec,
        terraform: quorate_terraform::Settings,
        keyring: Option<KeyringReport>,
    }

    impl Agent {
        fn start(text: &str) -> Self {
            let dir = tempfile::tempdir().unwrap();
            let paths = vec![dir.path().join("a.hcl")];
            std::fs::write(&paths[0], text).unwrap();
            let overrides = Overrides::default();
            let running = quorate_config::load(&paths, &overrides, &[].into(), "host", dir.path()).unwrap();
            let objects = TaskObjectCodec::new(running.clone());
            let files = ConfigReloader::new(paths, overrides, &running, ServiceManager::default(), objects.clone());
            Self { dir, files, objects, terraform: running.terraform, keyring: None }
        }

        fn read(&self, text: &str) -> ReloadedConfig {
            std::fs::write(self.dir.path().join("a.hcl"), text).unwrap();
            let cwd = self.dir.path().to_owned();
            self.files.read(&Environment { env: [].into(), hostname: "host".to_owned(), cwd }).unwrap()
        }

        /// Returns the keys that need a restart.
        fn reload(&mut self, text: &str) -> Vec<String> {
            let reloaded = self.read(text);
            self.terraform = self.terraform.with_new_providers(&reloaded.terraform);
            reloaded.commit.commit(&self.terraform, self.keyring.clone())
        }
    }

    const NONE: [&str; 0] = [];
    const PROVIDERS: [&str; 1] = ["driver or terraform_provider"];

    fn block(alias: &str, address: &str) -> String {
        format!("terraform_provider \"fw\" {{ alias = \"{alias}\" address = \"{address}\" }}\n")
    }

    #[test]
    fn a_reload_applies_the_global_buffer_period_to_all_tasks() {
        let task = "task {\n name = \"a\"\n command = [\"true\"]\n condition \"services\" { names = [\"web\"] }\n}\n";
        let mut agent = Agent::start(task);
        let text = format!("{task}buffer_period {{ min = \"7s\" }}");
        let reloaded = agent.read(&text);
        let seconds = |spec: &TaskSpec| spec.buffer.map(|buffer| buffer.min.as_secs());
        assert_eq!(seconds(&reloaded.tasks[0]), Some(7));
        let object = serde_json::json!({
            "name": "b", "command": ["true"], "condition": {"services": {"names": ["web"]}}
        });
        assert_eq!(seconds(&agent.objects.parse(&object).unwrap()), Some(5), "the reload may still be rejected");
        assert_eq!(agent.reload(&text), NONE);
        let objects = agent.objects;
        assert_eq!(seconds(&objects.parse(&object).unwrap()), Some(7), "a task of the API");
        assert_eq!(objects.to_json(&reloaded.tasks[0]).get("buffer_period"), None, "it is not a setting of the task");
    }

    #[test]
    fn the_block_digest_depends_only_on_the_task_block() {
        let dir = tempfile::tempdir().unwrap();
        let digest = |keys: &str, other_file: &str| {
            let block = format!("task {{ name = \"a\" command = [\"true\"] {keys} }}");
            std::fs::write(dir.path().join("a.hcl"), block).unwrap();
            std::fs::write(dir.path().join("b.hcl"), other_file).unwrap();
            let tasks =
                quorate_config::load_tasks(&[dir.path().into()], &Overrides::default(), &[].into(), "host", dir.path());
            tasks.unwrap()[0].block_digest()
        };
        let defaults = r#"buffer_period { min = "7s" } timezone = "Asia/Tokyo" warn_behind = "1h""#;
        let mut seen = Vec::new();
        for keys in [
            "",
            r#"buffer_period { max = "1m" }"#,
            r#"buffer_period { min = "7s" }"#,
            "buffer_period { enabled = false }",
            r#"warn_behind = "1h""#,
            r#"condition "schedule" { cron = "0 0 * * *" }"#,
            r#"condition "schedule" { cron = "0 0 * * *" timezone = "Asia/Tokyo" }"#,
        ] {
            let alone = digest(keys, "");
            assert_eq!([digest(keys, defaults), digest(keys, "task { not closed")], [alone; 2], "{keys}");
            assert!(!seen.contains(&alone), "{keys}");
            seen.push(alone);
        }
    }

    #[test]
    fn a_reload_lists_settings_that_require_a_restart() {
        for (before, after, keys) in [
            ("# nothing", r#"data_dir = "elsewhere" id = "other""#, &["id", "data_dir"][..]),
            // A restart keeps the stored ID.
            (r#"id = "a""#, "# nothing", &[]),
            ("# nothing", "max_parallel = 3", &["max_parallel"]),
            ("# nothing", "capacity = 3", &["capacity"]),
            ("# nothing", r#"log_format = "json""#, &["log_format"]),
            ("# nothing", r#"access { default = "read" }"#, &["access"]),
            ("# nothing", r#"run_env { set { A = "1" } }"#, &["run_env"]),
            // The agent would register in Consul.
            ("# nothing", "consul {}", &["consul"]),
            ("consul {}", "# nothing", &["consul"]),
            ("# nothing", r#"driver "terraform" { log = true }"#, &PROVIDERS),
        ] {
            let mut agent = Agent::start(before);
            assert_eq!(agent.reload(after), keys, "{after}");
            assert_eq!(agent.reload(before), NONE, "{after} is reverted");
        }
    }

    #[test]
    fn task_edits_and_reordered_blocks_need_no_restart() {
        let watch = r#"task { name = "a" command = ["true"] condition "services" { names = ["web"] } }"#;
        let reads =
            |value: &str| format!(r#"task {{ name = "a" command = ["true"] run_env {{ set {{ A = {value} }} }} }}"#);
        let in_both_orders = |one: &str, other: &str| (format!("{one} {other}"), format!("{other} {one}"));
        for (one, other) in [
            ("# nothing".to_owned(), watch.to_owned()),
            (watch.to_owned(), format!("{watch} consul {{}}")),
            (reads(r#"env("SITE")"#), reads(r#"env("RACK")"#)),
            ("# nothing".to_owned(), reads(r#""{{ key \"site\" }}""#)),
            in_both_orders(&block("ams", "1"), &block("fra", "2")),
            in_both_orders(r#"notify "a" { command = ["a"] }"#, r#"notify "b" { command = ["b"] }"#),
        ] {
            assert_eq!(Agent::start(&one).reload(&other), NONE, "{other}");
            assert_eq!(Agent::start(&other).reload(&one), NONE, "{one}");
        }
    }

    #[test]
    fn a_provider_is_new_only_once() {
        let requirement = |version| format!(r#"driver "terraform" {{ required_providers {{ fw = "{version}" }} }}"#);
        let loaded = block("ams", "1") + &block("fra", "2") + &requirement("1.0.0");
        let mut agent = Agent::start(&block("ams", "1"));
        assert_eq!(agent.reload(&loaded), NONE);
        let in_effect = agent.terraform.clone();
        assert!(in_effect.has_same_blocks(&Agent::start(&loaded).terraform), "{in_effect:?}");

        for staged in [
            block("ams", "1") + &block("fra", "3") + &requirement("1.0.0"),
            block("ams", "1") + &block("fra", "2") + &requirement("2.0.0"),
            block("fra", "2") + &requirement("1.0.0"),
            block("ams", "1") + &block("fra", "2"),
        ] {
            assert_eq!(agent.reload(&staged), PROVIDERS, "{staged}");
            assert_eq!(agent.terraform, in_effect, "{staged}");
        }
        assert_eq!(agent.reload(&loaded), NONE);
    }

    #[test]
    fn a_key_file_that_follows_the_keyring_needs_no_restart() {
        use quorate_proto::seal::{Key, Ring};

        let gossip = |key: &str| {
            let encrypt = format!("{}A=", key.repeat(42));
            format!(r#"high_availability {{ cluster {{ gossip {{ bind = "127.0.0.1:1" encrypt = "{encrypt}" }} }} }}"#)
        };
        // In Base64, each `/` is six set bits.
        let mut bytes = [0xff; 32];
        bytes[31] = 0xf0;
        let rotated = Ring::new(Key::from_bytes(&bytes)).unwrap();
        let mut agent = Agent::start(&gossip("B"));
        assert_eq!(agent.reload(&gossip("/")), ["high_availability"]);
        agent.keyring = Some(KeyringReport::new(3, &rotated));
        assert_eq!(agent.reload(&gossip("/")), NONE);
        assert_eq!(
            agent.reload(&gossip("C")),
            ["high_availability"],
            "only a restart loads a key that the keyring is missing"
        );
    }
}
