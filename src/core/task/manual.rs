//! Manual runs, in which an operator runs Terraform on a task instead of the task's normal work.
//!
//! A manual run is a one-off run on the leader, with the same journal entry, fencing and files as any other run. The
//! caller waits for the result, and the run is never retried.

use quorate_proto::MemberId;

use super::{RunId, RunKind, Trigger};
use crate::task::TaskName;
use crate::workspace::unsaved::PushResult;

/// The commands that an operator may run. Others would bypass `policy` and `approval`, or modify the task directory.
const COMMANDS: [&str; 20] = [
    "state list",
    "state show",
    "state mv",
    "state rm",
    "state pull",
    "state replace-provider",
    "state identities",
    "providers schema",
    "import",
    "output",
    "show",
    "taint",
    "untaint",
    "refresh",
    "plan",
    "validate",
    "graph",
    "force-unlock",
    "providers",
    "version",
];
/// The allowed commands that write the Terraform state.
const STATE_WRITING_COMMANDS: [&str; 8] =
    ["state mv", "state rm", "state replace-provider", "import", "taint", "untaint", "refresh", "force-unlock"];
/// Flags that take a path, which would refer to the leader's file system.
const FILE_FLAGS: [&str; 16] = [
    "state",
    "state-out",
    "backup",
    "backup-out",
    "out",
    "generate-config-out",
    "config",
    "var-file",
    "plan",
    "backend-config",
    "exclude-file",
    "json-into",
    "module",
    "policies",
    "target-file",
    "test-directory",
];
/// The commands whose positional argument is a file or directory.
const COMMANDS_WITH_PATH: [&str; 5] = ["show", "plan", "refresh", "validate", "graph"];
/// The flags of the `COMMANDS_WITH_PATH` commands whose value may be a separate argument.
const VALUE_FLAGS: [&str; 10] = [
    "var",
    "target",
    "exclude",
    "replace",
    "invoke",
    "parallelism",
    "lock-timeout",
    "type",
    "module-depth",
    "deprecation",
];
/// The maximum total size of the arguments, in bytes.
const ARGUMENTS_MAX: usize = 64 << 10;

/// What a manual run does.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ManualRun {
    /// One of Terraform's own commands.
    Terraform(TerraformCommand),
    /// Move another task's Terraform state to this task, in a backend other than the cluster.
    MoveState {
        /// The task that currently owns the state.
        from: TaskName,
    },
    /// Plan the destruction of all resources.
    PlanDestroy,
    /// Destroy all resources, provided that the plan still has the expected ID.
    Destroy {
        /// The expected [`DestroyPlan::id`].
        plan: String,
        /// Whether to delete the task afterward.
        deletes_task: bool,
    },
    /// Push the state that an apply could not save. The leader itself requests this, in place of an operator.
    PushUnsaved {
        /// The run of that apply.
        run: RunId,
        /// The agent that has the file.
        agent: MemberId,
    },
}

impl ManualRun {
    /// Returns the hint to show when [`Self::MoveState`] finds no state.
    pub fn other_backend_hint(from: &str) -> String {
        format!(
            "If an earlier backend has it, save it with `terraform state pull` in the directory of '{from}', run \
             `quorate state push {from} FILE`, and move it again"
        )
    }

    /// Returns the kind of run that performs this action.
    pub fn kind(&self) -> RunKind {
        match self {
            Self::Terraform(_) | Self::MoveState { .. } => RunKind::Terraform,
            Self::PlanDestroy => RunKind::Inspect,
            Self::Destroy { .. } => RunKind::Destroy,
            Self::PushUnsaved { .. } => RunKind::PushState,
        }
    }

    /// Returns the trigger that is recorded for the run.
    pub fn trigger(&self) -> Trigger {
        match self {
            Self::Terraform(_) | Self::MoveState { .. } => Trigger::Terraform,
            Self::PlanDestroy | Self::PushUnsaved { .. } => Trigger::Request,
            Self::Destroy { .. } => Trigger::Destroy,
        }
    }

    /// Whether the run includes unapplied module edits, because operators typically import a resource that they just
    /// added.
    pub fn includes_module_edits(&self) -> bool {
        matches!(self, Self::Terraform(command) if command.name == "import")
    }

    /// Whether the run reads or changes real resources.
    pub fn uses_providers(&self) -> bool {
        match self {
            Self::Terraform(command) => matches!(command.name, "plan" | "refresh" | "import"),
            Self::PlanDestroy | Self::Destroy { .. } => true,
            Self::MoveState { .. } | Self::PushUnsaved { .. } => false,
        }
    }

    /// Whether the run may write the Terraform state.
    pub fn writes_state(&self) -> bool {
        match self {
            Self::Terraform(command) => STATE_WRITING_COMMANDS.contains(&command.name),
            Self::PlanDestroy => false,
            Self::Destroy { .. } | Self::MoveState { .. } | Self::PushUnsaved { .. } => true,
        }
    }
}

/// A Terraform command line that an operator may run.
#[derive(Clone, PartialEq, Eq)]
pub struct TerraformCommand {
    name: &'static str,
    arguments: Vec<String>,
}

impl std::fmt::Debug for TerraformCommand {
    /// Omits the arguments, because an import ID may be a secret.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "terraform {}", self.name)
    }
}

/// Why a command line was rejected. The messages never include argument values.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CommandError {
    /// Quorate has a command for this.
    #[error("`terraform {0}` cannot be run on a task: use `quorate {1}`")]
    HasEquivalent(&'static str, &'static str),
    /// The command is missing or not allowed.
    #[error("the arguments must start with one of these Terraform commands: {}", COMMANDS.join(", "))]
    Unknown,
    /// A flag specifies a file.
    #[error("-{0} cannot be used: the command runs in the task's directory on the leader, with the task's own files")]
    FileFlag(&'static str),
    /// A positional argument specifies a file.
    #[error(
        "`terraform {0}` cannot be given a file or directory: it runs on the leader, with the task's own files and state"
    )]
    PathArgument(&'static str),
    /// The command disables state locking.
    #[error("-lock cannot be used: every run acquires the state lock")]
    LockDisabled,
    /// The arguments cannot be passed to a process.
    #[error("the arguments contain a NUL character or exceed {ARGUMENTS_MAX} bytes")]
    Malformed,
}

impl TerraformCommand {
    /// Parses and validates the arguments that follow `terraform`.
    pub fn parse(args: &[String]) -> Result<Self, CommandError> {
        if args.iter().any(|arg| arg.contains('\0')) || args.iter().map(String::len).sum::<usize>() > ARGUMENTS_MAX {
            return Err(CommandError::Malformed);
        }
        let starts_with_command = |name: &str| {
            name.split(' ').enumerate().all(|(index, word)| args.get(index).is_some_and(|arg| arg == word))
        };
        let equivalents = [
            ("apply", "task retry"),
            ("destroy", "task destroy"),
            ("state push", "state push"),
            ("init", "task upgrade"),
            ("get", "task upgrade"),
            ("providers lock", "task upgrade"),
        ];
        if let Some((name, equivalent)) = equivalents.into_iter().find(|(name, _)| starts_with_command(name)) {
            return Err(CommandError::HasEquivalent(name, equivalent));
        }
        let name = COMMANDS.into_iter().find(|name| starts_with_command(name)).ok_or(CommandError::Unknown)?;
        let arguments = args[name.split(' ').count()..].to_vec();
        // `providers lock` and `providers mirror` write files.
        if name == "providers" && arguments.iter().any(|arg| !arg.starts_with('-')) {
            return Err(CommandError::Unknown);
        }
        for flag in arguments.iter().filter(|arg| arg.starts_with('-')).map(|arg| arg.trim_start_matches('-')) {
            let (flag, value) = flag.split_once('=').unwrap_or((flag, "true"));
            if let Some(flag) = FILE_FLAGS.into_iter().find(|file_flag| *file_flag == flag) {
                return Err(CommandError::FileFlag(flag));
            }
            if flag == "lock" && value != "true" {
                return Err(CommandError::LockDisabled);
            }
        }
        if COMMANDS_WITH_PATH.contains(&name) && has_positional_argument(&arguments) {
            return Err(CommandError::PathArgument(name));
        }
        Ok(Self { name, arguments })
    }

    /// The command without its arguments, such as `state rm`.
    pub fn name(&self) -> &'static str {
        self.name
    }

    /// Returns the arguments to pass to the Terraform binary.
    pub fn args(&self) -> impl Iterator<Item = &str> {
        self.name.split(' ').chain(["-no-color"]).chain(self.arguments.iter().map(String::as_str))
    }

    /// Formats the command and its resource addresses for logs. Values and IDs are omitted because they may be secrets.
    pub fn redacted_command_line(&self) -> String {
        let end = self.arguments.len().saturating_sub(usize::from(self.name == "import"));
        let addresses = self.arguments[..end].iter().map(String::as_str).filter(|arg| arg.starts_with("module."));
        [self.name].into_iter().chain(addresses).collect::<Vec<_>>().join(" ")
    }

    /// Whether the command prints JSON to standard output, either as one document or as one per line.
    pub fn prints_json(&self) -> bool {
        let is_json =
            |arg: &String| arg.starts_with('-') && arg.trim_start_matches('-').split('=').next() == Some("json");
        self.name == "state pull" || self.arguments.iter().any(is_json)
    }

    /// Whether this exit code is a success.
    pub fn is_success_code(&self, code: i32) -> bool {
        code == 0 || code == 2 && self.arguments.iter().any(|arg| arg.trim_start_matches('-') == "detailed-exitcode")
    }
}

/// Whether any argument is positional: neither a flag nor a flag's value. Everything after `--` is positional.
fn has_positional_argument(arguments: &[String]) -> bool {
    let mut args = arguments.iter();
    while let Some(arg) = args.next() {
        let flag = arg.trim_start_matches('-');
        if flag == arg || flag.is_empty() {
            return true;
        }
        if VALUE_FLAGS.contains(&flag) {
            args.next();
        }
    }
    false
}

/// The output of a Terraform command, with known secrets redacted.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TerraformCommandOutput {
    /// Standard output.
    pub stdout: String,
    /// Standard error.
    pub stderr: String,
    /// The exit code, or 128 plus the signal number if the command was killed.
    pub exit_code: i32,
}

/// A plan that destroys all resources of a task.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DestroyPlan {
    /// A hash of the objects to destroy.
    pub id: String,
    /// The plan as Terraform prints it.
    pub text: String,
    /// The addresses of the resources.
    pub resources: Vec<String>,
}

/// The result of a manual run, for its caller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ManualResult {
    /// The command ran to completion.
    Output(TerraformCommandOutput),
    /// The plan, which [`ManualRun::Destroy`] has also applied.
    Plan(DestroyPlan),
    /// The Terraform state was moved.
    Moved,
    /// The unsaved state was compared with the backend's.
    Unsaved(PushResult),
    /// The plan failed or the policy rejected it, so nothing changed. The message may include process output.
    Rejected(String),
    /// The request conflicts with the Terraform state, so nothing changed.
    Conflict(String),
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<TerraformCommand, CommandError> {
        TerraformCommand::parse(&line.split_whitespace().map(str::to_owned).collect::<Vec<_>>())
    }

    #[test]
    fn a_command_keeps_its_arguments() {
        let args = |line| parse(line).unwrap().args().collect::<Vec<_>>().join(" ");
        assert_eq!(args("state mv -dry-run a.b a.c"), "state mv -no-color -dry-run a.b a.c");
        assert_eq!(args("providers schema -json"), "providers schema -no-color -json");
        assert_eq!(args("taint -lock=true a.b"), "taint -no-color -lock=true a.b");
    }

    #[test]
    fn commands_that_bypass_policy_locking_or_the_backend_are_rejected() {
        assert_eq!(parse("apply -auto-approve"), Err(CommandError::HasEquivalent("apply", "task retry")));
        assert_eq!(parse("state push x"), Err(CommandError::HasEquivalent("state push", "state push")));
        for line in ["", "state", "login", "workspace new x", "-chdir=/ output", "providers -no-color mirror x"] {
            assert_eq!(parse(line), Err(CommandError::Unknown), "{line}");
        }
        assert_eq!(parse("state mv --state-out=x a b"), Err(CommandError::FileFlag("state-out")));
        assert_eq!(parse("plan -out x"), Err(CommandError::FileFlag("out")));
        assert_eq!(parse("taint -lock=0 a.b"), Err(CommandError::LockDisabled));
        assert_eq!(parse("output \0"), Err(CommandError::Malformed));
    }

    #[test]
    fn path_arguments_that_could_reach_another_task_are_rejected() {
        for line in ["show ../db/terraform.tfstate", "show -json x", "show -- -x", "show -var a=b x"] {
            assert_eq!(parse(line), Err(CommandError::PathArgument("show")), "{line}");
        }
        assert_eq!(parse("validate ../db"), Err(CommandError::PathArgument("validate")));
        assert_eq!(parse("show -json -module=../db"), Err(CommandError::FileFlag("module")));
        for line in ["show -json", "plan -target a.b -var c=d", "output name", "import a.b ../id"] {
            assert!(parse(line).is_ok(), "{line}");
        }
    }

    #[test]
    fn the_logged_command_line_keeps_addresses_and_omits_values() {
        let shown = |line| parse(line).unwrap().redacted_command_line();
        assert_eq!(shown("import -var key=secret module.a.b.c module.secret"), "import module.a.b.c");
        assert_eq!(shown("state mv module.a.b.c module.a.b.d"), "state mv module.a.b.c module.a.b.d");
        assert_eq!(shown("import"), "import");
    }
}
