//! Wraps each process that may lock a state in a configured backend. Releases a lock left by a run that crashed or was
//! killed, which [`quorate_core::workspace::usage`] recognizes, and reports the holder of any other lock.

use nix::unistd::{Uid, User};
use quorate_base::clock;
use quorate_base::runtime;
use quorate_core::workspace::usage::{LockAdvice, StateUsage};
use quorate_guardian::Exit;
use quorate_terraform::state_lock::{Lock, LockError, advice_for_pg};
use tracing::{debug, info};

use crate::runner::attempt_error::AttemptError;
use crate::runner::processes::ProcessResult;
use crate::runner::working_dir::WorkingDir;

/// State lock handling for one step or command.
pub(in crate::runner) struct StateLock<'a> {
    dir: &'a WorkingDir<'a>,
    /// Whether a release was already attempted. A lock that survives it needs an operator.
    has_released: bool,
}

/// What to do after a process exits.
pub(in crate::runner) enum LockOutcome {
    /// Retry, because the process was blocked by a killed run's lock, which is now released.
    Retry,
    /// Continue with this result.
    Continue(ProcessResult),
}

impl<'a> StateLock<'a> {
    /// Returns `None` if no lock can outlive its run: the cluster reassigns its own locks, and the kernel releases file
    /// locks.
    pub(in crate::runner) fn if_needed(dir: &'a WorkingDir<'a>) -> Option<Self> {
        let uses_file = dir.state.backend.kind == "local" || dir.run.start.is_speculative();
        (!dir.has_cluster_state() && !uses_file).then_some(Self { dir, has_released: false })
    }

    /// Records who is about to acquire the lock.
    pub(in crate::runner) async fn record_holder(&self) {
        let start = self.dir.run.start;
        let holder = self.holder_name().await;
        self.update_usage(|usage| {
            usage.record_start(start.run, holder, clock::wall().as_millisecond());
            if start.kind.applies() {
                usage.blocked_by = None;
            }
        })
        .await;
    }

    /// Records whether the process may have left a lock behind, and handles any lock that blocked it.
    pub(in crate::runner) async fn handle_exit(
        &mut self,
        result: Result<ProcessResult, AttemptError>,
    ) -> Result<LockOutcome, AttemptError> {
        let WorkingDir { run, state, env, .. } = self.dir;
        let error = result.as_ref().ok().and_then(|result| self.lock_error(result));
        // Terraform exits with 11 when it crashes, and with 2 when it aborts.
        let is_clean_exit = result
            .as_ref()
            .is_ok_and(|result| matches!(result.exit, Exit::Code(0 | 1)) || result.is_plan_with_changes());
        if is_clean_exit && error != Some(LockError::NotReleased) {
            self.update_usage(StateUsage::record_clean_exit).await;
        } else if !matches!(result, Err(AttemptError::GuardianLost(_))) {
            self.update_usage(|usage| usage.record_unclean_exit(clock::wall().as_millisecond())).await;
        }
        let mut result = result?;
        let advice = match error {
            Some(LockError::Held(lock)) if self.release_if_lost(&lock).await? => return Ok(LockOutcome::Retry),
            Some(LockError::Held(lock)) => lock.advice(&run.start.task),
            Some(LockError::HeldBySession(lock)) => lock.advice_for_consul(&run.start.task),
            Some(LockError::HeldByConnection) => advice_for_pg(&run.start.task, &state.backend, env),
            Some(LockError::NotReleased) | None => return Ok(LockOutcome::Continue(result)),
        };
        self.report(advice, &mut result).await;
        Ok(LockOutcome::Continue(result))
    }

    /// Explains a lock that stopped a step such as `init`, which takes the lock only with the `consul` backend.
    pub(in crate::runner) async fn explain(&self, result: &mut ProcessResult) {
        if let Some(LockError::HeldBySession(lock)) = self.lock_error(result) {
            self.report(lock.advice_for_consul(&self.dir.run.start.task), result).await;
        }
    }

    fn lock_error(&self, result: &ProcessResult) -> Option<LockError> {
        if result.exit == Exit::Code(0) {
            return None;
        }
        let [stdout, stderr] = [&result.stdout, &result.stderr].map(|bytes| String::from_utf8_lossy(bytes));
        LockError::read(&self.dir.state.backend.kind, &stdout, &stderr)
    }

    /// Adds the advice to the run log, the error output and the task's obstacles.
    async fn report(&self, advice: LockAdvice, result: &mut ProcessResult) {
        let run = self.dir.run;
        // The command is not redacted. It contains no secrets, and must work even if a password matches one of its
        // words.
        let text = run.mask().redact_text(&advice.text);
        let line = format!("{text}: {}", advice.command);
        run.log_message(&line);
        result.stderr.extend(format!("\n{line}\n").into_bytes());
        let advice = LockAdvice { text, ..advice };
        self.dir.blocking_lock.get_or_init(|| advice.clone());
        if run.start.kind.applies() {
            self.update_usage(|usage| usage.blocked_by = Some(advice)).await;
        }
    }

    /// Force-unlocks the state if a crashed or killed run left this lock. Returns whether a release was attempted.
    async fn release_if_lost(&mut self, lock: &Lock) -> Result<bool, AttemptError> {
        let WorkingDir { run, record, .. } = self.dir;
        let Some((holder, created_at)) = &lock.holder else { return Ok(false) };
        let Some(lost_run) = record.usage().lost_run_with_lock(holder, created_at.as_millisecond()) else {
            return Ok(false);
        };
        if std::mem::replace(&mut self.has_released, true) {
            return Ok(false);
        }
        let args = ["force-unlock", "-no-color", "-force", &lock.id];
        let (result, _) = self.dir.command_once(&args, "force-unlock", None).await?;
        let text = if result.exit == Exit::Code(0) {
            format!("released the lock of the lost run {lost_run} ({holder})")
        } else {
            format!("failed to release the lock of the lost run {lost_run} ({holder}): {}", result.redacted_output())
        };
        info!(task = run.start.task.as_str(), "{text}");
        run.log_message(&text);
        Ok(true)
    }

    /// `user@host`, as Terraform writes it into its lock.
    async fn holder_name(&self) -> String {
        let user = if let Some(account) = &self.dir.run.secrets.account {
            Some(account.name.clone())
        } else {
            let name = || Some(User::from_uid(Uid::current()).ok()??.name);
            runtime::spawn_blocking(name).await
        };
        let env_user = || self.dir.env.iter().find(|(name, _)| name == "USER").map(|(_, user)| user.clone());
        format!(
            "{}@{}",
            user.or_else(env_user).unwrap_or_default(),
            rustix::system::uname().nodename().to_string_lossy()
        )
    }

    /// Updates the cluster's record of who holds the state lock. A failure does not stop the run: at worst, an operator
    /// has to release its lock.
    async fn update_usage(&self, change: impl FnOnce(&mut StateUsage)) {
        let WorkingDir { run, record, .. } = self.dir;
        if let Err(error) = record.update_usage(run, change).await {
            debug!(task = run.start.task.as_str(), reason = error.message(), "failed to record the lock holder");
        }
    }
}
