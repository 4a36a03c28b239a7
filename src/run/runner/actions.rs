//! Keeps a task's [pending Terraform actions](quorate_core::workspace::actions) current during a run.

use std::io::ErrorKind;

use quorate_core::hold::dismiss_command;
use quorate_core::plan::actions::Invocation;
use quorate_core::workspace::actions::PendingActions;
use quorate_guardian::Exit;
use quorate_terraform::apply_effects::ApplyEffects;
use quorate_terraform::directory::Directory;
use quorate_terraform::revision::installed_modules_trigger_actions;
use tracing::debug;

use super::attempt_error::{AttemptError, blocking};
use super::processes::ProcessResult;
use super::working_dir::WorkingDir;

/// The file in the task directory that lists the pending actions if the cluster stores no record, as with `-once`.
const FILE: &str = ".pending-actions";
/// Maximum size of [`FILE`], in bytes.
const FILE_MAX: u64 = 16 << 20;
/// Maximum number of actions listed in a message.
const LISTED_MAX: usize = 5;

/// Reads and stores the pending actions of a run's task.
pub(super) struct ActionTracker<'a>(pub(super) &'a WorkingDir<'a>);

impl ActionTracker<'_> {
    /// Whether an apply may invoke actions. The modules must be installed.
    pub(super) async fn is_needed(&self) -> bool {
        let (dir, program) = (self.0.run.dir().to_owned(), self.0.program.clone());
        let scan = move || installed_modules_trigger_actions(&dir, &program);
        self.is_supported() && quorate_base::runtime::spawn_blocking(scan).await.unwrap_or(true)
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
        self.0
            .record
            .update(|record| String::from_utf8_lossy(&content).lines().for_each(|line| record.actions.add([line])));
        Ok(())
    }

    fn pending(&self) -> PendingActions {
        self.0.record.current().actions
    }

    /// Returns the action to invoke next.
    pub(super) fn first(&self) -> Option<String> {
        self.pending().addresses().next().map(str::to_owned)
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
        let addresses = planned.iter().filter(|it| it.follows_change()).map(|it| it.address.as_str());
        record.update(|record| record.actions.add(addresses));
        self.store().await?;

        *self.0.effects() = ApplyEffects::default();
        let result = self.0.step(step, env, &mut Vec::new()).await;
        let has_succeeded = result.as_ref().is_ok_and(|result| result.exit == Exit::Code(0));
        let actions = self.0.effects().action_results(planned, has_succeeded);
        record.update(|record| record.actions.record_apply(before, &actions.completed, &actions.incomplete));
        if has_succeeded {
            self.store().await?;
        } else if let Err(error) = record.store_after_failure(run).await.and(self.update_file().await) {
            debug!(task = run.start.task.as_str(), reason = error.message(), "all planned actions remain pending");
        }
        result
    }

    /// Removes an action that completed or no longer exists.
    pub(super) async fn remove(&self, address: &str) -> Result<(), AttemptError> {
        self.0.record.update(|record| record.actions.remove([address]));
        self.store().await
    }

    /// Stores the pending actions in the cluster, or else in the task directory.
    pub(super) async fn store(&self) -> Result<(), AttemptError> {
        self.0.record.store(self.0.run).await?;
        self.update_file().await
    }

    async fn update_file(&self) -> Result<(), AttemptError> {
        let (dir, is_in_cluster) = (self.0.run.dir().to_owned(), self.0.run.start.workspace.is_some());
        let content = self.pending().addresses().collect::<Vec<_>>().join("\n");
        let write = move || {
            let directory = Directory::open(&dir)?;
            if is_in_cluster || content.is_empty() {
                directory.remove(FILE)
            } else {
                directory.replace(FILE, content.as_bytes())
            }
        };
        blocking(write).await.map(drop)
    }

    /// Lists the pending actions and how to give up on them, as a warning in Terraform's format.
    pub(super) fn warning(&self) -> Option<String> {
        let run = self.0.run;
        let pending = Some(self.pending()).filter(|pending| !pending.is_empty())?;
        let mut addresses: Vec<&str> = pending.addresses().take(LISTED_MAX + 1).collect();
        if let Some(last) = addresses.get_mut(LISTED_MAX) {
            *last = "and more";
        }
        let remedy = match run.start.workspace {
            Some(_) => format!("run `{}`", dismiss_command(&run.start.task)),
            None => format!("delete {} on {}", run.task_dir.join(FILE).display(), run.me),
        };
        Some(format!(
            "Warning: these Terraform actions have not completed: {}. The next run invokes those that the module still \
             defines. To skip them, which can leave the device out of date, {remedy}",
            run.mask().redact_text(&addresses.join(", "))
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
