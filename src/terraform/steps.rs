//! The command lines of the steps of a run.
//!
//! All steps run in the task's directory, so relative paths in a backend mean the same as with CTS.

use std::ffi::OsString;

use super::Binary;

/// The file with a stored plan, in the task's directory. It contains secrets in plain text.
pub const PLAN_FILE: &str = "quorate.tfplan";

/// The file with the state from an earlier backend, which `state push` stores. It contains secrets in plain text.
pub const EARLIER_FILE: &str = "quorate-earlier.tfstate";

/// The kind of a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum StepKind {
    /// Reads the backend, gets modules and providers.
    Init,
    /// Makes the task's Terraform workspace.
    WorkspaceNew,
    /// Makes it the current one.
    WorkspaceSelect,
    /// Prints the state of the selected workspace.
    StatePull,
    /// Stores the state in [`EARLIER_FILE`], unless the backend has a newer or unrelated one.
    StatePush,
    /// Checks the generated files against the module.
    Validate,
    /// Shows what would change.
    Plan,
    /// The same as `Plan`, and keeps the plan in [`PLAN_FILE`].
    SavePlan,
    /// Prints the kept plan as JSON.
    ShowPlan,
    /// Makes the changes of the stored plan, and no others.
    ApplyPlan,
    /// Changes real resources.
    Apply,
    /// Prints the outputs as JSON.
    Output,
}

impl StepKind {
    /// Whether this result of the step says nothing about the run's revision if the module has changed meanwhile: it is a
    /// plan, or an error before anything was applied.
    pub fn is_void_if_module_changed(self, exit: super::Exit, stdout: &[u8]) -> bool {
        let has_failed = matches!(exit, super::Exit::Code(code) if code != 0);
        match self {
            Self::Plan | Self::SavePlan => true,
            Self::Apply => {
                // Terraform reports the reading of a data source like an apply.
                let stdout = String::from_utf8_lossy(stdout);
                has_failed && (stdout.contains(super::revision::CHECK_FILE) || !super::events::applies(&stdout))
            }
            _ => has_failed && self.is_setup(),
        }
    }

    /// Whether it sets up the directory or the state, before anything is planned.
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

    /// Whether it may lock the state of the task.
    pub fn locks(self) -> bool {
        matches!(
            self,
            Self::WorkspaceNew | Self::StatePush | Self::Plan | Self::SavePlan | Self::ApplyPlan | Self::Apply
        )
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

    /// The word in logs and in the errors of CTS (`error tf-apply for 'X'`).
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
    /// Its kind.
    pub kind: StepKind,
    /// The absolute program and its arguments.
    pub argv: Vec<OsString>,
    /// Exit codes of success.
    pub ok_exit_codes: &'static [i32],
    /// With one of these texts in the output, any exit code is a success, because there was nothing left to do.
    pub tolerated: &'static [&'static str],
    /// It prints a line of JSON for each event ([`super::events`]), not text for people.
    pub events: bool,
}

impl Step {
    /// Sets how many operations Terraform makes at once, if this step makes any.
    pub fn limit(&mut self, parallelism: u16) {
        for word in self.argv.iter_mut().filter(|word| word.as_encoded_bytes().starts_with(b"-parallelism=")) {
            *word = format!("-parallelism={parallelism}").into();
        }
    }
}

/// The command line of a step. `plan` prints text for people, for the API. `apply` prints events if the version can.
pub fn step(binary: &Binary, task: &str, kind: StepKind) -> Step {
    let words: &[&str] = match kind {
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
        StepKind::StatePull => &["state", "pull"],
        StepKind::StatePush => &["state", "push", "-no-color", EARLIER_FILE],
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
    let tolerated: &[&str] = if kind == StepKind::WorkspaceNew { &["already exists"] } else { &[] };
    let ok_exit_codes: &[i32] = if matches!(kind, StepKind::Plan | StepKind::SavePlan) { &[0, 2] } else { &[0] };
    let events = matches!(kind, StepKind::Apply | StepKind::ApplyPlan) && supports_json_events(binary);
    let program = std::iter::once(binary.path.clone().into_os_string());
    let argv = program.chain(words.iter().map(OsString::from)).chain(events.then(|| "-json".into()));
    let file: Option<OsString> = match kind {
        StepKind::SavePlan => Some(format!("-out={PLAN_FILE}").into()),
        // The file must be the last argument.
        StepKind::ApplyPlan => Some(PLAN_FILE.into()),
        _ => None,
    };
    let argv = argv.chain(file).collect();
    Step { kind, argv, ok_exit_codes, tolerated, events }
}

/// `apply -json` came with Terraform 0.15.3. It is used from 1.0 on. OpenTofu has always had it.
fn supports_json_events(binary: &Binary) -> bool {
    binary.version.at_least(1, 0)
}

#[cfg(test)]
mod tests {
    use super::super::binary::Kind;
    use super::super::version::Version;
    use super::*;

    #[test]
    fn the_command_lines_are_those_of_cts() {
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
    fn a_plan_is_kept_and_applied_as_it_is() {
        let new = Version::new(1, 11, 4);
        check(&new, StepKind::SavePlan, &format!("plan {PLAN} -out=quorate.tfplan"));
        check(&new, StepKind::ShowPlan, "show -no-color -json quorate.tfplan");
        let apply = "apply -no-color -input=false -lock=true -parallelism=10";
        check(&new, StepKind::ApplyPlan, &format!("{apply} -json quorate.tfplan"));
        check(&Version::new(0, 14, 11), StepKind::ApplyPlan, &format!("{apply} quorate.tfplan"));
    }

    #[test]
    fn old_versions_are_asked_for_what_they_know() {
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
        let words: Vec<_> = step.argv.iter().map(|word| word.to_str().unwrap()).collect();
        assert_eq!(words.join(" "), format!("/bin/terraform {expected}"));
    }
}
