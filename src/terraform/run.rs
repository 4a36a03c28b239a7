//! One run of a task: which step to start next, and what an exit code means.
//!
//! It starts no process and reads no clock. `next` returns what to do, and `handle_exit` takes the result; call them in
//! turn until `next` returns [`Action::Done`].
//!
//! An inspection ends with `plan` instead of `apply`; a preparation ends before either. A reviewed run stores its plan
//! in a file, shows it as JSON and stops at [`Action::Review`], where the caller decides whether to apply it. A run
//! with an approved plan applies that file. If Terraform refuses it because the state has changed, nothing was changed,
//! and the run continues as a reviewed one.
//!
//! The normal steps are `init`, `workspace new`, `workspace select`, `validate`, `apply`. There are two exceptions:
//!
//! - `init` fails if the selected workspace has no state any more (lost state, a new backend). Then the workspace is
//!   created, and `init` runs once more.
//! - If `apply` says that `init` is needed, nothing has changed, and the run starts again with `init`. (A failing
//!   provisioner that prints `terraform init` looks the same and gets one more attempt.)
//!
//! The backend `pg` has one lock for the creation of all workspaces. Every step that locks a state takes it for a
//! moment, and fails if another task has it. Such a step has done nothing and is repeated after [`Action::Wait`].
//!
//! If the caller has found the state of the task in an earlier backend ([`super::last_backend`]), `state push` stores
//! it before `validate`. A newer version in the new backend is not replaced: the run continues with that one. With an
//! unrelated state there, the run fails, because only people know which one is right.

mod step_output;

use std::sync::Arc;
use std::time::Duration;

use quorate_core::definition::address::hide_credentials;

use self::step_output::StepOutput;
use super::Binary;
use super::diagnostics::{self, Validation};
use super::drift::{self, Drift, PlanInputs};
use super::events;
use super::steps::{self, Step, StepKind};

/// How many bytes of Terraform's text an error contains at most. The end is kept, because the reason is there.
pub const ERROR_TEXT_MAX: usize = 16 * 1024;

/// How often a step is repeated that found the lock for new workspaces taken. The lock is held for milliseconds, so
/// even dozens of new tasks need fewer attempts.
const COLLISIONS_MAX: u32 = 30;

/// The advice when the old and the new backend have unrelated states of a task.
const TWO_STATES: &str = "The earlier backend of this task and the configured one have different states. Keep only one of \
                         them: see \"Two states\" in docs/terraform-state.md";

/// The wait before the first repetition; it grows by the same time up to eight times of it.
const COLLISION_WAIT: Duration = Duration::from_millis(250);

/// Hides secrets in text for people. A run reads Terraform's output as it is, and hides only in what it gives out.
pub trait Hide: std::fmt::Debug + Send + Sync {
    /// The text without secrets.
    fn hidden(&self, text: &str) -> String;
}

/// How a step ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exit {
    /// By itself, with this code.
    Code(i32),
    /// By this signal.
    Signal(i32),
}

/// The next action of the runner.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Run this step and give its exit to [`Run::handle_exit`].
    Exec(Step),
    /// Note that the directory is initialised ([`super::initialised::remember`]), then ask again. Failing to note it
    /// costs an `init` at the next run, nothing more.
    Remember,
    /// The state from the earlier backend is stored. `Some`: it is not, because the new backend has a newer version, as
    /// Terraform says. Ask again.
    Pushed(Option<String>),
    /// Another task has a lock that is held only for a moment. Wait so long, then ask again.
    Wait(Duration),
    /// The plan is stored and shown. Call [`Run::apply_plan`] or [`Run::leave_plan`], then ask again.
    Review,
    /// The run is over.
    Done(Result<(), StepFailure>),
}

/// The error of the step that ended a run, with secrets masked.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct StepFailure(String);

/// The purpose of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RunPurpose {
    Apply,
    Plan,
    Prepare,
    Save,
    Review,
    Saved,
    Approved,
    Drift(PlanInputs),
}

/// The plan of a run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan {
    /// Terraform's text for people, with its line `Plan: 2 to add, 0 to change, 0 to destroy.` if there is any change.
    pub text: String,
    /// Whether applying it would change anything.
    pub changes: bool,
}

/// The stage of a run.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Stage {
    At(StepKind),
    /// Makes the workspace that `init` misses.
    Rescue,
    Pushed(Option<String>),
    Remember,
    Review,
    Over(Result<(), String>),
}

/// A run under way.
#[derive(Debug, Clone)]
pub struct Run {
    binary: Binary,
    task: String,
    stage: Stage,
    setup: Setup,
    findings: Findings,
    collisions: Collisions,
    purpose: RunPurpose,
    hide: Option<Arc<dyn Hide>>,
}

/// Decides the steps before `validate`.
#[derive(Debug, Clone)]
struct Setup {
    /// `init` ran, or runs, in this run.
    initialises: bool,
    /// The error of `init` after which the missing workspace was made. That is done only once.
    rescued: Option<String>,
    /// The backend has workspaces.
    workspaces: bool,
    /// There is a state from an earlier backend to store.
    pushes: bool,
}

/// The steps that failed because another task had the lock for new workspaces.
#[derive(Debug, Clone, Default)]
struct Collisions {
    count: u32,
    /// The wait after the last collision is still to come.
    waits: bool,
}

/// The results of the steps, for the caller.
#[derive(Debug, Clone, Default)]
struct Findings {
    warnings: Vec<String>,
    plan: Option<Plan>,
    /// Why the approved plan could not be applied any more.
    stale: Option<String>,
    /// The result of a check for drift.
    drift: Option<Drift>,
}

impl Run {
    /// A run of `task`. With `init_needed` it starts at `init`, else it is `apply` alone.
    pub fn new(binary: Binary, task: &str, init_needed: bool) -> Self {
        let first = if init_needed { StepKind::Init } else { StepKind::Apply };
        Self {
            binary,
            task: task.to_owned(),
            stage: Stage::At(first),
            setup: Setup { initialises: init_needed, rescued: None, workspaces: true, pushes: false },
            findings: Findings::default(),
            collisions: Collisions::default(),
            purpose: RunPurpose::Apply,
            hide: None,
        }
    }

    /// The same, but its errors, warnings and plans have no secrets.
    #[must_use]
    pub fn hiding(self, hide: Arc<dyn Hide>) -> Self {
        Self { hide: Some(hide), ..self }
    }

    /// Terraform's text as it may be shown.
    fn shown(&self, text: &str) -> String {
        self.hide.as_ref().map_or_else(|| text.to_owned(), |hide| hide.hidden(text)).trim().to_owned()
    }

    /// The same, but it plans and changes nothing. [`Self::plan`] has the result.
    #[must_use]
    pub fn inspecting(self) -> Self {
        self.with_purpose(RunPurpose::Plan)
    }

    /// The same, and it leaves the plan in [`super::steps::PLAN_FILE`].
    #[must_use]
    pub fn saving(self) -> Self {
        self.with_purpose(RunPurpose::Save)
    }

    /// Like [`Self::reviewed`], with the plan that is in [`super::steps::PLAN_FILE`] and has this text. It makes a new one
    /// if Terraform refuses that file.
    #[must_use]
    pub fn with_saved_plan(mut self, text: String) -> Self {
        self.findings.plan = Some(Plan { text, changes: true });
        self.with_purpose(RunPurpose::Saved)
    }

    /// The same, but it stops at its plan, which is then applied or left.
    #[must_use]
    pub fn reviewed(self) -> Self {
        self.with_purpose(RunPurpose::Review)
    }

    /// The same, but it applies the plan that is in [`super::steps::PLAN_FILE`].
    #[must_use]
    pub fn approved(self) -> Self {
        self.with_purpose(RunPurpose::Approved)
    }

    /// The same, but it only looks for drift. [`Self::drift`] has the result.
    #[must_use]
    pub fn looking_for_drift(self, inputs: PlanInputs) -> Self {
        // The plans of older versions do not say what has changed outside of Terraform.
        let inputs = if self.binary.version.at_least(1, 0) { inputs } else { PlanInputs::AsApplied };
        self.with_purpose(RunPurpose::Drift(inputs))
    }

    /// The drift that was found; `None`: there is none.
    pub fn drift(&self) -> Option<&Drift> {
        self.findings.drift.as_ref()
    }

    /// The same, but it ends when everything is initialised and valid, as for a task that is disabled.
    #[must_use]
    pub fn preparing(self) -> Self {
        self.with_purpose(RunPurpose::Prepare)
    }

    /// The same, for a backend that knows no workspaces ([`super::Chosen::has_workspaces`]).
    #[must_use]
    pub fn without_workspaces(mut self) -> Self {
        self.setup.workspaces = false;
        self
    }

    /// The same, but it first stores the state that is in [`super::steps::EARLIER_FILE`]. It must begin with `init`.
    #[must_use]
    pub fn with_earlier_state(mut self) -> Self {
        debug_assert!(self.setup.initialises, "the state is stored after `init`");
        self.setup.pushes = true;
        self
    }

    fn with_purpose(mut self, purpose: RunPurpose) -> Self {
        self.purpose = purpose;
        if !self.setup.initialises {
            self.stage = self.last();
        }
        self
    }

    /// The plan is applied.
    pub fn apply_plan(&mut self) {
        if self.stage == Stage::Review {
            self.stage = Stage::At(StepKind::ApplyPlan);
        }
    }

    /// The plan is made once more.
    pub fn plan_again(&mut self) {
        if self.stage == Stage::Review {
            self.stage = Stage::At(StepKind::SavePlan);
        }
    }

    /// The plan is not applied, at least not by this run.
    pub fn leave_plan(&mut self) {
        if self.stage == Stage::Review {
            self.stage = Stage::Over(Ok(()));
        }
    }

    /// Why the approved plan could not be applied any more, in Terraform's words. The run then makes a new one.
    pub fn stale(&self) -> Option<&str> {
        self.findings.stale.as_deref()
    }

    /// The plan of an inspection or of a reviewed run, as soon as it is made.
    pub fn plan(&self) -> Option<&Plan> {
        self.findings.plan.as_ref()
    }

    /// The stage after the workspace is selected.
    fn selected(&self) -> Stage {
        Stage::At(if self.setup.pushes { StepKind::StatePush } else { StepKind::Validate })
    }

    /// The stage after everything is prepared.
    fn last(&self) -> Stage {
        match self.purpose {
            RunPurpose::Apply => Stage::At(StepKind::Apply),
            RunPurpose::Prepare => Stage::Over(Ok(())),
            RunPurpose::Saved => Stage::At(StepKind::ShowPlan),
            RunPurpose::Save | RunPurpose::Review | RunPurpose::Drift(_) => Stage::At(StepKind::SavePlan),
            RunPurpose::Approved => Stage::At(StepKind::ApplyPlan),
            RunPurpose::Plan => Stage::At(StepKind::Plan),
        }
    }

    /// The next action. Until [`Self::handle_exit`] is called, it is the same step again.
    #[expect(clippy::should_implement_trait, reason = "no iterator: it alternates with handle_exit and never ends")]
    pub fn next(&mut self) -> Action {
        if std::mem::take(&mut self.collisions.waits) {
            return Action::Wait(COLLISION_WAIT * self.collisions.count.min(8));
        }
        match &self.stage {
            Stage::At(kind) => Action::Exec(steps::step(&self.binary, &self.task, *kind)),
            Stage::Rescue => Action::Exec(steps::step(&self.binary, &self.task, StepKind::WorkspaceNew)),
            Stage::Pushed(refusal) => {
                let refusal = refusal.clone();
                self.stage = Stage::At(StepKind::Validate);
                Action::Pushed(refusal)
            }
            Stage::Remember => {
                self.stage = self.last();
                Action::Remember
            }
            Stage::Review => Action::Review,
            Stage::Over(result) => Action::Done(result.clone().map_err(StepFailure)),
        }
    }

    /// The warnings of `validate` since the last call, for the log.
    pub fn take_warnings(&mut self) -> Vec<String> {
        std::mem::take(&mut self.findings.warnings)
    }

    /// The step that [`Self::next`] gave has ended. After the end of the run this changes nothing.
    pub fn handle_exit(&mut self, exit: Exit, stdout: &[u8], stderr: &[u8]) {
        let (kind, rescue) = match self.stage {
            Stage::At(kind) => (kind, false),
            Stage::Rescue => (StepKind::WorkspaceNew, true),
            Stage::Pushed(_) | Stage::Remember | Stage::Review | Stage::Over(_) => return,
        };
        let step = steps::step(&self.binary, &self.task, kind);
        let printed = String::from_utf8_lossy(stdout);
        // Other steps write errors to standard error. Here they are in the events.
        let told = if step.events { events::errors(&printed) } else { String::new() };
        let stderr = told + &String::from_utf8_lossy(stderr);
        let output = StepOutput { stdout: &printed, stderr: &stderr };
        let ended_by_itself = matches!(exit, Exit::Code(_));
        let ok = matches!(exit, Exit::Code(code) if step.ok_exit_codes.contains(&code))
            || ended_by_itself && step.tolerated.iter().any(|text| output.contains(text));
        if !ok
            && ended_by_itself
            && self.collisions.count < COLLISIONS_MAX
            && output.collides()
            && !events::applies(output.stdout)
        {
            self.collisions.count += 1;
            self.collisions.waits = true;
            return;
        }
        self.stage = match kind {
            _ if rescue && ok => Stage::At(StepKind::Init),
            // The reason is the error of `init`, not the failed attempt to make the workspace.
            _ if rescue => Stage::Over(Err(self.setup.rescued.take().unwrap_or_default())),
            StepKind::Init if ok && !self.setup.workspaces => self.selected(),
            StepKind::Init if ok => Stage::At(StepKind::WorkspaceNew),
            StepKind::Init
                if ended_by_itself
                    && self.setup.workspaces
                    && self.setup.rescued.is_none()
                    && output.misses_workspace() =>
            {
                self.setup.rescued = Some(self.failure(kind, exit, &output));
                Stage::Rescue
            }
            StepKind::Init if let Some(why) = diagnostics::missing_variables(&self.task, output.stderr) => {
                Stage::Over(Err(why))
            }
            StepKind::WorkspaceNew if ok => Stage::At(StepKind::WorkspaceSelect),
            StepKind::WorkspaceSelect if ok => self.selected(),
            StepKind::StatePush if ok => Stage::Pushed(None),
            StepKind::StatePush if ended_by_itself && output.has_newer_state() => {
                Stage::Pushed(Some(tail(&self.shown(output.stderr))))
            }
            StepKind::Validate if ended_by_itself => self.validated(exit, &output),
            StepKind::SavePlan if ok && matches!(self.purpose, RunPurpose::Drift(_)) => Stage::At(StepKind::ShowPlan),
            StepKind::ShowPlan if ok && let RunPurpose::Drift(inputs) = self.purpose => {
                let found = drift::find(&printed, inputs).map(|drift| self.findings.drift = drift);
                Stage::Over(found.map_err(|error| self.shown(&format!("cannot read the plan as JSON: {error}"))))
            }
            StepKind::Plan if ok => {
                self.findings.plan = Some(Plan { text: self.shown(&printed), changes: exit == Exit::Code(2) });
                Stage::Over(Ok(()))
            }
            StepKind::SavePlan if ok => {
                let changes = exit == Exit::Code(2);
                self.findings.plan = Some(Plan { text: self.shown(&printed), changes });
                if changes && self.purpose != RunPurpose::Save {
                    Stage::At(StepKind::ShowPlan)
                } else {
                    Stage::Over(Ok(()))
                }
            }
            StepKind::ShowPlan if ok => Stage::Review,
            StepKind::ShowPlan if ended_by_itself && self.purpose == RunPurpose::Saved => self.replace_plan(&output),
            StepKind::Apply | StepKind::ApplyPlan if ok => Stage::Over(Ok(())),
            StepKind::Apply | StepKind::ApplyPlan | StepKind::Plan | StepKind::SavePlan
                if ended_by_itself && !self.setup.initialises && output.wants_init() =>
            {
                self.setup.initialises = true;
                Stage::At(StepKind::Init)
            }
            StepKind::ApplyPlan
                if ended_by_itself
                    && matches!(self.purpose, RunPurpose::Approved | RunPurpose::Saved)
                    && output.finds_plan_stale()
                    && !events::applies(output.stdout) =>
            {
                self.replace_plan(&output)
            }
            _ => Stage::Over(Err(self.failure(kind, exit, &output))),
        };
    }

    /// Terraform refuses the plan of an earlier run.
    fn replace_plan(&mut self, output: &StepOutput<'_>) -> Stage {
        self.findings.stale = Some(tail(&self.shown(output.stderr)));
        self.purpose = RunPurpose::Review;
        Stage::At(StepKind::SavePlan)
    }

    fn validated(&mut self, exit: Exit, output: &StepOutput<'_>) -> Stage {
        match diagnostics::verdict(&self.task, output.stdout) {
            Some(Validation::Valid { warnings }) => {
                let shown: Vec<String> = warnings.iter().map(|warning| self.shown(warning)).collect();
                self.findings.warnings.extend(shown);
                Stage::Remember
            }
            Some(Validation::Invalid { plain_message: Some(text), .. }) => Stage::Over(Err(text)),
            Some(Validation::Invalid { plain_message: None, text }) => {
                Stage::Over(Err(format!("error tf-validate for '{}': {}", self.task, tail(&self.shown(&text)))))
            }
            None => Stage::Over(Err(self.failure(StepKind::Validate, exit, output))),
        }
    }

    fn failure(&self, kind: StepKind, exit: Exit, output: &StepOutput<'_>) -> String {
        let how = match exit {
            Exit::Code(code) => format!("exit status {code}"),
            Exit::Signal(signal) => format!("ended by signal {signal}"),
        };
        let text = if output.stderr.trim().is_empty() { output.stdout } else { output.stderr };
        // `init` also names the sources of nested modules, whose credentials the agent does not know.
        let text = &if kind == StepKind::Init { hide_credentials(&self.shown(text)) } else { text.to_owned() };
        let is_double = kind == StepKind::StatePush && output.has_another_state();
        let advice = if is_double { Some(TWO_STATES) } else { diagnostics::advice(text) };
        let text = format!("error tf-{} for '{}': {how}\n\n{}", kind.as_str(), self.task, tail(&self.shown(text)));
        advice.map_or_else(|| text.trim_end().to_owned(), |advice| format!("{}\n\n{advice}", text.trim_end()))
    }
}

/// Whether this error of Terraform says that the directory must be initialised.
pub fn wants_init(stderr: &str) -> bool {
    StepOutput { stdout: "", stderr }.wants_init()
}

/// The end of a text, at a line's start when there is one.
fn tail(text: &str) -> String {
    let text = text.trim();
    if text.len() <= ERROR_TEXT_MAX {
        return text.to_owned();
    }
    let mut start = text.len() - ERROR_TEXT_MAX;
    while !text.is_char_boundary(start) {
        start += 1;
    }
    let end = &text[start..];
    let whole_lines = end.split_once('\n').map_or(end, |(_, rest)| rest);
    format!("[{} bytes before this are left out]\n{whole_lines}", text.len() - whole_lines.len())
}

#[cfg(test)]
mod tests;
