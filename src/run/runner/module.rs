//! Runs a Terraform module: writes the workspace, then runs one step after the other.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use quorate_proto::codec;
use tracing::{debug, warn};

use super::FinishedRun;
use super::Runner;
use super::exec::{OutputKind, ProcessResult, end_span, join_trace};
use super::manual::Manual;
use super::module_run::PreparedWorkspace;
use super::progress::Listener;
use super::review::{Review, ReviewDecision};
use super::state_migration::Migration;
use super::stopped::Stopped;
use crate::guardian::{Cause, Exit, RunKey, Spawn};
use crate::journal;
use crate::state::{StateAccess, Token};
use crate::task::Purpose;
use crate::task::Start;
use crate::task::spec::TerraformWork;
use crate::terraform::{self, Chosen, DefaultBackend, backend, backend_http, initialised, plan_json, workspace};

impl Runner {
    /// Writes the workspace.
    pub(super) async fn prepare_module(
        &self,
        start: &Start,
        work: &TerraformWork,
    ) -> Result<PreparedWorkspace, Stopped> {
        let (state, kept) = self.interruptible(start, self.backend(start)).await?;
        let ready = self.write_workspace(start, work, state, kept).await;
        if ready.is_err() && kept {
            self.state.credentials.close(start.run);
        }
        ready
    }

    async fn write_workspace(
        &self,
        start: &Start,
        work: &TerraformWork,
        state: Chosen,
        kept: bool,
    ) -> Result<PreparedWorkspace, Stopped> {
        let fail = |error: &dyn std::fmt::Display| Stopped::Failed(error.to_string());
        let binary = self.interruptible(start, self.terraform.binary(&self.environment.own)).await?;
        let secrets = self.secrets(start).await?;
        let (settings, work) = (secrets.settings.clone(), secrets.work(work));
        let mut state = state;
        let (shared, own) = (secrets.clone(), work.clone());
        let by_env = tokio::task::spawn_blocking(move || workspace::by_env(&shared.spec, &own, &shared.settings));
        state.env.extend(by_env.await.map_err(|e| fail(&e))?.map_err(|e| fail(&e))?);
        let dir = start.spec.working_dir.clone();
        let revision = self.terraform.revisions.of(start.run);
        let is_initialised = loop {
            let (spec, work, binary, dir) = (secrets.spec.clone(), work.clone(), binary.clone(), dir.clone());
            let (state, shared, settings, pinned) =
                (state.clone(), secrets.clone(), settings.clone(), revision.clone());
            let inputs = Self::inputs(start);
            let write = move || {
                workspace::write(&dir, &spec, &work, &inputs, &binary, &settings, &state).map_err(|e| fail(&e))?;
                if !pinned.map_or(Ok(true), |revision| revision.install())? {
                    return Ok(None);
                }
                let workspace = state.has_workspaces().then_some(spec.name.as_str());
                let is_initialised = initialised::is_initialised(&dir, workspace, &binary);
                shared.chown_directory().map(|()| Some(is_initialised)).map_err(Stopped::Failed)
            };
            let together = self.terraform.workspaces.read().await;
            let written = tokio::task::spawn_blocking(write).await.map_err(|e| fail(&e))??;
            drop(together);
            match (written, &revision) {
                (None, Some(revision)) => self.interruptible(start, revision.fetch()).await?,
                (written, _) => break written.unwrap_or_default(),
            }
        };
        if let Some(line) = revision.and_then(|revision| revision.copy_note()) {
            self.note(start, &line);
        }
        // As in CTS, providers take credentials from the environment of the agent. Variables that would change the run
        // are left out.
        let base = self.environment.of_run(&start.spec, &secrets).into_iter();
        let base = base.filter_map(|(k, v)| Some((k.into_string().ok()?, v.into_string().ok()?)));
        let mut env = terraform::env::env_for(&secrets.settings, work, &dir, &state.env, base);
        // Variables that the operator sets for runs are never left out, and replace others of the same name.
        env.retain(|(name, _)| !secrets.set.contains_key(name));
        env.extend(secrets.set.clone());
        let own =
            self.environment.own.iter().filter_map(|(k, v)| Some((k.to_str()?.to_owned(), v.to_str()?.to_owned())));
        let handlers =
            terraform::handler::for_task(&secrets.settings, work, &own.collect()).map_err(Stopped::Failed)?;
        Ok(PreparedWorkspace { state, kept, binary, env, handlers, is_initialised })
    }

    /// Runs the steps. An inspection returns its plan.
    pub(super) async fn module(
        &self,
        start: &Start,
        ready: PreparedWorkspace,
        purpose: Purpose,
    ) -> Result<FinishedRun, Stopped> {
        let checked = Box::pin(self.check_state_is_current(start, ready.kept)).await;
        let errored_at = checked.inspect_err(|_| self.close(start, &ready))?;
        let mut outcome = match Box::pin(self.find_state(start, &ready)).await {
            Ok(migration) => self.with_state(start, &ready, migration, purpose).await,
            Err(stopped) => Err(stopped),
        };
        self.end_migration(start).await;
        if let Err(stopped) = outcome {
            outcome = Err(Box::pin(self.secure_state(start, &ready, errored_at, stopped)).await);
        }
        self.close(start, &ready);
        outcome
    }

    async fn with_state(
        &self,
        start: &Start,
        ready: &PreparedWorkspace,
        migration: Migration,
        purpose: Purpose,
    ) -> Result<FinishedRun, Stopped> {
        if let Some(run) = &start.manual {
            return Box::pin(Manual { runner: self, start, ready, migration }.run(run)).await;
        }
        let is_reviewed = purpose == Purpose::Apply && start.spec.run.review.is_on();
        let outcome = if is_reviewed {
            Box::pin(self.reviewed_steps(start, ready, migration)).await
        } else {
            self.steps(start, ready, migration, purpose, None).await
        };
        if is_reviewed || purpose == Purpose::Drift {
            self.remove_plan(start).await;
        }
        outcome
    }

    /// Removes the run's access to its state.
    pub(super) fn close(&self, start: &Start, ready: &PreparedWorkspace) {
        if ready.kept {
            self.state.credentials.close(start.run);
        }
    }

    /// Runs the steps of a task whose plan is reviewed before it is applied.
    async fn reviewed_steps(
        &self,
        start: &Start,
        ready: &PreparedWorkspace,
        migration: Migration,
    ) -> Result<FinishedRun, Stopped> {
        // The plan names the earlier backend, and Terraform would write the state there.
        let approved = if migration.origin.is_some() { None } else { self.approved_plan(start).await? };
        let review = match &approved {
            None => Review::New,
            Some(record) if self.secrets(start).await?.is_dynamic() => Review::SameAs(record),
            Some(record) => {
                self.put_plan(start, record).await?;
                Review::Stored
            }
        };
        let outcome = self.steps(start, ready, migration, Purpose::Apply, Some(review)).await;
        // An older waiting plan is out of date now, unless the effect of this run is unknown.
        match &outcome {
            Ok(FinishedRun { waits: Some(_), .. }) | Err(Stopped::Interrupted(_) | Stopped::Lost(_)) => {}
            Ok(_) | Err(_) => self.forget_plan(start).await,
        }
        outcome
    }

    /// `reviewed`: the run stops at its plan for the review.
    pub(super) async fn steps(
        &self,
        start: &Start,
        ready: &PreparedWorkspace,
        migration: Migration,
        purpose: Purpose,
        reviewed: Option<Review<'_>>,
    ) -> Result<FinishedRun, Stopped> {
        let PreparedWorkspace { state, binary, env, handlers, is_initialised, .. } = ready;
        let dir = &start.spec.working_dir;
        let mut steps = terraform::Run::new(binary.clone(), &start.task, !is_initialised || migration.init_needed);
        steps = steps.hiding(Arc::new(self.mask(start.run)));
        if migration.is_pushed {
            steps = steps.with_earlier_state();
        }
        steps = match purpose {
            Purpose::Apply => match reviewed {
                None => steps,
                Some(Review::New | Review::SameAs(_)) => steps.reviewed(),
                Some(Review::Stored) => steps.approved(),
            },
            Purpose::Inspect => steps.inspecting(),
            // If the inputs differ from those of the newest run, the differences are no drift.
            Purpose::Drift => {
                let now = self.interruptible(start, async { Ok(self.fingerprint(start).await) }).await?;
                let is_dynamic = self.secrets(start).await?.is_dynamic();
                steps.looking_for_drift(now.is_some() && now == start.unless && !is_dynamic)
            }
            Purpose::Prepare | Purpose::Terraform | Purpose::Destroy => steps.preparing(),
        };
        if !state.has_workspaces() || migration.is_copy {
            steps = steps.without_workspaces();
        }
        let (mut json, mut waits) = (Vec::new(), None);
        loop {
            match steps.next() {
                terraform::Action::Done(Ok(())) => break,
                terraform::Action::Done(Err(error)) => return Err(Stopped::Failed(error)),
                terraform::Action::Remember => {
                    if let Err(error) = initialised::remember(dir, binary) {
                        debug!(task = start.task.as_str(), %error, "the next run will initialise again");
                    }
                }
                terraform::Action::Pushed(refusal) => self.state_pushed(start, migration, refusal).await?,
                terraform::Action::Wait(time) => {
                    debug!(task = start.task.as_str(), "another task creates its workspace");
                    let pause = async {
                        tokio::time::sleep(time).await;
                        Ok(())
                    };
                    self.interruptible(start, pause).await?;
                }
                terraform::Action::Review => {
                    match self.review(start, &ready.env, steps.plan(), std::mem::take(&mut json), reviewed).await? {
                        ReviewDecision::Apply => steps.apply_plan(),
                        ReviewDecision::Waits(text) => {
                            waits = Some(text);
                            steps.leave_plan();
                        }
                    }
                }
                terraform::Action::Exec(step) => {
                    let shows_drift = purpose == Purpose::Drift && step.kind == terraform::StepKind::ShowPlan;
                    let ended = match self.step(start, dir, step, env, &mut json).await {
                        // The plan is too large to be read, so its differences count as they are.
                        Err(Stopped::Failed(_)) if shows_drift => {
                            steps.handle_exit(terraform::Exit::Code(1), &[], &[]);
                            continue;
                        }
                        ended => ended?,
                    };
                    let exit = match ended.exit {
                        Exit::Code(code) => terraform::Exit::Code(code),
                        Exit::Signal(signal) => terraform::Exit::Signal(signal),
                    };
                    if shows_drift {
                        let drifted = plan_json::drifted(&json);
                        self.observers.resources.with(start.run, |it| it.handle_drift(drifted));
                    }
                    let was_stale = steps.stale().is_some();
                    steps.handle_exit(exit, if shows_drift { &json } else { &ended.stdout }, &ended.stderr);
                    if let Some(why) = steps.stale().filter(|_| !was_stale) {
                        let why = why.lines().next().unwrap_or_default();
                        let text = "the approved plan is out of date: creating a new one";
                        warn!(task = start.task.as_str(), reason = why, "{text}");
                        self.note(start, &format!("{text} ({why})"));
                    }
                }
            }
        }
        self.settle_revision(start).await?;
        if steps.plan().is_some_and(|plan| !plan.changes) {
            self.observers.resources.with(start.run, |it| it.handle_plan(Vec::new()));
        }
        for handler in handlers.iter().filter(|_| purpose == Purpose::Apply && waits.is_none()) {
            self.authority.of(start).await?;
            let call = async { handler.run(&self.terraform.called).await.map_err(Stopped::Failed) };
            self.interruptible(start, call).await?;
        }
        for warning in steps.take_warnings() {
            warn!(task = start.task.as_str(), warning, "terraform warns");
        }
        Ok(FinishedRun { plan: steps.plan().cloned(), waits, drift: steps.drift().map(str::to_owned), manual: None })
    }

    /// The data of the run in the form for modules.
    pub(super) fn inputs(start: &Start) -> terraform::Inputs {
        let members = start.inputs.members.as_ref().and_then(|members| members.as_object()).cloned();
        terraform::Inputs { members: members.unwrap_or_default(), data: start.inputs.data.clone() }
    }

    /// Runs one step until it ends. Nothing is planned before the directory is known to have the stored revision.
    pub(super) async fn step(
        &self,
        start: &Start,
        dir: &Path,
        step: terraform::Step,
        env: &[(String, String)],
        json: &mut Vec<u8>,
    ) -> Result<ProcessResult, Stopped> {
        use terraform::StepKind::{Init, StatePull, StatePush, Validate, WorkspaceNew, WorkspaceSelect};
        if !matches!(step.kind, Init | WorkspaceNew | WorkspaceSelect | StatePull | StatePush | Validate) {
            self.settle_revision(start).await?;
        }
        let revision = self.terraform.revisions.of(start.run).filter(|_| step.kind == Init);
        if let Some(revision) = &revision {
            revision.note_init();
        }
        // Only a draft may get other providers, and only those that a changed constraint demands.
        let may_unlock = step.kind == Init && revision.is_none_or(|revision| revision.id().is_none());
        loop {
            let ended = self.process(start, dir, step.clone(), env, json).await?;
            if !may_unlock || ended.exit == Exit::Code(0) {
                return Ok(ended);
            }
            let (dir, said) = (dir.to_owned(), String::from_utf8_lossy(&ended.stderr).into_owned());
            let secrets = self.secrets(start).await?;
            let unlock = move || {
                let unlocked = terraform::revision::unlock_outdated(&dir, &said).ok()?;
                secrets.chown_directory().ok().filter(|()| !unlocked.is_empty()).map(|()| unlocked.join(", "))
            };
            let Ok(Some(unlocked)) = tokio::task::spawn_blocking(unlock).await else { return Ok(ended) };
            self.note(start, &format!("the version constraints have changed: choosing a new version of {unlocked}"));
        }
    }

    async fn settle_revision(&self, start: &Start) -> Result<(), Stopped> {
        let Some(revision) = self.terraform.revisions.of(start.run) else { return Ok(()) };
        if let Some(line) = self.interruptible(start, revision.settle()).await? {
            self.note(start, &line);
        }
        Ok(())
    }

    async fn process(
        &self,
        start: &Start,
        dir: &Path,
        step: terraform::Step,
        env: &[(String, String)],
        json: &mut Vec<u8>,
    ) -> Result<ProcessResult, Stopped> {
        debug!(task = start.task.as_str(), step = step.kind.as_str(), "terraform");
        if let Some(live) = self.observers.logs.of(start.run) {
            live.note(step.kind.as_str());
        }
        let (kind, events) = (step.kind, step.events);
        let mut spawn = Spawn::new(RunKey::new(start.task.as_str(), start.run.uuid()), step.argv, dir);
        spawn.env = env.iter().map(|(k, v)| (k.into(), v.into())).collect();
        let span = self.observers.traces.span(start.run, kind.as_str());
        join_trace(&mut spawn.env, &span);
        spawn.launch = self.secrets(start).await?.launch();
        spawn.grace = start.spec.grace;
        // Tasks with the same cache initialise one after the other. This wait ends with the run, because the other task
        // may hang.
        let init_lock = match kind {
            terraform::StepKind::Init => {
                self.interruptible(start, async { Ok(self.terraform.caches.init_lock(env).await) }).await?
            }
            _ => None,
        };
        let variable = init_lock.as_ref().and_then(|turn| turn.variable);
        if let Some((name, value)) = variable {
            spawn.env.retain(|(known, _)| known != name);
            spawn.env.push((name.into(), value.into()));
        }
        let is_data = matches!(kind, terraform::StepKind::ShowPlan | terraform::StepKind::StatePull);
        let listener =
            Listener::new(&start.task, kind, events, self.terraform.settings.log && !is_data, &self.observers.progress);
        let mut listener = listener.hiding(self.mask(start.run)).collecting(&self.observers.resources, start.run);
        let ended = if is_data {
            self.data(start, spawn, kind == terraform::StepKind::ShowPlan).await.map(|(ended, printed)| {
                *json = printed;
                ended
            })
        } else {
            let prints = if events { OutputKind::Events } else { OutputKind::Text };
            self.exec(spawn, start, prints, &mut |stream, bytes, lost| listener.handle(stream, bytes, lost)).await
        };
        if let Some(planned) = listener.planned() {
            span.part("plan", planned);
        }
        // Exit code 2 of `plan` means that there are changes.
        end_span(span, &ended, if kind.as_str() == "plan" { &[0, 2] } else { &[0] });
        let ended = ended?;
        listener.end();
        drop(init_lock);
        if ended.by == Cause::Itself { Ok(ended) } else { Err(Stopped::Interrupted(ended.by.to_string())) }
    }

    /// The backend of the task; `true`: the cluster stores the state, and the run has its own credentials.
    async fn backend(&self, start: &Start) -> Result<(Chosen, bool), Stopped> {
        let secrets = self.secrets(start).await?;
        let configured = secrets.settings.backend.as_ref();
        let (kept, consul) = (configured.is_none() && self.state.kept, self.consul_access());
        let default = if kept {
            // Terraform would only report that the answer was an error.
            self.state.service.can_be_read(&start.task).await.map_err(Stopped::Failed)?;
            let mut address = self.state.address.clone();
            let address = address.wait_for(Option::is_some).await.ok().and_then(|address| *address);
            let Some(address) = address else {
                return Err(Stopped::Interrupted("the listener for Terraform state is gone".to_owned()));
            };
            let token = Token { epoch: start.epoch, run: start.run };
            let access = StateAccess { task: start.task.clone(), token, retry_window: journal::wait(start.spec.grace) };
            let credential = self.state.credentials.open(access, secret());
            let relay = self.state.service.relay(&self.state.credentials, address.port());
            self.processes.guardian.prepare_state_relay(codec::encode(&relay).unwrap_or_default());
            let (user, password) = (&credential.username, &credential.password);
            let env = backend_http::env_for_run(Vec::new(), address, &start.task, user, password);
            DefaultBackend::Cluster(Chosen { backend: backend_http::backend(), env: BTreeMap::from_iter(env) })
        } else if let Some(access) = consul.clone() {
            DefaultBackend::Consul(access)
        } else {
            DefaultBackend::Local
        };
        Ok((backend::choose(configured, consul.as_ref(), &default), kept))
    }
}

/// 128 random bits.
fn secret() -> [u8; 16] {
    let mut hasher = blake3::Hasher::new();
    for _ in 0..2 {
        hasher.update(uuid::Uuid::new_v4().as_bytes());
    }
    let mut secret = [0; 16];
    secret.copy_from_slice(&hasher.finalize().as_bytes()[..16]);
    secret
}
