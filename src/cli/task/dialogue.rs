//! The workflow shared by `task deploy`, `rollback` and `upgrade`: show the plan, prompt, apply, and report the
//! outcome.

mod recovery;

use std::time::Duration;

use clap::Args;
use quorate_api::Endpoint;
use quorate_api::bodies::{ChangeOutcome, DeployRequest, ErrorCode};
use quorate_api::endpoints::{DEPLOY_TASK, ROLL_BACK_TASK, UPGRADE_TASK};
use quorate_core::coordinator::ChangeError;
use quorate_report::error_summary;
use reqwest::StatusCode;
use serde::Deserialize as _;
use serde_json::{Value, json};

use super::{deploy, upgrade, warnings};
use crate::cli::address::Address;
use crate::cli::client::Client;
use crate::cli::client_error::ClientError;
use crate::cli::color::{clean, clean_lines};
use crate::cli::confirm::{Approval, indented};
use crate::cli::interrupt::during_run;
use crate::cli::output::{Failure, pretty, print_stderr, print_stdout};
use crate::cli::pause::Force;

/// The retry interval while the task is busy.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// How many times a plan is retried after a lost response or a leader change.
const PLAN_RETRIES: usize = 2;

/// Flags shared by `task deploy`, `rollback` and `upgrade`.
#[derive(Debug, Args)]
pub(super) struct Flags {
    #[command(flatten)]
    force: Force,
    #[command(flatten)]
    pub(super) address: Address,
    #[command(flatten)]
    pub(super) approval: Approval,
    /// Output in JSON format, without prompting. Makes no changes unless -auto-approve is set
    #[arg(long)]
    pub(super) json: bool,
    /// Show the plan and exit without making changes
    #[arg(long, conflicts_with = "auto_approve")]
    inspect: bool,
    /// Description of the change, shown in `task history`
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    message: Option<String>,
    /// Marks the revisions that this command submits.
    #[arg(skip = uuid::Uuid::new_v4().to_string())]
    change_id: String,
}

impl Flags {
    /// Whether the command exits after showing the plan.
    pub(super) fn is_plan_only(&self) -> bool {
        self.inspect || self.json && !self.approval.is_automatic()
    }

    /// Prints human-readable output, unless `-json` is set.
    pub(super) fn print(&self, text: &str) -> Result<(), Failure> {
        if self.json { Ok(()) } else { print_stdout(text) }
    }

    /// With `-json`, prints a failure that occurred before any request was sent. Returns the failure.
    pub(super) fn report_failure(&self, failure: Failure) -> Failure {
        if self.json {
            let error = json!({"message": failure.to_string()});
            drop(print_stdout(&pretty(&json!({"outcome": ChangeOutcome::Refused, "error": error}))));
        }
        failure
    }
}

/// The kind of change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Change {
    Deploy,
    /// A rollback, with the revision number if the user specified one.
    Rollback(Option<u64>),
    Upgrade,
}

impl Change {
    fn verb(self) -> &'static str {
        match self {
            Self::Deploy => "deploy",
            Self::Rollback(_) => "roll back",
            Self::Upgrade => "upgrade",
        }
    }

    fn gerund(self) -> &'static str {
        match self {
            Self::Deploy => "deploying",
            Self::Rollback(_) => "rolling back",
            Self::Upgrade => "upgrading",
        }
    }
}

/// The outcome of one request.
#[derive(Debug)]
pub(super) struct Report {
    pub(super) outcome: ChangeOutcome,
    /// What `-json` prints.
    pub(super) json: Value,
}

impl Report {
    /// Creates the report for a skipped task.
    pub(super) fn skipped(task: &str, reason: &str) -> Self {
        let outcome = ChangeOutcome::Skipped;
        Self { outcome, json: json!({"task": task, "outcome": outcome, "reason": reason}) }
    }

    /// Creates the report for a task that the command itself refuses to deploy.
    pub(super) fn refused(task: &str, reason: &str) -> Self {
        let outcome = ChangeOutcome::Refused;
        Self { outcome, json: json!({"task": task, "outcome": outcome, "error": {"message": reason}}) }
    }

    /// Whether the command must exit with an error.
    pub(super) fn is_error(&self) -> bool {
        self.json.get("error").is_some()
    }
}

/// The plan, confirm and apply workflow for one change to one task.
pub(super) struct ChangeWorkflow<'a> {
    pub(super) client: &'a Client,
    pub(super) flags: &'a Flags,
    pub(super) change: Change,
    pub(super) task: &'a str,
    /// The task that is sent from this machine, if any.
    pub(super) upload: Option<&'a deploy::PackedTask>,
}

/// Runs a command that changes one task.
pub(super) fn change_task(
    flags: &Flags,
    change: Change,
    task: &str,
    request: &DeployRequest,
    upload: Option<&deploy::PackedTask>,
) -> Result<(), Failure> {
    let client = &Client::without_timeout(&flags.address)?;
    let workflow = ChangeWorkflow { client, flags, change, task, upload };
    let Some(report) = workflow.run(request)? else { return Ok(()) };
    if flags.json {
        print_stdout(&pretty(&report.json))?;
    }
    workflow.print_outcome(&report)
}

impl ChangeWorkflow<'_> {
    /// Shows the plan and applies it if approved. Returns `None` if the user declines.
    pub(super) fn run(&self, request: &DeployRequest) -> Result<Option<Report>, Failure> {
        let verb = self.change.verb();
        let display_name = clean(self.task);
        self.print_heading()?;
        let mut report =
            if self.flags.approval.is_automatic() { self.plan_and_apply(request) } else { self.plan(request) };
        if self.change == Change::Upgrade
            && report.outcome == ChangeOutcome::Planned
            && report.json["from"]["id"] == report.json["to"]["id"]
        {
            report.outcome = ChangeOutcome::Unchanged;
        }
        self.show_plan(&report)?;
        if report.outcome != ChangeOutcome::Planned || self.flags.is_plan_only() {
            return Ok(Some(report));
        }
        let question = format!("==> Do you want to {verb} '{display_name}' and perform the actions described above?\n");
        let is_confirmed = self.flags.approval.confirm_task(&question, self.change.gerund(), self.task)?;
        Ok(is_confirmed.then(|| self.apply_plan(&report)))
    }

    /// Prints the line that precedes a plan.
    pub(super) fn print_heading(&self) -> Result<(), Failure> {
        self.flags.print(&format!("==> Planning to {} '{}'...\n\n", self.change.verb(), clean(self.task)))
    }

    /// Makes the change without a confirmation.
    pub(super) fn plan_and_apply(&self, request: &DeployRequest) -> Report {
        self.recover(during_run(self.task, || self.submit(self.endpoint(), request)))
    }

    /// Requests the plan. This changes nothing, so it is safe to retry.
    pub(super) fn plan(&self, request: &DeployRequest) -> Report {
        let mut retries = if self.flags.inspect || self.client.can_fail_over() { PLAN_RETRIES } else { 0 };
        loop {
            let endpoint = self.endpoint().with("run", "inspect").flag("speculative", self.flags.inspect);
            let report = self.submit(endpoint, request);
            let message = report.json["error"]["message"].as_str().unwrap_or_default();
            let was_interrupted = message.contains(ChangeError::INTERRUPTED);
            if retries == 0 || !(was_interrupted || report.outcome == ChangeOutcome::Unknown) {
                return report;
            }
            retries -= 1;
        }
    }

    /// Applies a plan that the user reviewed.
    pub(super) fn apply_plan(&self, plan_report: &Report) -> Report {
        let parameter = if self.change == Change::Upgrade { "revision" } else { "plan" };
        let id = plan_report.json["id"].as_str().unwrap_or_default();
        let send = || self.send(&self.endpoint().with(parameter, id), &DeployRequest::default());
        self.recover(self.build_report(during_run(self.task, send)))
    }

    /// Replaces an unknown outcome with the real one, if the cluster has stored the revision.
    fn recover(&self, report: Report) -> Report {
        if report.outcome != ChangeOutcome::Unknown {
            return report;
        }
        during_run(self.task, || recovery::recover_outcome(self))
            .map_or(report, |found| self.without_ignored_lines(found))
    }

    /// Prints a report's plan and revision diff. The warnings come last, so that they are next to the prompt.
    pub(super) fn show_plan(&self, report: &Report) -> Result<(), Failure> {
        let result = self.print_plan(report);
        self.print_warnings(report);
        result
    }

    /// Prints the warnings of a report that this command has not printed yet.
    pub(super) fn print_warnings(&self, report: &Report) {
        warnings::print_after_plan(
            self.task,
            self.upload.and_then(|task| task.upload_warning.as_deref()),
            &report.json,
        );
    }

    fn print_plan(&self, report: &Report) -> Result<(), Failure> {
        if report.json["to"].is_null() || matches!(report.outcome, ChangeOutcome::Unchanged | ChangeOutcome::Skipped) {
            return Ok(());
        }
        let differences = match self.change {
            // A recovered report does not know the earlier versions.
            Change::Upgrade if report.json["plan"].is_null() && report.json["from"].is_null() => return Ok(()),
            Change::Upgrade => upgrade::render_diff(&self.client.deserialize(&report.json)?),
            Change::Deploy | Change::Rollback(_) => deploy::render_diff(&self.client.deserialize(&report.json)?),
        };
        let plan = report.json["plan"].as_str().unwrap_or_default();
        self.flags.print(&format!("{}\n{}\n", indented(plan), indented(&differences)))
    }

    /// Prints the outcome. The first line always states whether the change was stored, even for errors.
    pub(super) fn print_outcome(&self, report: &Report) -> Result<(), Failure> {
        self.print_warnings(report);
        let Report { outcome, json } = report;
        let task = clean(self.task);
        let verb = self.change.verb();
        let reason = json["reason"].as_str().or(json["error"]["message"].as_str()).unwrap_or_default();
        let reason = if *outcome == ChangeOutcome::Failed && reason.contains('\n') {
            format!("{reason}\nCause: {}", error_summary::summarize(reason))
        } else {
            reason.to_owned()
        };
        let revision = match &json["to"] {
            Value::Null => "the new revision".to_owned(),
            to => format!("revision {}", to["id"].as_str().map_or_else(|| to.to_string(), clean)),
        };
        let text = match outcome {
            ChangeOutcome::Planned => format!("'{task}' was only planned; nothing was changed"),
            ChangeOutcome::Deferred => format!("'{task}' is valid and will be planned later: {reason}"),
            ChangeOutcome::Unchanged if self.change == Change::Upgrade => {
                format!("'{task}' is already up to date: {revision}")
            }
            ChangeOutcome::Unchanged => format!("'{task}' is unchanged: already at {revision}"),
            ChangeOutcome::Skipped => format!("'{task}' was skipped: {reason}"),
            ChangeOutcome::Refused => {
                format!("unable to {verb} '{task}': the request was refused, and nothing was changed\n{reason}")
            }
            ChangeOutcome::Waiting => format!("'{task}' has {revision}: stored, waiting to be applied\n{reason}"),
            ChangeOutcome::Applied => format!("'{task}' has {revision}: applied successfully"),
            ChangeOutcome::Failed if matches!(self.change, Change::Rollback(_)) => format!(
                "'{task}' has {revision}: stored, but the run failed\n{reason}\nLater runs also use this \
                 revision. Fix the cause, or choose another revision from: quorate task history {task}"
            ),
            ChangeOutcome::Failed if json["to"] == 1 => format!(
                "'{task}' has {revision}: stored, but the run failed\n{reason}\nLater runs also use this \
                 revision. Fix it and deploy again"
            ),
            ChangeOutcome::Failed => format!(
                "'{task}' has {revision}: stored, but the run failed\n{reason}\nLater runs also use this \
                 revision. Fix it, or roll back: quorate task rollback {task}"
            ),
            ChangeOutcome::Replaced => format!("{revision} of '{task}' was stored, but {reason}"),
            ChangeOutcome::Unknown => format!(
                "the request to {verb} '{task}' got no response\n{reason}\nBefore retrying, check whether \
                 the task has a new revision: quorate task history {task}"
            ),
        };
        if report.is_error() {
            return Err(Failure::new(text));
        }
        self.flags.print(&format!("==> {}\n", clean_lines(&text).replace('\n', "\n    ")))
    }

    /// Sends an idempotent `record_only` request, and repeats it once if the response is lost.
    pub(super) fn record(&self, request: &DeployRequest) -> Report {
        let send = || self.build_report(self.send(&self.endpoint(), request));
        let report = send();
        if report.outcome == ChangeOutcome::Unknown { send() } else { report }
    }

    fn endpoint(&self) -> Endpoint {
        let endpoint = match self.change {
            Change::Deploy => DEPLOY_TASK,
            Change::Rollback(number) => ROLL_BACK_TASK.with_optional("revision", number),
            Change::Upgrade => UPGRADE_TASK,
        };
        self.flags.force.apply_to(endpoint.with_path_param(self.task))
    }

    /// Sends the first request of a change.
    fn submit(&self, endpoint: Endpoint, request: &DeployRequest) -> Report {
        let request = DeployRequest { message: self.flags.message.clone(), ..request.clone() };
        self.build_report(self.send(&endpoint.with("change_id", &self.flags.change_id), &request))
    }

    /// Sends a request, retrying while the task has an active run.
    fn send(&self, endpoint: &Endpoint, request: &DeployRequest) -> Result<Value, ClientError> {
        let body = json!(request);
        let mut has_notified = false;
        loop {
            match self.client.send(endpoint.clone(), &body) {
                Err(error) if error.has_code(ErrorCode::TaskActive) => {}
                response => return response,
            }
            if !std::mem::replace(&mut has_notified, true) {
                let task = clean(self.task);
                print_stderr(&if self.flags.inspect {
                    format!("==> Waiting for a turn to plan '{task}'")
                } else {
                    format!("==> Waiting for the active run of '{task}'; use `quorate task cancel {task}` to stop it")
                });
            }
            std::thread::sleep(RETRY_INTERVAL);
        }
    }

    fn build_report(&self, response: Result<Value, ClientError>) -> Report {
        let mut json = match &response {
            Ok(json) if json.is_object() => json.clone(),
            Err(ClientError::Api { change: Some(json), .. }) => Value::clone(json),
            _ => json!({"task": self.task}),
        };
        let outcome = ChangeOutcome::deserialize(&json["outcome"])
            .unwrap_or_else(|_| response.as_ref().err().map_or(ChangeOutcome::Unknown, outcome_from_error));
        json["outcome"] = json!(outcome);
        if let Err(error) = response {
            json["error"] = json!({"message": error.to_string()});
            if let ClientError::Api { code, .. } = error {
                json["error"]["code"] = json!(code);
            }
        }
        self.without_ignored_lines(Report { outcome, json })
    }

    fn without_ignored_lines(&self, mut report: Report) -> Report {
        if let Some(task) = self.upload {
            task.ignored_files.hide_lines(&mut report.json);
        }
        report
    }
}

/// Infers the outcome from an error that has no report.
fn outcome_from_error(error: &ClientError) -> ChangeOutcome {
    match error {
        ClientError::Unreachable(..)
        | ClientError::InvalidResponse(..)
        | ClientError::Api { code: ErrorCode::OutcomeUnknown, .. }
        | ClientError::Api { status: StatusCode::GATEWAY_TIMEOUT | StatusCode::BAD_GATEWAY, .. } => {
            ChangeOutcome::Unknown
        }
        _ => ChangeOutcome::Refused,
    }
}
