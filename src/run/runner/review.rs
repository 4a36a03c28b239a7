//! Reviews a plan before it is applied: a program can refuse it, and it may have to wait for an approval.

use std::ffi::OsString;
use std::path::Path;

use quorate_proto::message::VALUE_MAX;
use tracing::{info, warn};

use super::Runner;
use super::command::with_tail;
use super::exec::{OutputKind, ProcessResult, end_span, join_trace};
use super::stopped::Stopped;
use crate::clock;
use crate::guardian::{Cause, Exit, RunKey, Spawn, Stream};
use crate::run::plans::Record;
use crate::task::Start;
use crate::task::resource_changes::ResourceChange;
use crate::terraform::directory::Directory;
use crate::terraform::{self, PLAN_FILE, plan_json};

/// Limit of the JSON of a plan or state that the guardian keeps while the agent is busy. A larger plan cannot be reviewed.
const JSON_MAX: u32 = 32 << 20;
/// The stored part of its text, in bytes.
const CHANGES_MAX: usize = 4 << 20;
/// Limit of the additional size of a stored plan, including its encryption.
const OVERHEAD: usize = 64 << 10;

/// The decision about a plan.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ReviewDecision {
    /// Apply the plan.
    Apply,
    /// The plan waits for approval. The text describes its changes.
    Waits(String),
}

/// The plan of a run whose task has reviews.
#[derive(Clone, Copy)]
pub(super) enum Review<'a> {
    /// The run makes a plan.
    New,
    /// The run applies the approved plan.
    Stored,
    /// The approved plan contains dynamic secrets that were revoked when its run ended. So this run makes a plan with its
    /// own, and applies it if it makes the same changes.
    SameAs(&'a Record),
}

impl Runner {
    /// The approved plan that this run must apply. There is none if the inputs of the task have changed since it was
    /// made.
    pub(super) async fn approved_plan(&self, start: &Start) -> Result<Option<Record>, Stopped> {
        let found = self.authority.lent.approved_plan(start.run).await;
        let Some((record, by)) = found.map_err(Stopped::Failed)? else { return Ok(None) };
        let now = self.interruptible(start, async { Ok(self.fingerprint(start).await) }).await?;
        if let (Some(then), Some(now)) = (record.fingerprint, now)
            && then != now
        {
            self.note(
                start,
                "the approved plan is not applied: the inputs of the task have changed since. Creating a new plan",
            );
            return Ok(None);
        }
        let (id, changes) = (uuid::Uuid::from_bytes(record.run), ResourceChange::of_plan(&record.changes));
        self.observers.resources.with(start.run, |it| it.handle_plan(changes));
        self.note(start, &format!("applying the plan {id}, approved by {by}"));
        if let Some(live) = self.observers.logs.of(start.run) {
            live.push(&format!("{}\n", record.text.trim_end()));
        }
        Ok(Some(record))
    }

    /// Writes an approved plan to the place where Terraform reads it.
    pub(super) async fn put_plan(&self, start: &Start, record: &Record) -> Result<(), Stopped> {
        let secrets = self.secrets(start).await?;
        let (dir, file) = (start.spec.working_dir.clone(), record.file.clone());
        let put = move || {
            let written = Directory::open(&dir).and_then(|directory| directory.replace(PLAN_FILE, &file));
            written.map_err(|error| error.to_string()).and_then(|_| secrets.chown_directory())
        };
        let put = tokio::task::spawn_blocking(put).await;
        put.map_err(|error| error.to_string()).flatten().map_err(Stopped::Failed)
    }

    /// Runs `show -json` or `state pull`. The output is kept completely and is not logged.
    pub(super) async fn data(&self, start: &Start, mut spawn: Spawn) -> Result<(ProcessResult, Vec<u8>), Stopped> {
        spawn.keep = JSON_MAX;
        let (mut json, mut missing) = (Vec::new(), 0);
        let ended = self
            .exec(spawn, start, OutputKind::Data, &mut |stream, bytes, lost| {
                if stream == Stream::Stdout {
                    missing += lost;
                    json.extend_from_slice(bytes);
                }
            })
            .await?;
        if missing > 0 || json.len() > JSON_MAX as usize {
            let text = format!("the plan or state is too large for the agent: more than {} MiB", JSON_MAX >> 20);
            return Err(Stopped::Failed(text));
        }
        Ok((ended, json))
    }

    /// Reviews the plan in the task's directory. `json`: the plan as Terraform prints it, with all secrets.
    pub(super) async fn review(
        &self,
        start: &Start,
        env: &[(String, String)],
        plan: Option<&terraform::Plan>,
        json: Vec<u8>,
        reviewed: Option<Review<'_>>,
    ) -> Result<ReviewDecision, Stopped> {
        let review = &start.spec.run.review;
        let shown = plan_json::read(&json).map_err(Stopped::Failed)?;
        if !review.policy.is_empty() {
            self.ask_policy(start, env, &review.policy, json).await?;
        }
        let summary = shown.summary;
        self.observers.resources.with(start.run, |it| it.handle_plan(shown.resources));
        if !review.approval.holds(summary.destroy) {
            self.note(start, &format!("the plan ({summary}) is applied"));
            return Ok(ReviewDecision::Apply);
        }
        let hidden = self.mask(start.run).hide_changes(&shown.changes);
        let mut changes = hidden.to_string();
        if changes.len() > CHANGES_MAX {
            let why = format!("{} MiB of changes are left out: read the text of the plan", changes.len() >> 20);
            let hash = blake3::hash(changes.as_bytes()).to_hex();
            let resources = plan_json::without_values(&hidden);
            changes = serde_json::json!({"left_out": why, "blake3": hash.as_str(), "resource_changes": resources})
                .to_string();
        }
        if let Some(Review::SameAs(approved)) = reviewed {
            if plan_json::make_same_changes(&approved.changes, &changes) {
                self.note(start, "with new secrets from Vault, the plan makes the approved changes");
                return Ok(ReviewDecision::Apply);
            }
            let text = "the approved plan is out of date: with new secrets from Vault, the plan makes other changes";
            warn!(task = start.task, "{text}");
            self.note(start, text);
        }
        let dir = start.spec.working_dir.clone();
        let read = move || Directory::existing(&dir).and_then(|directory| directory.read(PLAN_FILE, VALUE_MAX as u64));
        let file = tokio::task::spawn_blocking(read).await.map_err(|error| Stopped::Failed(error.to_string()))?;
        let file = file.map_err(|error| Stopped::Failed(format!("the stored plan cannot be read: {error}")))?;
        let text = plan.map(|plan| plan.text.clone()).unwrap_or_default();
        let size = file.len() + text.len() + changes.len() + OVERHEAD;
        if size > VALUE_MAX {
            let (is, may) = (size >> 20, VALUE_MAX >> 20);
            let text = format!("the plan cannot be stored for approval: it has {is} MiB, the limit is {may} MiB");
            return Err(Stopped::Failed(text));
        }
        let record = Record {
            run: start.run.0.into_bytes(),
            agent: self.me.to_string(),
            epoch: start.epoch.0,
            made: clock::utc().timestamp_micros(),
            trigger: start.trigger.as_str().to_owned(),
            counts: [summary.add, summary.change, summary.destroy, summary.outputs],
            fingerprint: self.interruptible(start, async { Ok(self.fingerprint(start).await) }).await?,
            text,
            changes,
            file,
        };
        self.authority
            .lent
            .keep_plan(start.run, &record)
            .await
            .map_err(|why| Stopped::Interrupted(format!("the plan could not be stored: {why}")))?;
        let task = &start.task;
        info!(task, run = %start.run, %summary, "the plan waits for approval: quorate task plan {task}");
        let text = format!("plan {summary} waits for approval");
        self.note(start, &format!("{text}: quorate task approve {task}"));
        Ok(ReviewDecision::Waits(text))
    }

    /// Deletes the stored plan, because it was applied or this run has made it out of date.
    pub(super) async fn forget_plan(&self, start: &Start) {
        if let Err(why) = self.authority.lent.forget_plan(start.run).await {
            // The next run of the task deletes it.
            warn!(task = start.task, reason = why, "the old plan could not be deleted and stays for now");
        }
    }

    /// Removes the plan file as soon as possible, because it contains secrets.
    pub(super) async fn remove_plan(&self, start: &Start) {
        let dir = start.spec.working_dir.clone();
        let remove = move || Directory::open(&dir).and_then(|directory| directory.remove(PLAN_FILE));
        if let Ok(Err(error)) = tokio::task::spawn_blocking(remove).await {
            warn!(task = start.task, %error, "the file of the plan cannot be removed; it may hold secrets");
        }
    }

    /// Runs the policy. It gets the plan as JSON on standard input, and the name of the task in `QUORATE_TASK`.
    pub(super) async fn ask_policy(
        &self,
        start: &Start,
        env: &[(String, String)],
        policy: &[String],
        json: Vec<u8>,
    ) -> Result<(), Stopped> {
        let program = policy.first().cloned().unwrap_or_default();
        self.note(start, &format!("policy: {}", policy.join(" ")));
        let mut spawn = Spawn::new(
            RunKey::new(start.task.as_str(), start.run.0),
            policy.iter().map(OsString::from),
            Path::new("."),
        );
        spawn.env = env.iter().map(|(name, value)| (name.into(), value.into())).collect();
        spawn.launch = self.secrets(start).await?.launch();
        spawn.stdin = json;
        spawn.grace = start.spec.grace;
        let span = self.observers.traces.span(start.run, "policy");
        join_trace(&mut spawn.env, &span);
        let ended = self.exec(spawn, start, OutputKind::Text, &mut |_, _, _| {}).await;
        end_span(span, &ended, &[0]);
        let ended = ended?;
        match (&ended.by, ended.exit) {
            (Cause::Itself, Exit::Code(0)) => Ok(()),
            (Cause::Itself, exit) => {
                let text = format!("the policy refuses the plan: {program} ended with {exit}");
                Err(Stopped::Failed(with_tail(&text, &ended)))
            }
            (by, _) => Err(Stopped::Interrupted(by.to_string())),
        }
    }

    /// Adds a message of the agent to the log of a run.
    pub(super) fn note(&self, start: &Start, text: &str) {
        if let Some(live) = self.observers.logs.of(start.run) {
            live.note(text);
        }
    }
}
