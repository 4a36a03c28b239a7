//! What this agent has for each task, and how that differs from the stored revisions.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use quorate_proto::codec;
use serde::{Deserialize, Serialize};

use crate::clock;
use crate::cluster::View;
use crate::coordinator::{RevisionsByTask, own_instance};
use crate::delegation::calls::{Call, Reply};
use crate::revision::{Cause, Content, Definition, Digest, Listing, Origin, OwnCopy, Part, Revision};
use crate::task::TaskName;
use crate::task::spec::{TaskSpec, TerraformWork, Work};
use crate::terraform::revision::{Installation, Program, Sources};
use crate::terraform::{self, fingerprint};

/// What an agent reports about its copies.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Survey {
    /// The tasks whose module, variables or version constraints differ from their revision.
    pub differing: Vec<String>,
    /// The name and the version of its Terraform, if it has looked for one.
    pub terraform: Option<String>,
    /// The tasks whose stored state a newer Terraform has written.
    pub too_old_for: Vec<String>,
}

/// See the module. Methods that take a task block on the disk.
#[derive(Debug)]
pub(crate) struct Copies {
    pub(crate) sources: Arc<Sources>,
    settings: terraform::Settings,
    known: Mutex<Known>,
}

/// The tasks with a module and their revisions, as this agent last saw them.
#[derive(Debug, Default)]
struct Known {
    /// `false` just after the start, when a missing task means nothing.
    is_read: bool,
    tasks: BTreeMap<TaskName, Arc<TaskSpec>>,
    revisions: Arc<RevisionsByTask>,
}

/// Where the module and the providers of a task come from.
pub(crate) fn definition(work: &TerraformWork, settings: &terraform::Settings) -> Definition {
    let required = |id: &String| {
        let name = id.split('.').next()?;
        let wanted = settings.required_providers.get(name).cloned().unwrap_or_default();
        Some((name.to_owned(), (wanted.source, wanted.version)))
    };
    let providers = work.providers.iter().filter_map(required).collect();
    Definition { module: work.module.clone(), version: work.version.clone(), providers }
}

/// The variables that belong to a revision. Sensitive ones are credentials: each agent has its own, and none is stored.
pub(crate) fn plain_variables(spec: &TaskSpec, work: &TerraformWork) -> BTreeMap<String, String> {
    let mut variables = work.variables.clone();
    variables.retain(|name, _| !spec.run.sensitive.contains(name));
    variables
}

pub(super) fn list_variables(variables: &BTreeMap<String, String>) -> Listing {
    variables.iter().map(|(name, value)| (name.clone(), Digest::of(value))).collect()
}

impl Copies {
    pub(crate) fn new(sources: Sources, settings: terraform::Settings) -> Self {
        Self { sources: Arc::new(sources), settings, known: Mutex::default() }
    }

    /// The copy of a task. `revision` names its nested packages.
    pub(super) fn of(&self, spec: &TaskSpec, revision: Option<&Revision>) -> Option<OwnCopy> {
        let Work::Terraform(work) = &spec.work else { return None };
        let definition = definition(work, &self.settings);
        let nested = revision.iter().flat_map(|it| &it.packages).filter(|(key, _)| spec.name != **key);
        let nested = nested.filter_map(|(key, package)| Some((key.as_str(), package.path.as_deref()?)));
        let paths = definition.directory().map(|path| (spec.name.as_str(), path)).into_iter().chain(nested);
        let digest = |key: &str, path: &str| {
            let equal = revision.and_then(|it| it.packages.get(key)).filter(|it| self.sources.has(path, it));
            equal.map(|package| package.digest).or_else(|| self.sources.digest(path))
        };
        let files = paths.filter_map(|(key, path)| Some((key.to_owned(), digest(key, path)?))).collect();
        Some(OwnCopy { definition, variables: Digest::of(&plain_variables(spec, work)), files })
    }

    /// The files or variables of one part of this agent's copy.
    pub(super) fn list(&self, spec: &TaskSpec, revision: &Revision, part: &Part) -> Option<Listing> {
        let Work::Terraform(work) = &spec.work else { return None };
        match part {
            Part::Definition => None,
            Part::Variables => Some(list_variables(&plain_variables(spec, work))),
            Part::Files(key) if spec.name == *key => self.sources.list(definition(work, &self.settings).directory()?),
            Part::Files(key) => self.sources.list(revision.packages.get(key)?.path.as_deref()?),
        }
    }

    /// A first draft with this agent's definition and variables, and without packages.
    pub(super) fn first(&self, spec: &TaskSpec, work: &TerraformWork, view: &View) -> (Revision, Content) {
        let variables = plain_variables(spec, work);
        let draft = Revision {
            number: 1,
            definition: definition(work, &self.settings),
            variables: Digest::of(&variables),
            module_hash: fingerprint::of_module(work).ok().map(Digest::halves),
            origin: origin(view, Cause::First),
            ..Revision::default()
        };
        (draft, Content { variables, ..Content::default() })
    }

    /// What the last run of a task on this agent has left in its directory. `None`: nothing.
    pub(super) fn last_used(&self, spec: &TaskSpec, view: &View) -> Option<(Revision, Content)> {
        let Work::Terraform(work) = &spec.work else { return None };
        let (mut revision, mut content) = self.first(spec, work, view);
        let definition = revision.definition.clone();
        let (dir, task, is_shared) = (&spec.working_dir, spec.name.as_str(), spec.run.run_as.is_some());
        let installation = Installation {
            dir,
            task,
            definition: &definition,
            sources: &self.sources,
            is_shared,
            program: &Program::default(),
        };
        installation.capture(&mut revision, &mut content).ok()?;
        revision.packages.contains_key(task).then_some((revision, content))
    }

    /// The tasks of this agent and their revisions are these now.
    pub(crate) fn note(&self, tasks: Vec<Arc<TaskSpec>>, revisions: Arc<RevisionsByTask>) {
        let modules = tasks.into_iter().filter(|spec| spec.module().is_some());
        let tasks = modules.map(|spec| (spec.name.clone(), spec)).collect();
        *self.known.lock().unwrap_or_else(PoisonError::into_inner) = Known { is_read: true, tasks, revisions };
    }

    /// The tasks with a module, each with its revision.
    pub(super) fn tasks(&self) -> Vec<(Arc<TaskSpec>, Option<Arc<Revision>>)> {
        let known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        known.tasks.iter().map(|(task, spec)| (spec.clone(), known.revisions.get(task).cloned())).collect()
    }

    fn task(&self, task: &str) -> Option<(Arc<TaskSpec>, Option<Arc<Revision>>)> {
        let known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        Some((known.tasks.get(task)?.clone(), known.revisions.get(task).cloned()))
    }

    /// The answer to a leader that asks for this agent's copy of a task, or for what the task last ran with.
    pub(crate) fn answer(&self, call: &Call, view: &View) -> Reply {
        if !self.known.lock().unwrap_or_else(PoisonError::into_inner).is_read {
            return Reply::Refused("it has not read its tasks yet".to_owned());
        }
        let found = match call {
            Call::OwnCopy { task } => {
                let copy = self.task(task).and_then(|(spec, revision)| self.of(&spec, revision.as_deref()));
                copy.map(|copy| (serde_json::to_vec(&copy).ok(), None))
            }
            Call::LastUsed { task } => {
                let found = self.task(task).and_then(|(spec, _)| self.last_used(&spec, view));
                found.map(|(revision, content)| (serde_json::to_vec(&revision).ok(), codec::encode(&content).ok()))
            }
            _ => None,
        };
        let (description, content) = found.unwrap_or_default();
        Reply::Revision(description, content)
    }
}

/// The origin of a draft that this agent makes now.
pub(super) fn origin(view: &View, cause: Cause) -> Origin {
    let (agent, instance) = (view.observer.to_string(), own_instance(view));
    Origin { agent, instance, epoch: view.epoch.0, at: clock::utc().timestamp(), cause }
}
