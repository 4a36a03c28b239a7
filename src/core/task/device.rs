//! What a task's definition tells about the device that its runs reach.

use std::collections::BTreeSet;

use crate::definition::TaskSpec;
use crate::definition::fingerprint::digest;
use crate::definition::spec::Work;
use crate::definition::ssh::SshArguments;

/// The signs by which two tasks can be told to use different devices.
#[derive(Debug, Clone)]
pub(super) struct DeviceSigns {
    targets: BTreeSet<String>,
    ssh_host: Option<String>,
    tool: Tool,
    digest: u64,
}

/// What a task reaches its device with.
#[derive(Debug, Clone, serde::Serialize)]
enum Tool {
    Program(Option<String>),
    Providers(Vec<String>),
}

impl DeviceSigns {
    pub(super) fn of(spec: &TaskSpec) -> Self {
        let (tool, ssh_host) = match &spec.work {
            Work::Command { argv } => (Tool::Program(argv.first().cloned()), SshArguments::parse(argv).host()),
            Work::Terraform(work) => (Tool::Providers(work.providers.clone()), None),
        };
        let targets = spec.run.rollout.targets.clone();
        Self { digest: digest(&(&targets, &ssh_host, &tool)), targets, ssh_host, tool }
    }

    /// Returns a hash that is equal for tasks with the same signs.
    pub(super) fn digest(&self) -> u64 {
        self.digest
    }

    pub(super) fn is_module(&self) -> bool {
        matches!(self.tool, Tool::Providers(_))
    }

    /// Whether this task has the program of another task, or all of its providers.
    pub(super) fn has_tool_of(&self, other: &Self) -> bool {
        match (&self.tool, &other.tool) {
            (Tool::Program(program), Tool::Program(other)) => program == other,
            (Tool::Providers(providers), Tool::Providers(other)) if other.is_empty() => providers.is_empty(),
            (Tool::Providers(providers), Tool::Providers(other)) => other.iter().all(|id| providers.contains(id)),
            (Tool::Program(_), Tool::Providers(_)) | (Tool::Providers(_), Tool::Program(_)) => false,
        }
    }

    /// Whether this task may use the device of another task.
    pub(super) fn may_use_device_of(&self, other: &Self) -> bool {
        let both_have_targets = !self.targets.is_empty() && !other.targets.is_empty();
        let has_other_targets = both_have_targets && self.targets.is_disjoint(&other.targets);
        let has_other_host = self.ssh_host.is_some() && other.ssh_host.is_some() && self.ssh_host != other.ssh_host;
        !has_other_targets && !has_other_host && self.has_tool_of(other)
    }
}
