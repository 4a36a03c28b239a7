//! Manual runs: a person uses Terraform on a task, in place of the task's own work.
//!
//! A manual run is a trial run on the leader. It has the journal entry, the fence and the files of any other run. Its caller
//! waits for it, and nobody repeats it.

use super::{RunKind, Trigger};
use crate::task::TaskName;

/// The commands that a person may run. The others change resources past `policy` and `approval`, or change the directory.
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
/// Those of them that write the state.
const WRITING: [&str; 8] =
    ["state mv", "state rm", "state replace-provider", "import", "taint", "untaint", "refresh", "force-unlock"];
/// Flags that name a file or directory, which would be on the leader's machine.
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
/// The commands whose plain argument is a file or directory.
const WITH_PATH: [&str; 5] = ["show", "plan", "refresh", "validate", "graph"];
/// Their flags whose value may be the next word.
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
/// Limit of all arguments together, in bytes.
const ARGUMENTS_MAX: usize = 64 << 10;

/// What a manual run does.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ManualRun {
    /// One of Terraform's own commands.
    Terraform(TerraformCommand),
    /// Take the state of another task, in a backend other than the cluster.
    MoveState {
        /// That task.
        from: TaskName,
    },
    /// Plan the destruction of all resources.
    PlanDestroy,
    /// Destroy them, if the plan is still the one with this id.
    Destroy {
        /// [`DestroyPlan::id`]
        plan: String,
        /// Delete the task afterwards.
        deletes_task: bool,
    },
}

impl ManualRun {
    /// What a person can do when [`Self::MoveState`] finds no state.
    pub fn way_from_other_backend(from: &str) -> String {
        format!(
            "If an earlier backend has it, save it with `terraform state pull` in the directory of '{from}', run \
             `quorate state push {from} FILE`, and move it again"
        )
    }

    /// The kind of its run.
    pub fn kind(&self) -> RunKind {
        match self {
            Self::Terraform(_) | Self::MoveState { .. } => RunKind::Terraform,
            Self::PlanDestroy => RunKind::Inspect,
            Self::Destroy { .. } => RunKind::Destroy,
        }
    }

    /// The trigger of its run.
    pub fn trigger(&self) -> Trigger {
        match self {
            Self::Terraform(_) | Self::MoveState { .. } => Trigger::Terraform,
            Self::PlanDestroy => Trigger::Request,
            Self::Destroy { .. } => Trigger::Destroy,
        }
    }

    /// Whether it sees edits of the module that no run has applied. People import a resource that they have just added.
    pub fn takes_edits(&self) -> bool {
        matches!(self, Self::Terraform(command) if command.name == "import")
    }

    /// Whether it may write the state.
    pub fn writes_state(&self) -> bool {
        match self {
            Self::Terraform(command) => WRITING.contains(&command.name),
            Self::PlanDestroy => false,
            Self::Destroy { .. } | Self::MoveState { .. } => true,
        }
    }
}

/// A command line of Terraform that a person may run.
#[derive(Clone, PartialEq, Eq)]
pub struct TerraformCommand {
    name: &'static str,
    arguments: Vec<String>,
}

impl std::fmt::Debug for TerraformCommand {
    /// Without the arguments: the id of an import may be a secret.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "terraform {}", self.name)
    }
}

/// Why a command line is refused. The texts have no value of an argument.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CommandError {
    /// Quorate has a command for this.
    #[error("`terraform {0}` cannot be run on a task: use `quorate {1}`")]
    Replaced(&'static str, &'static str),
    /// The command is missing or not allowed.
    #[error("the arguments must begin with one of these commands of Terraform: {}", COMMANDS.join(", "))]
    Unknown,
    /// A flag names a file.
    #[error("-{0} cannot be used: the command runs in the task's directory on the leader, with the task's own files")]
    File(&'static str),
    /// A plain argument names a file.
    #[error(
        "`terraform {0}` cannot be given a file or directory: it runs on the leader, with the task's own files and state"
    )]
    Path(&'static str),
    /// The lock is switched off.
    #[error("-lock cannot be used: every run takes the lock of the state")]
    Lock,
    /// No program can get such arguments.
    #[error("the arguments have a NUL character or more than {ARGUMENTS_MAX} bytes")]
    Malformed,
}

impl TerraformCommand {
    /// Checks the words after `terraform`.
    pub fn parse(words: &[String]) -> Result<Self, CommandError> {
        if words.iter().any(|word| word.contains('\0')) || words.iter().map(String::len).sum::<usize>() > ARGUMENTS_MAX
        {
            return Err(CommandError::Malformed);
        }
        let begins = |name: &str| {
            name.split(' ').enumerate().all(|(place, word)| words.get(place).is_some_and(|given| given == word))
        };
        let replaced = [
            ("apply", "task run"),
            ("destroy", "task destroy"),
            ("state push", "state push"),
            ("init", "task upgrade"),
            ("get", "task upgrade"),
            ("providers lock", "task upgrade"),
        ];
        if let Some((name, instead)) = replaced.into_iter().find(|(name, _)| begins(name)) {
            return Err(CommandError::Replaced(name, instead));
        }
        let name = COMMANDS.into_iter().find(|name| begins(name)).ok_or(CommandError::Unknown)?;
        let arguments = words[name.split(' ').count()..].to_vec();
        // `providers lock` and `providers mirror` write files.
        if name == "providers" && arguments.iter().any(|word| !word.starts_with('-')) {
            return Err(CommandError::Unknown);
        }
        for flag in arguments.iter().filter(|word| word.starts_with('-')).map(|word| word.trim_start_matches('-')) {
            let (flag, value) = flag.split_once('=').unwrap_or((flag, "true"));
            if let Some(flag) = FILE_FLAGS.into_iter().find(|known| *known == flag) {
                return Err(CommandError::File(flag));
            }
            if flag == "lock" && value != "true" {
                return Err(CommandError::Lock);
            }
        }
        if WITH_PATH.contains(&name) && has_plain_argument(&arguments) {
            return Err(CommandError::Path(name));
        }
        Ok(Self { name, arguments })
    }

    /// The command without its arguments, such as `state rm`.
    pub fn name(&self) -> &'static str {
        self.name
    }

    /// The words after the program.
    pub fn words(&self) -> impl Iterator<Item = &str> {
        self.name.split(' ').chain(["-no-color"]).chain(self.arguments.iter().map(String::as_str))
    }

    /// The command with the addresses that it names, for logs. Values and ids are left out, because they may be secrets.
    pub fn shown(&self) -> String {
        let ends = self.arguments.len().saturating_sub(usize::from(self.name == "import"));
        let addresses = self.arguments[..ends].iter().map(String::as_str).filter(|word| word.starts_with("module."));
        [self.name].into_iter().chain(addresses).collect::<Vec<_>>().join(" ")
    }

    /// Whether its standard output is JSON: one document, or one in each line.
    pub fn prints_json(&self) -> bool {
        let is_json =
            |word: &String| word.starts_with('-') && word.trim_start_matches('-').split('=').next() == Some("json");
        self.name == "state pull" || self.arguments.iter().any(is_json)
    }

    /// Whether this exit code is a success.
    pub fn succeeds_with(&self, code: i32) -> bool {
        code == 0 || code == 2 && self.arguments.iter().any(|word| word.trim_start_matches('-') == "detailed-exitcode")
    }
}

/// Whether a word is neither a flag nor the value of one. After `--`, every word is plain.
fn has_plain_argument(arguments: &[String]) -> bool {
    let mut words = arguments.iter();
    while let Some(word) = words.next() {
        let flag = word.trim_start_matches('-');
        if flag == word || flag.is_empty() {
            return true;
        }
        if VALUE_FLAGS.contains(&flag) {
            words.next();
        }
    }
    false
}

/// What a command of Terraform has printed, without the secrets that the agent knows.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Printed {
    /// Standard output.
    pub stdout: String,
    /// Standard error.
    pub stderr: String,
    /// The exit code; for a signal, 128 and its number.
    pub exit_code: i32,
}

/// A plan that destroys all resources of a task.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DestroyPlan {
    /// A hash of the objects that it destroys.
    pub id: String,
    /// The plan as Terraform prints it.
    pub text: String,
    /// The addresses of the resources.
    pub resources: Vec<String>,
}

/// The result of a manual run, for its caller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ManualResult {
    /// The command has ended by itself.
    Printed(Printed),
    /// The plan, which [`ManualRun::Destroy`] has also applied.
    Plan(DestroyPlan),
    /// The state is moved.
    Moved,
    /// The plan has failed or the policy has refused it, so nothing has changed. The text may have output of programs.
    Refused(String),
    /// The request does not fit the state, so nothing has changed.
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
        let words = |line| parse(line).unwrap().words().collect::<Vec<_>>().join(" ");
        assert_eq!(words("state mv -dry-run a.b a.c"), "state mv -no-color -dry-run a.b a.c");
        assert_eq!(words("providers schema -json"), "providers schema -no-color -json");
        assert_eq!(words("taint -lock=true a.b"), "taint -no-color -lock=true a.b");
    }

    #[test]
    fn nothing_passes_the_policy_the_lock_or_the_backend() {
        assert_eq!(parse("apply -auto-approve"), Err(CommandError::Replaced("apply", "task run")));
        assert_eq!(parse("state push x"), Err(CommandError::Replaced("state push", "state push")));
        for line in ["", "state", "login", "workspace new x", "-chdir=/ output", "providers -no-color mirror x"] {
            assert_eq!(parse(line), Err(CommandError::Unknown), "{line}");
        }
        assert_eq!(parse("state mv --state-out=x a b"), Err(CommandError::File("state-out")));
        assert_eq!(parse("plan -out x"), Err(CommandError::File("out")));
        assert_eq!(parse("taint -lock=0 a.b"), Err(CommandError::Lock));
        assert_eq!(parse("output \0"), Err(CommandError::Malformed));
    }

    #[test]
    fn no_argument_names_the_files_of_another_task() {
        for line in ["show ../db/terraform.tfstate", "show -json x", "show -- -x", "show -var a=b x"] {
            assert_eq!(parse(line), Err(CommandError::Path("show")), "{line}");
        }
        assert_eq!(parse("validate ../db"), Err(CommandError::Path("validate")));
        assert_eq!(parse("show -json -module=../db"), Err(CommandError::File("module")));
        for line in ["show -json", "plan -target a.b -var c=d", "output name", "import a.b ../id"] {
            assert!(parse(line).is_ok(), "{line}");
        }
    }

    #[test]
    fn logs_get_addresses_and_no_values() {
        let shown = |line| parse(line).unwrap().shown();
        assert_eq!(shown("import -var key=secret module.a.b.c module.secret"), "import module.a.b.c");
        assert_eq!(shown("state mv module.a.b.c module.a.b.d"), "state mv module.a.b.c module.a.b.d");
        assert_eq!(shown("import"), "import");
    }
}
