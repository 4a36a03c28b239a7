//! Applies a command to all tasks that match a pattern: lists them, prompts once, and shows progress.
//!
//! A failure on one task does not stop the others. All failures are listed at the end.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;

use quorate_api::bodies::{ClusterTaskBody, ClusterTasksBody};
use quorate_api::endpoints::GET_CLUSTER_TASKS;
use quorate_cluster::collections::Collect as _;
use serde_json::{Value, json};

use super::names::select;
use crate::cli::client::Client;
use crate::cli::color::clean;
use crate::cli::confirm::{Approval, indented};
use crate::cli::output::{Failure, pretty, print_stderr_no_newline, print_stdout};
use crate::cli::table::WIDTH;
use crate::cli::wrap;

/// The maximum number of concurrent requests. The agent limits concurrent runs separately.
const CONCURRENCY: usize = 4;

/// The result of one step for one task.
pub(super) struct StepResult {
    /// A short result for the progress line.
    pub(super) summary: &'static str,
    /// Output printed below the progress line, such as a plan.
    pub(super) details: String,
    /// The agent's response, for `-json` and later steps.
    pub(super) response: Value,
}

impl StepResult {
    pub(super) fn new(summary: &'static str, response: Value) -> Self {
        Self { summary, details: String::new(), response }
    }

    /// Creates the result of an inspection. The plan is printed only if it has changes.
    pub(super) fn from_inspection(response: Value) -> Self {
        if !has_changes(&response) {
            return Self::new("no changes", response);
        }
        let details = indented(response["plan"].as_str().unwrap_or_default()) + "\n";
        Self { summary: "has changes", details, response }
    }
}

/// Whether the plan of an inspection has changes.
pub(super) fn has_changes(inspection: &Value) -> bool {
    inspection["changes_present"] == true
}

/// A command applied to multiple tasks.
pub(super) struct Batch {
    verb: &'static str,
    /// Whether standard output is reserved for JSON, so that text goes to standard error.
    json: bool,
    /// The tasks that have not failed, each with the response from its last step.
    tasks: BTreeMap<String, Value>,
    failures: BTreeMap<String, Failure>,
}

impl Batch {
    /// Selects and lists the tasks. The callback returns the reason to skip a task, such as "disabled".
    pub(super) fn select(
        client: &Client,
        patterns: &[String],
        verb: &'static str,
        json: bool,
        mut skip_reason: impl FnMut(&ClusterTaskBody) -> Option<&'static str>,
    ) -> Result<Self, Failure> {
        let ClusterTasksBody { mut tasks, .. } = client.fetch(GET_CLUSTER_TASKS)?;
        select(&mut tasks, patterns)?;
        let mut groups: BTreeMap<Option<&str>, Vec<&String>> = BTreeMap::new();
        for task in &tasks {
            groups.entry(skip_reason(task)).or_default().push(&task.name);
        }
        let selected = groups.remove(&None).unwrap_or_default();
        let batch = Self {
            verb,
            json,
            tasks: selected.iter().map(|name| ((*name).clone(), Value::Null)).collect_map(),
            failures: BTreeMap::new(),
        };
        for (reason, names) in groups {
            batch.print(&format!("==> Skipped ({}):\n{}", reason.unwrap_or_default(), indented(&wrap_names(names))))?;
        }
        if !selected.is_empty() {
            batch.print(&format!(
                "==> {} to {verb}:\n{}",
                format_task_count(selected.len()),
                indented(&wrap_names(selected))
            ))?;
        }
        Ok(batch)
    }

    /// Prompts once for all tasks, appending a suffix to the question.
    pub(super) fn confirm(&self, approval: &Approval, question_suffix: &str) -> Result<bool, Failure> {
        let action = format!("{} {}", self.verb, format_task_count(self.tasks.len()));
        let question = format!("\n==> Do you want to {action}{question_suffix}?");
        Ok(self.tasks.is_empty()
            || approval.confirm_plan("", &question, &format!("the request to {action}"), self.json)?)
    }

    /// Runs `step` for each task that has not failed, passing it the response from the previous step.
    pub(super) fn run_step(
        &mut self,
        step: impl Fn(&str, &Value) -> Result<StepResult, Failure> + Sync,
    ) -> Result<(), Failure> {
        let tasks: Vec<(String, Value)> = std::mem::take(&mut self.tasks).into_iter().collect();
        let (next_index, total) = (AtomicUsize::new(0), tasks.len());
        std::thread::scope(|scope| {
            let (sender, results) = mpsc::channel();
            for sender in std::iter::repeat_n(sender, CONCURRENCY) {
                let (tasks, next_index, step) = (&tasks, &next_index, &step);
                scope.spawn(move || {
                    while let Some((name, previous_response)) = tasks.get(next_index.fetch_add(1, Ordering::Relaxed)) {
                        if sender.send((name, step(name, previous_response))).is_err() {
                            return;
                        }
                    }
                });
            }
            for (index, (name, result)) in results.into_iter().enumerate() {
                let prefix = format!("[{}/{total}] {}", index + 1, clean(name));
                match result {
                    Ok(StepResult { summary, details, response }) => {
                        self.print(&format!("{prefix}: {summary}\n{details}"))?;
                        self.tasks.insert(name.clone(), response);
                    }
                    Err(failure) => {
                        self.print(&format!("{prefix}: failed\n{}", indented(&failure.to_string())))?;
                        self.failures.insert(name.clone(), failure);
                    }
                }
            }
            Ok(())
        })
    }

    /// Lists the inspected tasks whose plans have changes, and returns whether there are any.
    pub(super) fn summarize_plans(&self) -> Result<bool, Failure> {
        let names: Vec<&String> =
            self.tasks.iter().filter(|(_, plan)| has_changes(plan)).map(|(name, _)| name).collect();
        let (changed_count, total) = (names.len(), format_task_count(self.tasks.len()));
        self.print(&format!(
            "==> {changed_count} of {total} would make changes. Nothing was applied.\n{}",
            indented(&wrap_names(names))
        ))?;
        Ok(changed_count > 0)
    }

    /// Prints the result, describing the action with a past participle such as "disabled".
    pub(super) fn finish(self, past_verb: &str) -> Result<(), Failure> {
        self.print(&format!("==> {} {past_verb}\n", format_task_count(self.tasks.len())))?;
        if self.json {
            let errors = self.failures.iter().map(|(name, reason)| (name, reason.to_string())).collect_map();
            print_stdout(&pretty(&json!({"tasks": self.tasks, "errors": errors})))?;
        }
        if self.failures.is_empty() {
            return Ok(());
        }
        Err(Failure::new(format!(
            "{} failed:\n{}",
            format_task_count(self.failures.len()),
            wrap_names(self.failures.keys())
        )))
    }

    fn print(&self, text: &str) -> Result<(), Failure> {
        if !self.json {
            return print_stdout(text);
        }
        print_stderr_no_newline(text);
        Ok(())
    }
}

fn format_task_count(tasks: usize) -> String {
    format!("{tasks} task{}", if tasks == 1 { "" } else { "s" })
}

fn wrap_names<'a>(names: impl IntoIterator<Item = &'a String>) -> String {
    let names: Vec<String> = names.into_iter().map(|name| clean(name)).collect();
    wrap::prose(&names.join(", "), WIDTH - 4).join("\n")
}
