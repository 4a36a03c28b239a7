//! When config files take effect: one row for each rule in `docs/revisions.md`.

use std::time::Duration;

use super::*;
use crate::definition::spec::GlobalDefault;

use Answer::{Adopt, Ignore, KeepOverride, Remove, Wait};
use IgnoreReason::{NeedsReload, Outdated, StaleReading, Unchanged};
use Step::{
    Bootstrap, Delete, Deploy, DeployFiles, Down, Elect, OwnFilesOnly, Poll, Read, ReadHashes, Reload, Replace,
    Restart, RollBack, Write,
};

/// Each row has the rule, the steps in a cluster whose leader is a1, the last decision, and the resulting revision (0
/// for no task). Unless a row has a `Bootstrap`, all three agents start with the files `""`.
#[rustfmt::skip]
const RULES: &[(&str, &[Step], Answer, u64)] = &[
    // What creates a new revision.
    ("a deployment takes effect at once", &[Deploy("zone=2"), Read(1)], Ignore(Unchanged), 2),
    ("a deployment ends pending changes", &[Reload(2, "size=2"), Deploy("zone=2"), Elect(2)], Ignore(Outdated), 2),
    ("the leader's reload", &[Reload(1, "zone=2")], Adopt, 2),
    ("the leader's restart", &[Restart(1, "zone=2")], Adopt, 2),
    ("a follower waits for all agents", &[Reload(2, "zone=2")], Wait("a1 a3"), 1),
    ("two followers wait for the leader", &[Reload(2, "zone=2"), Reload(3, "zone=2")], Wait("a1"), 1),
    ("the last agent completes a change", &[Reload(2, "zone=2"), Reload(3, "zone=2"), Elect(2), Reload(1, "zone=2")], Adopt, 2),
    ("no wait for an agent that was down", &[Down(3), Reload(2, "zone=2")], Wait("a1"), 1),
    ("a change completes without an agent that was down", &[Down(3), Reload(1, "size=2"), Elect(2), Reload(2, "zone=2"), Reload(1, "zone=2")], Adopt, 3),
    ("an agent that fails later is waited for", &[Reload(2, "zone=2"), Down(3), Elect(2)], Wait("a1 a3"), 1),
    ("a leader that missed a change waits", &[Reload(1, "zone=2"), Elect(2), Reload(2, "size=2")], Wait("a1 a3"), 2),
    ("unless it edits all that it missed", &[Reload(1, "zone=2"), Elect(2), Reload(2, "zone=3")], Adopt, 3),
    ("a new leader's old files", &[Reload(1, "zone=2"), Elect(2)], Ignore(Outdated), 2),
    ("the leader adds a task", &[Bootstrap("absent"), Reload(1, "")], Adopt, 1),
    ("a follower adds a task", &[Bootstrap("absent"), Reload(2, "")], Wait("a1 a3"), 0),
    ("the leader removes a task", &[Reload(1, "absent")], Remove, 0),
    ("a follower removes a task", &[Reload(2, "absent")], Wait("a1 a3"), 1),
    ("the first leader's files", &[Bootstrap("")], Adopt, 1),
    ("files can go back", &[Reload(1, "zone=2"), Reload(1, "")], Adopt, 3),
    ("a failover undoes no deployment", &[Deploy("zone=2"), Elect(2)], Ignore(Unchanged), 2),
    ("a new machine undoes no deletion", &[Delete, Replace(2, ""), Elect(2)], Ignore(Unchanged), 0),
    ("a global default undoes no deployment", &[Deploy("zone=2"), Reload(1, "default=2")], KeepOverride, 2),
    ("a global default undoes no deletion", &[Delete, Reload(1, "default=2")], KeepOverride, 0),
    ("a README undoes no rollback", &[Reload(1, "code=2"), RollBack, Reload(1, "code=2 readme=2")], KeepOverride, 3),
    ("an edit ends a rollback", &[Reload(1, "code=2"), RollBack, Reload(1, "code=3")], Adopt, 4),
    // Files are read together.
    ("only the module changed", &[Write(1, "code=2"), Read(1)], Adopt, 2),
    ("only the variables changed", &[Write(1, "zone=2"), Read(1)], Ignore(Unchanged), 1),
    ("both changed", &[Write(1, "code=2 zone=2"), Read(1)], Ignore(NeedsReload), 1),
    ("both changed on a follower", &[Write(2, "code=2 zone=2"), Read(2)], Ignore(NeedsReload), 1),
    ("both changed and were reloaded", &[Write(1, "code=2 zone=2"), Read(1), Reload(1, "code=2 zone=2")], Adopt, 2),
    ("a complete change waits for the leader's reload", &[Reload(2, "zone=2"), Reload(3, "zone=2"), Elect(2), Write(2, "code=2 zone=3"), Read(2), Reload(1, "zone=2")], Ignore(NeedsReload), 1),
    ("a revision needs the module's contents", &[Write(1, "code=2"), ReadHashes(1)], Ignore(StaleReading), 1),
    ("the next read supplies them", &[Write(1, "code=2"), ReadHashes(1), Read(1)], Adopt, 2),
    ("a task block waits for the module that belongs to it", &[Reload(2, "code=2 zone=2"), Reload(3, "code=2 zone=2"), Write(2, "code=3 zone=3"), Elect(2), Write(2, "code=2 zone=2"), Poll(2), Reload(1, "code=2 zone=2")], Ignore(StaleReading), 1),
    ("a change before the first election", &[Write(1, "zone=2"), Bootstrap("")], Ignore(NeedsReload), 0),
    // What each agent supplies.
    ("a directory makes no revision", &[Reload(1, "dir=2")], Ignore(Unchanged), 1),
    ("a secret makes no revision", &[Reload(1, "password=2")], Ignore(Unchanged), 1),
    ("an environment value makes no revision", &[Reload(1, "env=2")], Ignore(Unchanged), 1),
    ("an environment variable's name does", &[Reload(1, "env_name=2")], Adopt, 2),
    ("arguments that differ from the start", &[Bootstrap("arg=1"), Replace(2, "arg=2")], Ignore(Unchanged), 1),
    ("a follower changes its own argument", &[Bootstrap("arg=1"), Replace(2, "arg=2"), Reload(2, "arg=3")], Ignore(Unchanged), 1),
    ("a follower changes a shared argument", &[Bootstrap("arg=1"), Reload(2, "arg=2")], Wait("a1 a3"), 1),
    ("the arguments of an earlier revision", &[Bootstrap("arg=1"), Reload(1, "arg=2"), Replace(2, "arg=1")], Ignore(Outdated), 2),
    // Limits.
    ("a restarted leader waits for its successor", &[Elect(2), Restart(1, "zone=2")], Wait("a2"), 1),
    ("or until it leads again", &[Elect(2), Restart(1, "zone=2"), Elect(1)], Adopt, 2),
    ("an edit of outdated files", &[Reload(2, "size=2"), Reload(1, "zone=2"), Reload(2, "size=3")], Ignore(Outdated), 2),
    ("`task deploy` takes outdated files", &[Reload(1, "zone=2"), Elect(2), DeployFiles, Read(2)], Ignore(Unchanged), 3),
    ("a new machine waits for agents that are down", &[Down(3), Replace(2, "zone=2")], Wait("a1 a3"), 1),
    ("new machines' files take effect once all have them", &[Replace(2, "zone=2"), Replace(3, "zone=2"), Elect(2), Replace(1, "zone=2")], Adopt, 2),
    ("without stored modules each leader uses its own files", &[Reload(1, "zone=2"), OwnFilesOnly, Elect(2)], Adopt, 3),
    ("without stored modules, both changed", &[OwnFilesOnly, Write(1, "code=2 zone=2"), Read(1)], Ignore(NeedsReload), 1),
];

#[test]
fn config_files_take_effect_as_documented() {
    let mut failures = Vec::new();
    for (rule, steps, answer, revision) in RULES {
        let mut site = Site::new();
        if !steps.iter().any(|step| matches!(step, Bootstrap(_))) {
            site.take(Bootstrap(""));
        }
        let mut decision = None;
        for step in *steps {
            decision = site.take(*step);
        }
        let number = site.cluster.registry.revision("m").map_or(0, |it| it.number);
        if !decision.as_ref().is_some_and(|it| answer.matches(it)) || number != *revision {
            failures.push(format!("{rule}: revision {number} after {decision:?}"));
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
    /// The agent gets a new data directory.
    Replace(usize, &'static str),
    Elect(usize),
    Down(usize),
    Deploy(&'static str),
    DeployFiles,
    RollBack,
    Delete,
    /// The cluster stores no modules, as with `leadership = "alive"`.
    OwnFilesOnly,
}

/// A [`Decision`] without its files.
enum Answer {
    Adopt,
    Remove,
    KeepOverride,
    Wait(&'static str),
    Ignore(IgnoreReason),
}

impl Answer {
    fn matches(&self, decision: &Decision) -> bool {
        match self {
            Adopt => matches!(decision, Decision::Adopt(_, AdoptionEffect::Revise { .. })),
            Remove => matches!(decision, Decision::Adopt(_, AdoptionEffect::Remove)),
            KeepOverride => matches!(decision, Decision::Adopt(_, AdoptionEffect::KeepOverride)),
            Wait(agents) => matches!(decision, Decision::Wait(missing) if missing.join(" ") == *agents),
            Ignore(why) => *decision == Decision::Ignore(*why),
        }
    }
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
    spec.run.warn_behind = Some(Duration::from_secs(value(files, "default").parse().unwrap()));
    spec.run.inherited.0.insert(GlobalDefault::WarnBehind);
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
    instance: u64,
    generation: u64,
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
        let mut module_scan = Cluster::module_copy(value(files, "code"), value(files, "readme").parse().unwrap());
        module_scan.packed.take_if(|_| self.reads_only_hashes);
        desired.check_config(&mut module_scan, || Some(&on_disk));
        Some(module_scan)
    }
}

/// Three agents with the task `m`.
struct Site {
    cluster: Cluster,
    reporters: Reporters,
    hosts: [Host; 3],
}

impl Site {
    fn new() -> Self {
        Self { cluster: Cluster::new(&[]), reporters: Reporters::default(), hosts: Default::default() }
    }

    fn take(&mut self, step: Step) -> Option<Decision> {
        match step {
            Bootstrap(files) => return Some(self.bootstrap(files)),
            Write(agent, files) => self.hosts[agent - 1].written = Some(files),
            Read(agent) | ReadHashes(agent) => {
                self.hosts[agent - 1].reads_only_hashes = matches!(step, ReadHashes(_));
                return Some(self.report(agent));
            }
            Poll(agent) => {
                let module_scan = self.hosts[agent - 1].scan(&self.cluster.registry).unwrap();
                self.cluster.registry.record_scan(&"m".into(), &module_scan);
            }
            Reload(agent, files) | Restart(agent, files) | Replace(agent, files) => {
                let host = &mut self.hosts[agent - 1];
                (host.loaded, host.written) = (files, None);
                host.generation += u64::from(matches!(step, Restart(..)));
                host.instance += u64::from(matches!(step, Replace(..)));
                if self.cluster.leader.agents.leader == format!("a{agent}") {
                    if !matches!(step, Reload(..)) {
                        return self.take(Elect(agent));
                    }
                    self.cluster.registry.set_local_specs(config(files));
                }
                return Some(self.report(agent));
            }
            Elect(agent) => {
                self.cluster.registry = self.registry_of(agent);
                self.cluster.adoption = Adoption::default();
                self.cluster.leader.agents.leader = format!("a{agent}");
                return Some(self.report(agent));
            }
            Down(agent) => {
                self.cluster.leader.agents.down.insert(format!("a{agent}"));
                self.cluster.reconciler().handle_agents_changed();
            }
            Deploy(files) => self.cluster.send(&config(files)[0]).unwrap(),
            DeployFiles => self.cluster.submit("m", Source::Files).unwrap(),
            RollBack => self.cluster.submit("m", Source::Rollback(Some(1))).unwrap(),
            Delete => self.cluster.registry.delete(&"m".into(), String::new(), 0).unwrap(),
            OwnFilesOnly => self.cluster.leader.stores_modules = false,
        }
        None
    }

    fn bootstrap(&mut self, files: &'static str) -> Decision {
        self.hosts = self.hosts.map(|host| Host { loaded: files, ..host });
        self.cluster.registry = self.registry_of(1);
        let decision = self.cluster.reconciler().create_from_first_files(&"m".into());
        for agent in 1..=3 {
            self.report(agent);
        }
        decision
    }

    fn registry_of(&mut self, agent: usize) -> TaskRegistry {
        let host = self.hosts[agent - 1];
        let own = TaskRegistry::new(LocalConfig::new(config(host.loaded), LocalSettings::default()), Rules::default());
        let mut registry = StoredTasks::read(self.cluster.store(), &mut BTreeMap::new()).registry(&own);
        host.read_module(&mut registry);
        registry
    }

    fn report(&mut self, agent: usize) -> Decision {
        let (host, name) = (self.hosts[agent - 1], format!("a{agent}"));
        let agents = &self.cluster.leader.agents;
        let role = self.reporters.record(&name, &host.instance.to_string(), host.generation, agents);
        if agents.leader == name {
            host.read_module(&mut self.cluster.registry);
            self.cluster.reconciler().record_local_config(&"m".into(), role)
        } else {
            let report = self.registry_of(agent).compare_files(&name).report;
            self.cluster.reconciler().record_reported_task(&"m".into(), &report, role)
        }
    }
}
