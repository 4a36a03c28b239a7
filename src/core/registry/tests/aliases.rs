//! Provider blocks that a reload adds, and aliases that wait for theirs.

use quorate_proto::MemberId;

use super::*;

#[test]
fn a_new_task_with_a_mistyped_alias_is_created_and_waits_for_the_block_or_a_correction() {
    for (blocks, provider) in [("fw.fra fw.frq", "fw.frq"), ("fw.fra", "fw.fra")] {
        let mut cluster = started("fw.fra", &[]);
        reload(&mut cluster, "fw.fra", &[listing("fw.frq"), command("other", "1")]);
        assert_eq!(state(&cluster), "fw.frq waits");
        assert!(cluster.registry.has("other"));
        assert_eq!(cluster.registry.tasks_awaiting_aliases(), [("m".into(), ["fw.frq".to_owned()].into())].into());

        reload(&mut cluster, "fw.fra", &[listing("fw.frb")]);
        assert_eq!(state(&cluster), "fw.frb waits");
        reload(&mut cluster, blocks, &[listing(provider)]);
        assert_eq!(state(&cluster), format!("{provider} has its block"));
        let rollback = cluster.registry.plan(&"m".into(), Source::Rollback(Some(2)), String::new(), &cluster.leader);
        assert_eq!(rollback.unwrap().new_unknown_aliases().collect::<Vec<_>>(), ["fw.frb"]);

        for number in 0..REVISIONS_MAX {
            reload(&mut cluster, blocks, &[TaskSpec { description: number.to_string(), ..listing(provider) }]);
        }
        assert!(cluster.registry.entry("m").record.suspect_aliases.is_empty(), "no revision has them anymore");
    }
}

#[test]
fn an_existing_task_keeps_its_revision_until_the_leader_has_the_block_or_a_correction() {
    for (blocks, provider) in [("fw.ams fw.fra fw.frq", "fw.frq"), ("fw.ams fw.fra", "fw.fra")] {
        let mut cluster = started("fw.ams fw.fra", &[listing("fw.ams")]);
        let moved = |provider| TaskSpec { description: "moved".to_owned(), ..listing(provider) };
        reload(&mut cluster, "fw.ams fw.fra", &[moved("fw.frq")]);
        assert_eq!(state(&cluster), "fw.ams has its block");
        assert_eq!(Adoption::due_definition(&cluster.registry, "m", &cluster.leader.agents), Some(&moved("fw.frq")));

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
        for (agent, files) in [("a2", &before[..]), ("a3", &mistyped), ("a1", &mistyped)] {
            cluster.take_over_with(agent, LocalConfig::new(files.to_vec(), machine("fw.fra")));
            cluster.reconciler().record_local_config(&"m".into(), ReporterRole::Leader);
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
            let submission = cluster.registry.plan(&"m".into(), source, String::new(), &cluster.leader).unwrap();
            assert_eq!(submission.new_unknown_aliases().collect::<Vec<_>>(), ["fw.frq"]);
        }
        cluster.send(&listing("fw.fra")).unwrap();
        assert_eq!(state(&cluster), "fw.fra has its block");
    }
}

#[test]
fn other_providers_without_a_block_run_as_in_cts() {
    let edited = |provider| TaskSpec { description: "edited".to_owned(), ..listing(provider) };
    for (blocks, before, after, why) in [
        ("fw.fra", vec![listing("fw.old")], edited("fw.old"), "the task had the alias at startup"),
        ("dns.fra fwd", vec![], listing("fw.old"), "the provider has no block"),
        ("fw.fra", vec![], listing("fw"), "there is no alias"),
    ] {
        let mut cluster = started(blocks, &before);
        reload(&mut cluster, blocks, std::slice::from_ref(&after));
        assert!(cluster.registry.tasks() == [after] && state(&cluster).ends_with("has no block"), "{why}");
    }

    let mut cluster = started("", &[]);
    reload(&mut cluster, "", &[listing("fw.old")]);
    reload(&mut cluster, "fw.fra", &[edited("fw.old")]);
    assert_eq!(cluster.registry.tasks(), [edited("fw.old")]);
    assert_eq!(state(&cluster), "fw.old has no block", "the provider got its first block later");

    let mut cluster = started("fw.fra", &[listing("fw.fra")]);
    cluster.registry.local_config = LocalConfig::new(vec![listing("fw.old")], machine("fw.fra"));
    cluster.registry = cluster.registry.with_tasks(cluster.registry.tasks.clone());
    cluster.reconciler().record_local_config(&"m".into(), ReporterRole::Leader);
    assert_eq!(state(&cluster), "fw.old has no block", "a restart brought the alias");

    let mut cluster = started("fw.fra", &[]);
    cluster.send(&listing("fw.old")).unwrap();
    reload(&mut cluster, "fw.fra", &[]);
    assert_eq!(state(&cluster), "fw.old has no block", "the API created the task");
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

fn listing(provider: &str) -> TaskSpec {
    let mut spec = module(&[]);
    let Work::Terraform(work) = &mut spec.work else { unreachable!() };
    work.providers = vec![provider.to_owned()];
    spec
}

fn machine(blocks: &str) -> LocalSettings {
    let providers =
        Providers { blocks: blocks.split_whitespace().map(str::to_owned).collect(), ..Providers::default() };
    LocalSettings { providers, ..LocalSettings::default() }
}

/// Returns a new cluster whose first leader started with these blocks and tasks.
fn started(blocks: &str, files: &[TaskSpec]) -> Cluster {
    let mut cluster = Cluster::new(&[]);
    cluster.take_over_with("a1", LocalConfig::new(files.to_vec(), machine(blocks)));
    for spec in files {
        cluster.reconciler().create_from_first_files(&spec.name);
    }
    cluster
}

fn reload(cluster: &mut Cluster, blocks: &str, files: &[TaskSpec]) {
    cluster.reconciler().load_providers(machine(blocks));
    cluster.reload(files);
}

/// Describes the provider of the task's next run.
fn state(cluster: &Cluster) -> String {
    let revision = cluster.registry.revision("m").unwrap();
    let Work::Terraform(work) = &revision.spec.work else { unreachable!() };
    let state = match cluster.registry.alias_blocking_revision("m") {
        Some(_) => "waits",
        None if revision.providers.blocks.is_empty() => "has no block",
        None => "has its block",
    };
    format!("{} {state}", work.providers[0])
}
