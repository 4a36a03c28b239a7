//! When config files take effect: one row for each rule in `docs/revisions.md`.

use super::*;

use Step::{
    Bootstrap, Delete, Deploy, DeployFiles, Down, Elect, LoseVote, OwnFilesOnly, Poll, Read, ReadHashes, Reload,
    Restart, RollBack, Write,
};

/// Each row has the rule, the steps in a cluster whose leader is a1, the resulting revision (0 for no task), and why the
/// leader's files are held back. Unless a row has a `Bootstrap`, all three agents start with the files `""`.
#[rustfmt::skip]
const RULES: &[(&str, &[Step], u64, &str)] = &[
    // Rule 1.
    ("the leader's reload", &[Reload(1, "zone=2")], 2, ""),
    ("files can go back", &[Reload(1, "zone=2"), Reload(1, "")], 3, ""),
    ("the leader adds a task", &[Bootstrap("absent"), Reload(1, "")], 1, ""),
    ("the leader removes a task", &[Reload(1, "absent")], 0, ""),
    ("a new leader that had the files", &[Elect(2), Reload(2, "zone=2")], 2, ""),
    ("a leader that missed a change", &[Reload(1, "zone=2"), Elect(2), Reload(2, "zone=3")], 2, "Waits(a1, a3)"),
    ("until it has had that change", &[Reload(1, "zone=2"), Elect(2), Reload(2, "zone=2"), Reload(2, "zone=3")], 3, ""),
    ("a module that appears is no edit", &[Restart(2, "code=none"), Elect(2), Reload(2, "code=2")], 1, "Waits(a1, a3)"),
    ("a leader without the module edits the block", &[Restart(2, "code=none"), Elect(2), Reload(2, "code=none zone=2")], 2, ""),
    // Rule 2.
    ("the leader's restart", &[Restart(1, "zone=2")], 1, "Waits(a2, a3)"),
    ("every voter's restart", &[Restart(1, "zone=2"), Restart(2, "zone=2"), Restart(3, "zone=2")], 2, ""),
    ("two followers", &[Reload(2, "zone=2"), Reload(3, "zone=2")], 1, ""),
    ("a follower adds a task", &[Bootstrap("absent"), Reload(2, "")], 0, ""),
    ("a follower removes a task", &[Reload(2, "absent"), Elect(2)], 1, "Waits(a1, a3)"),
    ("a voter that was down", &[Down(3), Restart(2, "zone=2"), Restart(1, "zone=2")], 2, ""),
    ("a voter that fails later", &[Reload(2, "zone=2"), Down(3), Restart(1, "zone=2")], 1, "Waits(a3)"),
    ("a voter that has returned", &[Down(3), Reload(2, "zone=2"), Restart(3, ""), Down(3), Restart(1, "zone=2")], 1, "Waits(a3)"),
    ("a mistaken argument", &[Bootstrap("arg=1"), Restart(2, "arg=2"), Down(1), Elect(2)], 1, "Waits(a1, a3)"),
    ("outdated files", &[Reload(1, "zone=2"), Down(1), Elect(2), LoseVote(1)], 2, "Outdated"),
    ("outdated files without the module", &[Restart(2, "code=none"), Restart(3, "code=none"), Reload(1, "zone=2 code=2"), Elect(2), LoseVote(1)], 2, "Outdated"),
    ("outdated files do not enable a task", &[Reload(1, "enabled=no"), Elect(2), LoseVote(1)], 1, "Outdated"),
    ("`task deploy` takes outdated files", &[Reload(1, "zone=2"), Elect(2), DeployFiles], 3, ""),
    ("a single agent's restart", &[LoseVote(2), LoseVote(3), Restart(1, "zone=2"), Restart(1, "")], 3, ""),
    // The owner.
    ("a deployment", &[Deploy("zone=2"), Reload(1, "size=2"), Reload(2, "size=2"), Reload(3, "size=2")], 2, "Deployed"),
    ("a rollback", &[Reload(1, "code=2"), RollBack, Write(1, "code=3"), Read(1)], 3, "RolledBack"),
    ("a deletion", &[Delete, Reload(1, "zone=2")], 0, "Deleted"),
    ("a deletion without an edit", &[Delete, Elect(2)], 0, ""),
    ("a single agent", &[LoseVote(2), LoseVote(3), Deploy("zone=2"), Restart(1, "zone=3")], 2, "Deployed"),
    ("files that match only on the leader", &[Deploy("zone=2"), Reload(1, "zone=2"), Reload(1, "zone=3")], 2, "Deployed"),
    ("files that match on every voter", &[Deploy("zone=2"), Reload(1, "zone=2"), Reload(2, "zone=2"), Reload(3, "zone=2"), Reload(1, "zone=3")], 3, ""),
    ("`task deploy` returns the task to its files", &[Deploy("zone=2"), Reload(1, "zone=2"), DeployFiles, Reload(1, "zone=3")], 3, ""),
    ("the next deployment counts again", &[Deploy("zone=2"), DeployFiles, Deploy("zone=3"), Reload(1, "size=2")], 4, "Deployed"),
    // Files are read together.
    ("only the module changed", &[Write(1, "code=2"), Read(1)], 2, ""),
    ("only the variables changed", &[Write(1, "zone=2"), Read(1)], 1, ""),
    ("both changed", &[Write(1, "code=2 zone=2"), Read(1)], 1, ""),
    ("both changed and were reloaded", &[Write(1, "code=2 zone=2"), Read(1), Reload(1, "code=2 zone=2")], 2, ""),
    ("a follower that must reload is needed", &[Restart(1, "code=2"), Restart(2, "code=2"), Write(3, "code=2 zone=2"), Read(3)], 1, "Waits(a3)"),
    ("a revision needs the module's contents", &[Write(1, "code=2"), ReadHashes(1)], 1, ""),
    ("the next read supplies them", &[Write(1, "code=2"), ReadHashes(1), Read(1)], 2, ""),
    ("a task block waits for the module that belongs to it", &[Reload(2, "code=2 zone=2"), Reload(3, "code=2 zone=2"), Write(2, "code=3 zone=3"), Elect(2), Write(2, "code=2 zone=2"), Poll(2), Reload(1, "code=2 zone=2")], 1, ""),
    ("an edit that no run has read", &[Deploy("zone=2"), DeployFiles, Write(1, "code=2"), Poll(1)], 3, ""),
    ("a change before the first election", &[Write(1, "zone=2"), Bootstrap("")], 0, ""),
    // What each agent supplies.
    ("a directory makes no revision", &[Reload(1, "dir=2")], 1, ""),
    ("a secret makes no revision", &[Reload(1, "password=2")], 1, ""),
    ("an environment value makes no revision", &[Reload(1, "env=2")], 1, ""),
    ("an environment variable's name does", &[Reload(1, "env_name=2")], 2, ""),
    // Without stored modules.
    ("each leader uses its own files", &[Reload(1, "zone=2"), OwnFilesOnly, Elect(2)], 3, ""),
    ("both changed without stored modules", &[OwnFilesOnly, Write(1, "code=2 zone=2"), Read(1)], 1, ""),
];

#[test]
fn config_files_take_effect_as_documented() {
    let mut failures = Vec::new();
    for (rule, steps, revision, held_back) in RULES {
        let mut site = Site::new();
        if !steps.iter().any(|step| matches!(step, Bootstrap(_))) {
            site.take(Bootstrap(""));
        }
        steps.iter().for_each(|step| site.take(*step));
        let number = site.cluster.registry.revision("m").map_or(0, |it| it.number);
        let reason = site.cluster.held_back("m").map_or_default(|it| format!("{it:?}").replace(['"', '[', ']'], ""));
        if (number, reason.as_str()) != (*revision, *held_back) {
            failures.push(format!("{rule}: revision {number}, {reason:?}"));
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
}

/// An event, with the number of its agent. Files are written as the `key=value` pairs that differ from the defaults.
#[derive(Clone, Copy)]
enum Step {
    /// All agents start with these files.
    Bootstrap(&'static str),
    /// Files change on disk and are not loaded.
    Write(usize, &'static str),
    /// The agent reads its module, as the leader does before a run.
    Read(usize),
    /// The leader reads only its module's hashes, as it does if they matched the revision when the read started.
    ReadHashes(usize),
    /// The leader hashes its module between runs.
    Poll(usize),
    Reload(usize, &'static str),
    Restart(usize, &'static str),
    Elect(usize),
    Down(usize),
    LoseVote(usize),
    Deploy(&'static str),
    DeployFiles,
    RollBack,
    Delete,
    /// The cluster stores no modules, as with `leadership = "alive"`.
    OwnFilesOnly,
}

fn value<'a>(files: &'a str, key: &str) -> &'a str {
    files.split(' ').find_map(|pair| pair.strip_prefix(key)?.strip_prefix('=')).unwrap_or("1")
}

fn config(files: &str) -> Vec<TaskSpec> {
    if files == "absent" {
        return Vec::new();
    }
    if files.starts_with("arg") {
        return vec![command("m", value(files, "arg"))];
    }
    let mut spec = module(&["zone", "size", "password"].map(|key| (key, value(files, key))));
    let Work::Terraform(work) = &mut spec.work else { unreachable!() };
    work.module = "/m".to_owned();
    spec.working_dir = value(files, "dir").into();
    spec.enabled = value(files, "enabled") != "no";
    let env = &mut spec.run.env.get_or_insert_default().set;
    env.insert(format!("SITE_{}", value(files, "env_name")), value(files, "env").to_owned());
    vec![spec]
}

#[derive(Clone, Copy, Default)]
struct Host {
    loaded: &'static str,
    /// The files on disk, if they changed after they were loaded.
    written: Option<&'static str>,
    reads_only_hashes: bool,
}

impl Host {
    fn read_module(&self, registry: &mut TaskRegistry) {
        if let Some(module_scan) = self.scan(registry) {
            registry.cache_module_scan(&"m".into(), module_scan);
        }
    }

    fn scan(&self, registry: &TaskRegistry) -> Option<ModuleScan> {
        let files = self.written.unwrap_or(self.loaded);
        let on_disk = config(files);
        let desired = registry.scan_requests().pop()?;
        let mut module_scan = Cluster::module_copy(value(files, "code"), 0);
        if value(files, "code") == "none" {
            module_scan = ModuleScan { paths: module_scan.paths, ..ModuleScan::default() };
        }
        module_scan.packed.take_if(|_| self.reads_only_hashes);
        desired.check_config(&mut module_scan, || Some(&on_disk));
        Some(module_scan)
    }
}

/// Three agents with the task `m`.
struct Site {
    cluster: Cluster,
    hosts: [Host; 3],
}

impl Site {
    fn new() -> Self {
        Self { cluster: Cluster::new(&[]), hosts: Default::default() }
    }

    fn take(&mut self, step: Step) {
        match step {
            Bootstrap(files) => {
                self.hosts = self.hosts.map(|host| Host { loaded: files, ..host });
                self.cluster.registry = self.registry_of(1);
                self.cluster.reconciler().create_from_first_files(&"m".into());
                self.report_all();
            }
            Write(agent, files) => self.hosts[agent - 1].written = Some(files),
            Read(agent) | ReadHashes(agent) => {
                self.hosts[agent - 1].reads_only_hashes = matches!(step, ReadHashes(_));
                self.report(agent);
            }
            Poll(agent) => {
                let module_scan = self.hosts[agent - 1].scan(&self.cluster.registry).unwrap();
                self.cluster.registry.record_scan(&"m".into(), &module_scan);
            }
            Reload(agent, files) | Restart(agent, files) => {
                (self.hosts[agent - 1].loaded, self.hosts[agent - 1].written) = (files, None);
                if self.cluster.leader.agents.down.remove(&format!("a{agent}")) {
                    self.cluster.reconciler().handle_agents_changed();
                }
                if self.cluster.leader.agents.leader == format!("a{agent}") {
                    if matches!(step, Restart(..)) {
                        return self.take(Elect(agent));
                    }
                    self.cluster.registry.set_local_specs(config(files));
                }
                self.report(agent);
            }
            Elect(agent) => {
                self.cluster.registry = self.registry_of(agent);
                self.cluster.adoption = Adoption::default();
                self.cluster.leader.agents.leader = format!("a{agent}");
                self.cluster.reconciler().take_over(&"m".into());
                self.report_all();
            }
            Down(agent) => {
                self.cluster.leader.agents.down.insert(format!("a{agent}"));
                self.cluster.reconciler().handle_agents_changed();
            }
            LoseVote(agent) => {
                self.cluster.leader.agents.all.remove(&format!("a{agent}"));
                self.cluster.reconciler().handle_agents_changed();
            }
            Deploy(files) => self.cluster.send(&config(files)[0]).unwrap(),
            DeployFiles => self.cluster.submit("m", Source::Files).unwrap(),
            RollBack => self.cluster.submit("m", Source::Rollback(Some(1))).unwrap(),
            Delete => self.cluster.registry.delete(&"m".into(), String::new(), 0).unwrap(),
            OwnFilesOnly => self.cluster.leader.stores_modules = false,
        }
    }

    fn registry_of(&mut self, agent: usize) -> TaskRegistry {
        let host = self.hosts[agent - 1];
        let own = TaskRegistry::new(LocalConfig::new(config(host.loaded), LocalSettings::default()), Rules::default());
        let mut registry = StoredTasks::read(self.cluster.store(), &mut BTreeMap::new()).registry(&own);
        host.read_module(&mut registry);
        registry
    }

    fn report_all(&mut self) {
        let agents = &self.cluster.leader.agents;
        let live_agents = &agents.all - &agents.down;
        (1..=3).filter(|agent| live_agents.contains(&format!("a{agent}"))).for_each(|agent| self.report(agent));
    }

    fn report(&mut self, agent: usize) {
        let (host, name) = (self.hosts[agent - 1], format!("a{agent}"));
        if self.cluster.leader.agents.leader == name {
            host.read_module(&mut self.cluster.registry);
            self.cluster.reconciler().reconcile(&"m".into());
        } else {
            let report = self.registry_of(agent).compare_files(&name).report;
            self.cluster.reconciler().record_report(report);
        }
    }
}
