//! Follows Terraform's output: writes it to the log line by line, and reports the progress.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_base::clock;
use quorate_core::definition::address::redact_credentials;
use quorate_core::resource_changes::ResourceChange;
use quorate_core::task::TaskName;
use quorate_core::task::report::RunProgress;
use quorate_guardian::Stream;
use quorate_terraform::StepKind;
use quorate_terraform::apply_effects::ApplyEffects;
use quorate_terraform::events::{self, ApplyProgress, LineSplitter};
use tokio::sync::oneshot;
use tracing::info;

use super::mask::Mask;
use super::resource_changes::ChangedResources;

/// The progress of the current runs, by task.
#[derive(Debug, Default)]
pub struct ProgressTable {
    tasks: Mutex<BTreeMap<TaskName, RunProgress>>,
    update_count: AtomicU64,
}

impl ProgressTable {
    /// Returns a counter that increases with every progress update.
    pub fn update_count(&self) -> u64 {
        self.update_count.load(Ordering::Relaxed)
    }

    /// Returns a task's progress, or `None` between steps.
    pub(crate) fn get(&self, task: &str) -> Option<RunProgress> {
        self.tasks.lock().get(task).copied()
    }

    /// Returns the progress of all tasks with an active step.
    pub fn all(&self) -> BTreeMap<TaskName, RunProgress> {
        self.tasks.lock().clone()
    }

    /// Records the progress reported by an executor.
    pub fn record_progress(&self, task: &str, report: Option<&(String, u64, u64)>) {
        let parse_step = |step_name: &str| {
            StepKind::ALL.into_iter().map(StepKind::as_str).find(|parse_step| *parse_step == step_name)
        };
        let progress = report.and_then(|(step_name, done, total)| {
            Some(RunProgress { step: parse_step(step_name)?, done: *done, total: *total })
        });
        if self.get(task) != progress {
            self.set(task, progress);
        }
    }

    fn set(&self, task: &str, progress: Option<RunProgress>) {
        match progress {
            Some(progress) => self.tasks.lock().insert(task.into(), progress),
            None => self.tasks.lock().remove(task),
        };
        self.update_count.fetch_add(1, Ordering::Relaxed);
    }
}

/// Handles the output of one step.
pub(super) struct OutputListener<'a> {
    task: &'a str,
    step: StepKind,
    /// Whether standard output consists of events, one JSON object per line.
    has_json_events: bool,
    /// `log = true` in driver "terraform".
    logs_output: bool,
    lines: [LineSplitter; 2],
    changes: ApplyProgress,
    effects: ApplyEffects,
    /// When the step finished planning, by `Now::mono`.
    planned_at: Option<Duration>,
    progress: &'a ProgressTable,
    mask: Mask,
    /// Collects the run's changed resources.
    resources: Option<&'a ChangedResources>,
    /// Receives an apply's planned changes.
    plan_sender: Option<oneshot::Sender<Vec<ResourceChange>>>,
}

impl Drop for OutputListener<'_> {
    fn drop(&mut self) {
        self.progress.set(self.task, None);
    }
}

impl<'a> OutputListener<'a> {
    pub(super) fn new(
        task: &'a str,
        step: StepKind,
        has_json_events: bool,
        logs_output: bool,
        progress: &'a ProgressTable,
    ) -> Self {
        let (lines, changes, planned_at, mask) = Default::default();
        let listener = Self {
            task,
            step,
            has_json_events,
            logs_output,
            lines,
            changes,
            effects: ApplyEffects::default(),
            planned_at,
            progress,
            mask,
            resources: None,
            plan_sender: None,
        };
        listener.publish_progress();
        listener
    }

    /// Sets the mask for redacting secrets.
    pub(super) fn with_mask(mut self, mask: Mask) -> Self {
        self.mask = mask;
        self
    }

    /// Sets the collector for the resources that the step reports.
    pub(super) fn with_collector(mut self, resources: &'a ChangedResources) -> Self {
        self.resources = Some(resources);
        self
    }

    /// Returns a channel that receives an apply's planned changes as soon as they are complete.
    pub(super) fn subscribe_to_plan(&mut self) -> oneshot::Receiver<Vec<ResourceChange>> {
        let (sender, receiver) = oneshot::channel();
        self.plan_sender = self.step.applies().then_some(sender);
        receiver
    }

    fn publish_progress(&self) {
        let (done, total) = (self.changes.done(), self.changes.total());
        self.progress.set(self.task, Some(RunProgress { step: self.step.as_str(), done, total }));
    }

    /// Handles a chunk of output. `lost_bytes` bytes were dropped before it.
    pub(super) fn handle(&mut self, stream: Stream, bytes: &[u8], lost_bytes: u64) {
        let stream_index = usize::from(stream == Stream::Stderr);
        if lost_bytes > 0 {
            self.lines[stream_index].skip();
            self.effects.handle_gap();
        }
        let lines = self.lines[stream_index].split(bytes);
        self.handle_lines(stream, lines);
    }

    /// When an apply finished its plan, by `Now::mono`.
    pub(super) fn planned_at(&self) -> Option<Duration> {
        self.planned_at
    }

    /// Flushes any incomplete last line after the step has finished. Returns the effects of an apply.
    pub(super) fn finish(mut self) -> ApplyEffects {
        for (stream, stream_index) in [(Stream::Stdout, 0), (Stream::Stderr, 1)] {
            let last_lines = self.lines[stream_index].split(b"\n");
            self.handle_lines(stream, last_lines);
        }
        std::mem::take(&mut self.effects)
    }

    fn handle_lines(&mut self, stream: Stream, lines: Vec<Vec<u8>>) {
        let is_events = self.has_json_events && stream == Stream::Stdout;
        let mut has_progressed = false;
        for line in lines {
            has_progressed |= is_events && self.changes.handle_line(&line);
            if let Some(resources) = self.resources.filter(|_| is_events) {
                resources.with_collector(|it| it.handle_event(&line));
            }
            if is_events {
                self.effects.handle_event(&line);
            } else if !self.has_json_events {
                self.effects.handle_text(&String::from_utf8_lossy(&line));
            }
            if self.logs_output {
                let line = String::from_utf8_lossy(&line);
                let text = if is_events { events::message(&line) } else { line };
                let text = self.mask.redact_text(&text);
                let text = if self.step == StepKind::Init { redact_credentials(&text) } else { text };
                let text = text.trim_end();
                if !text.is_empty() {
                    info!(task = self.task, step = self.step.as_str(), "{text}");
                }
            }
        }
        if self.planned_at.is_none() && self.step == StepKind::Apply && self.changes.is_planned() {
            self.planned_at = Some(clock::now().mono);
        }
        if let Some(plan) = self.effects.plan()
            && let Some(sender) = self.plan_sender.take()
        {
            drop(sender.send(plan.to_vec()));
        }
        if has_progressed {
            self.publish_progress();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_is_available_only_while_the_step_runs() {
        let progress = ProgressTable::default();
        let mut listener = OutputListener::new("edge", StepKind::Apply, true, false, &progress);
        assert_eq!(progress.get("edge"), Some(RunProgress { step: "apply", done: 0, total: 0 }));
        let before = progress.update_count();
        assert_eq!(listener.planned_at(), None);
        let plan = br#"{"type":"change_summary","changes":{"add":2,"change":0,"remove":0,"operation":"plan"}}"#;
        listener.handle(Stream::Stdout, &plan[..10], 0);
        listener.handle(Stream::Stderr, b"{\"type\":\"apply_complete\"}\n", 0);
        assert_eq!(progress.update_count(), before);
        listener.handle(Stream::Stdout, &plan[10..], 0);
        listener.handle(Stream::Stdout, b"\n{\"type\":\"apply_complete\"}", 0);
        assert_eq!(progress.get("edge"), Some(RunProgress { step: "apply", done: 0, total: 2 }));
        listener.handle(Stream::Stdout, b"\n", 0);
        assert_eq!(progress.get("edge"), Some(RunProgress { step: "apply", done: 1, total: 2 }));
        assert!(listener.planned_at().is_some());
        listener.finish();
        assert_eq!(progress.get("edge"), None);
        assert!(progress.get("other").is_none() && progress.update_count() > before);
    }
}
