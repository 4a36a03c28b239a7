//! Reviews a plan before it is applied. A policy program can reject the plan, and it may need approval.

use std::os::unix::ffi::OsStringExt as _;
use std::path::Path;

use quorate_base::clock;
use quorate_base::runtime;
use quorate_core::attempt::{self, PlanSource, SAVED_BYTES_MAX, SavedPlan, StalePlanReason, Verdict};
use quorate_core::hold::{Hold, Reason};
use quorate_core::plan::TerraformPlan;
use quorate_core::plan::actions::summary_text;
use quorate_core::state::holds::mebibytes;
use quorate_core::state::parts::{Manifest, PLAIN_MAX};
use quorate_core::state::{CONTENT_MAX, StateResponse, UNSPLIT_MAX};
use quorate_core::task::CancelReason;
use quorate_core::task::report::FAILED_WITH;
use quorate_guardian::Exit;
use quorate_terraform::PLAN_FILE;
use quorate_terraform::directory::Directory;
use tracing::{info, warn};

use super::attempt_error::{AttemptError, blocking};
use super::fingerprint::InputHasher;
use super::run_context::RunContext;
use super::state::unsaved::StateGuard;
use super::working_dir::{JSON_FILE, os_env};
use crate::plans::PlanRecord;
use crate::state::service::ClusterState;

/// Maximum size of a plan's stored changes, in bytes.
const CHANGES_MAX: usize = 4 << 20;
/// Maximum overhead of a stored plan, including encryption.
const OVERHEAD: usize = 64 << 10;

/// Reads the output of `terraform show -json`, without the values that Terraform marks as sensitive.
pub(super) fn read_plan(json: &[u8]) -> Result<TerraformPlan, AttemptError> {
    let plan = TerraformPlan::from_json(json).map(TerraformPlan::redacted);
    plan.map_err(|error| AttemptError::Failed(format!("cannot read the plan as JSON: {error}")))
}

/// The decision about a plan.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ReviewDecision {
    /// Apply the plan.
    Apply,
    /// The plan waits for approval. The text describes its changes.
    NeedsApproval(String),
}

/// Reviews the plans of one run.
#[derive(Clone, Copy)]
pub(super) struct PlanReview<'a> {
    pub(super) run: &'a RunContext<'a>,
    /// The policy program's environment.
    pub(super) env: &'a [(String, String)],
    /// Stores the parts of a large plan.
    pub(super) service: &'a ClusterState,
    pub(super) hasher: InputHasher<'a>,
    pub(super) guard: StateGuard<'a>,
}

impl PlanReview<'_> {
    /// Returns the approved plan that this run must apply. There is none if the task's inputs, state or review settings
    /// have changed since the plan was created.
    pub(super) async fn approved_plan(&self) -> Result<Option<PlanRecord>, AttemptError> {
        let approval = self.run.authority.delegated_leases.approved_plan(self.run.start.run).await;
        let Some((record, approved_by)) = approval.map_err(AttemptError::Failed)? else { return Ok(None) };
        if let Err(cause) = attempt::check_approved(&record, self.run.wait_for(self.hasher.fingerprint()).await?) {
            match cause {
                StalePlanReason::Unconfirmed => self.log_outdated(
                    "an operator replaced the state, or the revision, inputs or review settings may have changed",
                ),
                StalePlanReason::FingerprintChanged => self.run.log_message(
                    "the approved plan is not applied: the task's inputs have changed. Creating a new plan",
                ),
            }
            return Ok(None);
        }
        let (id, changes) = (record.run, record.resources());
        self.run.resources.with_collector(|it| it.handle_plan(changes));
        self.run.log_message(&format!("applying the plan {id}, approved by {approved_by}"));
        if let Some(live_log) = self.run.log() {
            live_log.push(&format!("{}\n", self.run.mask().redact_text(record.text.trim_end())));
        }
        Ok(Some(record))
    }

    /// Logs why the plan that an operator approved or deployed is not applied.
    pub(super) fn log_outdated(&self, reason: &str) {
        let plan_label = if self.run.start.spec.run.review.is_on() { "approved" } else { "confirmed" };
        let text = format!("the {plan_label} plan is out of date: creating a new one");
        warn!(task = self.run.start.task.as_str(), reason = reason, "{text}");
        self.run.log_message(&format!("{text} ({reason})"));
    }

    /// Saves the plan from the task directory for the deployment's run, which otherwise plans again.
    pub(super) async fn save_plan(&self, plan: &quorate_terraform::Plan) -> Result<(), AttemptError> {
        let (run, dir) = (self.run, self.run.dir().to_owned());
        let (task, fingerprint) = (run.start.task.clone(), run.wait_for(self.hasher.fingerprint()).await?);
        let revision_id = run.revision.as_ref().and_then(|revision| revision.id());
        match blocking(move || Directory::open_existing(&dir)?.read(PLAN_FILE, SAVED_BYTES_MAX as u64)).await {
            Ok(file) => {
                let plan = SavedPlan {
                    task,
                    run: run.start.run,
                    module: revision_id,
                    fingerprint,
                    text: plan.text.clone(),
                    file,
                };
                self.hasher.terraform.saved_plans.lock().await.insert(plan);
            }
            Err(reason) => warn!(task = task.as_str(), reason = reason.message(), "failed to save the plan file"),
        }
        Ok(())
    }

    /// Restores an earlier plan file to where Terraform reads it.
    pub(super) async fn restore_plan(&self, source: PlanSource<'_>) -> Result<(), AttemptError> {
        let secrets = self.run.secrets.clone();
        let file = match source {
            PlanSource::New | PlanSource::Replan(_) => return Ok(()),
            PlanSource::Saved(plan) => {
                self.run.log_message("using the plan shown by the deployment");
                if let Some(live_log) = self.run.log() {
                    live_log.push(&format!("{}\n", self.run.mask().redact_text(&plan.text)));
                }
                plan.file.clone()
            }
            PlanSource::Approved(plan) | PlanSource::ApprovedWithoutState(plan)
                if let Some(manifest) = Manifest::decode(&plan.file) =>
            {
                let file = self.run.wait_for(self.service.download(manifest)).await?;
                file.map_err(|response| match response {
                    StateResponse::Broken(reason) => AttemptError::Failed(reason),
                    response => AttemptError::Interrupted(format!("the approved plan cannot be read: {response}")),
                })?
            }
            PlanSource::Approved(plan) | PlanSource::ApprovedWithoutState(plan) => plan.file.clone(),
        };
        let dir = self.run.dir().to_owned();
        let write_file = move || {
            let result = Directory::open(&dir).and_then(|directory| directory.replace(PLAN_FILE, &file));
            result.map_err(|error| error.to_string()).and_then(|_| secrets.chown_directory())
        };
        blocking(write_file).await
    }

    /// Returns the plan file as stored in its record: either inline or as the manifest of its staged parts.
    /// `record_bytes` is the size of the rest of the record. Puts the task on hold if the plan exceeds the size limit.
    async fn stage_plan(&self, record_bytes: usize) -> Result<Vec<u8>, AttemptError> {
        let dir = self.run.dir().to_owned();
        let size = tokio::fs::symlink_metadata(dir.join(PLAN_FILE)).await.map_or(0, |metadata| metadata.len());
        let mut limit = CONTENT_MAX;
        if size <= limit as u64 {
            let read =
                move || Directory::open_existing(&dir).and_then(|directory| directory.read(PLAN_FILE, limit as u64));
            let file = runtime::spawn_blocking(read).await;
            let file =
                file.map_err(|error| AttemptError::Failed(format!("the stored plan cannot be read: {error}")))?;
            if file.len() <= PLAIN_MAX {
                return Ok(file);
            }
            match self.run.wait_for(self.service.upload(&file)).await? {
                Ok(manifest) => return Ok(manifest.encode()),
                // A cluster in `alive` mode stores no parts.
                Err(StateResponse::Unavailable(_)) if file.len() + record_bytes <= UNSPLIT_MAX => {
                    return Ok(file);
                }
                Err(StateResponse::Unavailable(_)) => limit = UNSPLIT_MAX,
                Err(response) => {
                    return Err(AttemptError::Interrupted(format!("the plan could not be stored: {response}")));
                }
            }
        }
        let (size, limit) = (mebibytes(size), mebibytes(limit as u64));
        let reason = format!("the plan cannot be stored for approval: its size is {size}, and the limit is {limit}");
        let text = format!("{reason}. Split the module, or remove `approval`");
        self.guard.hold(Hold::new(&self.run.start.task, Reason::PlanTooLarge, text)).await;
        Err(AttemptError::Failed(reason))
    }

    /// Reviews the plan in the task directory. `json` is Terraform's unredacted JSON output. `warnings` is a reason to
    /// require approval regardless of the task's settings.
    pub(super) async fn decide(
        &self,
        plan: Option<&quorate_terraform::Plan>,
        json: Vec<u8>,
        plan_source: Option<PlanSource<'_>>,
        approval_reason: Option<String>,
    ) -> Result<ReviewDecision, AttemptError> {
        let (task, mut text) = (&self.run.start.task, plan.map_or_default(|plan| plan.text.clone()));
        let parsed_plan = read_plan(&json)?;
        self.run_policy(json).await?;
        let counts = parsed_plan.summary();
        let summary = summary_text(counts, parsed_plan.action_invocations.len());
        // A repeated action follows the run's own plan, which has the resource changes that a deployment showed.
        let repeats_action = parsed_plan.action_invocations.iter().any(|it| it.resource().is_none());
        if !repeats_action {
            self.run.resources.with_collector(|it| it.handle_plan(parsed_plan.changes()));
        }
        match Verdict::evaluate(
            self.run.start,
            self.run.deployment_role().filter(|_| !repeats_action),
            &text,
            parsed_plan.effect(),
            approval_reason.is_some(),
        ) {
            Verdict::Apply => {
                self.run.log_message(&format!("applying plan ({summary})"));
                return Ok(ReviewDecision::Apply);
            }
            Verdict::DiffersFromPreview => {
                return Err(AttemptError::Cancelled(CancelReason::Requested(format!(
                    "cancelled before the apply: the plan ({summary}) has different actions from the one \
                     that was shown. View it with `quorate task logs {task}`; `quorate task retry {task}` or \
                     the next trigger applies the revision"
                ))));
            }
            Verdict::NeedsApproval => {}
        }
        let changes = self.redact_secrets(&parsed_plan)?.to_stored(CHANGES_MAX);
        if let Some(is_covered) = plan_source.and_then(|source| source.covers(&changes)) {
            if is_covered {
                self.run.log_message("the regenerated plan matches the approved changes");
                return Ok(ReviewDecision::Apply);
            }
            let text = "the approved plan is out of date: the regenerated plan has different changes";
            warn!(task = self.run.start.task.as_str(), "{text}");
            self.run.log_message(text);
        }
        text.extend(approval_reason.map(|reason| format!("\n\nWarning: {reason}.")));
        let file = self.stage_plan(text.len() + changes.len() + OVERHEAD).await?;
        let record = PlanRecord {
            run: self.run.start.run,
            agent: self.run.me.to_string(),
            epoch: self.run.start.epoch.0,
            created_at_micros: clock::wall().as_microsecond(),
            trigger: self.run.start.trigger.as_str().to_owned(),
            counts: [counts.add, counts.change, counts.destroy, counts.outputs],
            fingerprint: self.run.wait_for(self.hasher.fingerprint()).await?,
            text,
            changes,
            file,
        };
        self.run
            .authority
            .delegated_leases
            .store_plan(self.run.start.run, &record)
            .await
            .map_err(|reason| AttemptError::Interrupted(format!("the plan could not be stored: {reason}")))?;
        info!(task = task.as_str(), run = %self.run.start.run, %summary, "the plan needs approval: quorate task plan {task}");
        let text = format!("plan {summary} needs approval");
        self.run.log_message(&format!("{text}: quorate task approve {task}"));
        Ok(ReviewDecision::NeedsApproval(text))
    }

    /// Redacts the secrets known to this agent, which Terraform may not have marked as sensitive.
    pub(super) fn redact_secrets(&self, plan: &TerraformPlan) -> Result<TerraformPlan, AttemptError> {
        serde_json::from_value(self.run.secrets.data_mask.redact_changes(&serde_json::json!(plan)))
            .map_err(AttemptError::failed)
    }

    /// Deletes the stored plan, because it was applied or this run has made it out of date.
    pub(super) async fn delete_stored_plan(&self) {
        if let Err(reason) = self.run.authority.delegated_leases.delete_plan(self.run.start.run).await {
            // The task's next run deletes it.
            warn!(task = self.run.start.task.as_str(), reason = reason, "failed to delete the old plan, will retry");
        }
    }

    /// Removes the plan file as soon as possible, because it contains secrets.
    pub(super) async fn remove_plan(&self) {
        let dir = self.run.dir().to_owned();
        let remove = move || {
            Directory::open(&dir).and_then(|directory| directory.remove(PLAN_FILE).and(directory.remove(JSON_FILE)))
        };
        if let Err(error) = runtime::spawn_blocking(remove).await {
            warn!(task = self.run.start.task.as_str(), %error, "failed to remove the plan file, which may contain secrets");
        }
    }

    /// Runs the policy program, if any, with the JSON plan on standard input and the task name in `QUORATE_TASK`.
    pub(super) async fn run_policy(&self, json: Vec<u8>) -> Result<(), AttemptError> {
        let (run, policy) = (self.run, &self.run.start.spec.run.review.policy);
        let Some(program) = policy.first() else { return Ok(()) };
        run.log_message(&format!("policy: {program}"));
        let mut spawn = run.spawn_request(policy, Path::new("."));
        spawn.env = os_env(self.env);
        let file = run.dir().join(JSON_FILE);
        let metadata = tokio::fs::symlink_metadata(&file).await;
        if metadata.map_err(|error| AttemptError::Failed(format!("cannot read {}: {error}", file.display())))?.len()
            == 0
        {
            spawn.stdin = json;
        } else {
            spawn.launch.input = Some(file.into_os_string().into_vec());
            run.chown_directory().await?;
        }
        let result = run.exec_program(spawn, "policy").await?.error_if_stopped()?;
        if result.exit == Exit::Code(0) {
            return Ok(());
        }
        let text = format!("the policy rejected the plan: {program}{FAILED_WITH}{}", result.exit);
        Err(AttemptError::Failed(result.with_tail(&text)))
    }
}
