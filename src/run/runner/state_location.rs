//! Follows the cluster's record of where a state lives ([`crate::workspace`]), and keeps that record current.

use std::sync::{Mutex, MutexGuard, PoisonError};

use tracing::debug;

use super::state_migration::{Found, Migration, Origin, StateMigration, continues, has_resources};
use super::stopped::Stopped;
use super::unsaved_state::StateGuard;
use crate::hold::{Hold, Reason};
use crate::task::{RunKind, Start};
use crate::terraform::{Backend, Chosen, DefaultBackend, StepKind, backend, location};
use crate::workspace::{Access, Location, Search, StateVersion, Workspace};

/// The record during one run.
pub(super) struct RunRecord(Mutex<Versions>);

struct Versions {
    /// What the leader has.
    stored: Workspace,
    /// The same with what the run has learned since.
    current: Workspace,
}

impl RunRecord {
    pub(super) fn new(start: &Start) -> Self {
        let stored = start.workspace.as_deref().cloned().unwrap_or_default();
        Self(Mutex::new(Versions { current: stored.clone(), stored }))
    }

    fn lock(&self) -> MutexGuard<'_, Versions> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes that the run copies a state that CTS or an earlier release has left. `false`: an earlier run has copied it,
    /// and a person has deleted or moved the copy.
    pub(super) fn import(&self, content: &[u8]) -> bool {
        let (record, Some(version)) = (&mut self.lock().current, StateVersion::of(content)) else { return true };
        let is_new = !record.has_imported(&version);
        if is_new {
            record.note_imported(version);
        }
        is_new
    }
}

/// What the record has led to.
pub(super) enum Located {
    /// The directory decides.
    Unknown,
    /// The run's own backend has the state, and the directory is as it was.
    Own,
    /// The run has read other backends, so it needs `init`. It must copy this state, if there is one.
    Searched(Option<Found>),
}

/// See the module.
#[derive(Clone, Copy)]
pub(super) struct StateLocation<'a>(pub(super) StateMigration<'a>);

impl StateLocation<'_> {
    /// Looks for a state that is not in the cluster. `last`: the backend of the last `init` in the directory.
    pub(super) async fn locate(&self, last: Option<&Backend>) -> Result<Located, Stopped> {
        let Some(record) = &self.0.run.start.workspace else { return Ok(Located::Unknown) };
        match record.search(&self.own(), last.map(|last| self.access(last)).as_ref()) {
            Search::Directory => Ok(Located::Unknown),
            Search::Own => Ok(Located::Own),
            Search::Verify => self.verify(record).await.map(Located::Searched),
            Search::Move(from) => self.fetch(record, from, last).await.map(Located::Searched),
        }
    }

    async fn verify(&self, record: &Workspace) -> Result<Option<Found>, Stopped> {
        let own = self.own_state().await?;
        if record.accepts(own.as_deref().and_then(StateVersion::of).as_ref()) {
            self.0.record.lock().current.note_verified(&self.own());
            return Ok(None);
        }
        if record.location().is_none()
            && let Some(found) = self.0.find_left_over().await?
        {
            return Ok(Some(found));
        }
        let what = if own.is_some() { "another or an older state" } else { "no state" };
        let (me, location) = (self.0.run.me, self.own().location);
        self.wait(true, format!("the task has run before, but {me} finds {what} in {location}")).await
    }

    /// Whether the run's own backend shows the newest version of the state that the cluster knows.
    pub(super) async fn has_recorded_state(&self) -> Result<bool, Stopped> {
        let record = self.0.run.start.workspace.as_ref().filter(|it| it.location() == Some(&self.own().location));
        let Some(known) = record.and_then(|record| record.version()) else { return Ok(false) };
        Ok(self.own_state().await?.as_deref().and_then(StateVersion::of).is_some_and(|own| own.continues(known)))
    }

    /// Reads the state at another location, with this agent's addresses and credentials.
    async fn fetch(
        &self,
        record: &Workspace,
        from: &Location,
        last: Option<&Backend>,
    ) -> Result<Option<Found>, Stopped> {
        let own = self.own_state().await?;
        let is_used = own.as_deref().is_some_and(has_resources);
        // The operator of a single agent chooses the configured state by removing `.terraform`.
        if is_used && last.is_none() && !self.0.access.clustered {
            return Ok(None);
        }
        let head = format!("the state of the task is in {from}, but {} uses {}", self.0.run.me, self.own().location);
        let Some(old) = self.reach(from, last) else {
            return self.wait(true, format!("{head}, and has no access to the former")).await;
        };
        let content = match self.0.pull(&old, Origin::Recorded).await {
            // The backend may answer the next attempt.
            Err(Stopped::Failed(why)) => {
                let failure = self.wait(false, format!("{head}, and cannot read the former")).await;
                return failure.map_err(|failure| Stopped::Failed(format!("{why}\n\n{}", failure.text())));
            }
            pulled => pulled?,
        };
        let accepts = |content: Option<&[u8]>| record.accepts(content.and_then(StateVersion::of).as_ref());
        let is_state = |content: &Vec<u8>| record.is_at(&self.access(&old.backend)) || accepts(Some(content));
        let Some(content) = content.filter(is_state) else {
            // A person may have moved it.
            if accepts(own.as_deref()) {
                return Ok(None);
            }
            return self.wait(true, format!("{head}, and finds the state in neither")).await;
        };
        let is_related = own.is_some_and(|own| continues(&content, &own) || continues(&own, &content));
        if is_used && !is_related && has_resources(&content) {
            return self.wait(true, format!("{head}, which has another state with resources")).await;
        }
        if self.0.workspace.is_kept() {
            // The copy that stays behind looks like a state that CTS has left.
            self.0.record.import(&content);
        }
        Ok((!is_used || is_related).then_some((content, Origin::Recorded)))
    }

    /// A backend at this location, if this agent knows one of that kind.
    fn reach(&self, from: &Location, last: Option<&Backend>) -> Option<Chosen> {
        let consul =
            self.0.access.consul_now().map(|it| backend::choose(None, None, &DefaultBackend::Consul(it)).backend);
        let last_there = last.filter(|last| self.access(last).location == *from);
        let known = [last_there, Some(&self.0.workspace.state.backend), last, consul.as_ref()];
        known.into_iter().flatten().find_map(|known| location::reached_like(from, known)).map(|it| self.0.earlier(&it))
    }

    /// The state in the run's own backend.
    async fn own_state(&self) -> Result<Option<Vec<u8>>, Stopped> {
        let workspace = self.0.workspace;
        if workspace.is_kept() { Ok(None) } else { self.0.pull(&workspace.state, Origin::Recorded).await }
    }

    /// Fails the run, and holds or marks its task.
    async fn wait(&self, blocks: bool, why: String) -> Result<Option<Found>, Stopped> {
        let StateMigration { run, workspace, access, .. } = self.0;
        let task = &run.start.task;
        // It only validates the module.
        if run.start.kind == RunKind::Prepare {
            return Ok(None);
        }
        let text = run.mask().hide_text(&format!(
            "{why}. A run could create its resources again. Correct the backend of that agent, or bring the state with \
             `quorate state push {task} FILE`. Otherwise make sure that the task may go on with what that backend has"
        ));
        let hold = Hold { blocks: blocks && run.start.kind.applies(), ..Hold::new(task, Reason::StateNotFound, text) };
        StateGuard { run, workspace, service: &access.service }.hold(hold).await;
        Err(Stopped::Failed(why))
    }

    /// The directory is initialised, and its backend has the state. A majority knows that before anything is planned.
    pub(super) async fn keep(&self, migration: Migration) -> Result<(), Stopped> {
        if !self.is_recorded() {
            return Ok(());
        }
        self.0.record.lock().current.note_used(&self.own());
        if migration.is_pushed {
            self.read_version().await?;
        }
        self.store().await
    }

    /// After an apply. If this fails, the next apply does it.
    pub(super) async fn keep_version(&self) {
        let run = self.0.run;
        let exit_code = *run.exit_code.lock().unwrap_or_else(PoisonError::into_inner);
        if self.is_recorded()
            && let Err(stopped) = self.read_version().await.and(self.store().await)
        {
            debug!(task = run.start.task.as_str(), reason = stopped.text(), "the version of the state is not stored");
        }
        *run.exit_code.lock().unwrap_or_else(PoisonError::into_inner) = exit_code;
    }

    async fn read_version(&self) -> Result<(), Stopped> {
        if self.0.record.lock().current.is_in_backend() {
            let content = self.0.old_step(StepKind::StatePull, &self.0.workspace.env).await?.unwrap_or_default();
            if let Some(version) = StateVersion::of(&content) {
                self.0.record.lock().current.note_written(&self.own(), version);
            }
        }
        Ok(())
    }

    async fn store(&self) -> Result<(), Stopped> {
        let StateMigration { run, record, .. } = self.0;
        let current = record.lock().current.clone();
        if current != record.lock().stored {
            let kept = run.authority.delegated.keep_workspace(run.start.run, &current);
            run.wait_for(kept).await?.map_err(Stopped::Interrupted)?;
            record.lock().stored = current;
        }
        Ok(())
    }

    fn is_recorded(&self) -> bool {
        self.0.run.start.workspace.is_some() && self.0.run.start.writes_state()
    }

    fn own(&self) -> Access {
        self.access(&self.0.workspace.state.backend)
    }

    fn access(&self, backend: &Backend) -> Access {
        location::of(backend, self.0.run.dir(), &self.0.workspace.env)
    }
}
