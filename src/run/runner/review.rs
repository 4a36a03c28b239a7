//! Reviews a plan before it is applied: a program can refuse it, and it may have to wait for an approval.

use std::os::unix::ffi::OsStringExt as _;
use std::path::Path;

use quorate_base::clock;
use quorate_base::runtime;
use quorate_core::attempt::{self, Outdated, PlanSource, SAVED_BYTES_MAX, SavedPlan, Verdict};
use quorate_core::hold::{Hold, Reason};
use quorate_core::plan::TerraformPlan;
use quorate_core::state::holds::mebibytes;
use quorate_core::state::parts::{Manifest, PLAIN_MAX};
use quorate_core::state::{CONTENT_MAX, StateAnswer, WHOLE_MAX};
use quorate_guardian::Exit;
use quorate_terraform::PLAN_FILE;
use quorate_terraform::directory::Directory;
use tracing::{info, warn};

use super::fingerprint::InputHasher;
use super::run_context::RunContext;
use super::stopped::{Stopped, blocking};
use super::unsaved_state::StateGuard;
use super::working_dir::{JSON_FILE, os_env};
use crate::plans::PlanRecord;
use crate::state::service::ClusterState;

/// The stored part of its text, in bytes.
const CHANGES_MAX: usize = 4 << 20;
/// Limit of the additional size of a stored plan, including its encryption.
const OVERHEAD: usize = 64 << 10;

/// Reads the output of `terraform show -json`, without the values that Terraform marks as sensitive.
pub(super) fn read_plan(json: &[u8]) -> Result<TerraformPlan, Stopped> {
    let plan = TerraformPlan::from_json(json).map(TerraformPlan::redacted);
    plan.map_err(|error| Stopped::Failed(format!("cannot read the plan as JSON: {error}")))
}

/// The decision about a plan.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ReviewDecision {
    /// Apply the plan.
    Apply,
    /// The plan waits for approval. The text describes its changes.
    Waits(String),
}

/// The review of the plans of one run.
#[derive(Clone, Copy)]
pub(super) struct PlanReview<'a> {
    pub(super) run: &'a RunContext<'a>,
    /// The environment of the policy.
    pub(super) env: &'a [(String, String)],
    /// Stores the parts of a large plan.
    pub(super) service: &'a ClusterState,
    pub(super) hasher: InputHasher<'a>,
    pub(super) guard: StateGuard<'a>,
}

impl PlanReview<'_> {
    /// The approved plan that this run must apply. There is none if the inputs of the task have changed since it was
    /// made, or its state or its review.
    pub(super) async fn approved_plan(&self) -> Result<Option<PlanRecord>, Stopped> {
        let found = self.run.authority.delegated.approved_plan(self.run.start.run).await;
        let Some((record, by)) = found.map_err(Stopped::Failed)? else { return Ok(None) };
        if let Err(outdated) = attempt::check_approved(&record, self.run.wait_for(self.hasher.fingerprint()).await?) {
            match outdated {
                Outdated::Basis => self.note_outdated(
                    "a person has replaced the state, or the revision, the inputs or the review may have changed",
                ),
                Outdated::Fingerprint => self.run.note(
                    "the approved plan is not applied: the inputs of the task have changed since. Creating a new plan",
                ),
            }
            return Ok(None);
        }
        let (id, changes) = (record.run, record.resources());
        self.run.resources.with(|it| it.handle_plan(changes));
        self.run.note(&format!("applying the plan {id}, approved by {by}"));
        if let Some(live) = self.run.log() {
            live.push(&format!("{}\n", record.text.trim_end()));
        }
        Ok(Some(record))
    }

    /// Says why the plan that a person has approved or deployed is not applied.
    pub(super) fn note_outdated(&self, why: &str) {
        let which = if self.run.start.spec.run.review.is_on() { "approved" } else { "confirmed" };
        let text = format!("the {which} plan is out of date: creating a new one");
        warn!(task = self.run.start.task.as_str(), reason = why, "{text}");
        self.run.note(&format!("{text} ({why})"));
    }

    /// Keeps the plan in the task's directory for the run of its deployment. Without it that run plans again.
    pub(super) async fn save_plan(&self, plan: &quorate_terraform::Plan) -> Result<(), Stopped> {
        let (run, dir) = (self.run, self.run.dir().to_owned());
        let (task, fingerprint) = (run.start.task.clone(), run.wait_for(self.hasher.fingerprint()).await?);
        let module = run.revision.as_ref().and_then(|revision| revision.id());
        match blocking(move || Directory::existing(&dir)?.read(PLAN_FILE, SAVED_BYTES_MAX as u64)).await {
            Ok(file) => {
                let plan = SavedPlan { task, run: run.start.run, module, fingerprint, text: plan.text.clone(), file };
                self.hasher.terraform.saved_plans.lock().await.keep(plan);
            }
            Err(why) => warn!(task = task.as_str(), reason = why.text(), "the file of the plan is not kept"),
        }
        Ok(())
    }

    /// Writes the file of an earlier plan to the place where Terraform reads it.
    pub(super) async fn put_plan(&self, review: PlanSource<'_>) -> Result<(), Stopped> {
        let secrets = self.run.secrets.clone();
        let file = match review {
            PlanSource::New | PlanSource::SameAs(_) => return Ok(()),
            PlanSource::Saved(plan) => {
                self.run.note("using the plan that the deployment has shown");
                if let Some(live) = self.run.log() {
                    live.push(&format!("{}\n", plan.text));
                }
                plan.file.clone()
            }
            PlanSource::Stored(plan) | PlanSource::First(plan) if let Some(manifest) = Manifest::decode(&plan.file) => {
                let file = self.run.wait_for(self.service.download(manifest)).await?;
                file.map_err(|answer| match answer {
                    StateAnswer::Broken(why) => Stopped::Failed(why),
                    answer => Stopped::Interrupted(format!("the approved plan cannot be read: {answer:?}")),
                })?
            }
            PlanSource::Stored(plan) | PlanSource::First(plan) => plan.file.clone(),
        };
        let dir = self.run.dir().to_owned();
        let put = move || {
            let written = Directory::open(&dir).and_then(|directory| directory.replace(PLAN_FILE, &file));
            written.map_err(|error| error.to_string()).and_then(|_| secrets.chown_directory())
        };
        blocking(put).await
    }

    /// The plan file in the form for its record: itself, or the manifest of its staged parts. `beside`: the bytes of the
    /// rest of the record. Above the limit the task is held.
    async fn stage_plan(&self, beside: usize) -> Result<Vec<u8>, Stopped> {
        let dir = self.run.dir().to_owned();
        let size = tokio::fs::symlink_metadata(dir.join(PLAN_FILE)).await.map_or(0, |about| about.len());
        let mut limit = CONTENT_MAX;
        if size <= limit as u64 {
            let read = move || Directory::existing(&dir).and_then(|directory| directory.read(PLAN_FILE, limit as u64));
            let file = runtime::spawn_blocking(read).await.map_err(|error| Stopped::Failed(error.to_string()))?;
            let file = file.map_err(|error| Stopped::Failed(format!("the stored plan cannot be read: {error}")))?;
            if file.len() <= PLAIN_MAX {
                return Ok(file);
            }
            match self.run.wait_for(self.service.upload(&file)).await? {
                Ok(manifest) => return Ok(manifest.encode()),
                // The cluster has no parts, or a limit of its own.
                Err(StateAnswer::Invalid(_) | StateAnswer::Unavailable(_)) if file.len() + beside <= WHOLE_MAX => {
                    return Ok(file);
                }
                Err(StateAnswer::Invalid(_) | StateAnswer::Unavailable(_)) => limit = WHOLE_MAX,
                Err(answer) => return Err(Stopped::Interrupted(format!("the plan could not be stored: {answer:?}"))),
            }
        }
        let (size, limit) = (mebibytes(size), mebibytes(limit as u64));
        let why = format!("the plan cannot be stored for approval: it has {size}, and the limit is {limit}");
        let text = format!("{why}. Split the module, or remove `approval`");
        self.guard.hold(Hold::new(&self.run.start.task, Reason::PlanTooLarge, text)).await;
        Err(Stopped::Failed(why))
    }

    /// Reviews the plan in the task's directory. `json`: the plan as Terraform prints it, with all secrets. `doubt`: why it
    /// needs approval, whatever the task says.
    pub(super) async fn decide(
        &self,
        plan: Option<&quorate_terraform::Plan>,
        json: Vec<u8>,
        reviewed: Option<PlanSource<'_>>,
        doubt: Option<String>,
    ) -> Result<ReviewDecision, Stopped> {
        let (task, mut text) = (&self.run.start.task, plan.map(|plan| plan.text.clone()).unwrap_or_default());
        let shown = read_plan(&json)?;
        self.ask_policy(json).await?;
        let summary = shown.summary();
        self.run.resources.with(|it| it.handle_plan(shown.changes()));
        match Verdict::of(self.run.start, self.run.deploying(), &text, summary.destroy, doubt.is_some()) {
            Verdict::Apply => {
                self.run.note(&format!("the plan ({summary}) is applied"));
                return Ok(ReviewDecision::Apply);
            }
            Verdict::NotAsShown => {
                return Err(Stopped::Cancelled(format!(
                    "cancelled before the apply: its plan ({summary}) has other actions than the one that was shown. \
                     `quorate task logs {task}` has it; `quorate task run {task}` and the next trigger apply the revision"
                )));
            }
            Verdict::NeedsApproval => {}
        }
        let changes = self.hide_secrets(&shown)?.to_stored(CHANGES_MAX);
        if let Some(is_covered) = reviewed.and_then(|review| review.covers(&changes)) {
            if is_covered {
                self.run.note("made again, the plan makes the approved changes");
                return Ok(ReviewDecision::Apply);
            }
            let text = "the approved plan is out of date: made again, the plan makes other changes";
            warn!(task = self.run.start.task.as_str(), "{text}");
            self.run.note(text);
        }
        text.extend(doubt.map(|why| format!("\n\nWarning: {why}.")));
        let file = self.stage_plan(text.len() + changes.len() + OVERHEAD).await?;
        let record = PlanRecord {
            run: self.run.start.run,
            agent: self.run.me.to_string(),
            epoch: self.run.start.epoch.0,
            made: clock::utc().timestamp_micros(),
            trigger: self.run.start.trigger.as_str().to_owned(),
            counts: [summary.add, summary.change, summary.destroy, summary.outputs],
            fingerprint: self.run.wait_for(self.hasher.fingerprint()).await?,
            text,
            changes,
            file,
        };
        self.run
            .authority
            .delegated
            .keep_plan(self.run.start.run, &record)
            .await
            .map_err(|why| Stopped::Interrupted(format!("the plan could not be stored: {why}")))?;
        info!(task = task.as_str(), run = %self.run.start.run, %summary, "the plan waits for approval: quorate task plan {task}");
        let text = format!("plan {summary} waits for approval");
        self.run.note(&format!("{text}: quorate task approve {task}"));
        Ok(ReviewDecision::Waits(text))
    }

    /// Hides the secrets that this agent knows, which Terraform may not have marked.
    pub(super) fn hide_secrets(&self, plan: &TerraformPlan) -> Result<TerraformPlan, Stopped> {
        serde_json::from_value(self.run.mask().hide_changes(&serde_json::json!(plan))).map_err(Stopped::failed)
    }

    /// Deletes the stored plan, because it was applied or this run has made it out of date.
    pub(super) async fn forget_plan(&self) {
        if let Err(why) = self.run.authority.delegated.forget_plan(self.run.start.run).await {
            // The next run of the task deletes it.
            warn!(
                task = self.run.start.task.as_str(),
                reason = why,
                "the old plan could not be deleted and stays for now"
            );
        }
    }

    /// Removes the plan file as soon as possible, because it contains secrets.
    pub(super) async fn remove_plan(&self) {
        let dir = self.run.dir().to_owned();
        let remove = move || {
            Directory::open(&dir).and_then(|directory| directory.remove(PLAN_FILE).and(directory.remove(JSON_FILE)))
        };
        if let Ok(Err(error)) = runtime::spawn_blocking(remove).await {
            warn!(task = self.run.start.task.as_str(), %error, "the file of the plan cannot be removed; it may hold secrets");
        }
    }

    /// Runs the policy, if there is one. It gets the plan as JSON on standard input, and the name of the task in `QUORATE_TASK`.
    pub(super) async fn ask_policy(&self, json: Vec<u8>) -> Result<(), Stopped> {
        let (run, policy) = (self.run, &self.run.start.spec.run.review.policy);
        let Some(program) = policy.first() else { return Ok(()) };
        run.note(&format!("policy: {}", policy.join(" ")));
        let mut spawn = run.spawn(policy, Path::new("."));
        spawn.env = os_env(self.env);
        let file = run.dir().join(JSON_FILE);
        let about = tokio::fs::symlink_metadata(&file).await;
        if about.map_err(|error| Stopped::Failed(format!("cannot read {}: {error}", file.display())))?.len() == 0 {
            spawn.stdin = json;
        } else {
            spawn.launch.input = Some(file.into_os_string().into_vec());
            run.chown_directory().await?;
        }
        let ended = run.exec_program(spawn, "policy").await?.unless_stopped()?;
        if ended.exit == Exit::Code(0) {
            return Ok(());
        }
        let text = format!("the policy refuses the plan: {program} ended with {}", ended.exit);
        Err(Stopped::Failed(ended.with_tail(&text)))
    }
}
