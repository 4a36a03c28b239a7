//! The command line for each step of a run.
//!
//! All steps run in the task directory, so relative paths in a backend resolve as they do in CTS.

use std::ffi::OsString;

use super::Binary;

/// The saved plan file in the task directory. Contains secrets in plain text.
pub const PLAN_FILE: &str = "quorate.tfplan";

/// The file from which `state push` reads a previous backend's state. Contains secrets in plain text.
pub const PREVIOUS_STATE_FILE: &str = "quorate-earlier.tfstate";

/// Appended to a truncated plan, where the reviewing operator will see it.
pub const TRUNCATION_WARNING: &str =
    "\nWarning: this plan is too long, and its beginning is missing. The `Plan:` line counts all changes.\n";

/// Whether a plan that exited with 2 has changes. Go also exits with 2 when it aborts, for example without memory.
pub fn has_finished_plan(stdout: &str, stderr: &str, is_truncated: bool) -> bool {
    let is_summary =
        |line: &str| ["Plan: ", "Changes to Outputs:", "No changes."].iter().any(|it| line.starts_with(it));
    // Very large outputs push the summary out of the retained text.
    stdout.lines().any(is_summary) || is_truncated && stderr.trim().is_empty()
}

/// The kind of a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum StepKind {
    /// Initializes the backend, and installs modules and providers.
    Init,
    /// Creates the task's Terraform workspace.
    WorkspaceNew,
    /// Selects the task's Terraform workspace.
    WorkspaceSelect,
    /// Prints the state of the selected workspace.
    StatePull,
    /// Pushes the state from [`PREVIOUS_STATE_FILE`], unless the backend has a newer or unrelated one.
    StatePush,
    /// Checks the generated files against the module.
    Validate,
    /// Shows what would change.
    Plan,
    /// Like `Plan`, but also saves the plan to [`PLAN_FILE`].
    SavePlan,
    /// Prints the saved plan as JSON.
    ShowPlan,
    /// Applies exactly the changes in the saved plan.
    ApplyPlan,
    /// Changes real resources.
    Apply,
    /// Prints the outputs as JSON.
    Output,
}

impl StepKind {
    /// Whether this result must be discarded if the module changed in the meantime, because it would not reflect the
    /// run's revision. True for a plan, or an error before anything was applied.
    pub fn needs_module_recheck(self, exit: super::Exit, stdout: &[u8]) -> bool {
        let has_failed = matches!(exit, super::Exit::Code(code) if code != 0);
        match self {
            Self::Plan | Self::SavePlan => true,
            Self::Apply => {
                // Terraform reports a data source read like an apply.
                let stdout = String::from_utf8_lossy(stdout);
                has_failed
                    && (stdout.contains(super::revision::CHECK_FILE) || !super::events::has_started_applying(&stdout))
            }
            _ => has_failed && self.is_setup(),
        }
    }

    /// Whether the step sets up the directory or the state, before anything is planned.
    pub fn is_setup(self) -> bool {
        matches!(
            self,
            Self::Init
                | Self::WorkspaceNew
                | Self::WorkspaceSelect
                | Self::StatePull
                | Self::StatePush
                | Self::Validate
        )
    }

    /// Whether the step may change real resources.
    pub fn applies(self) -> bool {
        matches!(self, Self::ApplyPlan | Self::Apply)
    }

    /// Whether the step may write the task's state.
    pub fn writes_state(self) -> bool {
        self.applies() || matches!(self, Self::WorkspaceNew | Self::StatePush)
    }

    /// Whether the step may lock the task's state.
    pub fn locks_state(self) -> bool {
        self.writes_state() || matches!(self, Self::Plan | Self::SavePlan)
    }

    /// All steps.
    pub const ALL: [Self; 12] = [
        Self::Init,
        Self::WorkspaceNew,
        Self::WorkspaceSelect,
        Self::StatePull,
        Self::StatePush,
        Self::Validate,
        Self::Plan,
        Self::SavePlan,
        Self::ShowPlan,
        Self::ApplyPlan,
        Self::Apply,
        Self::Output,
    ];

    /// Returns the step name used in logs and in CTS-compatible errors (`error tf-apply for 'X'`).
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Init => "init",
            Self::WorkspaceNew => "workspace-new",
            Self::WorkspaceSelect => "workspace-select",
            Self::StatePull => "state-pull",
            Self::StatePush => "state-push",
            Self::Validate => "validate",
            Self::Plan | Self::SavePlan => "plan",
            Self::ShowPlan => "show",
            Self::Output => "output",
            Self::Apply | Self::ApplyPlan => "apply",
        }
    }
}

/// One process to run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Step {
    /// Which step the process performs.
    pub kind: StepKind,
    /// The binary's absolute path and its arguments.
    pub argv: Vec<OsString>,
    /// The exit codes that indicate success.
    pub ok_exit_codes: &'static [i32],
    /// If the output contains one of these strings, any exit code is a success, because there was nothing to do.
    pub tolerated_errors: &'static [&'static str],
    /// Whether the step prints one JSON event per line ([`super::events`]) instead of human-readable text.
    pub emits_events: bool,
}

impl Step {
    /// Sets the number of concurrent Terraform operations, if this step performs any.
    pub fn set_parallelism(&mut self, parallelism: u16) {
        for argument in
            self.argv.iter_mut().filter(|argument| argument.as_encoded_bytes().starts_with(b"-parallelism="))
        {
            *argument = format!("-parallelism={parallelism}").into();
        }
    }

    /// Makes the step plan from the state, without reading the resources. Terraform rejects that for an action.
    pub fn skip_refresh(&mut self) {
        if !self.argv.iter().any(|argument| argument.as_encoded_bytes().starts_with(b"-invoke="))
            && let Some(argument) = self.argv.iter_mut().find(|argument| *argument == "-refresh=true")
        {
            *argument = "-refresh=false".into();
        }
    }
}

/// Builds a step's command line. `plan` prints human-readable text for the API. `apply` prints JSON if supported.
pub fn step(binary: &Binary, task: &str, kind: StepKind) -> Step {
    let arguments: &[&str] = match kind {
        StepKind::Init if binary.version.at_least(0, 15) => {
            &["init", "-no-color", "-force-copy", "-input=false", "-backend=true", "-get=true", "-upgrade=false"]
        }
        StepKind::Init => &[
            "init",
            "-no-color",
            "-force-copy",
            "-input=false",
            "-backend=true",
            "-get=true",
            "-upgrade=false",
            "-lock-timeout=0s",
            "-lock=true",
            "-get-plugins=true",
            "-verify-plugins=true",
        ],
        StepKind::WorkspaceNew => &["workspace", "new", "-no-color", task],
        StepKind::WorkspaceSelect => &["workspace", "select", "-no-color", task],
        StepKind::Output => &["output", "-no-color", "-json"],
        StepKind::StatePull => &["state", "pull", "-no-color"],
        StepKind::StatePush => &["state", "push", "-no-color", PREVIOUS_STATE_FILE],
        StepKind::Validate => &["validate", "-no-color", "-json"],
        StepKind::Plan | StepKind::SavePlan => &[
            "plan",
            "-no-color",
            "-input=false",
            "-detailed-exitcode",
            "-lock-timeout=0s",
            "-lock=true",
            "-parallelism=10",
            "-refresh=true",
        ],
        StepKind::ShowPlan => &["show", "-no-color", "-json", PLAN_FILE],
        StepKind::ApplyPlan => &["apply", "-no-color", "-input=false", "-lock=true", "-parallelism=10"],
        StepKind::Apply => {
            &["apply", "-no-color", "-auto-approve", "-input=false", "-lock=true", "-parallelism=10", "-refresh=true"]
        }
    };
    let tolerated_errors: &[&str] = if kind == StepKind::WorkspaceNew { &["already exists"] } else { &[] };
    let ok_exit_codes: &[i32] = if matches!(kind, StepKind::Plan | StepKind::SavePlan) { &[0, 2] } else { &[0] };
    let emits_events = matches!(kind, StepKind::Apply | StepKind::ApplyPlan) && supports_json_events(binary);
    let program = std::iter::once(binary.path.clone().into_os_string());
    let argv = program.chain(arguments.iter().map(OsString::from)).chain(emits_events.then(|| "-json".into()));
    let file: Option<OsString> = match kind {
        StepKind::SavePlan => Some(format!("-out={PLAN_FILE}").into()),
        // The file must be the last argument.
        StepKind::ApplyPlan => Some(PLAN_FILE.into()),
        _ => None,
    };
    let argv = argv.chain(file).collect();
    Step { kind, argv, ok_exit_codes, tolerated_errors, emits_events }
}

/// Whether to use `apply -json`, which was added in Terraform 0.15.3 and is used from 1.0 on. OpenTofu always had it.
fn supports_json_events(binary: &Binary) -> bool {
    binary.version.at_least(1, 0)
}

#[cfg(test)]
mod tests {
    use super::super::binary::Kind;
    use super::super::version::Version;
    use super::*;

    #[test]
    fn command_lines_match_cts() {
        let new = Version::new(1, 11, 4);
        check(&new, StepKind::Init, "init -no-color -force-copy -input=false -backend=true -get=true -upgrade=false");
        check(&new, StepKind::WorkspaceNew, "workspace new -no-color edge");
        check(&new, StepKind::WorkspaceSelect, "workspace select -no-color edge");
        check(&new, StepKind::StatePush, "state push -no-color quorate-earlier.tfstate");
        check(&new, StepKind::Validate, "validate -no-color -json");
        check(&new, StepKind::Plan, &format!("plan {PLAN}"));
        check(&new, StepKind::Apply, &format!("apply {APPLY} -json"));
    }

    #[test]
    fn no_step_prints_color_codes() {
        let binary = Binary { path: "/bin/terraform".into(), kind: Kind::Terraform, version: Version::new(1, 11, 4) };
        for kind in StepKind::ALL {
            assert!(step(&binary, "edge", kind).argv.contains(&"-no-color".into()), "{kind:?}");
        }
    }

    #[test]
    fn a_saved_plan_is_shown_and_applied_from_its_file() {
        let new = Version::new(1, 11, 4);
        check(&new, StepKind::SavePlan, &format!("plan {PLAN} -out=quorate.tfplan"));
        check(&new, StepKind::ShowPlan, "show -no-color -json quorate.tfplan");
        let apply = "apply -no-color -input=false -lock=true -parallelism=10";
        check(&new, StepKind::ApplyPlan, &format!("{apply} -json quorate.tfplan"));
        check(&Version::new(0, 14, 11), StepKind::ApplyPlan, &format!("{apply} quorate.tfplan"));
    }

    #[test]
    fn old_terraform_versions_get_only_supported_flags() {
        let old = Version::new(0, 14, 11);
        let init = "init -no-color -force-copy -input=false -backend=true -get=true -upgrade=false \
                    -lock-timeout=0s -lock=true -get-plugins=true -verify-plugins=true";
        check(&old, StepKind::Init, init);
        check(&old, StepKind::Apply, &format!("apply {APPLY}"));
    }

    const PLAN: &str =
        "-no-color -input=false -detailed-exitcode -lock-timeout=0s -lock=true -parallelism=10 -refresh=true";
    const APPLY: &str = "-no-color -auto-approve -input=false -lock=true -parallelism=10 -refresh=true";

    fn check(version: &Version, kind: StepKind, expected: &str) {
        let binary = Binary { path: "/bin/terraform".into(), kind: Kind::Terraform, version: version.clone() };
        let step = step(&binary, "edge", kind);
        let words: Vec<_> = step.argv.iter().map(|argument| argument.to_str().unwrap()).collect();
        assert_eq!(words.join(" "), format!("/bin/terraform {expected}"));
    }
}
