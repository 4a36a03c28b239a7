//! Parses, checks and serializes API task objects using the agent's configuration.

use std::sync::Arc;

use parking_lot::RwLock;
use quorate_agent::handle::{TaskObjects, TaskToCheck};
use quorate_agent::settings::InvalidTask;
use quorate_config::task_object::{from_object, to_hcl, to_object};
use quorate_config::{Settings, task_warnings};
use quorate_core::definition::TaskSpec;
use quorate_core::definition::spec::Work;
use serde_json::Value;

use super::env::Environment;
use super::preflight;

/// Replaces the path of an uploaded module, so that no check looks for it on this agent's disk.
const UPLOADED_MODULE: &str = "uploaded";

/// Converts task objects with the settings of this agent.
#[derive(Debug, Clone)]
pub(super) struct TaskObjectCodec {
    settings: Arc<RwLock<Arc<Settings>>>,
}

impl TaskObjectCodec {
    pub(super) fn new(settings: Settings) -> Self {
        Self { settings: Arc::new(RwLock::new(Arc::new(settings))) }
    }

    /// Updates the settings that a reload changes. `terraform` has the providers in effect.
    pub(super) fn reload(&self, reloaded: &Settings, terraform: &quorate_terraform::Settings) {
        let mut guard = self.settings.write();
        let settings = Arc::make_mut(&mut guard);
        settings.tasks.clone_from(&reloaded.tasks);
        settings.blocks.clone_from(&reloaded.blocks);
        settings.terraform.clone_from(terraform);
        settings.metadata.clone_from(&reloaded.metadata);
        let (context, reloaded) = (&mut settings.api.object_context, &reloaded.api.object_context);
        context.buffer = reloaded.buffer;
        context.inventories.clone_from(&reloaded.inventories);
        context.timezone.clone_from(&reloaded.timezone);
    }

    fn settings(&self) -> Arc<Settings> {
        self.settings.read().clone()
    }
}

impl TaskObjects for TaskObjectCodec {
    fn parse(&self, object: &Value) -> Result<TaskSpec, InvalidTask> {
        from_object(object, &self.settings().api.object_context).map_err(|error| InvalidTask(error.to_string()))
    }

    fn to_json(&self, spec: &TaskSpec) -> Value {
        to_object(spec, &self.settings().api.object_context)
    }

    fn to_hcl(&self, object: Value) -> String {
        to_hcl(object)
    }

    fn check(&self, task: &TaskToCheck) -> Vec<String> {
        let settings = self.settings();
        let configured = |name: &str| settings.tasks.iter().find(|it| it.name.as_str() == name);
        let (mut warnings, spec) = match task {
            TaskToCheck::Configured(name) => {
                let Some(spec) = configured(name) else { return Vec::new() };
                (task_warnings::for_configured(name, &settings), spec.clone())
            }
            TaskToCheck::Program(spec) => {
                let mut spec = TaskSpec::clone(spec);
                spec.run.env = configured(&spec.name).and_then(|it| it.run.env.clone());
                return Vec::from_iter(preflight::missing_program(&spec, &settings, &Environment::read().env));
            }
            TaskToCheck::Sent(spec) | TaskToCheck::SentWithModule(spec) => {
                let mut spec = TaskSpec::clone(spec);
                if let (TaskToCheck::SentWithModule(_), Work::Terraform(work)) = (task, &mut spec.work) {
                    UPLOADED_MODULE.clone_into(&mut work.module);
                }
                // A deployment keeps these settings.
                if let Some(configured) = configured(&spec.name) {
                    spec.run.env.clone_from(&configured.run.env);
                    spec.working_dir.clone_from(&configured.working_dir);
                }
                (task_warnings::for_sent(&spec, &settings), spec)
            }
        };
        let mut problems = preflight::task_problems(&spec, &settings, &Environment::read().env);
        problems.extend(preflight::storage_warnings(&[spec], &settings));
        warnings.extend(problems.into_iter().map(|problem| problem.text));
        warnings
    }

    fn status_warnings(&self, spec: &TaskSpec) -> Vec<String> {
        Vec::from_iter(task_warnings::for_status(spec))
    }
}
