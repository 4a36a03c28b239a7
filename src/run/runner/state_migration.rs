//! Before a run: finds the state of the task if it is not in the task's backend, so that nothing is created twice.
//!
//! The cluster's record of the location comes first (`state_location`). Where it knows no more, this table decides:
//!
//! | backend of the task | state in the cluster | where the state is |
//! |---|---|---|
//! | the cluster | yes | there; the directory's record of earlier backends is ignored |
//! | the cluster | no | in the backend of the last `init` in this directory, else where CTS and single agents have it in Consul |
//! | another | yes | in the cluster, from before the backend was configured |
//! | another | no | in the backend of the last `init` in this directory, or already in the new one |
//!
//! The last place to look is the path in Consul that the first release made of a `kv_path` without a slash at its end.
//!
//! The found state is stored in the backend of the task, by Terraform if that is not the cluster
//! ([`crate::terraform::last_backend`]). When a run has taken a state out of the cluster, it deletes the current
//! version there, so that no agent uses the old state later. The older versions stay. A run that changes nothing moves
//! nothing: it works with a copy in a file.
//!
//! `state pull` prints and `state push` reads plain text, but the cluster stores what a run sends. So OpenTofu encrypts a
//! state before it moves in, and decrypts it before it moves out, each time by way of a file.
//!
//! If a state was in a cluster and is not found again, the run fails. Creating everything a second time is worse.

use quorate_proto::hex;
use tracing::{info, warn};

use super::run_context::RunContext;
use super::state_access::StateAccess;
use super::state_location::{Located, RunRecord, StateLocation};
use super::stopped::{Stopped, blocking};
use super::working_dir::WorkingDir;
use crate::guardian::Exit;
use crate::state::{Caller, Content, ContentKind, Request, StateAnswer, StateCall, StateService as _, Summary};
use crate::task::Start;
use crate::terraform::binary::Kind;
use crate::terraform::{Backend, Chosen, DefaultBackend, StepKind, backend, backend_http, last_backend, steps};
use crate::workspace::StateVersion;

/// Where a state was found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    /// In the cluster's own storage.
    Cluster,
    /// In the backend of the last `init` in the task's directory.
    Directory,
    /// Where the cluster says that the last run has kept it.
    Recorded,
    /// In Consul, at the path of CTS.
    Consul,
    /// In Consul, at the path of the first release ([`backend::at_former_path`]).
    FormerPath,
}

/// A state, and where it was found.
pub(super) type Found = (Vec<u8>, Origin);

/// The steps that a run must take before it uses the state.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Migration {
    pub(super) origin: Option<Origin>,
    /// Terraform stores it after `init`, with [`crate::terraform::Run::with_earlier_state`].
    pub(super) is_pushed: bool,
    /// The steps use a copy of the state in a file, not the backend of the task.
    pub(super) is_copy: bool,
    /// The directory has forgotten its last `init`.
    pub(super) init_needed: bool,
}

/// Finds and moves the state for one run.
#[derive(Clone, Copy)]
pub(super) struct StateMigration<'a> {
    pub(super) run: &'a RunContext<'a>,
    pub(super) workspace: &'a WorkingDir<'a>,
    pub(super) access: &'a StateAccess,
    pub(super) record: &'a RunRecord,
}

impl StateMigration<'_> {
    /// Finds the state. Stores it in the cluster, or puts it where `state push` finds it.
    pub(super) async fn find_state(&self) -> Result<Migration, Stopped> {
        let stored = self.stored_state().await?;
        self.unlock_after_kill(&stored).await?;
        let dir = self.run.dir().to_owned();
        let last = blocking(move || last_backend::recorded(&dir)).await?;
        let last = self.without_old_secrets(last).await?;
        let own = &self.workspace.state.backend;
        let other = last.as_ref().filter(|last| !last_backend::is_same(last, own));
        // CTS may have used the directory since.
        let is_initialised = self.workspace.is_initialised && other.is_none_or(|other| other.kind == own.kind);
        if stored.current.is_none() {
            match Box::pin(StateLocation(*self).locate(last.as_ref())).await? {
                Located::Unknown => {}
                Located::Own if other.is_none() => return Ok(Migration::default()),
                Located::Own => return self.bring(None).await,
                Located::Searched(found) => return self.bring(found).await,
            }
        }
        let former = self.former_path().filter(|_| stored.versions.is_empty());
        let mut found = match (self.workspace.is_kept(), stored.current.is_some()) {
            (true, true) if other.is_none() => return Ok(Migration::default()),
            (true, true) => None,
            (false, true) => Some((self.content().await?, Origin::Cluster)),
            (true, false) if is_initialised && !moved_out(&stored) => return Ok(Migration::default()),
            (true, false) => self.find_for_cluster(&stored, other).await?,
            (false, false) if is_initialised => return Ok(Migration::default()),
            (false, false) if other.is_none() && former.is_some() => None,
            (false, false) if other.is_none() && !moved_out(&stored) => return Ok(Migration::default()),
            (false, false) => self.find_for_backend(&stored, last.as_ref()).await?,
        };
        if let (None, Some(former)) = (&found, &former) {
            found = self.find_at_former_path(former).await?;
        }
        self.bring(found).await
    }

    /// The state that CTS or an earlier release has left in Consul, for a run in a new directory.
    pub(super) async fn find_left_over(&self) -> Result<Option<Found>, Stopped> {
        if self.workspace.is_kept()
            && let Some(found) = self.find_for_cluster(&self.stored_state().await?, None).await?
        {
            return Ok(Some(found));
        }
        let Some(former) = self.former_path() else { return Ok(None) };
        self.find_at_former_path(&former).await
    }

    /// Lets the directory forget its earlier backend, and prepares the copy of a state that was found.
    async fn bring(&self, found: Option<Found>) -> Result<Migration, Stopped> {
        let own = &self.workspace.state.backend;
        let origin = found.as_ref().map(|(_, origin)| *origin);
        let is_copy = found.is_some() && !self.run.start.writes_state();
        if let Some(origin) = origin {
            let state = match origin {
                Origin::Cluster => "the state in the cluster",
                Origin::Directory | Origin::Recorded => "the state in the backend of the last run",
                Origin::Consul => "the state that CTS or a single agent has left in Consul",
                Origin::FormerPath => "the state that an earlier release has left at another path in Consul",
            };
            let to = match (is_copy, self.workspace.is_kept()) {
                (true, _) => "a file for this run, which changes nothing".to_owned(),
                (false, true) => "the cluster".to_owned(),
                (false, false) => format!("backend \"{}\"", own.kind),
            };
            let text = format!("{state} is copied to {to}");
            info!(task = self.run.start.task.as_str(), "{text}");
            self.run.note(&text);
        }
        let is_pushed = found.is_some() && !self.workspace.is_kept() && !is_copy;
        let found = match found {
            Some((content, origin)) => Some((self.recoded(content, is_pushed).await?, origin)),
            None => None,
        };
        let (dir, backend, run) = (self.run.dir().to_owned(), own.clone(), run_name(self.run.start));
        match found {
            Some((content, _)) if is_copy => blocking(move || last_backend::lend_state(&dir, &content, &run)).await?,
            found => {
                blocking(move || last_backend::forget(&dir, &backend, &run)).await?;
                self.store(found.map(|(content, _)| content)).await?;
            }
        }
        self.run.chown_directory().await?;
        Ok(Migration { origin, is_pushed, is_copy, init_needed: true })
    }

    /// If the backend of the last `init` differs from the task's only in dynamic secrets, it is the same backend. The
    /// directory forgets it, because `init` would use the old secrets, which are revoked.
    async fn without_old_secrets(&self, last: Option<Backend>) -> Result<Option<Backend>, Stopped> {
        let (own, stable) = (&self.workspace.state.backend, self.run.secrets.clone().stable());
        let (Some(old), Some(stable)) = (&last, &stable.settings.backend) else { return Ok(last) };
        let mut renewed = old.clone();
        let dynamic = own.body.iter().filter(|(name, value)| stable.body.get(*name).is_some_and(|it| it != *value));
        renewed.body.extend(dynamic.map(|(name, value)| (name.clone(), value.clone())));
        if last_backend::is_same(old, own) || !last_backend::is_same(&renewed, own) {
            return Ok(last);
        }
        let (dir, backend, run) = (self.run.dir().to_owned(), own.clone(), run_name(self.run.start));
        blocking(move || last_backend::forget(&dir, &backend, &run).and_then(|()| last_backend::settle(&dir))).await?;
        self.run.chown_directory().await?;
        Ok(Some(renewed))
    }

    /// The state in plain text if it `is_pushed`, and otherwise as the program of this run would have written it.
    async fn recoded(&self, content: Vec<u8>, is_pushed: bool) -> Result<Vec<u8>, Stopped> {
        if self.workspace.binary.kind != Kind::OpenTofu || is_encrypted(&content) != is_pushed {
            return Ok(content);
        }
        let (lend, step): (fn(&_, &_, &_) -> _, _) = if is_pushed {
            (last_backend::lend_state, StepKind::StatePull)
        } else {
            (last_backend::lend_output, StepKind::StatePush)
        };
        let (dir, copy, run) = (self.run.dir().to_owned(), content.clone(), run_name(self.run.start));
        blocking(move || lend(dir.as_path(), copy.as_slice(), run.as_str())).await?;
        self.run.chown_directory().await?;
        let mut printed = Vec::new();
        for kind in [StepKind::Init, step] {
            printed = self.old_step(kind, &self.workspace.env).await?.map_err(|said| {
                let why = "OpenTofu must encrypt or decrypt the state of the task before it is moved";
                Stopped::Failed(format!("error tf-{} for '{}': {said}\n\n{why}", kind.as_str(), self.run.start.task))
            })?;
        }
        if is_pushed {
            return Ok(printed);
        }
        let dir = self.run.dir().to_owned();
        let written = blocking(move || last_backend::take_output(&dir)).await?;
        Ok(written.filter(|written| is_encrypted(written)).unwrap_or(content))
    }

    /// Stores the state in the cluster. For another backend, Terraform does it later.
    async fn store(&self, found: Option<Vec<u8>>) -> Result<(), Stopped> {
        let dir = self.run.dir().to_owned();
        match found {
            Some(content) if !self.workspace.is_kept() => {
                return blocking(move || last_backend::put_state(&dir, &content)).await;
            }
            // Terraform would give it another lineage, and then it could not be moved back.
            Some(content) => {
                self.change_stored(|lock| Request::Put { lock_id: Some(lock), content }).await?;
            }
            None => {}
        }
        blocking(move || last_backend::settle(&dir)).await
    }

    /// The state for a cluster that has none. `other`: the backend of the last `init`, if it was not the cluster.
    async fn find_for_cluster(&self, stored: &Summary, other: Option<&Backend>) -> Result<Option<Found>, Stopped> {
        let mut places = Vec::new();
        if let Some(other) = other {
            places.push((self.earlier(other), Origin::Directory));
        }
        // Files may be left from before the state was in Consul.
        if let Some(access) = self.access.consul_now().filter(|_| other.is_none_or(|other| other.kind == "local")) {
            let chosen = backend::choose(None, Some(&access), &DefaultBackend::Consul(access.clone()));
            places.push((chosen, Origin::Consul));
        }
        for (old, origin) in places {
            let Some(content) = self.pull(&old, origin).await? else { continue };
            let is_it = if moved_out(stored) {
                is_current(&content, stored)
            } else {
                has_resources(&content) && self.record.import(&content)
            };
            if is_it {
                Content::of(&content).map_err(|error| Stopped::Failed(error.to_string()))?;
                return Ok(Some((content, origin)));
            }
        }
        if moved_out(stored) { Err(lost(&self.run.start.task, stored)) } else { Ok(None) }
    }

    /// The state for a configured backend, if the cluster has none. `None`: that backend has it, or there is none.
    /// `last`: the backend of the last `init`.
    async fn find_for_backend(&self, stored: &Summary, last: Option<&Backend>) -> Result<Option<Found>, Stopped> {
        let of_cluster = backend_http::backend();
        let is_noted = last.is_some_and(|last| last_backend::is_same(last, &self.workspace.state.backend));
        let other = last.filter(|_| !is_noted);
        if !moved_out(stored) && other.is_some_and(|other| last_backend::is_same(other, &of_cluster)) {
            return Err(unseen(self.run.start));
        }
        if let Some(other) = other.filter(|other| !last_backend::is_same(other, &of_cluster)) {
            match self.pull(&self.earlier(other), Origin::Directory).await {
                // Another agent has moved a newer version out of the cluster.
                Ok(Some(content)) if is_older(&content, stored) => {}
                Ok(Some(content)) if has_resources(&content) => return Ok(Some((content, Origin::Directory))),
                Ok(Some(content)) if is_current(&content, stored) => return Ok(None),
                Ok(_) if !moved_out(stored) => return Ok(None),
                Ok(_) => {}
                // Consul has another address now, and the old one does not answer any more.
                Err(Stopped::Failed(why)) if last_backend::differs_in_access(other, &self.workspace.state.backend) => {
                    let here = self.pull(&self.workspace.state, Origin::Directory).await?;
                    return if here.is_some_and(|here| has_resources(&here) && !is_older(&here, stored)) {
                        Ok(None)
                    } else {
                        Err(Stopped::Failed(why))
                    };
                }
                // The address of a database may contain a password that has been changed.
                Err(Stopped::Failed(_)) if Box::pin(StateLocation(*self).has_recorded_state()).await? => {
                    return Ok(None);
                }
                Err(stopped) => return Err(stopped),
            }
        }
        let here = self.pull(&self.workspace.state, Origin::Directory).await?;
        // This agent has used that backend: people may have replaced the state there meanwhile.
        let is_it =
            |here: &[u8]| is_current(here, stored) || is_noted && has_resources(here) && !is_older(here, stored);
        if here.is_some_and(|here| is_it(&here)) { Ok(None) } else { Err(lost(&self.run.start.task, stored)) }
    }

    /// Where the first release kept the state of this task in Consul, if that is another place than today.
    fn former_path(&self) -> Option<Chosen> {
        let access = &self.access.consul_now()?;
        if self.workspace.is_kept() {
            backend::at_former_path(&backend::choose(None, None, &DefaultBackend::Consul(access.clone())), access)
        } else {
            backend::at_former_path(&self.workspace.state, access)
        }
    }

    /// The state at that place, unless the backend of the task has one that was ever used.
    async fn find_at_former_path(&self, former: &Chosen) -> Result<Option<Found>, Stopped> {
        let found = self.pull(former, Origin::FormerPath).await?;
        let Some(content) = found.filter(|content| is_of_task(content, &self.run.start.task)) else { return Ok(None) };
        if self.workspace.is_kept() {
            Content::of(&content).map_err(|error| Stopped::Failed(error.to_string()))?;
        } else if let Some(here) = self.pull(&self.workspace.state, Origin::Directory).await?
            && (has_resources(&here) || continues(&here, &content))
        {
            return Ok(None);
        }
        Ok(self.record.import(&content).then_some((content, Origin::FormerPath)))
    }

    /// A backend of the last `init`, with what this agent knows about the access to it.
    pub(super) fn earlier(&self, last: &Backend) -> Chosen {
        let known = backend::choose(Some(last), self.access.consul_now().as_ref(), &DefaultBackend::Local);
        Chosen { backend: last.clone(), env: known.env }
    }

    /// Terraform has stored the state, or the configured backend has a newer version of it (`refusal`).
    pub(super) async fn state_pushed(&self, moved: Migration, refusal: Option<String>) -> Result<(), Stopped> {
        if let Some(why) = refusal {
            let text = format!("the configured backend has a newer state of this task, which is used: {why}");
            warn!(task = self.run.start.task.as_str(), "{text}");
            self.run.note(&text);
        }
        if moved.origin == Some(Origin::Cluster) {
            self.delete_stored().await?;
        }
        let dir = self.run.dir().to_owned();
        blocking(move || last_backend::settle(&dir)).await
    }

    /// The run is over: removes the file with the state. If the state was not moved, the directory becomes as it was.
    pub(super) async fn end(&self) {
        let dir = self.run.dir().to_owned();
        if let Err(stopped) = blocking(move || last_backend::resume(&dir)).await {
            let reason = stopped.text();
            warn!(
                task = self.run.start.task.as_str(),
                reason, "the files of an unfinished move stay; they may hold secrets"
            );
        }
    }

    /// A summary of the state that the cluster, or this single agent, has stored for the task.
    pub(super) async fn stored_state(&self) -> Result<Summary, Stopped> {
        match self.ask_state(Caller::Operator, Request::Show).await? {
            StateAnswer::Shown(summary) => Ok(*summary),
            // In mode `alive` the cluster stores no state.
            _ => Ok(Summary {
                task: self.run.start.task.to_string(),
                current: None,
                versions: Vec::new(),
                lock: None,
                errored: Vec::new(),
            }),
        }
    }

    /// Removes the lock of an earlier attempt of this run that was killed, for example because it needed too much memory.
    async fn unlock_after_kill(&self, stored: &Summary) -> Result<(), Stopped> {
        let token = self.run.token();
        let Some(lock) = stored.lock.as_ref().filter(|lock| lock.run == hex(&token.run.into_bytes())) else {
            return Ok(());
        };
        let info = serde_json::json!({"ID": lock.id}).to_string().into_bytes();
        let caller = Caller::Run { token, agent: self.run.me.clone() };
        self.ask_state(caller, Request::Unlock { info }).await.map(drop)
    }

    async fn content(&self) -> Result<Vec<u8>, Stopped> {
        match self.ask_state(Caller::Operator, Request::Get { version: None }).await? {
            StateAnswer::Content { content, .. } => Ok(content),
            other => Err(Stopped::Interrupted(format!("the state in the cluster has changed meanwhile: {other:?}"))),
        }
    }

    /// Deletes the current version. The others are kept, so that people can restore it.
    async fn delete_stored(&self) -> Result<(), Stopped> {
        self.change_stored(|lock| Request::Delete { lock_id: Some(lock) }).await
    }

    /// Changes the state in the cluster in the name of the run. `change` gets the id of the lock.
    async fn change_stored(&self, change: impl FnOnce(String) -> Request + Send) -> Result<(), Stopped> {
        let token = self.run.token();
        let id = self.run.start.run.to_string();
        let info =
            serde_json::json!({"ID": id, "Operation": "move", "Who": self.run.me.as_str()}).to_string().into_bytes();
        for request in [Request::Lock { info: info.clone() }, change(id), Request::Unlock { info }] {
            let caller = Caller::Run { token, agent: self.run.me.clone() };
            let answer = self.ask_state(caller, request).await?;
            if answer != StateAnswer::Done {
                return Err(Stopped::Failed(format!("the state in the cluster could not be changed: {answer:?}")));
            }
        }
        Ok(())
    }

    async fn ask_state(&self, caller: Caller, request: Request) -> Result<StateAnswer, Stopped> {
        let call = StateCall { task: self.run.start.task.clone(), caller, request };
        let answer = self.run.wait_for(self.access.service.handle(call)).await?;
        match answer {
            StateAnswer::NoLeader(why) | StateAnswer::Unknown(why) => {
                Err(Stopped::Interrupted(format!("the state in the cluster cannot be read: {why}")))
            }
            StateAnswer::Broken(why) => Err(Stopped::Failed(why)),
            answer => Ok(answer),
        }
    }

    /// Reads the task's state from a backend. `None`: there is none.
    pub(super) async fn pull(&self, old: &Chosen, origin: Origin) -> Result<Option<Vec<u8>>, Stopped> {
        let (dir, backend, run) = (self.run.dir().to_owned(), old.backend.clone(), run_name(self.run.start));
        blocking(move || last_backend::point_to(&dir, &backend, &run)).await?;
        self.run.chown_directory().await?;
        let mut env = self.workspace.env.clone();
        env.retain(|(name, _)| {
            !(old.env.contains_key(name) || self.workspace.is_kept() && name.starts_with(backend_http::VARIABLES))
        });
        env.extend(old.env.clone());
        if let Err(said) = self.old_step(StepKind::Init, &env).await? {
            let dir = self.run.dir().to_owned();
            let noted = blocking(move || last_backend::recorded(&dir)).await?;
            let is_guess = matches!(origin, Origin::Consul | Origin::FormerPath);
            if is_guess && said.contains("403") && said.contains("ermission denied") {
                let text = if origin == Origin::Consul {
                    "this agent may not look in Consul for a state that CTS has left: the task begins without one"
                } else {
                    "this agent may not look in Consul for a state that an earlier release has left at another path"
                };
                warn!(task = self.run.start.task.as_str(), "{text}");
                self.run.note(text);
                return Ok(None);
            }
            // If the backend is noted, only a module or a provider is missing. The run itself reports that.
            if !noted.is_some_and(|noted| last_backend::is_same(&noted, &old.backend)) {
                return Err(unreadable(self.run.start, old, origin, StepKind::Init, &said));
            }
        }
        if old.has_workspaces()
            && let Err(said) = self.old_step(StepKind::WorkspaceSelect, &env).await?
        {
            if said.contains("doesn't exist") || said.contains("does not exist") {
                return Ok(None);
            }
            return Err(unreadable(self.run.start, old, origin, StepKind::WorkspaceSelect, &said));
        }
        match self.old_step(StepKind::StatePull, &env).await? {
            Ok(content) => Ok(Some(content).filter(|content| !content.trim_ascii().is_empty())),
            Err(said) => Err(unreadable(self.run.start, old, origin, StepKind::StatePull, &said)),
        }
    }

    /// Runs a step with an earlier backend. The inner error is what it printed.
    pub(super) async fn old_step(
        &self,
        kind: StepKind,
        env: &[(String, String)],
    ) -> Result<Result<Vec<u8>, String>, Stopped> {
        let (step, mut data) = (steps::step(&self.workspace.binary, &self.run.start.task, kind), Vec::new());
        let ended = self.workspace.step(step, env, &mut data).await?;
        let said = if ended.stderr.trim_ascii().is_empty() { &ended.stdout } else { &ended.stderr };
        let said = String::from_utf8_lossy(said).trim().to_owned();
        Ok(if ended.exit == Exit::Code(0) { Ok(data) } else { Err(said) })
    }
}

/// The cluster had a state of the task, and a run has moved it elsewhere.
fn moved_out(stored: &Summary) -> bool {
    stored.current.is_none() && !stored.versions.is_empty()
}

/// Whether a state continues what the cluster had before it was moved.
fn is_current(found: &[u8], stored: &Summary) -> bool {
    // Some encrypted states show no lineage.
    if stored.versions.first().is_some_and(|newest| newest.lineage.is_empty()) {
        return has_resources(found);
    }
    let newest = stored.versions.first();
    newest.is_none_or(|newest| {
        StateVersion::of(found).is_some_and(|it| newest.lineage == it.lineage && newest.serial <= it.serial)
    })
}

/// Whether the cluster had a newer version of this state.
fn is_older(found: &[u8], stored: &Summary) -> bool {
    let newest = stored.versions.first();
    newest.is_some_and(|newest| {
        StateVersion::of(found).is_some_and(|it| newest.lineage == it.lineage && newest.serial > it.serial)
    })
}

/// Whether a state is the other one, or a later version of it.
pub(super) fn continues(state: &[u8], other: &[u8]) -> bool {
    StateVersion::of(state).zip(StateVersion::of(other)).is_some_and(|(state, other)| state.continues(&other))
}

/// Whether a state has resources, and all of them are in the module of the task. A run would destroy any others.
fn is_of_task(content: &[u8], task: &str) -> bool {
    let state = serde_json::from_slice::<serde_json::Value>(content).unwrap_or_default();
    let is_inside = |resource: &serde_json::Value| {
        resource["module"].as_str().is_some_and(|module| module.split('.').take(2).eq(["module", task]))
    };
    state["resources"].as_array().is_some_and(|resources| !resources.is_empty() && resources.iter().all(is_inside))
}

fn is_encrypted(content: &[u8]) -> bool {
    Content::of_file(content).is_ok_and(|content| content.kind == ContentKind::Encrypted)
}

fn run_name(start: &Start) -> String {
    start.run.uuid().simple().to_string()
}

/// Whether a state has resources that could be created twice. True for an unreadable state.
pub(super) fn has_resources(content: &[u8]) -> bool {
    let state = serde_json::from_slice::<serde_json::Value>(content).ok();
    let resources = state.as_ref().and_then(|state| state.get("resources")?.as_array());
    resources.is_none_or(|resources| !resources.is_empty())
}

fn unreadable(start: &Start, old: &Chosen, origin: Origin, step: StepKind, said: &str) -> Stopped {
    let way = if origin == Origin::Consul {
        "CTS may have left one there, and without it everything would be created again".to_owned()
    } else if origin == Origin::Recorded {
        "without that state everything may be created again".to_owned()
    } else if origin == Origin::FormerPath {
        "an earlier release may have left one there, and without it everything would be created again".to_owned()
    } else {
        let noted = start.spec.working_dir.join(".terraform");
        format!(
            "the last run used it, and without that state everything may be created again. Only if the configured backend \
             already has the right state, remove {}",
            noted.display()
        )
    };
    Stopped::Failed(format!(
        "error tf-{} for '{}': {said}\n\nThe run first reads the state of the task from backend \"{}\": {way}",
        step.as_str(),
        start.task,
        old.backend.kind
    ))
}

/// The error for a state that is in a cluster which this agent does not see: it has other data, or the cluster stores no
/// states any more.
fn unseen(start: &Start) -> Stopped {
    let (task, noted) = (&start.task, start.spec.working_dir.join(".terraform"));
    Stopped::Failed(format!(
        "the last run of task {task} in this directory kept its state in a cluster, and this agent does not see it there. \
         Without that state everything may be created again: save it on an agent of the cluster with `quorate state pull \
         {task} > FILE`, then run `quorate state push {task} FILE` on this agent. Only if the configured backend already \
         has the right state, or there is none, remove {}",
        noted.display()
    ))
}

/// The error for a state that left the cluster for a place that this agent does not know.
fn lost(task: &str, stored: &Summary) -> Stopped {
    let newest = stored.versions.first().map_or(0, |version| version.version);
    Stopped::Failed(format!(
        "the state of task {task} was moved from the cluster to another backend, and this agent does not find it there: \
         configure that backend again, or bring the state back with `quorate state push {task} FILE` or `quorate state \
         restore {task} -version {newest}`"
    ))
}

#[cfg(test)]
mod tests {
    use quorate_proto::MemberId;

    use super::*;
    use crate::state::{Document, Version, summary};

    #[test]
    fn only_a_state_with_resources_is_moved() {
        for (content, has) in [
            (r#"{"version": 4, "resources": []}"#, false),
            (r#"{"version": 4, "resources": [{}]}"#, true),
            (r#"{"encrypted_data": "x"}"#, true),
        ] {
            assert_eq!(has_resources(content.as_bytes()), has, "{content}");
        }
    }

    #[test]
    fn a_state_with_resources_outside_the_module_is_not_that_of_the_task() {
        for (resources, is) in [
            (r#"{"module": "module.web"}, {"module": "module.web.module.inner"}"#, true),
            (r#"{"module": "module.web"}, {"type": "aws_vpc"}"#, false),
            (r#"{"module": "module.web2"}"#, false),
            ("", false),
        ] {
            assert_eq!(is_of_task(format!(r#"{{"resources": [{resources}]}}"#).as_bytes(), "web"), is, "{resources}");
        }
    }

    #[test]
    fn an_older_or_unrelated_state_does_not_follow_one_that_was_moved_out() {
        let state =
            |lineage: &str, serial: u64| format!(r#"{{"lineage": "{lineage}", "serial": {serial}}}"#).into_bytes();
        let Content { lineage, serial, size, md5, hash, .. } = Content::of(&state("l", 5)).unwrap();
        let agent = MemberId::new("a1").unwrap();
        let version = Version { number: 1, lineage, serial, size, md5, hash, at_ms: 0, token: None, agent };
        let stored = summary("t", &Document { versions: vec![version], ..Document::default() });
        assert!(moved_out(&stored));
        let found = [state("l", 4), state("l", 5), state("l", 6), state("m", 6), b"?".to_vec()];
        assert_eq!(found.each_ref().map(|found| is_current(found, &stored)), [false, true, true, false, false]);
        assert_eq!(found.each_ref().map(|found| is_older(found, &stored)), [true, false, false, false, false]);
        let none = summary("t", &Document::default());
        assert!(!moved_out(&none) && is_current(&found[0], &none) && !is_older(&found[0], &none));
    }
}
