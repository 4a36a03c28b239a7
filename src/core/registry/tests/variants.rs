//! Three agents whose arguments or environment variable names differ. Each scenario runs for both settings.

use super::*;
use crate::registry::overrides::Setting;

const AGENTS: [&str; 3] = ["a1", "a2", "a3"];

/// A cluster with one task. The files of an agent are written `value:other`: the setting, and another key.
struct Site {
    cluster: Cluster,
    setting: Setting,
    files: [TaskSpec; 3],
}

fn task(setting: Setting, files: &str) -> TaskSpec {
    let (value, other) = files.split_once(':').unwrap_or((files, ""));
    let mut spec = command("t", if setting == Setting::Command { value } else { "same" });
    if setting == Setting::EnvNames {
        spec.run.env.get_or_insert_default().set.insert(value.to_owned(), String::new());
    }
    TaskSpec { description: other.to_owned(), ..spec }
}

fn registry_with(spec: &TaskSpec) -> TaskRegistry {
    TaskRegistry::new(LocalConfig::new(vec![spec.clone()], LocalSettings::default()), Rules::default())
}

/// Returns a newly started cluster for each setting.
fn sites(files: [&str; 3]) -> [Site; 2] {
    Setting::ALL.map(|setting| {
        let files = files.map(|files| task(setting, files));
        let mut site = Site { cluster: Cluster::new(&files[..1]), setting, files };
        site.report(1, ReporterRole::NewMachine);
        site.report(2, ReporterRole::NewMachine);
        site
    })
}

impl Site {
    fn registry_of(&mut self, agent: usize) -> TaskRegistry {
        StoredTasks::read(self.cluster.store(), &mut BTreeMap::new()).registry(&registry_with(&self.files[agent]))
    }

    fn report(&mut self, agent: usize, role: ReporterRole) {
        let report = self.registry_of(agent).compare_files(AGENTS[agent]).report;
        self.cluster.reconciler().record_report(&report, role);
    }

    fn edit(&mut self, agent: usize, files: &str) {
        self.files[agent] = task(self.setting, files);
        if self.cluster.leader.agents.leader == AGENTS[agent] {
            self.cluster.reload(&self.files[agent..=agent]);
        } else {
            self.report(agent, ReporterRole::Follower);
        }
    }

    fn replace_machine(&mut self, agent: usize, files: &str) {
        self.files[agent] = task(self.setting, files);
        self.report(agent, ReporterRole::NewMachine);
    }

    fn remove_voter(&mut self, agent: usize) {
        self.cluster.leader.agents.all.remove(AGENTS[agent]);
        self.cluster.reconciler().adopt_shared_overrides();
        self.cluster.reconciler().handle_agents_changed();
    }

    fn lead(&mut self, agent: usize) {
        self.cluster.registry = self.registry_of(agent);
        self.cluster.adoption = Adoption::default();
        AGENTS[agent].clone_into(&mut self.cluster.leader.agents.leader);
        self.cluster.reconciler().record_local_config(&"t".into(), ReporterRole::Follower);
    }

    /// Checks what each agent would run, and the number of the revision.
    #[track_caller]
    fn runs(&mut self, expected: [&str; 3], revision: u64) {
        for (agent, expected) in expected.into_iter().enumerate() {
            assert_eq!(self.registry_of(agent).tasks(), [task(self.setting, expected)], "{}", AGENTS[agent]);
        }
        assert_eq!(self.cluster.registry.revision("t").unwrap().number, revision);
    }

    fn waits(&self) -> bool {
        self.cluster
            .registry
            .entry("t")
            .record
            .pending_changes
            .first_pending_change(&self.cluster.leader.agents)
            .is_some()
    }
}

#[test]
fn per_agent_overrides_survive_edits_to_other_settings() {
    for mut site in sites(["a", "b", "c"]) {
        site.runs(["a", "b", "c"], 1);
        assert_eq!(site.registry_of(1).missing_value("t"), None);
        site.edit(2, "c:2");
        assert!(site.waits());
        site.edit(0, "a:2");
        site.runs(["a:2", "b:2", "c:2"], 2);
        site.edit(1, "b:2");
        site.lead(1);
        site.edit(1, "b:3");
        site.edit(0, "a:3");
        site.runs(["a:3", "b:3", "c:3"], 3);
        assert!(!site.waits());
    }
}

#[test]
fn a_partially_distributed_edit_is_not_a_per_agent_override() {
    for mut site in sites(["a", "a", "c"]) {
        site.edit(1, "new");
        site.runs(["a", "a", "c"], 1);
        assert!(site.waits());
        site.edit(1, "a");
        site.edit(0, "new");
        site.runs(["new", "new", "c"], 2);
        site.replace_machine(2, "a");
        site.runs(["new"; 3], 2);
    }
}

#[test]
fn a_per_agent_path_may_change_on_every_restart() {
    for mut site in sites(["a", "b", "c"]) {
        for start in 0..10 {
            site.edit(1, &format!("b{start}"));
            site.replace_machine(2, &format!("c{start}"));
        }
        site.runs(["a", "b9", "c9"], 1);
        assert!(!site.waits() && site.cluster.registry.agent_overrides("t").len() <= 16);
        site.lead(1);
        site.edit(1, "moved");
        site.runs(["a", "moved", "c9"], 2);
    }
}

#[test]
fn deploy_and_rollback_replace_per_agent_commands_but_keep_per_agent_env() {
    let expected = [(["sent:2"; 3], ["a"; 3]), (["a:2", "b:2", "c:2"], ["a", "b", "c"])];
    for (mut site, (deployed, rolled_back)) in sites(["a", "b", "c"]).into_iter().zip(expected) {
        site.lead(1);
        site.cluster.send(&task(site.setting, "sent:2")).unwrap();
        site.runs(deployed, 2);
        site.cluster.submit("t", Source::Rollback(Some(1))).unwrap();
        site.runs(rolled_back, 3);
        site.edit(1, "b:4");
        site.runs(["a:4", "b:4", "c:4"], 4);
    }
}

#[test]
fn a_new_task_may_reach_the_followers_first() {
    for mut site in sites(["a", "b", "c"]) {
        site.cluster = Cluster::new(&[]);
        site.edit(2, "c");
        site.edit(1, "b");
        site.edit(0, "a");
        site.runs(["a", "b", "c"], 1);
    }
}

#[test]
fn per_agent_overrides_are_dropped_when_all_agents_agree() {
    for mut site in sites(["a", "b", "b"]) {
        site.edit(0, "b");
        site.replace_machine(2, "a");
        site.runs(["b"; 3], 2);
    }
}

#[test]
fn differences_from_before_an_upgrade_become_per_agent_overrides() {
    for mut site in sites(["a"; 3]) {
        site.files[1] = task(site.setting, "b");
        let [first, second] = [0, 1].map(|agent| Files {
            settings: None,
            ..site.registry_of(agent).compare_files(AGENTS[agent]).report.tasks["t"].clone()
        });
        site.cluster
            .registry
            .edit(&"t".into(), 0, |task| task.record.pending_changes = PendingChanges::new(first.clone(), first));
        let report =
            FilesReport { agent: "a2".to_owned(), tasks: [("t".into(), second)].into(), ..FilesReport::default() };
        site.cluster.reconciler().record_report(&report, ReporterRole::NewMachine);
        site.report(1, ReporterRole::Follower);
        site.runs(["a", "b", "a"], 1);
    }
}

#[test]
fn an_override_becomes_a_revision_when_the_last_other_voter_is_removed() {
    for mut site in sites(["a", "b", "b"]) {
        site.lead(1);
        site.remove_voter(0);
        site.runs(["b"; 3], 2);
    }
}

#[test]
fn an_agent_that_loses_its_vote_keeps_its_override() {
    for mut site in sites(["a", "a", "c"]) {
        site.remove_voter(2);
        site.runs(["a", "a", "c"], 1);
    }
}

#[test]
fn new_machines_replace_a_deployment_only_with_a_later_definition() {
    for (image, expected, revision) in [("b", "sent", 2), ("later", "later", 3)] {
        let [mut site, _] = sites(["a", "b", "b"]);
        site.cluster.send(&task(site.setting, "sent")).unwrap();
        site.replace_machine(1, image);
        site.replace_machine(2, image);
        site.lead(1);
        site.remove_voter(0);
        site.runs([expected; 3], revision);
    }
}
