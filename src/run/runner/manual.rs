//! The steps of a manual run: one of Terraform's own commands, or the destruction of a task's resources.

use serde_json::{Value, json};

use super::exec::{ProcessResult, end_span, join_trace};
use super::module_run::PreparedWorkspace;
use super::state_migration::Migration;
use super::state_move::StateMove;
use super::stopped::Stopped;
use super::{FinishedRun, Runner};
use crate::guardian::{Cause, Exit, RunKey, Spawn};
use crate::task::manual::{DestroyPlan, ManualResult, ManualRun, Printed, TerraformCommand};
use crate::task::{Outcome, Purpose, Start};
use crate::terraform::{self, Action, StepKind, plan_json};

/// Limit of standard output in bytes. With the escapes of JSON, it must fit into an answer between agents.
const STDOUT_MAX: usize = 6 << 20;

/// One manual run in its written workspace.
pub(super) struct Manual<'a> {
    pub(super) runner: &'a Runner,
    pub(super) start: &'a Start,
    pub(super) ready: &'a PreparedWorkspace,
    pub(super) migration: Migration,
}

impl Manual<'_> {
    pub(super) async fn run(&self, run: &ManualRun) -> Result<FinishedRun, Stopped> {
        let manual = match run {
            ManualRun::Terraform(command) => self.command(command).await,
            ManualRun::MoveState { from } => {
                self.prepare(Migration { init_needed: true, ..self.migration }).await?;
                StateMove { manual: self, from }.run().await
            }
            ManualRun::PlanDestroy => self.plan().await.map(|(_, plan)| (Outcome::Success, ManualResult::Plan(plan))),
            ManualRun::Destroy { plan, .. } => self.destroy(plan).await,
        };
        self.runner.remove_plan(self.start).await;
        Ok(FinishedRun { manual: Some(manual?), ..FinishedRun::default() })
    }

    /// Initialises the directory if that is needed.
    async fn prepare(&self, migration: Migration) -> Result<(), Stopped> {
        Box::pin(self.runner.steps(self.start, self.ready, migration, Purpose::Prepare, None)).await.map(drop)
    }

    async fn command(&self, command: &TerraformCommand) -> Result<(Outcome, ManualResult), Stopped> {
        self.prepare(self.migration).await?;
        let (words, shown) = (command.words().collect::<Vec<_>>(), command.shown());
        let mut ended = self.exec(&words, &shown, None).await?;
        let was_initialised = self.migration.init_needed || !self.ready.is_initialised;
        if !was_initialised && ended.0.exit != Exit::Code(0) && terraform::run::wants_init(&ended.0.said()) {
            self.prepare(Migration { init_needed: true, ..self.migration }).await?;
            ended = self.exec(&words, &shown, None).await?;
        }
        let ((ended, stdout), mask) = (ended, self.runner.mask(self.start.run));
        if stdout.len() > STDOUT_MAX {
            let (name, limit) = (command.name(), STDOUT_MAX >> 20);
            let advice = "`quorate state pull` prints a whole state";
            return Err(Stopped::Failed(format!("terraform {name} has printed more than {limit} MiB; {advice}")));
        }
        let exit_code = match ended.exit {
            Exit::Code(code) => code,
            Exit::Signal(signal) => 128 + signal,
        };
        let shown = |bytes: &[u8]| String::from_utf8_lossy(&mask.hide(bytes)).into_owned();
        let printed = Printed { stdout: shown(&stdout), stderr: shown(&ended.stderr), exit_code };
        let outcome = if command.succeeds_with(exit_code) {
            Outcome::Success
        } else {
            Outcome::Failure(format!("terraform {} ended with {}", command.name(), ended.exit))
        };
        Ok((outcome, ManualResult::Printed(printed)))
    }

    /// Only the caller gets the output. It may show the state, and a log needs a lower role than that.
    /// `shown`: the command for the log. `workspace`: the command uses this one, not the task's.
    pub(super) async fn exec(
        &self,
        words: &[&str],
        shown: &str,
        workspace: Option<&str>,
    ) -> Result<(ProcessResult, Vec<u8>), Stopped> {
        let Self { runner, start, ready, .. } = *self;
        runner.note(start, &runner.mask(start.run).hide_text(&format!("terraform {shown}")));
        let argv = std::iter::once(ready.binary.path.clone().into_os_string()).chain(words.iter().map(Into::into));
        let mut spawn = Spawn::new(RunKey::new(start.task.as_str(), start.run.uuid()), argv, &start.spec.working_dir);
        spawn.env = ready.env.iter().map(|(name, value)| (name.into(), value.into())).collect();
        spawn.env.extend(workspace.map(|name| ("TF_WORKSPACE".into(), name.into())));
        spawn.launch = runner.secrets(start).await?.launch();
        spawn.grace = start.spec.grace;
        let span = runner.observers.traces.span(start.run, "terraform");
        join_trace(&mut spawn.env, &span);
        let mut stdout = Vec::new();
        let ended = runner.data(start, spawn, false).await.map(|(ended, printed)| {
            stdout = printed;
            ended
        });
        end_span(span, &ended, &[0]);
        let ended = ended?;
        if ended.by == Cause::Itself { Ok((ended, stdout)) } else { Err(Stopped::Interrupted(ended.by.to_string())) }
    }

    /// Plans the destruction and asks the policy. The returned run stands before its apply.
    async fn plan(&self) -> Result<(terraform::Run, DestroyPlan), Stopped> {
        let Self { runner, start, ready, migration } = *self;
        self.prepare(migration).await?;
        let mut steps = terraform::Run::new(ready.binary.clone(), &start.task, false).reviewed();
        steps = steps.hiding(std::sync::Arc::new(runner.mask(start.run)));
        if !ready.state.has_workspaces() || migration.is_copy {
            steps = steps.without_workspaces();
        }
        let json = self.advance(&mut steps).await?;
        let mut changes = Value::Null;
        if let Some(json) = json {
            changes = plan_json::read(&json).map_err(Stopped::Failed)?.changes;
            let policy = &start.spec.run.review.policy;
            if !policy.is_empty() {
                runner.ask_policy(start, &ready.env, policy, json).await?;
            }
        }
        let text = steps.plan().map(|plan| plan.text.clone()).unwrap_or_default();
        Ok((steps, described(&start.task, &runner.mask(start.run).hide_changes(&changes), text)))
    }

    async fn destroy(&self, wanted: &str) -> Result<(Outcome, ManualResult), Stopped> {
        let Self { runner, start, ready, .. } = *self;
        let (mut steps, plan) = match self.plan().await {
            Ok((_, plan)) if plan.id != wanted => {
                let why = "nothing was destroyed: the task has other resources than that plan names. Make a new plan";
                return Ok((Outcome::Unchanged, ManualResult::Conflict(why.to_owned())));
            }
            Err(Stopped::Failed(why)) => {
                let why = runner.mask(start.run).hide_text(&format!("nothing was destroyed: {why}"));
                return Ok((Outcome::Unchanged, ManualResult::Refused(why)));
            }
            planned => planned?,
        };
        // A waiting plan counts on the resources.
        runner.forget_plan(start).await;
        steps.apply_plan();
        self.advance(&mut steps).await?;
        for handler in &ready.handlers {
            runner.authority.of(start).await?;
            let call = async { handler.run(&runner.terraform.called).await.map_err(Stopped::Failed) };
            runner.interruptible(start, call).await?;
        }
        Ok((Outcome::Success, ManualResult::Plan(plan)))
    }

    /// Runs steps until the run is over, or until its plan is to be reviewed. Returns that plan as JSON.
    async fn advance(&self, steps: &mut terraform::Run) -> Result<Option<Vec<u8>>, Stopped> {
        let Self { runner, start, ready, .. } = *self;
        let mut json = Vec::new();
        loop {
            match steps.next() {
                Action::Done(result) => return result.map(|()| None).map_err(Stopped::Failed),
                Action::Review => return Ok(Some(json)),
                Action::Remember | Action::Pushed(_) => {}
                Action::Wait(time) => {
                    let pause = async {
                        tokio::time::sleep(time).await;
                        Ok(())
                    };
                    runner.interruptible(start, pause).await?;
                }
                Action::Exec(mut step) => {
                    if step.kind == StepKind::SavePlan {
                        step.argv.push("-destroy".into());
                    }
                    let ended = runner.step(start, &start.spec.working_dir, step, &ready.env, &mut json).await?;
                    let exit = match ended.exit {
                        Exit::Code(code) => terraform::Exit::Code(code),
                        Exit::Signal(signal) => terraform::Exit::Signal(signal),
                    };
                    steps.handle_exit(exit, &ended.stdout, &ended.stderr);
                }
            }
        }
    }
}

/// A plan with its id, which covers the addresses and ids of the objects. Other attributes may differ with each refresh.
fn described(task: &str, changes: &Value, text: String) -> DestroyPlan {
    let changes = changes["resource_changes"].as_array().into_iter().flatten().filter(|it| it["mode"] != "data");
    let object =
        |it: &Value| json!([it["address"], it["deposed"], it["change"]["actions"], it["change"]["before"]["id"]]);
    let mut objects: Vec<String> = changes.clone().map(|it| object(it).to_string()).collect();
    objects.sort();
    let id = blake3::hash(json!([task, objects]).to_string().as_bytes()).to_hex()[..32].to_owned();
    DestroyPlan { id, text, resources: changes.filter_map(|it| Some(it["address"].as_str()?.to_owned())).collect() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_id_of_a_plan_follows_its_objects() {
        let id = |objects: &[(&str, &str, u32)]| {
            let change = |(address, id, uptime): &(&str, &str, u32)| json!({"address": address, "change": {"actions": ["delete"], "before": {"id": id, "uptime": uptime}}});
            let changes: Vec<Value> = objects.iter().map(change).collect();
            described("web", &json!({"resource_changes": changes}), String::new()).id
        };
        let planned = id(&[("a.b", "1", 5), ("a.c", "2", 5)]);
        assert_eq!(planned, id(&[("a.c", "2", 9), ("a.b", "1", 9)]));
        assert_ne!(planned, id(&[("a.b", "1", 5), ("a.c", "3", 5)]), "one was replaced");
        assert_ne!(planned, id(&[("a.b", "1", 5), ("a.c", "2", 5), ("a.d", "3", 5)]), "one was added");
    }
}
