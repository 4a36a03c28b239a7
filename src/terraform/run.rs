//! The state machine for one run of a task: which step to start next, and what an exit code means.
//!
//! The state machine starts no process and reads no clock. `next` returns what to do, and `handle_exit` takes the
//! result. Alternate between them until `next` returns [`Action::Done`].
//!
//! An inspection finishes with `plan` instead of `apply`, and a preparation finishes before either. A reviewed run
//! saves its plan to a file, shows it as JSON and stops at [`Action::Review`], where the caller decides whether to
//! apply it. A run with an approved plan applies that file. If Terraform rejects the plan because the state has
//! changed, nothing is applied, and the run continues as a reviewed run.
//!
//! The normal steps are `init`, `workspace new`, `workspace select`, `validate`, `apply`. There are three exceptions:
//!
//! - `init` fails if the selected workspace no longer has a state (lost state, a new backend). The workspace is then
//!   created, and `init` is retried once.
//! - If `apply` reports that `init` is needed, nothing has changed, and the run restarts with `init`. (A failing
//!   provisioner that prints `terraform init` looks the same and gets one more attempt.)
//! - The first `init` in a directory reads the default workspace, so it misses a provider that only the task's state
//!   needs. The run then restarts with `init` too, once.
//!
//! The `pg` backend has a single lock for creating workspaces. Every step that locks a state acquires it briefly, and
//! fails if another task holds it. Such a step has no effect and is retried after [`Action::Wait`].
//!
//! If the caller found the task's state in a previous backend ([`super::last_backend`]), `state push` stores it before
//! `validate`. If the new backend has a newer version, the run continues with that one instead. If it has an unrelated
//! state, the run fails, because only an operator can decide which is correct.

mod step_output;

use std::sync::Arc;
use std::time::Duration;

use quorate_core::definition::address::redact_credentials;
use quorate_core::task::report::TERMINATED;
use quorate_core::workspace::actions::PendingAction;
use quorate_core::workspace::checks::CheckResults;

use self::step_output::StepOutput;
use super::Binary;
use super::diagnostics::{self, Validation};
use super::drift::{self, Drift, PlanInputs};
use super::events;
use super::steps::{self, Step, StepKind};

/// The maximum bytes of Terraform output in an error. The tail is retained, because it contains the cause.
pub const ERROR_TEXT_MAX: usize = 16 * 1024;

/// The maximum number of retries when the workspace creation lock is taken. The lock is held for milliseconds, so even
/// dozens of new tasks need fewer attempts.
const LOCK_RETRIES_MAX: u32 = 30;

/// The maximum number of `-target` arguments that select the callers of an action. A command line is limited in size.
const TARGETS_MAX: usize = 1000;

/// The advice when the old and the new backend have unrelated states of a task.
const STATE_CONFLICT_ADVICE: &str = "This task's previous backend and the configured one have different states. \
                          Keep only one of them: see \"Two states\" in docs/terraform-state.md";

/// The delay before the first retry. The backoff grows linearly, up to eight times this value.
const LOCK_RETRY_DELAY: Duration = Duration::from_millis(250);

/// Redacts secrets in human-readable text. A run parses Terraform's raw output, and redacts only what it returns.
pub trait Redact: std::fmt::Debug + Send + Sync {
    /// Returns the text with secrets redacted.
    fn redacted(&self, text: &str) -> String;
    /// Like [`Self::redacted`], for a plan, which may be compared with the plan of another agent.
    fn redacted_plan(&self, text: &str) -> String;
}

/// How a step's process exited.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exit {
    /// The process exited with this code.
    Code(i32),
    /// The process was terminated by this signal.
    Signal(i32),
}

/// The next action of the runner.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Run this step and pass its exit status to [`Run::handle_exit`].
    Exec(Step),
    /// Record that the directory is initialized ([`super::initialized::mark_initialized`]), then call `next` again.
    /// Failing to record it only costs an `init` in the next run.
    MarkInitialized,
    /// The state from the previous backend was pushed. `Some` holds Terraform's message if the push was rejected
    /// because the new backend has a newer version. Call `next` again.
    StatePushed(Option<String>),
    /// Another task holds a short-lived lock. Wait for this duration, then call `next` again.
    Wait(Duration),
    /// The plan was saved and shown. Call [`Run::apply_plan`] or [`Run::skip_apply`], then `next` again.
    Review,
    /// The run finished.
    Done(Result<(), StepFailure>),
}

/// The error from the step that failed a run, with secrets redacted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct StepFailure(String);

/// The purpose of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RunPurpose {
    Apply,
    Plan,
    Prepare,
    SavePlan,
    Review,
    ReviewSavedPlan,
    ApplyApprovedPlan,
    Drift(PlanInputs),
}

/// The plan of a run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan {
    /// Terraform's human-readable output, including `Plan: 2 to add, 0 to change, 0 to destroy.` if there are changes.
    pub text: String,
    /// Whether applying the plan would change anything.
    pub has_changes: bool,
}

/// The stage of a run.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Stage {
    Step(StepKind),
    /// Creating the workspace that `init` could not find.
    RecreateWorkspace,
    StatePushed(Option<String>),
    MarkInitialized,
    Review,
    Finished(Result<(), String>),
}

/// A run in progress.
#[derive(Debug, Clone)]
pub struct Run {
    binary: Binary,
    task: String,
    stage: Stage,
    setup: Setup,
    results: StepResults,
    lock_retries: LockRetries,
    purpose: RunPurpose,
    /// The Terraform action that the run plans instead of resource changes.
    invoked_action: Option<PendingAction>,
    redactor: Option<Arc<dyn Redact>>,
}

/// Decides the steps before `validate`.
#[derive(Debug, Clone)]
struct Setup {
    /// Whether this run includes `init`.
    runs_init: bool,
    /// Whether the run restarted with `init`, which it does only once.
    has_restarted: bool,
    /// The `init` error that triggered creation of the missing workspace, which is attempted only once.
    init_error: Option<String>,
    /// Whether the backend supports workspaces.
    has_workspaces: bool,
    /// Whether there is state from a previous backend to push.
    pushes_state: bool,
}

/// Tracks steps that failed because another task held the workspace creation lock.
#[derive(Debug, Clone, Default)]
struct LockRetries {
    count: u32,
    /// Whether the backoff after the last collision is still pending.
    is_backoff_pending: bool,
}

/// The results of the steps, for the caller.
#[derive(Debug, Clone, Default)]
struct StepResults {
    warnings: Vec<String>,
    plan: Option<Plan>,
    /// Why the approved plan could no longer be applied.
    stale_reason: Option<String>,
    /// The result of a drift check.
    drift: Option<Drift>,
    /// The checks of a plan that is the run's last step.
    checks: Option<CheckResults>,
    /// Whether the run ended with the error of `init`.
    has_init_failed: bool,
    /// Whether the run ended with errors that are all about connecting.
    has_failed_to_connect: bool,
}

impl Run {
    /// Creates a run of `task`, which starts at `init` if `init_needed` is set, and otherwise runs only `apply`.
    pub fn new(binary: Binary, task: &str, init_needed: bool) -> Self {
        let first_step = if init_needed { StepKind::Init } else { StepKind::Apply };
        Self {
            binary,
            task: task.to_owned(),
            stage: Stage::Step(first_step),
            setup: Setup {
                runs_init: init_needed,
                has_restarted: false,
                init_error: None,
                has_workspaces: true,
                pushes_state: false,
            },
            results: StepResults::default(),
            lock_retries: LockRetries::default(),
            purpose: RunPurpose::Apply,
            invoked_action: None,
            redactor: None,
        }
    }

    /// Makes the run redact secrets in its errors, warnings and plans.
    #[must_use]
    pub fn with_redaction(self, redactor: Arc<dyn Redact>) -> Self {
        Self { redactor: Some(redactor), ..self }
    }

    /// Redacts and trims Terraform output for display.
    fn for_display(&self, text: &str) -> String {
        self.redactor.as_ref().map_or_else(|| text.to_owned(), |redactor| redactor.redacted(text)).trim().to_owned()
    }

    /// Keeps the output of `plan` as the run's plan.
    fn set_plan(&mut self, text: &str, has_changes: bool) {
        let text = self.redactor.as_ref().map_or_else(|| text.to_owned(), |redactor| redactor.redacted_plan(text));
        self.results.plan = Some(Plan { text: text.trim().to_owned(), has_changes });
    }

    /// Makes the run plan without applying. [`Self::plan`] returns the result.
    #[must_use]
    pub fn plan_only(self) -> Self {
        self.with_purpose(RunPurpose::Plan)
    }

    /// Makes the run plan without applying, and save the plan to [`super::steps::PLAN_FILE`].
    #[must_use]
    pub fn save_plan_only(self) -> Self {
        self.with_purpose(RunPurpose::SavePlan)
    }

    /// Like [`Self::with_review`], but reuses the plan in [`super::steps::PLAN_FILE`], whose output was `text`. The run
    /// creates a new plan if Terraform rejects that file.
    #[must_use]
    pub fn with_saved_plan(mut self, text: String) -> Self {
        self.results.plan = Some(Plan { text, has_changes: true });
        self.with_purpose(RunPurpose::ReviewSavedPlan)
    }

    /// Makes the run pause after planning, so that the caller can decide whether to apply.
    #[must_use]
    pub fn with_review(self) -> Self {
        self.with_purpose(RunPurpose::Review)
    }

    /// Like [`Self::with_review`], but plans only this Terraform action. The plan has no changes if the
    /// module does not define that action.
    #[must_use]
    pub fn invoke_only(self, action: PendingAction) -> Self {
        Self { invoked_action: Some(action), ..self }.with_review()
    }

    /// Replaces the `apply` step that is due with a plan and its review.
    pub fn review_first(&mut self) {
        if self.stage == Stage::Step(StepKind::Apply) {
            self.purpose = RunPurpose::Review;
            self.stage = self.stage_after_setup();
        }
    }

    /// Replaces the plan that is due for a review with a plain `apply`.
    pub fn skip_review(&mut self) {
        if self.stage == Stage::Step(StepKind::SavePlan) && self.purpose == RunPurpose::Review {
            self.purpose = RunPurpose::Apply;
            self.stage = self.stage_after_setup();
        }
    }

    /// Makes the run apply the plan in [`super::steps::PLAN_FILE`].
    #[must_use]
    pub fn with_approved_plan(self) -> Self {
        self.with_purpose(RunPurpose::ApplyApprovedPlan)
    }

    /// Makes the run only check for drift. [`Self::drift`] returns the result.
    #[must_use]
    pub fn drift_check_only(self, inputs: PlanInputs) -> Self {
        // Plans from older versions do not report changes made outside of Terraform.
        let inputs = if self.binary.version.at_least(1, 0) { inputs } else { PlanInputs::AsApplied };
        self.with_purpose(RunPurpose::Drift(inputs))
    }

    /// Returns the detected drift, if any.
    pub fn drift(&self) -> Option<&Drift> {
        self.results.drift.as_ref()
    }

    /// Returns the results of the `check` blocks after a drift check, or a reviewed plan without changes. After an apply,
    /// the state has them.
    pub fn planned_checks(&self) -> Option<&CheckResults> {
        self.results.checks.as_ref()
    }

    /// Makes the run finish after initialization and validation, as for a disabled task.
    #[must_use]
    pub fn init_only(self) -> Self {
        self.with_purpose(RunPurpose::Prepare)
    }

    /// Skips the workspace steps, for a backend without workspaces ([`super::SelectedBackend::has_workspaces`]).
    #[must_use]
    pub fn without_workspaces(mut self) -> Self {
        self.setup.has_workspaces = false;
        self
    }

    /// Makes the run first push the state in [`super::steps::PREVIOUS_STATE_FILE`]. The run must start with `init`.
    #[must_use]
    pub fn with_previous_state(mut self) -> Self {
        debug_assert!(self.setup.runs_init, "the state is stored after `init`");
        self.setup.pushes_state = true;
        self
    }

    fn with_purpose(mut self, purpose: RunPurpose) -> Self {
        self.purpose = purpose;
        if !self.setup.runs_init {
            self.stage = self.stage_after_setup();
        }
        self
    }

    /// Proceeds to apply the plan under review.
    pub fn apply_plan(&mut self) {
        if self.stage == Stage::Review {
            self.stage = Stage::Step(StepKind::ApplyPlan);
        }
    }

    /// Finishes the run without applying the plan under review.
    pub fn skip_apply(&mut self) {
        if self.stage == Stage::Review {
            self.stage = Stage::Finished(Ok(()));
        }
    }

    /// Returns Terraform's reason for rejecting the approved plan as stale. The run then creates a new plan.
    pub fn stale_reason(&self) -> Option<&str> {
        self.results.stale_reason.as_deref()
    }

    /// Returns the plan of an inspection or a reviewed run, once it is available.
    pub fn plan(&self) -> Option<&Plan> {
        self.results.plan.as_ref()
    }

    /// The stage after the workspace is selected.
    fn stage_after_select(&self) -> Stage {
        Stage::Step(if self.setup.pushes_state { StepKind::StatePush } else { StepKind::Validate })
    }

    /// The stage after everything is prepared.
    fn stage_after_setup(&self) -> Stage {
        match self.purpose {
            RunPurpose::Apply => Stage::Step(StepKind::Apply),
            RunPurpose::Prepare => Stage::Finished(Ok(())),
            RunPurpose::ReviewSavedPlan => Stage::Step(StepKind::ShowPlan),
            RunPurpose::SavePlan | RunPurpose::Review | RunPurpose::Drift(_) => Stage::Step(StepKind::SavePlan),
            RunPurpose::ApplyApprovedPlan => Stage::Step(StepKind::ApplyPlan),
            RunPurpose::Plan => Stage::Step(StepKind::Plan),
        }
    }

    /// Returns the next action. The same step is returned until [`Self::handle_exit`] is called.
    #[expect(clippy::should_implement_trait, reason = "not an iterator: alternates with handle_exit and never ends")]
    pub fn next(&mut self) -> Action {
        if std::mem::take(&mut self.lock_retries.is_backoff_pending) {
            return Action::Wait(LOCK_RETRY_DELAY * self.lock_retries.count.min(8));
        }
        match &self.stage {
            Stage::Step(kind) => {
                let mut step = steps::step(&self.binary, &self.task, *kind);
                if let (StepKind::SavePlan, Some(action)) = (kind, &self.invoked_action) {
                    step.argv.push(format!("-invoke={}", action.address).into());
                    if self.binary.version.at_least(1, 16) && action.changed.len() <= TARGETS_MAX {
                        step.argv.extend(action.changed.iter().map(|resource| format!("-target={resource}").into()));
                    }
                }
                Action::Exec(step)
            }
            Stage::RecreateWorkspace => Action::Exec(steps::step(&self.binary, &self.task, StepKind::WorkspaceNew)),
            Stage::StatePushed(rejection) => {
                let rejection = rejection.clone();
                self.stage = Stage::Step(StepKind::Validate);
                Action::StatePushed(rejection)
            }
            Stage::MarkInitialized => {
                self.stage = self.stage_after_setup();
                Action::MarkInitialized
            }
            Stage::Review => Action::Review,
            Stage::Finished(result) => Action::Done(result.clone().map_err(StepFailure)),
        }
    }

    /// Whether the run ended because `init` failed, for a reason that may be particular to this machine.
    pub fn has_init_failed(&self) -> bool {
        self.results.has_init_failed
    }

    /// Whether the run ended with errors that all say that no connection was made.
    pub fn has_failed_to_connect(&self) -> bool {
        self.results.has_failed_to_connect
    }

    /// The warnings of `validate` since the last call, for the log.
    pub fn take_warnings(&mut self) -> Vec<String> {
        std::mem::take(&mut self.results.warnings)
    }

    /// Handles the exit of the step returned by [`Self::next`]. Does nothing once the run has finished.
    pub fn handle_exit(&mut self, exit: Exit, stdout: &[u8], stderr: &[u8]) {
        let (kind, is_recreating) = match self.stage {
            Stage::Step(kind) => (kind, false),
            Stage::RecreateWorkspace => (StepKind::WorkspaceNew, true),
            Stage::StatePushed(_) | Stage::MarkInitialized | Stage::Review | Stage::Finished(_) => return,
        };
        let step = steps::step(&self.binary, &self.task, kind);
        let stdout_text = String::from_utf8_lossy(stdout);
        // Other steps write errors to standard error. Here they are in the events.
        let event_errors = if step.emits_events { events::errors(&stdout_text) } else { String::new() };
        let stderr = event_errors + &String::from_utf8_lossy(stderr);
        let output = StepOutput { stdout: &stdout_text, stderr: &stderr };
        let has_exit_code = matches!(exit, Exit::Code(_));
        let is_aborted = exit == Exit::Code(2)
            && !steps::has_finished_plan(&stdout_text, &stderr, stdout_text.ends_with(steps::TRUNCATION_WARNING));
        let ok = matches!(exit, Exit::Code(code) if step.ok_exit_codes.contains(&code) && !is_aborted)
            || has_exit_code && step.tolerated_errors.iter().any(|text| output.contains(text));
        if !ok
            && has_exit_code
            && self.lock_retries.count < LOCK_RETRIES_MAX
            && output.is_creation_locked()
            && !events::has_started_applying(output.stdout)
        {
            self.lock_retries.count += 1;
            self.lock_retries.is_backoff_pending = true;
            return;
        }
        self.stage = match kind {
            _ if is_recreating && ok => Stage::Step(StepKind::Init),
            // Report the `init` error, not the failed attempt to create the workspace.
            _ if is_recreating => {
                self.results.has_init_failed = true;
                Stage::Finished(Err(self.setup.init_error.take().unwrap_or_default()))
            }
            StepKind::Init if ok && !self.setup.has_workspaces => self.stage_after_select(),
            StepKind::Init if ok => Stage::Step(StepKind::WorkspaceNew),
            StepKind::Init
                if has_exit_code
                    && self.setup.has_workspaces
                    && self.setup.init_error.is_none()
                    && output.is_workspace_missing() =>
            {
                self.setup.init_error = Some(self.failure_message(kind, exit, &output));
                Stage::RecreateWorkspace
            }
            StepKind::Init if let Some(message) = diagnostics::missing_variables(&self.task, output.stderr) => {
                Stage::Finished(Err(message))
            }
            StepKind::WorkspaceNew if ok => Stage::Step(StepKind::WorkspaceSelect),
            StepKind::WorkspaceSelect if ok => self.stage_after_select(),
            StepKind::StatePush if ok => Stage::StatePushed(None),
            StepKind::StatePush if has_exit_code && output.has_newer_state() => {
                Stage::StatePushed(Some(tail(&self.for_display(output.stderr))))
            }
            StepKind::Validate if has_exit_code => self.handle_validation(exit, &output),
            StepKind::SavePlan if ok && matches!(self.purpose, RunPurpose::Drift(_)) => Stage::Step(StepKind::ShowPlan),
            StepKind::ShowPlan if ok && let RunPurpose::Drift(inputs) = self.purpose => {
                self.results.checks = CheckResults::parse(stdout);
                let result = drift::find(&stdout_text, inputs).map(|drift| self.results.drift = drift);
                Stage::Finished(
                    result.map_err(|error| self.for_display(&format!("cannot read the plan as JSON: {error}"))),
                )
            }
            StepKind::Plan if ok => {
                self.set_plan(&stdout_text, exit == Exit::Code(2));
                Stage::Finished(Ok(()))
            }
            StepKind::SavePlan
                if ok || self.invoked_action.as_ref().is_some_and(|it| output.is_action_missing(&it.address)) =>
            {
                let has_changes = exit == Exit::Code(2);
                self.set_plan(&stdout_text, has_changes);
                self.stage_after_saved_plan(has_changes, &stdout_text)
            }
            StepKind::ShowPlan if ok && self.plan().is_some_and(|plan| !plan.has_changes) => {
                self.results.checks = CheckResults::parse(stdout);
                Stage::Finished(Ok(()))
            }
            StepKind::ShowPlan if ok => Stage::Review,
            StepKind::ShowPlan if has_exit_code && self.purpose == RunPurpose::ReviewSavedPlan => {
                self.replace_plan(&output)
            }
            StepKind::Apply | StepKind::ApplyPlan if ok => Stage::Finished(Ok(())),
            StepKind::Apply | StepKind::ApplyPlan | StepKind::Plan | StepKind::SavePlan
                if has_exit_code && !self.setup.has_restarted && needs_init(output.stderr, self.setup.runs_init) =>
            {
                (self.setup.has_restarted, self.setup.pushes_state) = (true, false);
                Stage::Step(StepKind::Init)
            }
            StepKind::ApplyPlan
                if has_exit_code
                    && matches!(self.purpose, RunPurpose::ApplyApprovedPlan | RunPurpose::ReviewSavedPlan)
                    && output.is_plan_stale()
                    && !events::has_started_applying(output.stdout) =>
            {
                self.replace_plan(&output)
            }
            _ => self.fail(kind, exit, &output),
        };
    }

    /// Ends the run with the error of a step.
    fn fail(&mut self, kind: StepKind, exit: Exit, output: &StepOutput<'_>) -> Stage {
        self.results.has_init_failed = kind == StepKind::Init;
        self.results.has_failed_to_connect =
            matches!(exit, Exit::Code(_)) && diagnostics::has_only_connect_errors(output.stderr);
        Stage::Finished(Err(self.failure_message(kind, exit, output)))
    }

    fn stage_after_saved_plan(&mut self, has_changes: bool, text: &str) -> Stage {
        if self.purpose == RunPurpose::SavePlan {
            Stage::Finished(Ok(()))
        } else if has_changes || text.contains(", in check \"") {
            Stage::Step(StepKind::ShowPlan)
        } else {
            // Terraform warns about each check that does not pass.
            self.results.checks = Some(CheckResults::default());
            Stage::Finished(Ok(()))
        }
    }

    /// Plans again after Terraform rejected an earlier run's plan.
    fn replace_plan(&mut self, output: &StepOutput<'_>) -> Stage {
        self.results.stale_reason = Some(tail(&self.for_display(output.stderr)));
        self.purpose = RunPurpose::Review;
        Stage::Step(StepKind::SavePlan)
    }

    fn handle_validation(&mut self, exit: Exit, output: &StepOutput<'_>) -> Stage {
        match diagnostics::parse_validation(&self.task, output.stdout) {
            Some(Validation::Valid { warnings }) => {
                let redacted_warnings: Vec<String> = warnings.iter().map(|warning| self.for_display(warning)).collect();
                self.results.warnings.extend(redacted_warnings);
                Stage::MarkInitialized
            }
            Some(Validation::Invalid { explanation: Some(text), .. }) => Stage::Finished(Err(text)),
            Some(Validation::Invalid { explanation: None, text }) => Stage::Finished(Err(format!(
                "error tf-validate for '{}': {}",
                self.task,
                tail(&self.for_display(&text))
            ))),
            None => Stage::Finished(Err(self.failure_message(StepKind::Validate, exit, output))),
        }
    }

    fn failure_message(&self, kind: StepKind, exit: Exit, output: &StepOutput<'_>) -> String {
        if exit == Exit::Code(2)
            && let Some(signal) = caught_signal(output.stderr)
        {
            // The dump is in the run's log, and would push this out of a stored error.
            return format!("error tf-{} for '{}': {TERMINATED}{signal}", kind.as_str(), self.task);
        }
        let exit_description = match exit {
            Exit::Code(code) => format!("exit status {code}"),
            Exit::Signal(signal) => match signal_hook::low_level::signal_name(signal) {
                Some(name) => format!("{TERMINATED}{signal} ({name})"),
                None => format!("{TERMINATED}{signal}"),
            },
        };
        // Events that report no error show only the progress. The first line of a long output may be cut.
        let has_events = output.stdout.lines().take(2).any(|line| line.starts_with("{\"@"));
        let text = if output.stderr.trim().is_empty() && !has_events { output.stdout } else { output.stderr };
        // `init` also prints the sources of nested modules, whose credentials the agent does not know.
        let text = &if kind == StepKind::Init { redact_credentials(&self.for_display(text)) } else { text.to_owned() };
        let is_conflict = kind == StepKind::StatePush && output.is_state_conflict();
        let advice = if is_conflict { Some(STATE_CONFLICT_ADVICE) } else { diagnostics::advice(text) };
        let text = format!(
            "error tf-{} for '{}': {exit_description}\n\n{}",
            kind.as_str(),
            self.task,
            tail(&self.for_display(text))
        );
        advice.map_or_else(|| text.trim_end().to_owned(), |advice| format!("{}\n\n{advice}", text.trim_end()))
    }
}

/// Returns the signal that Go's runtime names before it dumps all stacks and exits, as in `SIGABRT: abort`.
fn caught_signal(stderr: &str) -> Option<&str> {
    let heading = stderr.split_once("\nPC=0x")?.0.lines().last()?;
    heading.split_once(": ").map(|(name, _)| name).filter(|name| name.starts_with("SIG"))
}

/// Whether `init` may fix this Terraform error. `has_run_init` is whether the run has already initialized the directory.
pub fn needs_init(stderr: &str, has_run_init: bool) -> bool {
    let output = StepOutput { stdout: "", stderr };
    if has_run_init { output.is_provider_missing() } else { output.needs_init() }
}

/// Whether this error says that the step could not begin: the state is locked, or the directory needs `init`.
pub fn has_not_begun(stderr: &str) -> bool {
    let output = StepOutput { stdout: "", stderr };
    output.needs_init() || output.is_creation_locked() || output.contains("Error acquiring the state lock")
}

/// Whether this error of `plan -invoke` reports that an action uses `caller`, and a calling resource has no instance.
pub fn is_caller_missing(error: &str) -> bool {
    error.split_whitespace().collect::<Vec<_>>().join(" ").contains("not found for action")
}

/// Truncates long output to its tail, starting at a line boundary if possible.
fn tail(text: &str) -> String {
    let text = text.trim();
    if text.len() <= ERROR_TEXT_MAX {
        return text.to_owned();
    }
    let suffix = &text[text.ceil_char_boundary(text.len() - ERROR_TEXT_MAX)..];
    let whole_lines = suffix.split_once('\n').map_or(suffix, |(_, remaining)| remaining);
    format!("[{} earlier bytes omitted]\n{whole_lines}", text.len() - whole_lines.len())
}

#[cfg(test)]
mod tests;
