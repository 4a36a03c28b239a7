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
use crate::cli::table::{WIDTH, wrap};

/// The maximum number of concurrent requests. The agent limits concurrent runs separately.
const PARALLEL: usize = 4;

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
    pub(super) fn new(summary: &'static str, answer: Value) -> Self {
        Self { summary, details: String::new(), response: answer }
    }

    /// Creates the result of an inspection. The plan is printed only if it has changes.
    pub(super) fn from_inspection(answer: Value) -> Self {
        if !has_changes(&answer) {
            return Self::new("no changes", answer);
        }
        let details = indented(answer["plan"].as_str().unwrap_or_default()) + "\n";
        Self { summary: "has changes", details, response: answer }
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
    failed: BTreeMap<String, Failure>,
}

impl Batch {
    /// Selects and lists the tasks. The callback returns the reason to skip a task, such as "disabled".
    pub(super) fn select(
        client: &Client,
        patterns: &[String],
        verb: &'static str,
        json: bool,
        left_out: impl Fn(&ClusterTaskBody) -> Option<&'static str>,
    ) -> Result<Self, Failure> {
        let ClusterTasksBody { mut tasks, .. } = client.fetch(GET_CLUSTER_TASKS)?;
        select(&mut tasks, patterns)?;
        let mut groups: BTreeMap<Option<&str>, Vec<&String>> = BTreeMap::new();
        for task in &tasks {
            groups.entry(left_out(task)).or_default().push(&task.name);
        }
        let chosen = groups.remove(&None).unwrap_or_default();
        let batch = Self {
            verb,
            json,
            tasks: chosen.iter().map(|name| ((*name).clone(), Value::Null)).collect_map(),
            failed: BTreeMap::new(),
        };
        for (why, names) in groups {
            batch.print(&format!("==> Skipped ({}):\n{}", why.unwrap_or_default(), format_names(names)))?;
        }
        if !chosen.is_empty() {
            batch.print(&format!("==> {} to {verb}:\n{}", count(chosen.len()), format_names(chosen)))?;
        }
        Ok(batch)
    }

    /// Prompts once for all tasks, appending a suffix to the question.
    pub(super) fn is_approved(&self, approval: &Approval, more: &str) -> Result<bool, Failure> {
        let what = format!("{} {}", self.verb, count(self.tasks.len()));
        let question = format!("\n==> Do you want to {what}{more}?");
        Ok(self.tasks.is_empty()
            || approval.confirm_plan("", &question, &format!("the request to {what}"), self.json)?)
    }

    /// Runs `step` for each task that has not failed, passing it the response from the previous step.
    pub(super) fn run_step(
        &mut self,
        step: impl Fn(&str, &Value) -> Result<StepResult, Failure> + Sync,
    ) -> Result<(), Failure> {
        let tasks: Vec<(String, Value)> = std::mem::take(&mut self.tasks).into_iter().collect();
        let (next, total) = (AtomicUsize::new(0), tasks.len());
        std::thread::scope(|scope| {
            let (sender, results) = mpsc::channel();
            for sender in std::iter::repeat_n(sender, PARALLEL) {
                let (tasks, next, step) = (&tasks, &next, &step);
                scope.spawn(move || {
                    while let Some((name, before)) = tasks.get(next.fetch_add(1, Ordering::Relaxed)) {
                        if sender.send((name, step(name, before))).is_err() {
                            return;
                        }
                    }
                });
            }
            for (index, (name, result)) in results.into_iter().enumerate() {
                let head = format!("[{}/{total}] {}", index + 1, clean(name));
                match result {
                    Ok(StepResult { summary, details, response: answer }) => {
                        self.print(&format!("{head}: {summary}\n{details}"))?;
                        self.tasks.insert(name.clone(), answer);
                    }
                    Err(failure) => {
                        self.print(&format!("{head}: failed\n{}", indented(&failure.to_string())))?;
                        self.failed.insert(name.clone(), failure);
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
        let (changing, all) = (names.len(), count(self.tasks.len()));
        self.print(&format!(
            "==> {changing} of {all} would make changes. Nothing was applied.\n{}",
            format_names(names)
        ))?;
        Ok(changing > 0)
    }

    /// Prints the result, describing the action with a past participle such as "disabled".
    pub(super) fn finish(self, done: &str) -> Result<(), Failure> {
        self.print(&format!("==> {} {done}\n", count(self.tasks.len())))?;
        if self.json {
            let errors = self.failed.iter().map(|(name, why)| (name, why.to_string())).collect_map();
            print_stdout(&pretty(&json!({"tasks": self.tasks, "errors": errors})))?;
        }
        if self.failed.is_empty() {
            return Ok(());
        }
        Err(Failure::new(format!("{} failed:\n{}", count(self.failed.len()), lines(self.failed.keys()))))
    }

    fn print(&self, text: &str) -> Result<(), Failure> {
        if !self.json {
            return print_stdout(text);
        }
        print_stderr_no_newline(text);
        Ok(())
    }
}

fn count(tasks: usize) -> String {
    format!("{tasks} task{}", if tasks == 1 { "" } else { "s" })
}

fn lines<'a>(names: impl IntoIterator<Item = &'a String>) -> String {
    let names: Vec<String> = names.into_iter().map(|name| clean(name)).collect();
    wrap(&names.join(", "), WIDTH - 4, usize::MAX).join("\n")
}

fn format_names(names: Vec<&String>) -> String {
    indented(&lines(names))
}
