//! The provider blocks that a task needs, and what waits for them.

use quorate_proto::MemberId;

use super::*;

#[test]
fn a_new_task_with_a_mistyped_alias_is_created_and_waits_for_the_block_or_a_correction() {
    for (blocks, provider) in [("fw.fra fw.frq", "fw.frq"), ("fw.fra", "fw.fra")] {
        let mut cluster = started("fw.fra", &[]);
        reload(&mut cluster, "fw.fra", &[listing("fw.frq"), command("other", "1")]);
        assert_eq!(state(&cluster), "fw.frq waits");
        assert!(cluster.registry.has("other"));
        assert_eq!(cluster.registry.tasks_awaiting_blocks(), [("m".into(), ["fw.frq".to_owned()].into())].into());

        reload(&mut cluster, "fw.fra", &[listing("fw.frb")]);
        assert_eq!(state(&cluster), "fw.frb waits");
        reload(&mut cluster, blocks, &[listing(provider)]);
        assert_eq!(state(&cluster), format!("{provider} has its block"));
        assert_eq!(missing_for(&cluster, Source::Rollback(Some(2))), ["fw.frb"]);
    }
}

#[test]
fn an_existing_task_keeps_its_revision_until_the_leader_has_the_block_or_a_correction() {
    for (blocks, provider) in [("fw.ams fw.fra fw.frq", "fw.frq"), ("fw.ams fw.fra", "fw.fra")] {
        let mut cluster = started("fw.ams fw.fra", &[listing("fw.ams")]);
        let moved = |provider| TaskSpec { description: "moved".to_owned(), ..listing(provider) };
        reload(&mut cluster, "fw.ams fw.fra", &[moved("fw.frq")]);
        assert_eq!(state(&cluster), "fw.ams has its block");
        assert_eq!(cluster.due_definition("m"), Some(&moved("fw.frq")));

        reload(&mut cluster, blocks, &[moved(provider)]);
        assert_eq!(state(&cluster), format!("{provider} has its block"));
    }
}

#[test]
fn a_restart_or_a_failover_does_not_end_the_wait() {
    for (before, expected) in [(vec![], "fw.frq waits"), (vec![listing("fw.fra")], "fw.fra has its block")] {
        let mut cluster = started("fw.fra", &before);
        let mistyped = [listing("fw.frq")];
        reload(&mut cluster, "fw.fra", &mistyped);
        for (agent, files) in [("a2", &mistyped[..]), ("a3", &mistyped), ("a1", &mistyped)] {
            cluster.take_over_with(agent, LocalConfig::new(files.to_vec(), machine("fw.fra")));
            cluster.followers_catch_up();
            assert_eq!(state(&cluster), expected, "{agent}");
        }
    }
}

#[test]
fn a_deployment_or_an_upgrade_cannot_bring_the_awaited_alias() {
    for before in [vec![], vec![listing("fw.fra")]] {
        let mut cluster = started("fw.fra", &before);
        reload(&mut cluster, "fw.fra", &[listing("fw.frq")]);
        for source in [Source::Files, Source::Upgrade] {
            assert_eq!(missing_for(&cluster, source), ["fw.frq"]);
        }
        cluster.send(&listing("fw.fra")).unwrap();
        assert_eq!(state(&cluster), "fw.fra has its block");
    }
}

#[test]
fn an_alias_needs_its_block_however_it_arrives() {
    for blocks in ["", "fw", "fw.fra"] {
        assert_eq!(state(&started(blocks, &[listing("fw.old")])), "fw.old waits", "at the first start");
        let mut cluster = started(blocks, &[]);
        reload(&mut cluster, blocks, &[listing("fw.old")]);
        assert_eq!(state(&cluster), "fw.old waits", "by a reload");
        assert!(cluster.registry.missing_value("m").is_none(), "a mistyped alias does not affect readiness");
    }
}

#[test]
fn a_provider_that_never_had_a_block_runs_on_its_defaults() {
    let mut cluster = started("fw.fra", &[listing("fw")]);
    let edited = TaskSpec { description: "edited".to_owned(), ..listing("fw") };
    reload(&mut cluster, "fw.fra", std::slice::from_ref(&edited));
    assert_eq!((cluster.registry.tasks(), state(&cluster).as_str()), (vec![edited], "fw has no block"));
}

#[test]
fn a_restart_without_the_block_changes_nothing_until_it_returns() {
    for provider in ["fw", "fw.fra"] {
        let files = [listing(provider)];
        let mut cluster = started(provider, &files);
        restart(&mut cluster, machine(""), &files);
        assert_eq!(state(&cluster), format!("{provider} waits"));
        assert!(cluster.registry.missing_value("m").is_some(), "an agent with the block should lead");
        reload(&mut cluster, provider, &files);
        assert_eq!(state(&cluster), format!("{provider} has its block"));
        assert_eq!(cluster.registry.entry("m").revisions.len(), 1);
    }
}

#[test]
fn dropping_an_alias_needs_a_block_without_one() {
    let mut cluster = started("fw.fra", &[listing("fw.fra")]);
    reload(&mut cluster, "fw.fra", &[listing("fw")]);
    assert_eq!(state(&cluster), "fw.fra has its block");
    assert_eq!(missing_for(&cluster, Source::Files), ["fw"]);
    reload(&mut cluster, "fw fw.fra", &[listing("fw")]);
    assert_eq!(state(&cluster), "fw has its block");
}

#[test]
fn a_block_that_arrives_after_a_deployment_is_needed_too() {
    let files = [listing("fw")];
    let mut cluster = started("", &files);
    cluster.send(&TaskSpec { description: "deployed".to_owned(), ..listing("fw") }).unwrap();
    reload(&mut cluster, "fw", &files);
    restart(&mut cluster, machine(""), &files);
    assert_eq!(
        (cluster.registry.task("m").unwrap().description.as_str(), state(&cluster).as_str()),
        ("deployed", "fw waits")
    );
}

#[test]
fn an_excluded_leader_runs_and_edits_a_task_without_dropping_its_block() {
    let mut spec = listing("fw");
    spec.run.run_on.ids = ["a2".to_owned()].into();
    let mut cluster = started("fw", std::slice::from_ref(&spec));
    let excluded = LocalSettings { executor: Some((MemberId::new("a1").unwrap(), BTreeMap::new())), ..machine("") };
    let edited = [TaskSpec { description: "edited".to_owned(), ..spec }];
    restart(&mut cluster, excluded, &edited);
    assert!(cluster.registry.tasks() == edited && cluster.registry.missing_value("m").is_none());
    cluster.take_over_with("a2", LocalConfig::new(edited.to_vec(), machine("")));
    assert_eq!(state(&cluster), "fw waits");
}

#[test]
fn a_leader_without_the_block_of_another_site_applies_its_edit() {
    let mut spec = listing("fw");
    spec.run.run_on.ids = ["a1".to_owned()].into();
    let mut cluster = started("fw", std::slice::from_ref(&spec));
    let excluded = LocalSettings { executor: Some((MemberId::new("a2").unwrap(), BTreeMap::new())), ..machine("") };
    cluster.take_over_with("a2", LocalConfig::new(vec![spec.clone()], excluded));
    assert_eq!(cluster.held_back("m"), None);
    let edited = [TaskSpec { description: "edited".to_owned(), ..spec }];
    cluster.reload(&edited);
    assert_eq!(cluster.registry.tasks(), edited);
}

#[test]
fn a_leader_waits_only_for_the_block_of_a_task_that_it_may_run() {
    for (executor, expected) in [("a1", "fw.site waits"), ("a4", "fw.site has no block")] {
        let mut cluster = started("fw.hq", &[]);
        let mut spec = listing("fw.site");
        spec.run.run_on.ids = [executor.to_owned()].into();
        let executor = Some((MemberId::new("a1").unwrap(), BTreeMap::new()));
        cluster.reconciler().load_providers(LocalSettings { executor, ..machine("fw.hq") });
        cluster.reload(std::slice::from_ref(&spec));
        assert_eq!(state(&cluster), expected);

        for (blocks, expected) in [("fw.hq", "fw.site waits"), ("fw.hq fw.site", "fw.site has no block")] {
            cluster.take_over_with("a4", LocalConfig::new(vec![spec.clone()], machine(blocks)));
            assert_eq!(state(&cluster), expected, "the next leader may run the task");
        }
    }
}

#[test]
fn a_new_block_changes_only_the_tasks_that_list_it() {
    let files = [listing("fw"), TaskSpec { name: "other".into(), ..listing("fw.ams") }];
    let mut cluster = started("fw.ams", &files);
    cluster.store();
    reload(&mut cluster, "fw.ams fw.fra dns", &files);
    assert!(!cluster.registry.has_changes());
    reload(&mut cluster, "fw fw.ams fw.fra dns", &files);
    assert_eq!(state(&cluster), "fw has its block");
    assert_eq!(cluster.registry.take_changes().iter().map(|change| change.name.as_str()).collect::<Vec<_>>(), ["m"]);
}

#[test]
fn a_task_whose_revision_needs_a_block_is_reconsidered_when_the_block_arrives() {
    let files = [listing("fw.fra")];
    let mut cluster = started("fw.fra", &files);
    cluster.take_over_with("a2", LocalConfig::new(Vec::new(), machine("")));
    assert!(cluster.registry.missing_value("m").is_some());
    cluster.store();
    reload(&mut cluster, "fw.fra", &[]);
    assert!(cluster.registry.missing_value("m").is_none() && cluster.registry.before_changes("m").is_some());
}

pub(super) fn listing(provider: &str) -> TaskSpec {
    let mut spec = module(&[]);
    let Work::Terraform(work) = &mut spec.work else { unreachable!() };
    work.providers = vec![provider.to_owned()];
    spec
}

pub(super) fn machine(blocks: &str) -> LocalSettings {
    let providers =
        Providers { blocks: blocks.split_whitespace().map(str::to_owned).collect(), ..Providers::default() };
    LocalSettings { providers, ..LocalSettings::default() }
}

/// Returns a new cluster whose first leader started with these blocks and tasks.
pub(super) fn started(blocks: &str, files: &[TaskSpec]) -> Cluster {
    let mut cluster = Cluster::new(&[]);
    cluster.bootstrap(LocalConfig::new(files.to_vec(), machine(blocks)));
    cluster
}

fn reload(cluster: &mut Cluster, blocks: &str, files: &[TaskSpec]) {
    cluster.reconciler().load_providers(machine(blocks));
    cluster.reload(files);
}

/// Restarts every agent with other settings and files.
fn restart(cluster: &mut Cluster, machine: LocalSettings, files: &[TaskSpec]) {
    cluster.take_over_with("a1", LocalConfig::new(files.to_vec(), machine));
    cluster.followers_catch_up();
}

/// Returns the blocks that keep the leader from deploying this source.
fn missing_for(cluster: &Cluster, source: Source) -> Vec<String> {
    let submission = cluster.registry.plan(&"m".into(), source, String::new(), &cluster.leader).unwrap();
    Vec::from_iter(cluster.registry.missing_blocks(&submission.spec))
}

/// Describes the provider of the task's next run.
fn state(cluster: &Cluster) -> String {
    let revision = cluster.registry.revision("m").unwrap();
    let Work::Terraform(work) = &revision.spec.work else { unreachable!() };
    let state = match cluster.registry.missing_blocks(&revision.spec).first() {
        Some(_) => "waits",
        None if revision.providers.blocks.is_empty() => "has no block",
        None => "has its block",
    };
    format!("{} {state}", work.providers[0])
}
