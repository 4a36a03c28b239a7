//! Parses and serializes API task objects using the agent's configuration.

use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};

use quorate_agent::handle::TaskObjects;
use quorate_agent::settings::InvalidTask;
use quorate_config::ObjectContext;
use quorate_config::task_object::{from_object, to_object};
use quorate_core::definition::TaskSpec;
use serde_json::Value;

/// Converts task objects with the settings of this agent.
#[derive(Debug, Clone)]
pub(super) struct TaskObjectCodec {
    context: Arc<RwLock<ObjectContext>>,
}

impl TaskObjectCodec {
    pub(super) fn new(context: ObjectContext) -> Self {
        Self { context: Arc::new(RwLock::new(context)) }
    }

    /// Changes the global `buffer_period`, `timezone` and inventories after a reload.
    pub(super) fn set_defaults(&self, reloaded: &ObjectContext) {
        let mut context = self.context.write().unwrap_or_else(PoisonError::into_inner);
        context.buffer = reloaded.buffer;
        context.inventories.clone_from(&reloaded.inventories);
        context.timezone.clone_from(&reloaded.timezone);
    }

    fn context(&self) -> RwLockReadGuard<'_, ObjectContext> {
        self.context.read().unwrap_or_else(PoisonError::into_inner)
    }
}

impl TaskObjects for TaskObjectCodec {
    fn parse(&self, object: &Value) -> Result<TaskSpec, InvalidTask> {
        from_object(object, &self.context()).map_err(|error| InvalidTask(error.to_string()))
    }

    fn to_json(&self, spec: &TaskSpec) -> Value {
        to_object(spec, &self.context())
    }
}
