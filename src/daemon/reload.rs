//! Reloads the configuration of a running agent.

use std::path::PathBuf;

use quorate_agent::settings::{ConfigOnDisk, Reload, ReloadError, ReloadedConfig};
use quorate_config::{Overrides, REPORT_WIDTH, Settings, Severity};
use quorate_core::definition::TaskSpec;
use quorate_terraform::revision::VariableFiles;

use super::env::Environment;
use super::objects::TaskObjectCodec;
use super::service_manager::ServiceManager;

/// The configuration sources, retained for reloads.
#[derive(Debug)]
pub(super) struct ConfigReloader {
    paths: Vec<PathBuf>,
    overrides: Overrides,
    /// The current settings of this process, without tasks and warnings.
    running: Settings,
    manager: ServiceManager,
    /// The API's task parser, which also depends on the global buffer period.
    objects: TaskObjectCodec,
    variables: VariableFiles,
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
        Self { paths, overrides, running: without_tasks(running.clone()), manager, objects, variables }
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
            settings.id = self.running.id.clone(); // A restart would also keep this ID.
        }
        self.variables.add(&settings.metadata.variable_files);
        let (tasks, inventories) = (settings.tasks.clone(), settings.sources.inventories.clone());
        self.objects.reload(&settings);
        Ok(ReloadedConfig {
            tasks,
            blocks: settings.blocks.clone(),
            inventories,
            needs_restart: keys_needing_restart(&self.running, &without_tasks(settings)),
        })
    }
}

/// Strips the reloadable settings: tasks, inventories, and task defaults such as the global buffer period and time
/// zone.
fn without_tasks(mut settings: Settings) -> Settings {
    settings.tasks = Vec::new();
    settings.sources.inventories = Vec::new();
    // Not from the configuration files.
    settings.sources.default_consul = None;
    settings.api.object_context.inventories = None;
    settings.blocks = quorate_core::rollout::RolloutBlocks::default();
    settings.api.object_context.buffer = None;
    settings.api.object_context.timezone = None;
    settings.metadata.warnings = Vec::new();
    settings.metadata.variable_files = Vec::new();
    settings.metadata.is_id_configured = false;
    settings
}

/// Returns the configuration keys whose changes require a restart.
fn keys_needing_restart(running: &Settings, reloaded: &Settings) -> Vec<String> {
    let comparisons = [
        ("id", running.id != reloaded.id),
        ("role", running.role() != reloaded.role()),
        ("http_addr", running.api.addr != reloaded.api.addr),
        ("tls", running.api.tls != reloaded.api.tls),
        ("limits", running.api.limits != reloaded.api.limits),
        ("audit", running.api.audit != reloaded.api.audit),
        ("notify", running.reporting.notify != reloaded.reporting.notify),
        ("telemetry", running.reporting.telemetry != reloaded.reporting.telemetry),
        ("access", running.api.access != reloaded.api.access),
        ("insecure", running.api.insecure != reloaded.api.insecure),
        ("data_dir", running.data_dir != reloaded.data_dir),
        ("working_dir", running.runs.working_dir != reloaded.runs.working_dir),
        ("log_level", running.reporting.log != reloaded.reporting.log),
        ("high_availability", running.cluster != reloaded.cluster),
        ("consul", running.sources.consul != reloaded.sources.consul),
        ("vault", running.sources.vault != reloaded.sources.vault),
        ("run_env", running.runs.env != reloaded.runs.env),
        (
            "max_parallel",
            (running.runs.max_parallel, running.runs.spare_slots)
                != (reloaded.runs.max_parallel, reloaded.runs.spare_slots),
        ),
        ("executors", running.runs.executors != reloaded.runs.executors),
        ("labels", running.runs.executor.labels != reloaded.runs.executor.labels),
        ("capacity", running.runs.executor.capacity != reloaded.runs.executor.capacity),
        ("runs", running.runs.logs != reloaded.runs.logs),
        ("driver or terraform_provider", running.terraform != reloaded.terraform),
        (
            "protection of the environment variables that templates read",
            running.metadata.env_names != reloaded.metadata.env_names,
        ),
    ];
    let changed_keys: Vec<String> =
        comparisons.iter().filter(|(_, differs)| *differs).map(|(name, _)| (*name).to_owned()).collect();
    // Also report settings that the list above does not cover.
    if changed_keys.is_empty() && running != reloaded { vec!["other settings".to_owned()] } else { changed_keys }
}

#[cfg(test)]
mod tests {
    use quorate_agent::handle::TaskObjects as _;

    use super::*;

    /// An agent that was started with `before`, and the result of its reload with `after`.
    fn reload(before: &str, after: &str) -> (TaskObjectCodec, ReloadedConfig) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.hcl");
        std::fs::write(&path, before).unwrap();
        let (paths, overrides) = (vec![path.clone()], Overrides::default());
        let running = quorate_config::load(&paths, &overrides, &Environment::read().env, "host", dir.path()).unwrap();
        let objects = TaskObjectCodec::new(running.clone());
        let files = ConfigReloader::new(paths, overrides, &running, ServiceManager::default(), objects.clone());
        std::fs::write(&path, after).unwrap();
        let environment =
            Environment { hostname: "host".to_owned(), cwd: dir.path().to_owned(), ..Environment::read() };
        (objects, files.read(&environment).unwrap())
    }

    #[test]
    fn a_reload_applies_the_global_buffer_period_to_all_tasks() {
        let task = "task {\n name = \"a\"\n command = [\"true\"]\n condition \"services\" { names = [\"web\"] }\n}\n";
        let (objects, reloaded) = reload(task, &format!("{task}buffer_period {{ min = \"7s\" }}"));
        assert_eq!(reloaded.needs_restart, Vec::<String>::new());
        let seconds = |spec: &TaskSpec| spec.buffer.map(|buffer| buffer.min.as_secs());
        assert_eq!(seconds(&reloaded.tasks[0]), Some(7));
        let object = serde_json::json!({
            "name": "b", "command": ["true"], "condition": {"services": {"names": ["web"]}}
        });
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
        let (_, reloaded) = reload("# nothing", "data_dir = \"elsewhere\"\nid = \"other\"");
        assert_eq!(reloaded.needs_restart, ["id", "data_dir"]);
        let (_, reloaded) = reload("id = \"a\"", "# nothing");
        assert_eq!(reloaded.needs_restart, Vec::<String>::new(), "a restart keeps the stored id");
    }
}
