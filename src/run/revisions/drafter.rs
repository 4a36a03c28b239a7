//! The leader's side: compares its copy with the revision for each run, and drafts the next revision.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use quorate_proto::identity::AgentRole;
use quorate_proto::{Epoch, MemberId, codec};
use tokio::sync::watch;
use tracing::{debug, warn};

use super::copies::{Copies, Survey, list_variables, origin, plain_variables};
use crate::cluster::View;
use crate::cluster::member::MemberState;
use crate::cluster::view::MemberView;
use crate::coordinator::{RevisionFacts, own_instance};
use crate::delegation::calls::{Call, Reply};
use crate::peer::replica::Replica;
use crate::records::REVISION_CONTENT;
use crate::revision::{Baseline, Cause, Content, Digest, Finding, Leader, Order, OwnCopy, Part, Revision, RevisionId};
use crate::run::delegation::Transport;
use crate::task::spec::{TaskSpec, Work};
use crate::task::{RunId, RunKind, TaskName};
use crate::terraform::fingerprint;
use crate::terraform::revision::list_packed;

/// Timeout for a member to name its copy. A run waits for it, and without the answer the revision stays.
const COPY_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for a member to send what a task last ran with.
const LAST_USED_TIMEOUT: Duration = Duration::from_secs(8);
/// How often, and after which pause, the content is read again while its write is on the way.
const READ_ATTEMPTS: u32 = 100;
const READ_PAUSE: Duration = Duration::from_millis(50);

/// See the module.
#[derive(Debug)]
pub(crate) struct Drafter {
    pub(crate) copies: Arc<Copies>,
    replica: Replica,
    transport: Transport,
    /// The baseline of each task during the leadership of this epoch.
    baselines: Mutex<(Epoch, BTreeMap<TaskName, Baseline>)>,
    pub(crate) survey: watch::Sender<Survey>,
}

impl Drafter {
    pub(crate) fn new(
        copies: Arc<Copies>,
        replica: Replica,
        transport: Transport,
        survey: watch::Sender<Survey>,
    ) -> Self {
        Self { copies, replica, transport, baselines: Mutex::default(), survey }
    }

    /// The answer to a run that asks for its revision, and what the coordinator must know before the run gets it.
    pub(crate) async fn order(
        self: &Arc<Self>,
        (run, epoch, kind): (RunId, Epoch, RunKind),
        takes_edits: bool,
        facts: RevisionFacts,
    ) -> Result<(Reply, Vec<Finding>), String> {
        let RevisionFacts { spec, stored, last_agent, is_upgrade } = facts;
        let (spec, view) = (Arc::new(spec), self.transport.views.borrow().clone());
        let (task, leader) = (&spec.name, leader(&view, epoch));
        let is_kept =
            takes_edits && matches!(kind, RunKind::Apply | RunKind::FirstApply | RunKind::Prepare) || is_upgrade;
        let (base, mut content) = match (&stored, &last_agent) {
            (Some(stored), _) => (Some(stored.clone()), None),
            (None, Some(agent)) => {
                let found = self.last_used(&spec, agent).await.unwrap_or_else(|()| {
                    warn!(task = task.as_str(), %agent, "the agent that last ran the task does not answer: this agent's module is used");
                    None
                });
                found.map(|(revision, content)| (Arc::new(revision), content)).unzip()
            }
            (None, None) => (None, None),
        };
        let (copies, of, known) = (self.copies.clone(), spec.clone(), base.clone());
        let copy = blocking(move || copies.of(&of, known.as_deref())).await?.unwrap_or_default();
        let mut findings = Vec::new();
        let mut taken = BTreeSet::new();
        if let Some(base) = base.as_ref().filter(|_| takes_edits) {
            let choice = self.with_baseline(epoch, task, |it| it.choose(&copy, base, &leader, is_upgrade));
            let others = if choice.if_unanimous.is_empty() { Vec::new() } else { self.other_copies(task, &view).await };
            taken = choice.with(&others);
            if let Some(stored) = stored.as_ref().filter(|_| !is_upgrade) {
                taken = self.without_outdated(epoch, &spec, stored, taken).await?;
            }
            if taken.is_empty() && base.is_redefined(&leader.instance, &copy.definition) != Some(false) {
                findings.push(Finding::Definition(task.clone(), copy.definition.clone()));
            }
        }
        let mut order = Order { stored: stored.as_deref().cloned(), draft: None, is_kept };
        if taken.is_empty() && !is_upgrade && stored.as_ref().is_some_and(|it| it.is_validated) {
            findings.push(Finding::Uses(run, stored.map(|it| it.id())));
            return Ok((Reply::Revision(serde_json::to_vec(&order).ok(), None), findings));
        }
        if let Some(stored) = &stored {
            content = Some(self.content(task, stored.id()).await?);
        }
        let (copies, of) = (self.copies.clone(), spec.clone());
        let base = base.as_deref().cloned().zip(content);
        let (draft, content) =
            blocking(move || draft(&copies, &of, base, (&copy, &taken), is_upgrade, &view)).await??;
        findings.push(Finding::Uses(run, None));
        order.draft = Some(draft);
        Ok((Reply::Revision(serde_json::to_vec(&order).ok(), codec::encode(&content).ok()), findings))
    }

    /// Leaves out the edited parts that still have a file or a variable of an earlier revision.
    async fn without_outdated(
        self: &Arc<Self>,
        epoch: Epoch,
        spec: &Arc<TaskSpec>,
        revision: &Arc<Revision>,
        mut taken: BTreeSet<Part>,
    ) -> Result<BTreeSet<Part>, String> {
        if !self.with_baseline(epoch, &spec.name, |it| taken.iter().any(|part| it.was_outdated(part))) {
            return Ok(taken);
        }
        let content = self.content(&spec.name, revision.id()).await?;
        let (this, spec, revision) = (self.clone(), spec.clone(), revision.clone());
        let left = move |part: &Part| {
            let stored = match part {
                Part::Files(key) => list_packed(content.packages.get(key)?).ok()?,
                Part::Definition | Part::Variables => list_variables(&content.variables),
            };
            let (task, own) = (&spec.name, this.copies.list(&spec, &revision, part)?);
            let name = this.with_baseline(epoch, task, |it| it.left_outdated(part, &own, &stored))?;
            warn!(
                task = task.as_str(),
                "an edit is not used, because this agent's {name:?} is older than the revision: bring it up to date, or \
                 take the files as they are with `quorate task upgrade {task}`"
            );
            Some(name)
        };
        blocking(move || {
            taken.retain(|part| left(part).is_none());
            taken
        })
        .await
    }

    /// The stored content of this revision.
    pub(crate) async fn content(&self, task: &str, id: RevisionId) -> Result<Content, String> {
        for _ in 0..READ_ATTEMPTS {
            let bytes = self.replica.get(&REVISION_CONTENT.register.key(task)).await.map_err(|why| why.to_string())?;
            let content = blocking(move || REVISION_CONTENT.decode(&bytes?)).await?;
            if let Some(content) = content.filter(|content| content.id == id) {
                return Ok(content);
            }
            tokio::time::sleep(READ_PAUSE).await;
        }
        Err(format!("the stored files of revision {id} of task '{task}' cannot be read"))
    }

    /// Compares all copies of this agent with their revisions. `epoch`: that of its leadership. Blocks on the disk.
    pub(crate) fn survey(&self, epoch: Option<Epoch>) {
        let leader = epoch.map(|epoch| leader(&self.transport.views.borrow(), epoch));
        let mut differing = Vec::new();
        for (spec, revision) in self.copies.tasks() {
            let Some(copy) = self.copies.of(&spec, revision.as_deref()) else { continue };
            if let Some((epoch, leader)) = epoch.zip(leader.as_ref()) {
                self.with_baseline(epoch, &spec.name, |it| it.observe(&copy, revision.as_deref(), leader));
                if let Some(revision) = &revision {
                    self.list_outdated(epoch, &spec, revision);
                }
            }
            if revision.is_some_and(|it| !copy.differences(&it).is_empty() || lacks_files(&copy, &it)) {
                differing.push(spec.name.to_string());
            }
        }
        self.survey.send_modify(|survey| survey.differing = differing);
    }

    /// Notes the files and variables of an outdated copy before anybody edits it. Blocks on the disk.
    fn list_outdated(&self, epoch: Epoch, spec: &TaskSpec, revision: &Revision) {
        for part in self.with_baseline(epoch, &spec.name, |it| it.unlisted(revision)) {
            if let Some(listing) = self.copies.list(spec, revision, &part) {
                self.with_baseline(epoch, &spec.name, |it| it.note_outdated(part, listing));
            }
        }
    }

    /// What these tasks last ran with, each on its agent. A task whose agent is away is left for the next call.
    pub(crate) async fn adopt(&self, missing: &BTreeMap<TaskName, MemberId>) -> Vec<Finding> {
        let mut findings = Vec::new();
        for (spec, _) in self.copies.tasks() {
            let Some(agent) = missing.get(&spec.name) else { continue };
            if let Ok(Some((revision, content))) = self.last_used(&spec, agent).await {
                findings.push(Finding::LastUsed(spec.name.clone(), Box::new(revision), Box::new(content)));
            }
        }
        findings
    }

    /// What is in the task's directory on that agent, or here if it has nothing. `Err`: it does not answer.
    async fn last_used(&self, spec: &Arc<TaskSpec>, agent: &MemberId) -> Result<Option<(Revision, Content)>, ()> {
        let view = self.transport.views.borrow().clone();
        if let Some(member) = others(&view).find(|member| member.id == *agent) {
            let call = Call::LastUsed { task: spec.name.clone() };
            let Some(Reply::Revision(revision, content)) = self.ask(member, &call, LAST_USED_TIMEOUT).await else {
                return Err(());
            };
            let revision = revision.and_then(|bytes| serde_json::from_slice(&bytes).ok());
            if let found @ Some(_) = revision.zip(content.and_then(|bytes| REVISION_CONTENT.decode(&bytes))) {
                return Ok(found);
            }
            debug!(task = spec.name.as_str(), %agent, "the agent that last ran the task has nothing in its directory");
        }
        let (copies, spec) = (self.copies.clone(), spec.clone());
        blocking(move || copies.last_used(&spec, &view)).await.map_err(drop)
    }

    /// The copy of each other agent; `None`: it is unknown.
    async fn other_copies(&self, task: &TaskName, view: &View) -> Vec<Option<OwnCopy>> {
        if others(view).any(|member| member.state != MemberState::Alive) {
            return vec![None];
        }
        let call = Call::OwnCopy { task: task.clone() };
        let ask = async |member| match self.ask(member, &call, COPY_TIMEOUT).await? {
            Reply::Revision(copy, _) => serde_json::from_slice(&copy?).ok(),
            _ => None,
        };
        join_all(others(view).map(ask).collect::<Vec<_>>()).await
    }

    async fn ask(&self, member: &MemberView, call: &Call, limit: Duration) -> Option<Reply> {
        if member.state == MemberState::Alive { self.transport.send(&member.id, call, limit).await } else { None }
    }

    fn with_baseline<T>(&self, epoch: Epoch, task: &TaskName, apply: impl FnOnce(&mut Baseline) -> T) -> T {
        let mut baselines = self.baselines.lock().unwrap_or_else(PoisonError::into_inner);
        if baselines.0 > epoch {
            return apply(&mut Baseline::default());
        }
        if baselines.0 < epoch {
            *baselines = (epoch, BTreeMap::new());
        }
        apply(baselines.1.entry(task.clone()).or_default())
    }
}

/// The other agents that may lead. One that was stopped cleanly has left the gossip, and is still a voter.
fn others(view: &View) -> impl Iterator<Item = &MemberView> {
    let counts = |member: &&MemberView| member.voter || member.state != MemberState::Left;
    view.members.iter().filter(counts).filter(|member| member.id != view.observer && member.role == AgentRole::Agent)
}

fn leader(view: &View, epoch: Epoch) -> Leader {
    let others = others(view).map(|member| member.id.to_string()).collect();
    Leader { instance: own_instance(view), epoch: epoch.0, others }
}

/// Whether this agent lacks a local package that the cluster cannot give it.
fn lacks_files(copy: &OwnCopy, revision: &Revision) -> bool {
    revision.packages.iter().any(|(key, it)| it.path.is_some() && !it.is_stored && !copy.files.contains_key(key))
}

/// The base with the `taken` parts of the leader's copy. `init` downloads the packages and providers that it lacks.
fn draft(
    copies: &Copies,
    spec: &TaskSpec,
    base: Option<(Revision, Content)>,
    (copy, taken): (&OwnCopy, &BTreeSet<Part>),
    is_upgrade: bool,
    view: &View,
) -> Result<(Revision, Content), String> {
    let (task, Work::Terraform(work)) = (&spec.name, &spec.work) else {
        return Err("the task has no module".to_owned());
    };
    let is_first = base.is_none();
    let (mut draft, mut content) = base.unwrap_or_else(|| copies.first(spec, work, view));
    if !is_first && !taken.is_empty() {
        draft.origin = origin(view, if taken.contains(&Part::Definition) { Cause::Definition } else { Cause::Edit });
    }
    if taken.contains(&Part::Definition) {
        let (before, now) = (&draft.definition, &copy.definition);
        if !(before.is_local() && now.is_local()) && (&before.module, &before.version) != (&now.module, &now.version) {
            draft.packages.clear();
            draft.module_hash = fingerprint::of_module(work).ok().map(Digest::halves);
        }
        draft.definition = now.clone();
    }
    if taken.contains(&Part::Variables) {
        (draft.variables, content.variables) = (copy.variables, plain_variables(spec, work));
    }
    if is_upgrade {
        draft.origin = origin(view, Cause::Upgrade);
        draft.packages.retain(|_, package| package.path.is_some());
        draft.providers.clear();
        (content.manifest, content.lock) = (Some(content.manifest.unwrap_or_default()), Some(String::new()));
    }
    content.packages.retain(|key, _| draft.packages.contains_key(key));
    for key in copy.files.keys() {
        let is_new = task == key && draft.definition.is_local() && !draft.packages.contains_key(key);
        let nested = draft.packages.get(key).and_then(|package| package.path.as_deref());
        let path = if task == key { copy.definition.directory() } else { nested };
        let Some(path) = path.filter(|_| is_new || taken.contains(&Part::Files(key.clone()))) else { continue };
        // The user of the runs may have chosen the path of a nested package.
        let is_stored = task == key || spec.run.run_as.is_none();
        let mut apart = Content::default();
        let packed = copies.sources.pack(key, path, if is_stored { &mut content } else { &mut apart });
        let mut package = packed.map_err(|error| format!("the module at {path} cannot be read: {error}"))?;
        package.is_stored &= is_stored;
        draft.packages.insert(key.clone(), package);
        if task == key && !is_first {
            draft.module_hash = fingerprint::of_module(work).ok().map(Digest::halves);
        }
    }
    draft.note_leader(&own_instance(view), &copy.definition);
    Ok((draft, content))
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, String> {
    tokio::task::spawn_blocking(work).await.map_err(|error| error.to_string())
}
