//! Reviews a plan before it is applied: a program can refuse it, and it may have to wait for an approval.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::ffi::OsStringExt as _;
use std::path::Path;

use tracing::{info, warn};

use super::Runner;
use super::command::with_tail;
use super::exec::{OutputKind, ProcessResult, end_span, join_trace};
use super::stopped::Stopped;
use crate::clock;
use crate::guardian::{Cause, Exit, RunKey, Spawn, Stream};
use crate::hold::{Hold, Reason};
use crate::run::plans::Record;
use crate::state::holds::mebibytes;
use crate::state::parts::{Manifest, PLAIN_MAX};
use crate::state::{CONTENT_MAX, StateAnswer, WHOLE_MAX};
use crate::task::plan_filter::PlanFilter;
use crate::task::resource_changes::ResourceChange;
use crate::task::{Purpose, Start};
use crate::terraform::directory::Directory;
use crate::terraform::{self, PLAN_FILE, plan_json};

/// The JSON of a plan is kept whole up to this size, which the guardian can pass to a policy.
const JSON_MAX: usize = 7 << 20;
/// The file in the task's directory from which a policy reads a larger one.
const JSON_FILE: &str = "quorate.tfplan.json";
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
        let (id, changes) = (record.run, ResourceChange::of_plan(&record.changes));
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
        let file = match Manifest::decode(&record.file) {
            None => record.file.clone(),
            Some(manifest) => {
                let file = self.interruptible(start, async { Ok(self.state.service.download(manifest).await) }).await?;
                file.map_err(|answer| match answer {
                    StateAnswer::Broken(why) => Stopped::Failed(why),
                    answer => Stopped::Interrupted(format!("the approved plan cannot be read: {answer:?}")),
                })?
            }
        };
        let dir = start.spec.working_dir.clone();
        let put = move || {
            let written = Directory::open(&dir).and_then(|directory| directory.replace(PLAN_FILE, &file));
            written.map_err(|error| error.to_string()).and_then(|_| secrets.chown_directory())
        };
        let put = tokio::task::spawn_blocking(put).await;
        put.map_err(|error| error.to_string()).flatten().map_err(Stopped::Failed)
    }

    /// Runs `show -json` (`is_plan`) or `state pull`, and returns the output, which is not logged. Of a large plan only the
    /// changes are returned, and a policy finds all of it in [`JSON_FILE`].
    pub(super) async fn data(
        &self,
        start: &Start,
        mut spawn: Spawn,
        is_plan: bool,
    ) -> Result<(ProcessResult, Vec<u8>), Stopped> {
        let not_written =
            |error: io::Error| Stopped::Failed(format!("cannot write {JSON_FILE} for the policy: {error}"));
        let mut file: io::Result<Option<File>> = Ok(None);
        if is_plan && start.purpose != Purpose::Drift && !start.spec.run.review.policy.is_empty() {
            let dir = start.spec.working_dir.clone();
            let created = tokio::task::spawn_blocking(move || Directory::existing(&dir)?.create(JSON_FILE).map(Some));
            file = created.await.map_err(io::Error::other).flatten();
        }
        spawn.lossless = true;
        let limit = if is_plan { JSON_MAX } else { CONTENT_MAX };
        let (mut json, mut filter, mut size) = (Vec::new(), PlanFilter::default(), 0);
        let mut has_gaps = false;
        let ended = self
            .exec(spawn, start, OutputKind::Data, &mut |stream, bytes, lost| {
                if stream != Stream::Stdout {
                    return;
                }
                has_gaps |= lost > 0;
                size += bytes.len();
                if size <= limit {
                    json.extend_from_slice(bytes);
                } else if is_plan {
                    for piece in [std::mem::take(&mut json).as_slice(), bytes] {
                        filter.push(piece);
                        if let Ok(Some(open)) = &mut file
                            && let Err(error) = open.write_all(piece)
                        {
                            file = Err(error);
                        }
                    }
                }
            })
            .await?;
        if has_gaps {
            return Err(Stopped::Failed("a part of the output of Terraform was lost".to_owned()));
        }
        if size <= limit {
            return file.map(|_| (ended, json)).map_err(not_written);
        }
        if !is_plan {
            let (size, limit) = (mebibytes(size as u64), mebibytes(limit as u64));
            return Err(Stopped::Failed(format!("the state has {size}, and the limit is {limit}")));
        }
        file.map(|_| (ended, filter.finish())).map_err(not_written)
    }

    /// The plan file in the form for its record: itself, or the manifest of its staged parts. `beside`: the bytes of the
    /// rest of the record. Above the limit the task is held.
    async fn stage_plan(&self, start: &Start, beside: usize) -> Result<Vec<u8>, Stopped> {
        let dir = start.spec.working_dir.clone();
        let size = tokio::fs::symlink_metadata(dir.join(PLAN_FILE)).await.map_or(0, |about| about.len());
        let mut limit = CONTENT_MAX;
        if size <= limit as u64 {
            let read = move || Directory::existing(&dir).and_then(|directory| directory.read(PLAN_FILE, limit as u64));
            let file = tokio::task::spawn_blocking(read).await.map_err(|error| Stopped::Failed(error.to_string()))?;
            let file = file.map_err(|error| Stopped::Failed(format!("the stored plan cannot be read: {error}")))?;
            if file.len() <= PLAIN_MAX {
                return Ok(file);
            }
            match self.interruptible(start, async { Ok(self.state.service.upload(&file).await) }).await? {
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
        self.hold(start, Hold::new(&start.task, Reason::PlanTooLarge, text)).await;
        Err(Stopped::Failed(why))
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
            warn!(task = start.task.as_str(), "{text}");
            self.note(start, text);
        }
        let text = plan.map(|plan| plan.text.clone()).unwrap_or_default();
        let file = self.stage_plan(start, text.len() + changes.len() + OVERHEAD).await?;
        let record = Record {
            run: start.run,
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
        info!(task = task.as_str(), run = %start.run, %summary, "the plan waits for approval: quorate task plan {task}");
        let text = format!("plan {summary} waits for approval");
        self.note(start, &format!("{text}: quorate task approve {task}"));
        Ok(ReviewDecision::Waits(text))
    }

    /// Deletes the stored plan, because it was applied or this run has made it out of date.
    pub(super) async fn forget_plan(&self, start: &Start) {
        if let Err(why) = self.authority.lent.forget_plan(start.run).await {
            // The next run of the task deletes it.
            warn!(task = start.task.as_str(), reason = why, "the old plan could not be deleted and stays for now");
        }
    }

    /// Removes the plan file as soon as possible, because it contains secrets.
    pub(super) async fn remove_plan(&self, start: &Start) {
        let dir = start.spec.working_dir.clone();
        let remove = move || {
            Directory::open(&dir).and_then(|directory| directory.remove(PLAN_FILE).and(directory.remove(JSON_FILE)))
        };
        if let Ok(Err(error)) = tokio::task::spawn_blocking(remove).await {
            warn!(task = start.task.as_str(), %error, "the file of the plan cannot be removed; it may hold secrets");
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
            RunKey::new(start.task.as_str(), start.run.uuid()),
            policy.iter().map(OsString::from),
            Path::new("."),
        );
        spawn.env = env.iter().map(|(name, value)| (name.into(), value.into())).collect();
        let (secrets, file) = (self.secrets(start).await?, start.spec.working_dir.join(JSON_FILE));
        spawn.launch = secrets.launch();
        let about = tokio::fs::symlink_metadata(&file).await;
        if about.map_err(|error| Stopped::Failed(format!("cannot read {}: {error}", file.display())))?.len() == 0 {
            spawn.stdin = json;
        } else {
            spawn.launch.input = Some(file.into_os_string().into_vec());
            let given = tokio::task::spawn_blocking(move || secrets.chown_directory()).await;
            given.map_err(|error| error.to_string()).flatten().map_err(Stopped::Failed)?;
        }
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
