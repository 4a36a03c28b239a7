//! Task registry tests. `adoption` covers the rules for configuration files, and the simulator tests them under faults
//! (`tests/sim/agent/stories.rs`).

mod addresses;
mod adoption;
mod provider_blocks;
mod release_0_9;
mod repository;
mod returns;
mod rollback;
mod version;
mod written_buffer;

use super::*;
use crate::definition::spec::{Condition, TerraformWork, Work};
use crate::records::Values;
use crate::records::tasks::{self, StoredTasks};
use crate::revision::{Digest, ModuleSnapshot, RevisionContent};

fn command(name: &str, argument: &str) -> TaskSpec {
    TaskSpec::new(name, Work::Command { argv: vec!["/bin/render".to_owned(), argument.to_owned()] })
}

fn module(variables: &[(&str, &str)]) -> TaskSpec {
    let variables = variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    let work = TerraformWork { module: "a/b/c".to_owned(), version: String::new(), providers: Vec::new(), variables };
    let mut spec = TaskSpec::new("m", Work::Terraform(work));
    spec.run.sensitive.insert("password".to_owned());
    spec
}

/// The leader of three agents, and the registers.
struct Cluster {
    registry: TaskRegistry,
    adoption: Adoption,
    leader: LeaderInfo,
    values: Values,
}

impl Cluster {
    fn new(files: &[TaskSpec]) -> Self {
        let agents = Agents { all: ["a1", "a2", "a3"].map(str::to_owned).into(), ..Agents::default() };
        let leader = LeaderInfo { agents, stores_modules: true, ..LeaderInfo::default() };
        let mut cluster =
            Self { registry: TaskRegistry::default(), adoption: Adoption::default(), leader, values: Values::new() };
        cluster.bootstrap(LocalConfig::new(files.to_vec(), LocalSettings::default()));
        cluster
    }

    fn bootstrap(&mut self, config: LocalConfig) {
        self.registry = TaskRegistry::new(config, Rules::default());
        (self.leader.agents.leader, self.leader.origin.epoch) = ("a1".to_owned(), 1);
        for name in self.registry.names() {
            self.reconciler().create_from_first_files(&name);
        }
    }

    fn reconciler(&mut self) -> Reconciler<'_> {
        Reconciler::new(&mut self.registry, &mut self.adoption, &self.leader)
    }

    fn store(&mut self) -> &Values {
        for RegistryChange { name, before } in self.registry.take_changes() {
            let mut task = Task::clone(&self.registry.entry(&name));
            for entry in tasks::write(&name, &before, &mut task, self.registry.stored_tasks()) {
                self.values.remove(&entry.key);
                self.values.extend(entry.value.map(|value| (entry.key, value)));
            }
            self.registry.set_stored(&name, task);
        }
        &self.values
    }

    fn take_over(&mut self, agent: &str, files: &[TaskSpec]) {
        self.take_over_with(agent, LocalConfig::new(files.to_vec(), LocalSettings::default()));
    }

    fn take_over_with(&mut self, agent: &str, config: LocalConfig) {
        let own = TaskRegistry::new(config, Rules::default());
        self.registry = StoredTasks::read(self.store(), &mut BTreeMap::new()).registry(&own);
        self.adoption = Adoption::default();
        (self.leader.agents.leader, self.leader.origin.epoch) = (agent.to_owned(), self.leader.origin.epoch + 1);
        for name in self.registry.names() {
            self.reconciler().take_over(&name);
        }
    }

    /// Returns the tasks whose edit an operator's change holds back.
    fn reload(&mut self, files: &[TaskSpec]) -> Vec<TaskName> {
        self.reconciler().reload(files.to_vec(), ModuleScans::new(), |_| false)
    }

    fn report(&mut self, agent: &str, config: LocalConfig) {
        let own = TaskRegistry::new(config, Rules::default());
        let report = StoredTasks::read(self.store(), &mut BTreeMap::new()).registry(&own).compare_files(agent).report;
        self.reconciler().record_report(report);
    }

    /// Lets both followers report the leader's configuration.
    fn followers_catch_up(&mut self) {
        for agent in
            self.leader.agents.all.clone().iter().filter(|it| **it != self.leader.agents.leader).collect::<Vec<_>>()
        {
            self.report(agent, self.registry.local_config.clone());
        }
    }

    fn held_back(&self, name: &str) -> Option<HeldBack> {
        self.adoption.held_back(&name.into(), &self.registry, &self.leader)
    }

    fn due_definition(&self, name: &str) -> Option<&TaskSpec> {
        self.adoption.due_definition(&name.into(), &self.registry, &self.leader)
    }

    fn submit(&mut self, name: &str, source: Source) -> Result<(), RegistryError> {
        let submission = self.registry.plan(&name.into(), source, "token a".to_owned(), &self.leader)?;
        self.reconciler().submit(&submission)
    }

    fn send(&mut self, spec: &TaskSpec) -> Result<(), RegistryError> {
        self.submit(&spec.name, Source::Uploaded { spec: spec.clone().into(), module: None })
    }

    /// Simulates a run of `m` that validates its revision. Without a pin, it fetches provider version `newest`.
    fn run(&mut self, latest: &str) -> String {
        let revision = self.registry.revision("m").unwrap().clone();
        let mut module =
            ModuleSnapshot { is_validated: true, ..ModuleSnapshot::clone(revision.module.as_ref().unwrap()) };
        let version = module.providers.entry("null".to_owned()).or_insert(latest.to_owned()).clone();
        self.registry.validate(
            revision.with_validated_module(
                module,
                RevisionContent { lock: Some(version.clone()), ..RevisionContent::default() },
            ),
            0,
        );
        self.store();
        version
    }

    fn end_apply(&mut self, name: &str, outcome: RevisionOutcome) {
        let number = self.registry.revision(name).unwrap().number;
        self.registry.record_outcome(&name.into(), number, outcome, 0);
    }

    fn names(&self) -> Vec<String> {
        self.registry.tasks().into_iter().map(|task| task.name.to_string()).collect()
    }
}

#[test]
fn configured_tasks_come_first_and_names_are_unique_ignoring_case() {
    let files = [command("z", "1"), command("b", "1")];
    let mut cluster = Cluster::new(&files);
    let created = ["y", "a", "Z"].map(|name| cluster.send(&command(name, "1")));
    assert_eq!(created, [Ok(()), Ok(()), Err(RegistryError::Exists("Z".into()))]);
    cluster.take_over("a2", &files);
    assert_eq!(cluster.names(), ["z", "b", "y", "a"]);
    assert!(!cluster.registry.has_changes(), "a take-over with equal files writes nothing");
}

#[test]
fn a_runtime_enabled_override_lasts_until_the_configured_value_changes() {
    let mut cluster = Cluster::new(&[command("a", "1")]);
    cluster.registry.set_enabled(&"a".into(), false, String::new(), 1);
    cluster.take_over("a2", &[command("a", "1")]);
    cluster.reload(&[command("a", "2")]);
    assert_eq!(cluster.registry.tasks(), [TaskSpec { enabled: false, ..command("a", "2") }]);
    cluster.reload(&cluster.registry.tasks());
    cluster.reload(&[command("a", "2")]);
    assert_eq!(cluster.registry.tasks(), [command("a", "2")]);
}

#[test]
fn a_runtime_deletion_or_replacement_lasts_until_an_operator_selects_the_files() {
    let mut cluster = Cluster::new(&[command("a", "1")]);
    let first = cluster.registry.id("a");
    cluster.registry.delete(&"a".into(), String::new(), 0).unwrap();
    cluster.take_over("a2", &[command("a", "differs there")]);
    cluster.take_over("a3", &[command("a", "1")]);
    cluster.reload(&[command("a", "1"), command("b", "1")]);
    assert_eq!((cluster.names(), cluster.registry.deleted_task_names()), (vec!["b".to_owned()], vec!["a".into()]));
    cluster.send(&command("a", "mine")).unwrap();
    assert_ne!(cluster.registry.id("a"), first);
    for files in [vec![command("a", "1")], vec![], vec![command("a", "2")]] {
        cluster.reload(&files);
        assert_eq!(cluster.registry.tasks(), [command("a", "mine")]);
    }
    assert_eq!(cluster.held_back("a"), Some(HeldBack::Deleted));
    cluster.submit("a", Source::Files).unwrap();
    cluster.reload(&[command("a", "3")]);
    assert_eq!((cluster.registry.tasks(), cluster.held_back("a")), (vec![command("a", "3")], None));
}

#[test]
fn files_that_define_a_name_for_the_first_time_take_over_its_task() {
    let mut cluster = Cluster::new(&[]);
    for argument in ["created", "deployed"] {
        cluster.send(&command("a", argument)).unwrap();
    }
    assert!(cluster.reload(&[command("a", "files")]).is_empty());
    assert_eq!(cluster.registry.tasks(), [command("a", "files")]);
}

#[test]
fn deleting_an_api_task_and_its_state_leaves_no_records() {
    let mut cluster = Cluster::new(&[]);
    cluster.send(&module(&[])).unwrap();
    cluster.run("1");
    cluster.registry.delete(&"m".into(), String::new(), 0).unwrap();
    cluster.take_over("a2", &[]);
    assert_eq!(cluster.registry.removed_task_revisions().count(), 1);
    cluster.followers_catch_up();
    cluster.registry.record_state_deleted(&"m".into(), None, &cluster.leader);
    assert_eq!(cluster.store(), &Values::new());
}

#[test]
fn a_removed_task_keeps_its_config_file_revision_and_its_deployed_revision() {
    let mut cluster = Cluster::new(&[module(&[("zone", "1")])]);
    for zone in ["2", "3"] {
        cluster.send(&module(&[("zone", zone)])).unwrap();
        cluster.run("1");
    }
    cluster.reload(&[]);
    cluster.registry.expire_absences(i64::MAX);
    cluster.take_over("a2", &[]);
    let kept: Vec<u64> = cluster.registry.entry("m").revisions.iter().map(|it| it.number).collect();
    assert_eq!(kept, [1, 3]);
}

#[test]
fn differing_config_files_are_reported_and_do_not_take_effect() {
    let mut cluster = Cluster::new(&[command("same", "1"), command("other", "1"), command("first", "1")]);
    let before = cluster.registry.tasks();
    let other = TaskSpec { description: "edited".to_owned(), ..command("other", "2") };
    cluster.take_over("a2", &[command("same", "1"), other, command("second", "1")]);
    let expected = [
        ("first", DefinitionDiff::MissingHere),
        ("other", DefinitionDiff::Changed),
        ("second", DefinitionDiff::OnlyHere),
    ];
    assert_eq!(cluster.registry.differences(), expected.map(|(name, how)| (name.into(), how)).into());
    assert_eq!(cluster.registry.tasks(), before);
}

#[test]
fn each_agent_supplies_its_own_secrets_and_directories() {
    let mut cluster = Cluster::new(&[module(&[("password", "hunter2")]), command("a", "1")]);
    assert!(!cluster.store().values().any(|value| String::from_utf8_lossy(value).contains("hunter2")));
    let work = Work::Command { argv: vec!["/opt/render".to_owned(), "1".to_owned()] };
    let own = [module(&[("password", "other")]), TaskSpec { work, working_dir: "/x".into(), ..command("a", "1") }];
    cluster.take_over("a2", &own);
    assert_eq!((cluster.registry.tasks(), cluster.registry.differences().len()), (own.to_vec(), 0));
    cluster.take_over("a3", &[module(&[])]);
    assert_eq!(cluster.registry.missing_value("m").unwrap(), "the value of variables.password");
}

#[test]
fn a_deployment_can_change_the_directory_of_the_command_executable() {
    let [old, new] = ["/v1/render", "/v2/render"]
        .map(|program| [TaskSpec::new("a", Work::Command { argv: vec![program.to_owned()] })]);
    for files in [old.to_vec(), Vec::new()] {
        let mut cluster = Cluster::new(&files);
        for [spec] in [&old, &old, &new, &new] {
            cluster.send(spec).unwrap();
        }
        cluster.take_over("a2", &files);
        let task = cluster.registry.entry("a");
        assert_eq!((cluster.registry.tasks(), task.revisions.len()), (new.to_vec(), 2));
        assert_eq!(task.revisions[1].changes_from(&task.revisions[0]), ["command"]);
        for expected in [&old, &new] {
            cluster.end_apply("a", RevisionOutcome::Succeeded);
            cluster.submit("a", Source::Rollback(None)).unwrap();
            assert_eq!(cluster.registry.tasks(), expected);
        }
    }
}

#[test]
fn a_rollback_keeps_the_latest_secrets_and_isolation_settings() {
    let confined = |mut spec: TaskSpec| {
        spec.run.no_new_privs = true;
        spec
    };
    let mut cluster = Cluster::new(&[module(&[("zone", "1"), ("password", "old")])]);
    cluster.run("1");
    cluster.reload(&[confined(module(&[("zone", "1"), ("password", "old")]))]);
    cluster.send(&module(&[("zone", "2"), ("password", "new")])).unwrap();
    let task = cluster.registry.entry("m");
    assert_eq!(task.revisions[2].changes_from(&task.revisions[1]), ["variables.zone"]);
    cluster.submit("m", Source::Rollback(Some(1))).unwrap();
    assert_eq!(cluster.registry.tasks(), [confined(module(&[("zone", "1"), ("password", "new")]))]);
}

#[test]
fn only_an_upgrade_updates_pinned_versions_and_revision_history_is_bounded() {
    let mut cluster = Cluster::new(&[module(&[])]);
    for number in 0..3 * REVISIONS_MAX {
        cluster.reload(&[module(&[("zone", &number.to_string())])]);
        assert_eq!(cluster.run(&number.to_string()), "0");
    }
    assert_eq!(cluster.store().len(), 1 + REVISIONS_MAX + 1, "the record, the revisions, and one shared layer");
    cluster.submit("m", Source::Upgrade).unwrap();
    assert_eq!(cluster.run("new"), "new");
}

#[test]
fn the_current_revision_stays_active_while_the_candidate_is_rejected() {
    let (good, bad) = ([module(&[])], [module(&[("unknown", "1")])]);
    let mut cluster = Cluster::new(&good);
    cluster.run("1");
    cluster.reload(&bad);
    cluster.take_over("a2", &good);
    assert_eq!((cluster.registry.tasks(), cluster.registry.entry("m").record.current), (bad.to_vec(), 1));
    for (at, expected) in [(100, &good), (120, &bad), (899, &good), (900, &bad), (3600, &bad), (99_999, &good)] {
        cluster.registry.reject(&"m".into(), 2, String::new(), cluster.leader.origin.at);
        cluster.leader.origin.at = at;
        cluster.registry.retry_due(&cluster.leader, |_| false);
        assert_eq!(cluster.registry.tasks(), expected, "{at}");
    }
}

#[test]
fn a_retry_waits_while_instances_are_kept_unless_the_edit_may_clear_the_guard() {
    let guarded = |variables: &[(&str, &str)], min_instances| {
        let mut spec = module(variables);
        spec.guards.min_instances = Some(min_instances);
        spec.run.keeps_instances = true;
        [spec]
    };
    let good = guarded(&[], 3);
    for (min_instances, is_deferred) in [(3, true), (1, false)] {
        let bad = guarded(&[("unknown", "1")], min_instances);
        let mut cluster = Cluster::new(&good);
        cluster.run("1");
        cluster.reload(&bad);
        cluster.leader.origin.at = 99_999;
        cluster.registry.reject(&"m".into(), 2, String::new(), cluster.leader.origin.at);
        cluster.reconciler().reload(bad.to_vec(), ModuleScans::new(), |_| true);
        cluster.take_over("a2", &bad);
        cluster.registry.retry_due(&cluster.leader, |_| true);
        assert_eq!(&cluster.registry.tasks(), if is_deferred { &good } else { &bad });
        cluster.registry.retry_due(&cluster.leader, |_| false);
        assert_eq!(cluster.registry.tasks(), bad, "the next leader remembers the retry");
    }
}

#[test]
fn a_task_of_cluster_version_6_has_the_variables_that_it_last_ran_with() {
    let (ran, own) = (module(&[("zone", "2")]), module(&[("zone", "1")]));
    let (variables, definition) = (plain_variables(&ran), Providers::default().definition(&ran).unwrap());
    let old = ModuleSnapshot {
        number: 4,
        definition,
        variables: Digest::of(&variables),
        is_validated: true,
        ..ModuleSnapshot::default()
    };
    let old = ModuleSnapshot { replaced: vec![Digest::of(&plain_variables(&own)).short()], ..old };
    let record = br#"{"origin": {"files": {"hash": "", "enabled": true}}}"#.to_vec();
    let values = [("task/m".to_owned(), record), ("revision/m".to_owned(), serde_json::to_vec(&old).unwrap())];
    let mut stored = StoredTasks::read(&values.into(), &mut BTreeMap::new());
    let registry = TaskRegistry::new(LocalConfig::new(vec![own], LocalSettings::default()), Rules::default());
    let partial = stored.local_tasks.get_mut("m").unwrap();
    assert!(partial.is_missing_variables("m", registry.local_config()));
    partial.set_content(
        &quorate_proto::codec::encode(&RevisionContent { variables, ..RevisionContent::default() }).unwrap(),
    );
    let registry = stored.registry(&registry);
    let leader = LeaderInfo { stores_modules: true, ..LeaderInfo::default() };
    let upgrade = registry.plan(&"m".into(), Source::Upgrade, String::new(), &leader).unwrap();
    assert_eq!(upgrade.spec, ran, "an upgrade takes no outdated files");
    assert_eq!((registry.tasks(), registry.revision("m").unwrap().id()), (vec![ran], Some(old.id())));
}

#[test]
fn a_schedule_starts_when_it_is_set_changed_or_enabled() {
    let on = |cron: &str| TaskSpec {
        condition: Condition::Schedule { cron: cron.to_owned(), timezone: None },
        ..command("a", "1")
    };
    let mut cluster = Cluster::new(&[]);
    let mut since = |at, spec| {
        cluster.leader.origin.at = at;
        cluster.reload(&[spec]);
        cluster.registry.entry("a").record.due_since()
    };
    assert_eq!(since(100, on("30 3 * * *")), Some(100));
    assert_eq!(since(300, TaskSpec { grace: std::time::Duration::ZERO, ..on("30 3 * * *") }), Some(100));
    assert_eq!(since(400, on("30 4 * * *")), Some(400));
    since(600, TaskSpec { enabled: false, ..on("30 4 * * *") });
    assert_eq!(since(700, on("30 4 * * *")), Some(700), "the file enabled it then");
    assert_eq!(since(800, command("a", "1")), None);
}

#[test]
fn a_name_is_reserved_case_insensitively_until_its_task_is_deleted() {
    let mut cluster = Cluster::new(&[]);
    cluster.send(&command("Web", "1")).unwrap();
    let free = |registry: &TaskRegistry| {
        ["Web", "web", "WEB", "we"].map(|name| registry.check_name_available(&name.into()).is_ok())
    };
    assert_eq!(free(&cluster.registry), [false, false, false, true]);
    cluster.registry.delete(&"Web".into(), String::new(), 0).unwrap();
    assert_eq!(free(&cluster.registry), [true; 4]);
}
