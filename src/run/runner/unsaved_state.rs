//! States that Terraform could not save. They are reported to the cluster, so that no resource is lost silently.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quorate_proto::{Epoch, hex};
use tracing::warn;

use super::Runner;
use crate::journal;
use crate::run::state::now_ms;
use crate::state::{self, Caller, SetAside, StateAnswer, StateCall, StateService, Token};
use crate::task::Start;
use crate::task::spec::{TaskSpec, Work};
use crate::terraform::backend_http::{self, Errored};

/// How often a report is repeated while no leader answers.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

impl Runner {
    /// Reports the unsaved state of a run that has just ended. Without a leader, this goes on in the background.
    pub(super) async fn set_aside_state(&self, start: &Start) {
        let token = Token { epoch: start.epoch, run: start.run.0.into_bytes() };
        self.report_unsaved(&start.task, start.spec.working_dir.clone(), token, false).await;
    }

    /// Reports the unsaved states of runs whose agent died on this machine, at the start of the next agent. It looks twice,
    /// because the old runs may still be ending.
    pub(crate) async fn report_unsaved_states(&self, tasks: Vec<TaskSpec>) {
        if !self.state.kept {
            return;
        }
        let modules: Vec<_> = tasks.into_iter().filter(|task| matches!(task.work, Work::Terraform(_))).collect();
        for pause in [Duration::ZERO, modules.iter().map(|task| journal::wait(task.grace)).max().unwrap_or_default()] {
            tokio::time::sleep(pause).await;
            for task in &modules {
                self.report_unsaved_of_the_past(task, true).await;
            }
        }
    }

    /// Reports the unsaved state of a run that is not known any more.
    pub(super) async fn report_unsaved_of_the_past(&self, task: &TaskSpec, waits: bool) {
        let token = Token { epoch: Epoch(0), run: uuid::Uuid::new_v4().into_bytes() };
        self.report_unsaved(&task.name, task.working_dir.clone(), token, waits).await;
    }

    /// Keeps the state in a file of its own, and reports all files that are not reported yet. `waits`: until a leader has
    /// answered.
    async fn report_unsaved(&self, task: &str, dir: PathBuf, token: Token, waits: bool) {
        let run = hex(&token.run);
        let complete = |content: &[u8]| state::Content::of_file(content).is_ok();
        let found = tokio::task::spawn_blocking(move || {
            let picked_up = backend_http::pick_up_errored(&dir, &run, &token.epoch.to_string(), complete);
            (picked_up, backend_http::unreported(&dir))
        });
        let (picked_up, found) = match found.await {
            Ok(found) => found,
            Err(error) => return warn!(task, %error, "an unsaved state cannot be read"),
        };
        if let Err(error) = picked_up {
            warn!(task, %error, "an unsaved state cannot be read");
        }
        let found = found.unwrap_or_else(|error| {
            warn!(task, %error, "an unsaved state cannot be read");
            Vec::new()
        });
        for errored in found {
            let Some(report) = self.report_of(task, &errored, token) else { continue };
            let service = Arc::clone(&self.state.service);
            if waits {
                report_until_answered(&*service, &errored, &report).await;
            } else if !send_report(&*service, &errored, &report).await {
                tokio::spawn(async move { report_until_answered(&*service, &errored, &report).await });
            }
        }
    }

    /// The report of an unsaved state. `None`: it is not valid.
    fn report_of(&self, task: &str, errored: &Errored, token: Token) -> Option<StateCall> {
        let path = errored.path.display().to_string();
        let content = state::Content::of_file(&errored.content);
        let content = content.inspect_err(|error| warn!(task, path, %error, "an unsaved state is not valid")).ok()?;
        let token = Token { epoch: Epoch(errored.note.parse().unwrap_or_default()), ..token };
        let aside = SetAside::of(&content, token, self.me.clone(), path.clone(), now_ms());
        warn!(task, path, "a run could not write its state: {}", aside.text(task));
        let caller = Caller::Agent(self.me.clone());
        Some(StateCall { task: task.to_owned(), caller, request: state::Request::SetAside(aside) })
    }
}

async fn report_until_answered(service: &dyn StateService, errored: &Errored, report: &StateCall) {
    while !send_report(service, errored, report).await {
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// Reports an unsaved state once. Returns whether a leader has answered.
async fn send_report(service: &dyn StateService, errored: &Errored, report: &StateCall) -> bool {
    let answer = service.handle(report.clone()).await;
    if matches!(answer, StateAnswer::NoLeader(_) | StateAnswer::Unknown(_)) {
        return false;
    }
    let (task, path) = (&report.task, errored.path.display().to_string());
    if !matches!(answer, StateAnswer::Done) {
        warn!(task, path, ?answer, "the unsaved state could not be reported to the cluster");
        // The next start of this agent reports it again.
        return true;
    }
    let errored = errored.clone();
    match tokio::task::spawn_blocking(move || errored.reported()).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => warn!(task, path, %error, "this unsaved state will be reported again"),
        Err(error) => warn!(task, path, %error, "this unsaved state will be reported again"),
    }
    true
}
