//! Keeps a task's [pending Terraform actions](quorate_core::workspace::actions) current during a run.

use std::collections::BTreeSet;
use std::io::ErrorKind;

use quorate_cluster::collections::Collect as _;
use quorate_cluster::text;
use quorate_core::hold::{Hold, Reason, dismiss_command};
use quorate_core::plan::actions::Invocation;
use quorate_core::state::StateFile;
use quorate_core::workspace::actions::{PendingAction, PendingActions, Repetition};
use quorate_guardian::Exit;
use quorate_terraform::apply_effects::ApplyEffects;
use quorate_terraform::directory::Directory;
use quorate_terraform::revision::installed_modules_trigger_actions;
use quorate_terraform::{StepKind, steps};
use tracing::debug;

use super::attempt_error::{AttemptError, blocking};
use super::processes::ProcessResult;
use super::state::unsaved::StateGuard;
use super::working_dir::WorkingDir;

/// The file in the task directory that lists the pending actions if the cluster stores no record, as with `-once`. Each
/// line is an address, or JSON for an action with resources.
const FILE: &str = ".pending-actions";
/// Maximum size of [`FILE`], in bytes.
const FILE_MAX: u64 = 16 << 20;
/// Maximum number of addresses listed in a message.
const LISTED_MAX: usize = 5;

/// Reads and stores the pending actions of a run's task.
pub(super) struct ActionTracker<'a>(pub(super) &'a WorkingDir<'a>);

impl ActionTracker<'_> {
    /// Whether an apply may invoke actions. The modules must be installed.
    pub(super) async fn is_needed(&self) -> bool {
        let (dir, program) = (self.0.run.dir().to_owned(), self.0.program.clone());
        let scan = move || installed_modules_trigger_actions(&dir, &program);
        self.is_supported() && quorate_base::runtime::spawn_blocking(scan).await
    }

    fn is_supported(&self) -> bool {
        self.0.binary.version.at_least(1, 14)
    }

    /// Adds the actions that an earlier run left in the task directory.
    pub(super) async fn load(&self) -> Result<(), AttemptError> {
        if !self.is_supported() {
            return Ok(());
        }
        let dir = self.0.run.dir().to_owned();
        let read = move || match Directory::open_existing(&dir)?.read(FILE, FILE_MAX) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
            result => result,
        };
        let content = blocking(read).await?;
        for line in String::from_utf8_lossy(&content).lines() {
            let action = serde_json::from_str(line).unwrap_or_else(|_| PendingAction::from(line));
            self.0.record.update(|record| record.actions.add([action]));
        }
        Ok(())
    }

    fn pending(&self) -> PendingActions {
        self.0.record.current().actions
    }

    /// Returns the action to invoke next.
    pub(super) fn first(&self) -> Option<PendingAction> {
        self.pending().all().first().cloned()
    }

    /// Converts invocations to the form in which they are stored.
    fn to_pending<'i>(&self, invocations: impl IntoIterator<Item = &'i Invocation>) -> Vec<PendingAction> {
        let has_callers = self.0.binary.version.at_least(1, 16);
        let convert = |invocation: &Invocation| {
            let mut action = PendingAction::from(invocation.address.as_str());
            let resource = invocation.resource().map(str::to_owned);
            if invocation.follows_destroy() {
                action.destroyed.extend(resource.map(|it| (it, invocation.arguments_hash())));
            } else {
                action.changed.extend(resource.filter(|_| has_callers).or(invocation.caller().map(str::to_owned)));
            }
            action
        };
        invocations.into_iter().map(convert).collect()
    }

    /// Fails if a plan repeats the first action more widely than it was planned.
    pub(super) async fn check_repetition(
        &self,
        planned: &[Invocation],
        guard: StateGuard<'_>,
    ) -> Result<(), AttemptError> {
        let repeated = planned.iter().filter(|it| it.resource().is_none());
        let plan: Vec<_> =
            repeated.map(|it| Repetition { caller: it.caller(), arguments: it.arguments_hash() }).collect();
        let Some(action) = self.first().filter(|_| !plan.is_empty()) else { return Ok(()) };
        let existing = if action.only_follows_destroy() { self.existing_resources().await? } else { BTreeSet::new() };
        if action.allows(&plan, &existing) { Ok(()) } else { Err(self.hold(&action, guard).await) }
    }

    async fn existing_resources(&self) -> Result<BTreeSet<String>, AttemptError> {
        let (WorkingDir { run, binary, env, .. }, mut content) = (self.0, Vec::new());
        let result = self.0.step(steps::step(binary, &run.start.task, StepKind::StatePull), env, &mut content).await?;
        if result.exit != Exit::Code(0) {
            return Err(AttemptError::Failed(result.with_tail("the state cannot be read to repeat an action")));
        }
        let listing = StateFile::read(&content).listing().map_err(AttemptError::failed)?;
        Ok(listing.instances().map(|it| it.address).collect_set())
    }

    /// Holds the task for an action that cannot be repeated, and returns the run's error. Without a hold, every run
    /// fails that way until an operator gives up on the action.
    pub(super) async fn hold(&self, action: &PendingAction, guard: StateGuard<'_>) -> AttemptError {
        let run = self.0.run;
        let resources = list_addresses(action.destroyed.keys().chain(&action.changed).map(String::as_str));
        let text = run.mask().redact_text(&format!(
            "{} did not complete for {}, and Terraform cannot repeat it as it was planned without affecting other \
             resources. Make that change on the device yourself",
            action.address,
            if resources.is_empty() { "a resource" } else { &resources }
        ));
        if run.start.workspace.is_some() {
            guard.hold(Hold::new(&run.start.task, Reason::UnrepeatableAction, text.clone())).await;
        }
        AttemptError::Failed(text)
    }

    /// Runs the step that applies a plan. Its actions are stored first, because this machine may fail at any time.
    pub(super) async fn apply(
        &self,
        step: quorate_terraform::Step,
        planned: &[Invocation],
    ) -> Result<ProcessResult, AttemptError> {
        let WorkingDir { run, record, env, .. } = self.0;
        let before = self.pending();
        if before.is_full() && planned.iter().any(Invocation::follows_change) {
            return Err(AttemptError::failed("the plan was not applied: too many Terraform actions are pending"));
        }
        record.update(|record| record.actions.add(self.to_pending(planned.iter().filter(|it| it.follows_change()))));
        self.store().await?;

        *self.0.effects() = ApplyEffects::default();
        let result = self.0.step(step, env, &mut Vec::new()).await;
        let has_succeeded = result.as_ref().is_ok_and(|result| result.exit == Exit::Code(0));
        let actions = self.0.effects().action_results(planned, has_succeeded);
        let (completed, incomplete) = (self.to_pending(actions.completed), self.to_pending(actions.incomplete));
        record.update(|record| record.actions.record_apply(before, completed, incomplete));
        if has_succeeded {
            self.store().await?;
        } else if let Err(error) = record.store_after_failure(run).await.and(self.update_file().await) {
            debug!(task = run.start.task.as_str(), reason = error.message(), "all planned actions remain pending");
        }
        result
    }

    /// Removes an action that no longer exists, or its resources that no longer do.
    pub(super) async fn remove(&self, action: PendingAction) -> Result<(), AttemptError> {
        self.0.record.update(|record| record.actions.remove([action]));
        self.store().await
    }

    /// Stores the pending actions in the cluster, or else in the task directory.
    pub(super) async fn store(&self) -> Result<(), AttemptError> {
        self.0.record.store(self.0.run).await?;
        self.update_file().await
    }

    async fn update_file(&self) -> Result<(), AttemptError> {
        let (dir, is_in_cluster) = (self.0.run.dir().to_owned(), self.0.run.start.workspace.is_some());
        let line = |it: &PendingAction| {
            if it.has_resources() { serde_json::json!(it).to_string() } else { it.address.clone() }
        };
        let content = self.pending().all().iter().map(line).collect::<Vec<_>>().join("\n");
        let write = move || {
            let directory = Directory::open(&dir)?;
            if is_in_cluster || content.is_empty() {
                directory.remove(FILE)
            } else {
                directory.replace_durably(FILE, content.as_bytes())
            }
        };
        blocking(write).await.map(drop)
    }

    /// Lists the pending actions and how to give up on them, as a warning in Terraform's format.
    pub(super) fn warning(&self) -> Option<String> {
        let run = self.0.run;
        let pending = Some(self.pending()).filter(|pending| !pending.is_empty())?;
        let remedy = match run.start.workspace {
            Some(_) => format!("run `{}`", dismiss_command(&run.start.task)),
            None => format!("delete {} on {}", run.task_dir.join(FILE).display(), run.me),
        };
        Some(format!(
            "Warning: these Terraform actions have not completed: {}. The next run invokes those that the module still \
             defines. To skip them, which can leave the device out of date, {remedy}",
            run.mask().redact_text(&list_addresses(pending.addresses()))
        ))
    }

    /// Appends [`Self::warning`] to the error of a failed attempt.
    pub(super) fn explain(&self, error: AttemptError) -> AttemptError {
        let Some(warning) = self.warning() else { return error };
        self.0.run.log_message(&warning);
        match error {
            AttemptError::Failed(reason) => AttemptError::Failed(format!("{reason}\n\n{warning}")),
            error => error,
        }
    }
}

/// Lists the first few addresses.
fn list_addresses<'a>(addresses: impl Iterator<Item = &'a str>) -> String {
    text::list(addresses.collect::<Vec<_>>(), LISTED_MAX)
}
