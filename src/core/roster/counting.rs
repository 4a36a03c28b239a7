//! Makes revisions of the leader's files when the rules of [`super::offers`] say that they count.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{
    Agents, Files, Leader, ModuleCopies, ModuleCopy, Offers, Origin, Roster, Secrets, Standing, Task, TaskRevision,
    ToRead,
};
use crate::extensible::UnknownFields;
use crate::revision::Cause;
use crate::rules::Rule;
use crate::task::{TaskName, TaskSpec};

/// What a follower tells the leader about its files.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// Its name.
    pub agent: String,
    /// Its data directory.
    pub instance: String,
    /// The number of its process start, and that of the report within this process.
    pub sequence: (u64, u64),
    /// Its files of each task for which it has any.
    pub tasks: BTreeMap<TaskName, Files>,
}

/// The agents whose files the cluster knows.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Reporters {
    /// The data directory of each, by name.
    instances: BTreeMap<String, String>,
    /// Those that led at their last report, each with the number of that process start.
    leaders: BTreeMap<String, u64>,
    /// The first epoch after the last restore for which the files were compared.
    pub restored: u64,
    #[serde(flatten)]
    unknown: UnknownFields,
}

impl Reporters {
    /// Whether no leader has compared its files with the tasks yet.
    pub fn is_empty(&self) -> bool {
        self.instances.is_empty()
    }

    /// An agent reports. Returns what it was when it got the files that it has now.
    pub fn note(&mut self, agent: &str, instance: &str, generation: u64, agents: &Agents) -> Standing {
        self.instances.retain(|known, _| agents.all.contains(known));
        self.leaders.retain(|known, _| agents.all.contains(known));
        let before = self.instances.insert(agent.to_owned(), instance.to_owned());
        let led = self.leaders.remove(agent);
        self.leaders.extend((agent == agents.leader).then(|| (agent.to_owned(), generation)));
        match led {
            _ if before.as_deref() != Some(instance) => Standing::NewMachine,
            Some(then) if then != generation || agent == agents.leader => Standing::Leader,
            _ => Standing::Follower,
        }
    }
}

impl Roster {
    /// The local modules of all tasks.
    pub fn to_read(&self) -> Vec<ToRead> {
        self.names().iter().filter_map(|name| self.own.to_read(name, &self.entry(name))).collect()
    }

    /// The driver has read these modules. Nothing counts yet.
    pub fn set_copies(&mut self, copies: ModuleCopies) {
        for (name, copy) in copies {
            self.own.set_copy(&name, copy);
        }
    }

    /// The same for one task, unless a reload has given it another directory since. Returns whether somebody has edited it.
    pub fn set_copy(&mut self, name: &TaskName, copy: ModuleCopy) -> bool {
        self.own.to_read(name, &self.entry(name)).is_some_and(|it| it.paths == copy.paths)
            && self.own.set_copy(name, copy)
    }

    /// A task that has not run since the cluster stores modules gets the leader's.
    pub fn capture(&mut self, name: &TaskName, leader: &Leader) {
        let Some(wanted) = self.revision(name).filter(|wanted| wanted.module.is_none()) else { return };
        let packed = self.own.copy(&self.spec_of(wanted)).and_then(|copy| copy.packed.as_deref());
        let mut revision = TaskRevision::clone(wanted).with_module(None, packed);
        revision.set_origin(&leader.origin);
        self.validate(revision, leader.origin.at);
    }

    /// The files of this agent, for its [`Report`].
    pub fn report(&self) -> BTreeMap<TaskName, Files> {
        let all = self.names().into_iter().map(|name| (name.clone(), self.own.files(&name, &self.entry(&name))));
        all.filter(|(_, files)| *files != Files::default()).collect()
    }

    /// A follower has reported its files.
    pub fn note_report(&mut self, report: &Report, standing: Standing, leader: &Leader) {
        let names: BTreeSet<TaskName> = self.tasks.keys().chain(report.tasks.keys()).cloned().collect();
        for name in names {
            let (task, mut files) = (self.entry(&name), report.tasks.get(&name).cloned().unwrap_or_default());
            let offers = &task.record.offers;
            // The follower may not have known of the deletion.
            if task.record.deleted && (files.definition.is_none() || files.definition == offers.counted().definition) {
                files.parts.clear();
            }
            if *offers.files_of(&report.agent) != files || standing == Standing::NewMachine {
                let note = |it: &mut Task| it.record.offers.note(&report.agent, files, standing, false, &leader.agents);
                self.edit(&name, leader.origin.at, note);
                self.settle(&name, leader);
            }
        }
    }

    /// The leader has read its configuration again. A secret that has changed there replaces one that came through the API.
    pub fn reload(&mut self, specs: Vec<TaskSpec>, copies: ModuleCopies, leader: &Leader) {
        let before = self.own.clone();
        self.set_files(specs);
        self.set_copies(copies);
        for name in self.names() {
            self.note_own(&name, Standing::Leader, leader);
            let [was, is] = [&before, &self.own].map(|own| own.spec(&name).map(|spec| Secrets::split(spec).1));
            if let Some((was, is)) = was.zip(is).filter(|(was, is)| was != is && self.entry(&name).is_of_files()) {
                let stays = |key: &String, _: &mut String| is.0.get(key).is_none_or(|it| was.0.get(key) == Some(it));
                self.edit(&name, leader.origin.at, |task| task.record.secrets.0.retain(stays));
            }
            self.retry(&name, leader);
            if before.spec(&name) != self.own.spec(&name) {
                self.touch(&name);
            }
        }
    }

    /// The leader compares its files of a task with those that it had before.
    pub fn note_own(&mut self, name: &TaskName, standing: Standing, leader: &Leader) {
        let (task, agents) = (self.entry(name), &leader.agents);
        let (files, offers) = (self.own.files(name, &task), &task.record.offers);
        let is_counted = offers.is_counted(&files);
        let has_caught_up = !is_counted && self.catch_up(name, &task, leader);
        if is_counted {
            self.outdated.remove(name);
        }
        let always_counts = !leader.stores_modules || !self.rules.keep(Rule::FilesCountByChanging);
        // Below cluster version 7 a deletion does not say which files it hides, so a leader that lacks the task keeps it.
        let is_new = standing != Standing::NewMachine || files.definition.is_some();
        self.edit(name, leader.origin.at, |it| {
            it.record.offers.note(&agents.leader, files, standing, has_caught_up, agents);
        });
        if always_counts && !is_counted && is_new {
            self.adopt_leader_config(name, leader);
        }
        self.settle(name, leader);
    }

    /// A person has submitted a revision while the leader had this module. An edit that no run had noticed is older than
    /// that revision, so it has counted and is replaced.
    pub(super) fn supersede_own(&mut self, name: &TaskName, copy: Option<&ModuleCopy>, leader: &Leader) {
        let (task, agents, key) = (self.entry(name), &leader.agents, name.as_str());
        let is_own = |copy: &&ModuleCopy| {
            self.own.to_read(name, &task).is_some_and(|it| it.paths.get(key) == copy.paths.get(key))
        };
        if let Some(copy) = copy.filter(is_own) {
            self.own.set_copy(name, copy.clone());
        }
        let files = self.own.files(name, &task);
        self.edit(name, leader.origin.at, |task| task.record.offers.supersede(files, agents));
    }

    /// The cluster does not know the files of any agent, so a task that only this leader's files have is created.
    pub fn note_first(&mut self, name: &TaskName, leader: &Leader) {
        if self.entry(name).record.offers.counted().definition.is_none() && self.own.spec(name).is_some() {
            self.adopt_leader_config(name, leader);
            self.start_from_own(name, leader);
        }
    }

    /// Takes every agent to have had this leader's files of a task, so that they count only when they change. Returns
    /// whether they are its revision, or the files that last counted.
    pub fn start_from_own(&mut self, name: &TaskName, leader: &Leader) -> bool {
        let task = self.entry(name);
        let (files, offers) = (self.own.files(name, &task), &task.record.offers);
        let is_revision = |it: &TaskRevision| Offers::new(it.files(), Files::default()).is_counted(&files);
        let is_same = offers.is_counted(&files) || task.wanted().is_some_and(|wanted| is_revision(wanted));
        self.edit(name, leader.origin.at, |it| it.record.offers = Offers::new(offers.counted().clone(), files));
        is_same
    }

    /// Notes where the leader's files are still behind. Returns whether an edit has left no such place.
    fn catch_up(&mut self, name: &TaskName, task: &Task, leader: &Leader) -> bool {
        let counted = task.last_of_files();
        let own = self.own_revision(name, task, leader);
        let now = TaskRevision::differences(own.as_ref(), counted.filter(|_| !task.record.deleted).map(|it| &**it));
        let Some(left) = self.outdated.get_mut(name) else {
            self.outdated.insert(name.clone(), now);
            return false;
        };
        left.retain(|item, value| now.get(item) == Some(value));
        left.is_empty()
    }

    /// A key, variable or file of this leader that newer files have replaced.
    pub fn outdated(&self, name: &str) -> Option<&String> {
        self.outdated.get(name)?.keys().next()
    }

    /// An agent that can lead has come, gone or died.
    pub fn note_agents(&mut self, leader: &Leader) {
        for (name, _) in self.tasks.clone().iter().filter(|(_, task)| !task.record.offers.is_settled()) {
            self.touch(name);
            self.settle(name, leader);
        }
    }

    fn settle(&mut self, name: &TaskName, leader: &Leader) {
        let task = self.entry(name);
        if task.record.offers.is_due(&leader.agents) {
            self.adopt_leader_config(name, leader);
        }
        if !task.record.offers.is_settled() {
            self.edit(name, leader.origin.at, |task| task.record.offers.settle(&leader.agents));
        }
    }

    /// The definition that this agent's files give a task. For a task of the API they give only the module and providers.
    fn own_spec<'a>(&'a self, name: &str, task: &'a Task) -> Option<&'a TaskSpec> {
        let is_of_files = task.is_of_files() || self.own.redefines(name, task);
        if is_of_files { self.own.spec(name) } else { task.newest().map(|newest| &newest.spec) }
    }

    /// The revision that this agent's files would make.
    fn own_revision(&self, name: &str, task: &Task, leader: &Leader) -> Option<TaskRevision> {
        let spec = self.own_spec(name, task)?;
        let copy = self.own.copy(spec).filter(|copy| copy.differs_from(task));
        Some(self.draft(spec, copy.and_then(|copy| copy.packed.as_deref()), leader))
    }

    /// The leader's files of a task count: they create, change or remove it.
    fn adopt_leader_config(&mut self, name: &TaskName, leader: &Leader) {
        let task = self.entry(name);
        let copy = self.own_spec(name, &task).and_then(|spec| self.own.copy(spec));
        if leader.stores_modules && copy.is_some_and(|copy| copy.packed.is_none() && copy.differs_from(&task)) {
            // The revision has moved since the module was read. The offer stays open until it is read again.
            return;
        }
        let files = self.own.files(name, &task);
        if !self.rules.keep(Rule::FilesMayGoBack) && task.revisions.iter().any(|earlier| earlier.files() == files) {
            return;
        }
        let Some(mut revision) = self.own_revision(name, &task, leader) else {
            self.outdated.remove(name);
            return self.edit(name, leader.origin.at, |task| {
                task.delete();
                task.record.offers.count(files);
            });
        };
        let source = |it: &TaskRevision| it.providers.definition(&it.spec).map(|it| it.digest());
        let is_edit = task.wanted().is_some_and(|wanted| source(wanted) == source(&revision));
        (revision.by, revision.cause) =
            (format!("files of {}", leader.agents.leader), if is_edit { Cause::Edit } else { Cause::Definition });
        let is_of_files = task.is_of_files() || self.own.redefines(name, &task);
        self.add(revision, leader);
        self.follow_files(name, files, is_of_files, leader);
    }

    /// The newest revision was made of these files of the leader. `defines`: its definition too.
    pub(super) fn follow_files(&mut self, name: &TaskName, mut files: Files, defines: bool, leader: &Leader) {
        let own = self.own.spec(name).filter(|_| defines).cloned();
        self.outdated.remove(name);
        self.edit(name, leader.origin.at, |task| {
            if let Some(own) = own {
                task.record.follow_files(&own);
                let (_, supplied) = Secrets::split(&own);
                task.record.secrets.0.retain(|name, _| !supplied.0.contains_key(name));
            } else if let (Origin::Api { shadow, .. }, None) = (&mut task.record.origin, files.definition) {
                *shadow = None;
            }
            // The revision keeps the packages that this agent lacks.
            let kept = task.newest().map(|newest| newest.files().parts).unwrap_or_default();
            files.parts = kept.into_iter().chain(files.parts).collect();
            task.record.offers.count(files);
        });
    }

    /// The tasks whose files on this agent do not count, each with the agents that have other files.
    pub fn waiting(&self, agent: &str, agents: &Agents) -> BTreeMap<TaskName, Vec<String>> {
        let waits = |task: &Task| {
            let (offers, files) = (&task.record.offers, task.record.offers.files_of(agent));
            let lacking = agents.all.iter().filter(|other| offers.files_of(other) != files);
            (!offers.is_counted(files)).then(|| lacking.cloned().collect())
        };
        self.tasks.iter().filter_map(|(name, task)| Some((name.clone(), waits(task)?))).collect()
    }
}
