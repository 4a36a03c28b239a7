//! What the enabled tasks would need if this agent led.

use std::collections::BTreeSet;
use std::sync::Arc;

use tokio::sync::watch;

use crate::agent::driver::files::stored_tasks;
use crate::peer::replica::Replica;
use crate::report::health::{Dependency, Finding, Findings};
use crate::roster::Roster;
use crate::run::runner::Runner;
use crate::source::vault::Access;
use crate::task::consul_query::KvQuery;
use crate::task::spec::Executor;
use crate::task::{Query, TaskSpec};
use crate::terraform::template::{self, Lookup};

/// Stands for a path that a template computes.
const COMPUTED: &str = "..";

/// See the module.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Needs {
    /// The queries of the tasks, and the keys that their templates read.
    pub(super) queries: BTreeSet<Query>,
    /// The paths in Vault that are known before a run.
    pub(super) secrets: BTreeSet<(String, Access)>,
    dependencies: BTreeSet<Dependency>,
}

impl Needs {
    pub(super) fn has(&self, dependency: Dependency) -> bool {
        self.dependencies.contains(&dependency)
    }

    fn add(&mut self, lookup: Lookup) {
        self.dependencies.extend(lookup.is_of_vault().then_some(Dependency::Vault));
        match lookup {
            Lookup::Key(path) if path != COMPUTED => {
                let path = path.trim_start_matches('/').to_owned();
                self.queries.insert(Query::from(KvQuery { path, ..KvQuery::default() }));
            }
            Lookup::Secret(path) if path != COMPUTED => drop(self.secrets.insert((path, Access::Read))),
            Lookup::SecretWrite(path, _) if path != COMPUTED => drop(self.secrets.insert((path, Access::Write))),
            _ => {}
        }
    }
}

/// Keeps the [`Needs`] up to date.
pub(super) struct NeedsFinder {
    pub(super) runner: Arc<Runner>,
    pub(super) replica: Replica,
    /// This agent as one of the members that execute runs. `None`: the leader executes all.
    pub(super) executor: Option<Executor>,
}

impl NeedsFinder {
    pub(super) async fn run(
        self,
        mut rosters: watch::Receiver<Option<Roster>>,
        needs: watch::Sender<Arc<Needs>>,
        found: watch::Sender<Findings>,
    ) {
        let mut known = None;
        while rosters.changed().await.is_ok() {
            let Some(mut roster) = rosters.borrow_and_update().clone() else { continue };
            if let Ok(stored) = stored_tasks(&self.replica).await {
                roster = stored.roster(&roster);
            }
            let tasks = roster.expected_tasks();
            if known.as_ref() == Some(&tasks) {
                continue;
            }
            let new = self.of(known.insert(tasks));
            found.send_modify(|findings| {
                findings.knows_tasks = true;
                findings.all.retain(|dependency, _| new.has(*dependency));
                for dependency in &new.dependencies {
                    findings.all.entry(*dependency).or_insert(Finding::Pending);
                }
            });
            if **needs.borrow() != new {
                needs.send_replace(Arc::new(new));
            }
        }
    }

    fn of(&self, tasks: &[TaskSpec]) -> Needs {
        let mut needs = Needs::default();
        for task in tasks.iter().filter(|task| task.enabled) {
            needs.queries.extend(task.queries());
            if self.executor.as_ref().is_some_and(|own| !task.run.run_on.allows(&self.runner.me, &own.labels)) {
                continue;
            }
            needs.dependencies.extend(task.module().map(|_| Dependency::Terraform));
            // A template with a mistake fails on every agent.
            for lookup in template::lookups(&self.runner.texts(task), true).unwrap_or_default().into_keys() {
                needs.add(lookup);
            }
        }
        needs.dependencies.extend(needs.queries.iter().map(|query| Dependency::of(&query.source())));
        needs
    }
}
