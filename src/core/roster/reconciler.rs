//! Makes revisions of the leader's files when the rules of [`super::adoption`] say that they *count*: that they take effect.

use std::collections::{BTreeMap, BTreeSet};

use tracing::warn;

use super::supplied::portable;
use super::task_revision::PROVIDERS_PART;
use super::{
    Agents, Files, Leader, ModuleCopies, ModuleCopy, Offers, Origin, Report, Roster, Secrets, Standing, Task,
    TaskRevision, ToRead, UntilReload,
};
use crate::definition::TaskSpec;
use crate::revision::{Cause, Digest};
use crate::rules::Rule;
use crate::task::TaskName;

impl Roster {
    /// Lists the local modules of all tasks, for the driver to read.
    pub fn to_read(&self) -> Vec<ToRead> {
        self.names().iter().filter_map(|name| self.own.to_read(name, &self.entry(name))).collect()
    }

    /// Keeps the modules that the driver has read. This makes no revision yet.
    pub fn set_copies(&mut self, copies: ModuleCopies) {
        for (name, copy) in copies {
            self.own.set_copy(&name, copy);
        }
    }

    /// Keeps the module of one task, unless the task has other directories by now. Returns whether somebody has edited it.
    pub fn set_copy(&mut self, name: &TaskName, copy: ModuleCopy) -> bool {
        let has_same_paths = self.own.to_read(name, &self.entry(name)).is_some_and(|it| it.paths == copy.paths);
        has_same_paths && self.own.set_copy(name, copy)
    }

    /// Remembers the module that the driver has read, for the task's obstacles. An edit in it does not take effect yet.
    pub fn note_reading(&mut self, name: &TaskName, copy: &ModuleCopy) {
        if self.own.note_reading(name, copy) {
            self.touch(name);
        }
    }

    /// Whether the module on the leader's disk belongs to a configuration that is not loaded. `task deploy` is then refused.
    pub fn needs_reload(&self, name: &str) -> bool {
        self.own.unloaded(name, &self.entry(name)).is_some()
    }

    /// What a task does until a reload. `None`: the module on the leader's disk needs none, or is that of the revision.
    pub fn until_reload(&self, name: &str) -> Option<UntilReload> {
        let task = self.tasks.get(name)?;
        let on_disk = self.own.unloaded(name, task).filter(|copy| copy.differs_from(task))?;
        Some(if on_disk.allows_run_of(task) { UntilReload::KeepsRevision } else { UntilReload::Waits })
    }

    /// Adds the leader's module to a revision that has none, because it is from before the cluster stored modules.
    pub fn add_missing_module(&mut self, name: &TaskName, leader: &Leader) {
        let Some(wanted) = self.revision(name).filter(|wanted| wanted.module.is_none()) else { return };
        let packed = self.own.copy(&self.spec_of(wanted)).and_then(|copy| copy.packed.as_deref());
        let mut revision = TaskRevision::clone(wanted).with_module(None, packed);
        revision.set_origin(&leader.origin);
        self.validate(revision, leader.origin.at);
    }

    /// Records the files that a follower has reported, and adopts those that have waited only for this agent.
    pub fn note_report(&mut self, report: &Report, standing: Standing, leader: &Leader) {
        let names: BTreeSet<TaskName> = self.tasks.keys().chain(report.tasks.keys()).cloned().collect();
        for name in &names {
            self.note_reported_task(name, report, standing, leader);
        }
    }

    /// Does [`Self::note_report`] for one task.
    pub fn note_reported_task(&mut self, name: &TaskName, report: &Report, standing: Standing, leader: &Leader) {
        if report.unloaded.contains(name) {
            return;
        }
        let task = self.entry(name);
        let offers = &task.record.offers;
        let mut files = report.tasks.get(name).cloned().unwrap_or_default();
        // A deleted task has no module, but the follower may not have known of the deletion.
        if task.record.deleted && (files.definition.is_none() || files.definition == offers.counted().definition) {
            files.parts.clear();
        }
        if *offers.files_of(&report.agent) != files || standing == Standing::NewMachine {
            let note = |it: &mut Task| it.note_files(&report.agent, files, standing, false, &leader.agents);
            self.edit(name, leader.origin.at, note);
            self.settle_offers(name, leader);
        }
    }

    /// Takes the leader's reloaded configuration and modules: adopts what has changed, and tries rejected candidates again.
    pub fn reload(&mut self, specs: Vec<TaskSpec>, copies: ModuleCopies, leader: &Leader) {
        let before = self.clone();
        self.set_files(specs);
        self.set_copies(copies);
        for name in self.names() {
            self.note_own(&name, Standing::Leader, leader);
            if let Some(former) = before.own.spec(&name) {
                self.drop_replaced_secrets(former, leader);
            }
            self.retry(&name, leader);
            if before.own.spec(&name) != self.own.spec(&name) || before.needs_reload(&name) || self.needs_reload(&name)
            {
                self.touch(&name);
            }
        }
    }

    /// Drops each secret that came through the API if a reload has changed it in the leader's configuration, whose value
    /// is then the newer one. `former`: the task in the configuration before.
    fn drop_replaced_secrets(&mut self, former: &TaskSpec, leader: &Leader) {
        let Some(spec) = self.own.spec(&former.name) else { return };
        let (_, old) = Secrets::split(former);
        let (_, new) = Secrets::split(spec);
        if old != new && self.entry(&former.name).is_of_files() {
            let is_changed = |key: &String| new.0.contains_key(key) && new.0.get(key) != old.0.get(key);
            self.edit(&former.name, leader.origin.at, |task| task.record.secrets.0.retain(|key, _| !is_changed(key)));
        }
    }

    /// Records the leader's own files of a task, and adopts them if they have changed and need not wait for other agents.
    pub fn note_own(&mut self, name: &TaskName, standing: Standing, leader: &Leader) {
        let task = self.entry(name);
        if self.own.unloaded(name, &task).is_some() {
            return;
        }
        let agents = &leader.agents;
        let files = self.own.files(name, &task);
        let is_counted = task.record.offers.is_counted(&files);
        let has_caught_up = !is_counted && self.update_outdated(name, &task, leader);
        if is_counted {
            self.outdated.remove(name);
            self.record_counted_code(name, leader);
        }
        let always_counts = !leader.stores_modules || !self.rules.keep(Rule::FilesCountByChanging);
        // Below cluster version 7 a deletion does not say which files it hides, so a leader that lacks the task keeps it.
        let never_had_task = standing == Standing::NewMachine && files.definition.is_none();
        self.edit(name, leader.origin.at, |it| {
            it.note_files(&agents.leader, files, standing, has_caught_up, agents);
        });
        if always_counts && !is_counted && !never_had_task {
            self.adopt_leader_config(name, leader);
        }
        self.settle_offers(name, leader);
    }

    /// Marks the leader's files as older than the revision that a person has just submitted. Otherwise an edit that no
    /// run had noticed would undo that revision. `copy`: the leader's module when the revision was planned.
    pub(super) fn supersede_own(&mut self, name: &TaskName, copy: Option<&ModuleCopy>, leader: &Leader) {
        let task = self.entry(name);
        if let Some(copy) = copy
            && let Some(own) = self.own.to_read(name, &task)
            && own.paths.get(name.as_str()) == copy.paths.get(name.as_str())
        {
            self.own.set_copy(name, copy.clone());
        }
        let files = self.own.files(name, &task);
        self.edit(name, leader.origin.at, |task| task.record.offers.supersede(files, &leader.agents));
        self.record_counted_code(name, leader);
    }

    /// Creates a task from the leader's files without waiting for other agents, unless files have defined it before.
    /// That is right while the cluster knows the files of no agent. Files that need a reload create nothing.
    pub fn create_from_first_files(&mut self, name: &TaskName, leader: &Leader) {
        if self.entry(name).record.offers.counted().definition.is_some() || self.own.spec(name).is_none() {
            return;
        }
        if leader.stores_modules && self.needs_reload(name) {
            warn!(
                target: "quorate_core::roster::counting",
                task = name.as_str(),
                "the task is not created yet, because its files changed after this agent loaded them: run `quorate reload`"
            );
        } else {
            self.adopt_leader_config(name, leader);
            self.assume_all_have_own_files(name, leader);
        }
    }

    /// Whether the leader's files of a task are those of its revision, or those that last counted.
    pub fn has_current_files(&self, name: &str) -> bool {
        let task = self.entry(name);
        let files = self.own.files(name, &task);
        let is_revision = |it: &TaskRevision| Offers::new(it.files(), Files::default()).is_counted(&files);
        task.record.offers.is_counted(&files) || task.wanted().is_some_and(|wanted| is_revision(wanted))
    }

    /// Forgets all reports about a task, and assumes that every agent has the leader's files. These are then no change,
    /// and make no revision.
    pub fn assume_all_have_own_files(&mut self, name: &TaskName, leader: &Leader) {
        let files = self.own.files(name, &self.entry(name));
        self.edit(name, leader.origin.at, |task| task.record.offers.assume_all_have(files));
    }

    /// Updates the list of keys, variables and files in which the leader is behind the files that last counted. An edit
    /// takes an item off the list. Returns whether edits have emptied it.
    fn update_outdated(&mut self, name: &TaskName, task: &Task, leader: &Leader) -> bool {
        let counted = if task.record.deleted { None } else { task.last_of_files() };
        let own = self.own_revision(name, task, leader);
        let differences = TaskRevision::differences(own.as_ref(), counted.map(AsRef::as_ref));
        let Some(outdated) = self.outdated.get_mut(name) else {
            self.outdated.insert(name.clone(), differences);
            return false;
        };
        outdated.retain(|item, value| differences.get(item) == Some(value));
        outdated.is_empty()
    }

    /// Names a key, variable or file of this leader that newer files have replaced.
    pub fn outdated(&self, name: &str) -> Option<&String> {
        self.outdated.get(name)?.keys().next()
    }

    /// Looks at all open offers again, after an agent that can lead has joined, left or died.
    pub fn note_agents(&mut self, leader: &Leader) {
        for (name, _) in self.tasks.clone().iter().filter(|(_, task)| !task.record.offers.is_settled()) {
            self.touch(name);
            self.settle_offers(name, leader);
        }
    }

    /// Adopts the leader's files if an offer of them waits for no agent any more, and notes on which files all agree.
    fn settle_offers(&mut self, name: &TaskName, leader: &Leader) {
        let task = self.entry(name);
        if task.record.offers.is_due(&leader.agents) && self.own.unloaded(name, &task).is_none() {
            self.adopt_leader_config(name, leader);
        }
        if !task.record.offers.is_settled() {
            self.edit(name, leader.origin.at, |task| task.record.offers.settle(&leader.agents));
        }
    }

    /// The definition that a revision of this agent's files would have. `None`: they would remove the task.
    fn own_spec<'a>(&'a self, name: &str, task: &'a Task) -> Option<&'a TaskSpec> {
        if self.own.defines(name, task) { self.own.spec(name) } else { task.newest().map(|newest| &newest.spec) }
    }

    /// The revision that this agent's files would make.
    fn own_revision(&self, name: &str, task: &Task, leader: &Leader) -> Option<TaskRevision> {
        let spec = self.own_spec(name, task)?;
        let copy = self.own.copy(spec).filter(|copy| copy.differs_from(task));
        Some(self.draft(spec, copy.and_then(|copy| copy.packed.as_deref()), leader))
    }

    /// Creates, changes or removes a task as the leader's files say.
    fn adopt_leader_config(&mut self, name: &TaskName, leader: &Leader) {
        let task = self.entry(name);
        let files = self.own.files(name, &task);
        if leader.stores_modules && self.keep_override(name, &files, leader) {
            return;
        }
        let copy = self.own_spec(name, &task).and_then(|spec| self.own.copy(spec));
        if leader.stores_modules && copy.is_some_and(|copy| copy.packed.is_none() && copy.differs_from(&task)) {
            // The revision has moved since the module was read. The offer stays open until it is read again.
            return;
        }
        if !self.rules.keep(Rule::FilesMayGoBack) && task.revisions.iter().any(|earlier| earlier.files() == files) {
            return;
        }
        let Some(mut revision) = self.own_revision(name, &task, leader) else {
            self.outdated.remove(name);
            return self.edit(name, leader.origin.at, |task| {
                task.delete();
                task.record.offers.set_counted(files);
            });
        };
        let source = |it: &TaskRevision| it.providers.definition(&it.spec).map(|it| it.digest());
        let has_same_source = task.wanted().is_some_and(|wanted| source(wanted) == source(&revision));
        revision.cause = if has_same_source { Cause::Edit } else { Cause::Definition };
        revision.by = format!("files of {}", leader.agents.leader);
        self.add(revision, leader);
        self.mark_files_adopted(name, files, self.own.defines(name, &task), leader);
    }

    /// Lets the leader's changed `files` count without a new revision, if a person has overridden the files and nobody
    /// has edited the task in them since. Returns whether it did.
    fn keep_override(&mut self, name: &TaskName, files: &Files, leader: &Leader) -> bool {
        let task = self.entry(name);
        let counted = task.record.offers.counted();
        let copy = self.own_spec(name, &task).and_then(|spec| self.own.copy(spec));
        let code = self.own.code(name, &task);
        if files.definition != counted.definition && !self.has_counted_block(name, &task, &code) {
            return false;
        }
        let is_no_edit = |(key, digest): (&String, &Digest)| {
            if counted.parts.get(key).is_none_or(|before| before == digest) {
                true
            } else if key == PROVIDERS_PART {
                // Other version constraints are a correction only if the person has overridden the former ones.
                task.newest().is_some_and(|newest| counted.parts.get(key) == Some(&Digest::of(&newest.providers)))
            } else {
                copy.is_some_and(|copy| task.has_counted_code(key, copy))
            }
        };
        // A task of the API may have taken the name of the deleted one.
        let is_deleted = self.own.redefines(name, &task) && (task.record.deleted || !task.is_of_files());
        let mut parts = counted.parts.clone();
        if !is_deleted {
            if !task.overrides_files() || !files.parts.iter().all(is_no_edit) {
                return false;
            }
            parts.extend(files.parts.clone());
        }
        let files = Files { parts, ..*files };
        self.outdated.remove(name);
        self.edit(name, leader.origin.at, |task| task.record.offers.set_counted(files));
        self.record_counted_code(name, leader);
        true
    }

    /// Whether the leader's files, which have these `code` hashes, have the block and the variables that last counted.
    fn has_counted_block(&self, name: &str, task: &Task, code: &Files) -> bool {
        let counted = task.record.offers.counted();
        let counted_code = task.record.offers.counted_code();
        if counted_code.knows_block(counted) {
            return counted_code.has_same_block(counted, code);
        }
        // Release 0.3 records no such hash, so compare with the revision that it has made of those files.
        let Some((own, revision)) = self.own.spec(name).zip(task.last_of_files()) else { return false };
        let mut former = portable(&revision.spec);
        former.run.inherited.clone_from(&own.run.inherited);
        Some(Digest::of(&former)) == counted.definition && Some(former.block_digest()) == code.definition
    }

    /// Stores the hashes by which a later edit is recognised, if the leader has the files that last counted.
    fn record_counted_code(&mut self, name: &TaskName, leader: &Leader) {
        let task = self.entry(name);
        if task.record.offers.is_counted(&self.own.files(name, &task)) {
            let code = self.own.code(name, &task);
            self.edit(name, leader.origin.at, |task| task.record.offers.record_code(&code));
        }
    }

    /// Records that the newest revision was made of these files of the leader. `with_definition`: its definition too, and
    /// not only the module of a task of the API.
    pub(super) fn mark_files_adopted(
        &mut self,
        name: &TaskName,
        mut files: Files,
        with_definition: bool,
        leader: &Leader,
    ) {
        let own = if with_definition { self.own.spec(name).cloned() } else { None };
        self.outdated.remove(name);
        self.edit(name, leader.origin.at, |task| {
            if let Some(own) = own {
                task.record.follow_files(&own);
                task.record.directory = None;
                let (_, supplied) = Secrets::split(&own);
                task.record.secrets.0.retain(|name, _| !supplied.0.contains_key(name));
            } else if let (Origin::Api { shadow, .. }, None) = (&mut task.record.origin, files.definition) {
                *shadow = None;
            }
            // The revision keeps the packages that this agent lacks.
            let kept = task.newest().map(|newest| newest.files().parts).unwrap_or_default();
            files.parts = kept.into_iter().chain(files.parts).collect();
            task.record.offers.set_counted(files);
        });
        self.record_counted_code(name, leader);
    }

    /// An agent with a pending change to a task, and the agents that have not loaded it. The leader is not among them if
    /// its next run will find the change on its disk.
    pub fn pending_change(&self, name: &str, agents: &Agents) -> Option<(&str, Vec<String>)> {
        let task = self.tasks.get(name)?;
        let offers = &task.record.offers;
        let (agent, mut lacking) = offers.waiting(agents)?;
        if offers.are_equal(&self.own.files_of_next_run(name, task), offers.files_of(agent)) {
            lacking.retain(|other| *other != agents.leader);
        }
        (!lacking.is_empty()).then_some((agent, lacking))
    }

    /// The tasks whose files on this agent do not count, each with the agents that have other files.
    pub fn waiting(&self, agent: &str, agents: &Agents) -> BTreeMap<TaskName, Vec<String>> {
        let waits_for = |task: &Task| {
            let offers = &task.record.offers;
            let files = offers.files_of(agent);
            let lacking = agents.all.iter().filter(|other| offers.files_of(other) != files);
            (!offers.is_counted(files)).then(|| lacking.cloned().collect())
        };
        self.tasks.iter().filter_map(|(name, task)| Some((name.clone(), waits_for(task)?))).collect()
    }
}
