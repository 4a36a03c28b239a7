//! Condenses a task's report into one row: its status, since when, and why.

pub(in crate::cli) mod steps;

use quorate_api::attention::format_names;
use quorate_api::bodies::{
    ActivityState, AdviceBody, ClusterTaskBody, ObstacleBody, OpenEnum, REDACTED_OUTPUT, SummaryStatus,
};
use quorate_core::task::ObstacleKind;
use quorate_report::error_summary;

use super::{summary, sync, tasks};
use crate::cli::color::{Style, clean};
use crate::cli::time;
use crate::cli::time::LocalTime;

/// A shorter cause is easier to read again than to look up in another row.
const REPEATED_CAUSE_MAX: usize = 45;

/// A row of a task table.
#[derive(Debug, Clone)]
pub(in crate::cli) struct Digest<'a> {
    pub(in crate::cli) task: &'a ClusterTaskBody,
    pub(in crate::cli) now: LocalTime,
    pub(super) status: OpenEnum<SummaryStatus>,
    /// The cause of the failure, if the last run failed.
    pub(super) error: Option<String>,
    /// What the status and the error do not already say.
    pub(super) reasons: Vec<String>,
    /// The other tasks that this row stands for.
    pub(super) similar: Vec<&'a str>,
    obstacles: Vec<&'a ObstacleBody>,
}

impl<'a> Digest<'a> {
    /// Includes the obstacles that explain the status or need an operator.
    pub(in crate::cli) fn new(task: &'a ClusterTaskBody, now: LocalTime) -> Self {
        Self::with_obstacles(task, now, |obstacle| {
            task.enabled
                && (obstacle.command.is_some()
                    || obstacle.name == ObstacleKind::SourceFailing
                    || task.is_accepted_shortage(obstacle))
                && !obstacle.chosen
                || task.summary.obstacle.as_ref() == Some(&obstacle.name)
                || sync::out_of_sync(task)
                    .and(task.next.as_ref())
                    .is_some_and(|next| next.cause.as_ref() == Some(&obstacle.name))
        })
    }

    pub(in crate::cli) fn with_all_obstacles(task: &'a ClusterTaskBody, now: LocalTime) -> Self {
        Self::with_obstacles(task, now, |_| true)
    }

    fn with_obstacles(task: &'a ClusterTaskBody, now: LocalTime, include: impl Fn(&ObstacleBody) -> bool) -> Self {
        let reason = sync::reason(task);
        // A hold that is not the reason has its own paragraph.
        let others =
            task.obstacles.iter().filter(|it| Some(*it) != reason && it.name != ObstacleKind::Held && include(it));
        let mut obstacles: Vec<_> = reason.into_iter().chain(others).collect();
        if obstacles.iter().any(|it| it.name == ObstacleKind::SourceFailing) {
            obstacles.retain(|it| it.name != ObstacleKind::NoInputs);
        }
        let status = task.summary.status.clone();
        obstacles.retain(|it| status != SummaryStatus::Running || it.name != ObstacleKind::Paused);
        let has_failed = task.summary.error.is_some();
        let error = failed_run_error(task).filter(|_| has_failed).map(error_summary::summarize);
        // Until its first failing run finishes, only the summary has the cause.
        let error = error.or_else(|| task.summary.error.as_deref().map(clean));
        let advice: Vec<_> = obstacles.iter().map(|obstacle| (&obstacle.name, &obstacle.advice)).collect();
        // The advice for a guard includes that for what must clear before it.
        let is_included =
            |name| advice.iter().any(|(other, advice)| *other != name && advice.cause.as_ref() == Some(name));
        let unexplained =
            advice.iter().filter(|(name, _)| (**name != ObstacleKind::Retry || error.is_none()) && !is_included(*name));
        let reasons = unexplained.filter_map(|(name, advice)| describe(name, advice)).collect();
        Self { task, now, status, error, reasons, similar: Vec::new(), obstacles }
    }

    /// Mentions drift, for a screen that has no paragraph about it.
    pub(in crate::cli) fn with_drift(mut self) -> Self {
        self.reasons.extend(self.task.drift.iter().flat_map(|it| &it.found).map(|it| format!("drift: {}", it.text)));
        self
    }

    /// Replaces a long cause with a reference to the first task that has it.
    pub(super) fn referring_to(&self, first: &str) -> Self {
        let length: usize = self.error.iter().chain(&self.reasons).map(String::len).sum();
        if first == self.task.name || length <= REPEATED_CAUSE_MAX || self.is_output_hidden() {
            return self.clone();
        }
        Self { error: None, reasons: vec![format!("same as {first}")], ..self.clone() }
    }

    /// A key that is equal for rows that differ only in the task's name and in times.
    pub(super) fn cause(&self) -> (OpenEnum<SummaryStatus>, Vec<String>) {
        let texts = self.error.iter().chain(&self.reasons);
        let words = texts.flat_map(|text| text.split([' ', '`', '\'']));
        (self.status.clone(), words.filter(|word| *word != self.task.name).map(str::to_owned).collect())
    }

    pub(super) fn similar_names(&self) -> String {
        if self.needs_approval() { self.similar.join(", ") } else { format_names(&self.similar) }
    }

    /// The names under which docs/troubleshooting.md explains the obstacles.
    pub(in crate::cli) fn obstacle_names(&self) -> String {
        self.obstacles
            .iter()
            .map(|it| it.name.as_str())
            .filter(|name| *name != self.label())
            .collect::<Vec<_>>()
            .join(", ")
    }

    pub(super) fn needs_approval(&self) -> bool {
        self.status == SummaryStatus::NeedsApproval || self.obstacles.iter().any(|it| it.name == ObstacleKind::Approval)
    }

    pub(super) fn needs_attention(&self) -> bool {
        self.status.needs_attention()
            || self.task.sync.as_ref().is_some_and(|sync| sync.needs_person || sync.overdue)
            || self.obstacles.iter().any(|it| it.command.is_some() && !it.chosen || self.task.is_accepted_shortage(it))
    }

    /// Whether the agent withheld the error from this token.
    pub(in crate::cli) fn is_output_hidden(&self) -> bool {
        self.error.as_deref() == Some(REDACTED_OUTPUT)
    }

    pub(in crate::cli) fn full_error(&self) -> Option<&'a str> {
        self.error.as_ref().and(failed_run_error(self.task))
    }

    /// The [`Self::detail`] for a screen that also prints the [`Self::full_error`].
    pub(in crate::cli) fn short_detail(&self) -> String {
        if self.full_error().is_some() { self.detail_without_error() } else { self.detail() }
    }

    pub(in crate::cli) fn label(&self) -> &str {
        self.status.label()
    }

    pub(in crate::cli) fn style(&self) -> Style {
        if self.needs_attention() && !self.status.needs_attention() {
            Style::Warn
        } else {
            summary::style(&self.status)
        }
    }

    /// How long the task has been running or out of sync, or else how long ago it was last applied.
    pub(in crate::cli) fn age(&self) -> Option<String> {
        let since = match self.status.known() {
            Some(SummaryStatus::Running) => self.task.activity.since.as_deref(),
            Some(SummaryStatus::InSync) => self.task.last_run().map(|run| run.end_time.as_str()),
            Some(SummaryStatus::Disabled) => {
                self.task.changed.as_ref().filter(|it| it.what == "disabled").map(|it| it.at.as_str())
            }
            _ => sync::out_of_sync(self.task)?.since.as_deref(),
        };
        time::format_age(since, self.now)
    }

    /// The cause, followed by what happens next.
    pub(super) fn detail(&self) -> String {
        let rest = self.detail_without_error();
        match &self.error {
            Some(error) if self.is_output_hidden() => join([format!("the last run failed {error}"), rest]),
            Some(error) if self.status == SummaryStatus::Failing => join([error.clone(), rest]),
            Some(error) => join([rest, format!("last error: {error}")]),
            None => rest,
        }
    }

    fn detail_without_error(&self) -> String {
        let activity = &self.task.activity;
        let remark = activity.why.clone().filter(|_| activity.state == ActivityState::Running);
        join(self.reasons.iter().cloned().chain(self.outlook()).chain(remark))
    }

    fn outlook(&self) -> Option<String> {
        let (task, is_failing) = (self.task, self.status == SummaryStatus::Failing);
        let remaining = |until: &str| Some(time::format_rough(time::parse(until)? - self.now.timestamp));
        if task.activity.state == ActivityState::Running {
            let progress = task.activity.progress.as_ref().map_or_default(tasks::format_progress);
            return Some(match self.status.known() {
                Some(SummaryStatus::Running) => progress.trim_start_matches(", ").to_owned(),
                Some(SummaryStatus::InSync) if task.drift.as_ref().is_some_and(|it| it.repeated) => {
                    "repeating".to_owned()
                }
                Some(SummaryStatus::InSync) => "checking for drift".to_owned(),
                _ => format!("a run is in progress{progress}"),
            });
        }
        match self.obstacles.first() {
            Some(first) => {
                let when = task.next_advice().unwrap_or_else(|| first.advice.clone()).when?;
                Some(format!("{} in {}", clean(&when.label), remaining(&when.at)?))
            }
            None if !task.enabled || self.status == SummaryStatus::Blocked => None,
            None if is_failing => Some(format!("next retry in {}", remaining(task.next_retry.as_deref()?)?)),
            None => Some(format!("next run in {}", remaining(task.next_run.as_deref()?)?)),
        }
    }
}

fn join(parts: impl IntoIterator<Item = String>) -> String {
    let parts = parts.into_iter().filter(|part| !part.is_empty());
    let separator = |part: &str| if part.starts_with(char::is_uppercase) { '.' } else { ';' };
    parts.reduce(|text, part| format!("{}{} {part}", text.trim_end_matches('.'), separator(&part))).unwrap_or_default()
}

/// Returns what an obstacle adds to the status and to the screen's pause notice.
fn describe(obstacle: &OpenEnum<ObstacleKind>, advice: &AdviceBody) -> Option<String> {
    let text = match obstacle.known() {
        Some(ObstacleKind::Disabled | ObstacleKind::Running) => "",
        Some(ObstacleKind::Paused) => "paused",
        Some(ObstacleKind::Retry) => "an attempt failed",
        _ => advice.detail.as_ref().unwrap_or(&advice.reason),
    };
    (!text.is_empty()).then(|| clean(text))
}

fn failed_run_error(task: &ClusterTaskBody) -> Option<&str> {
    task.failed_run()?.error.as_deref()
}
