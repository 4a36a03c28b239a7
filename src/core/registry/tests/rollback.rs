//! Which revision a rollback selects, and when the files own the task again.

use std::time::Duration;

use super::*;
use crate::definition::spec::{Buffer, Drift, Park};
use crate::revision::{Package, PackedModule};

use RevisionOutcome::{Failed, NotRun, Succeeded};

#[test]
fn a_rollback_skips_any_number_of_failed_revisions() {
    let mut cluster = Cluster::new(&[command("a", "good")]);
    cluster.end_apply("a", Succeeded);
    cluster.end_apply("a", Failed);
    for attempt in 0..2 * REVISIONS_MAX {
        cluster.send(&command("a", &attempt.to_string())).unwrap();
        cluster.end_apply("a", [Failed, NotRun][attempt % 2]);
    }
    cluster.take_over("a2", &[]);
    let task = cluster.registry.entry("a");
    assert_eq!([task.revisions.len(), task.record.outcomes.len()], [REVISIONS_MAX; 2]);
    assert_eq!([1, 20, 21].map(|number| task.outcome(number)), [Succeeded, Failed, NotRun].map(Some));
    for _ in 0..2 {
        assert_eq!(cluster.roll_back("a"), command("a", "good"));
        cluster.end_apply("a", Succeeded);
    }
}

#[test]
fn only_an_edit_that_cannot_change_what_a_run_writes_has_the_same_effect() {
    const HOUR: Duration = Duration::from_hours(1);
    type Edit = fn(&mut TaskSpec);
    let harmless: [Edit; 10] = [
        |spec| spec.description = "edited".to_owned(),
        |spec| spec.timeout = Some(HOUR),
        |spec| spec.grace = HOUR,
        |spec| spec.buffer = Some(Buffer { min: HOUR, max: HOUR }),
        |spec| spec.retry.retries = 9,
        |spec| spec.park = Some(Park { after: 1, base: HOUR, cap: HOUR }),
        |spec| spec.run.retry_later.cap = 2 * HOUR,
        |spec| spec.run.drift = Some(Drift { every: HOUR, corrects: true }),
        |spec| spec.run.warn_behind = Some(HOUR),
        |spec| spec.guards.min_instances = Some(3),
    ];
    let others: [Edit; 5] = [
        |spec| spec.work = if spec.module().is_some() { module(&[("port", "2")]) } else { command("m", "2") }.work,
        |spec| spec.condition = Condition::Members { use_as_module_input: true },
        |spec| spec.run.env.get_or_insert_default().names.push("COLOR".to_owned()),
        |spec| spec.run.rollout.remove_within = Some(HOUR),
        |spec| spec.run.keeps_instances = true,
    ];
    let edits = harmless.map(|edit| (edit, vec![1, 2])).into_iter().chain(others.map(|edit| (edit, vec![2])));
    for (index, (edit, expected)) in edits.enumerate() {
        for mut spec in [command("m", "1"), module(&[("port", "1")])] {
            let mut cluster = Cluster::new(std::slice::from_ref(&spec));
            if spec.module().is_some() {
                cluster.run("1");
            }
            cluster.end_apply("m", Succeeded);
            edit(&mut spec);
            cluster.reload(std::slice::from_ref(&spec));
            assert_eq!(cluster.registry.entry("m").revisions_with_same_effect(), expected, "edit {index}");
            // A rollback undoes every edit but that of `run_env`.
            if spec.run.env.is_none() {
                cluster.roll_back("m");
                assert!(cluster.registry.entry("m").revisions_with_same_effect().contains(&1), "edit {index}");
            }
        }
    }
}

#[test]
fn a_rollback_can_target_a_release_0_3_revision_that_needed_no_run() {
    for (second_port, outcomes, expected) in [
        ("80", [Some(Succeeded), None], 2),
        ("80", [Some(Succeeded), Some(Failed)], 1),
        ("never applied", [Some(Succeeded), None], 1),
        ("81", [None, Some(Failed)], 1),
        ("81", [None, None], 2),
    ] {
        let mut cluster = Cluster::new(&[]);
        for (port, min_instances) in [("80", None), (second_port, Some(2)), ("4433", Some(2))] {
            let mut spec = module(&[("port", port)]);
            spec.guards.min_instances = min_instances;
            cluster.reload(&[spec]);
            cluster.run("1");
        }
        let known = (1..).zip(outcomes).filter_map(|(number, outcome)| Some((number, outcome?)));
        cluster.registry.edit(&"m".into(), 0, |task| task.record.outcomes = known.collect());
        cluster.end_apply("m", Succeeded);
        assert_eq!(
            cluster.registry.entry("m").rollback_target().unwrap().number,
            expected,
            "{second_port} {outcomes:?}"
        );
    }
}

#[test]
fn a_repeated_rollback_targets_the_same_revision_until_it_is_applied() {
    let mut cluster = Cluster::new(&[command("a", "good")]);
    cluster.reload(&[command("a", "bad")]);
    cluster.end_apply("a", Succeeded);
    for outcome in [NotRun, Failed, Succeeded] {
        assert_eq!(cluster.roll_back("a"), command("a", "good"));
        cluster.end_apply("a", outcome);
    }
    assert_eq!(cluster.registry.entry("a").revisions.len(), 3, "a repetition makes no revision");
    assert_eq!(cluster.roll_back("a"), command("a", "bad"), "the next one undoes it");
}

#[test]
fn a_failed_rollback_is_repeated_only_if_its_target_once_succeeded() {
    for (outcome, expected) in [(Failed, "first"), (NotRun, "first"), (Succeeded, "second")] {
        let mut cluster = Cluster::new(&[command("a", "first")]);
        cluster.end_apply("a", Succeeded);
        cluster.reload(&[command("a", "second")]);
        cluster.end_apply("a", outcome);
        cluster.reload(&[command("a", "bad")]);
        cluster.end_apply("a", Succeeded);
        cluster.submit("a", Source::Rollback(Some(2))).unwrap();
        assert_eq!(cluster.roll_back("a"), command("a", "second"), "it has not failed yet");
        cluster.end_apply("a", Failed);
        assert_eq!(cluster.roll_back("a"), command("a", expected));
    }
}

#[test]
fn an_edit_of_an_operators_task_changes_only_enabled_and_is_reported_once() {
    let changes: [fn(&mut Cluster); 3] = [
        |cluster| drop(cluster.roll_back("a")),
        |cluster| cluster.send(&command("a", "sent")).unwrap(),
        |cluster| cluster.registry.delete(&"a".into(), String::new(), 0).unwrap(),
    ];
    for change in changes {
        let mut cluster = Cluster::new(&[command("a", "good")]);
        cluster.reload(&[command("a", "bad")]);
        change(&mut cluster);
        let mut expected = cluster.registry.tasks();
        let edited = TaskSpec { description: "edited".to_owned(), ..command("a", "bad") };
        assert_eq!(cluster.reload(std::slice::from_ref(&edited)), ["a"]);
        assert!(cluster.reload(std::slice::from_ref(&edited)).is_empty());
        cluster.followers_catch_up();
        assert!(cluster.registry.tasks() == expected && cluster.held_back("a").is_some());

        assert!(cluster.reload(&[TaskSpec { enabled: false, ..edited }]).is_empty());
        for spec in &mut expected {
            spec.enabled = false;
        }
        assert_eq!(cluster.registry.tasks(), expected);
        assert!(cluster.reload(&[]).is_empty());
        assert_eq!((cluster.registry.tasks(), cluster.held_back("a")), (Vec::new(), None));
    }
}

#[test]
fn the_files_are_rolled_back_until_every_voter_has_reverted_them() {
    let mut cluster = Cluster::new(&[command("a", "good")]);
    cluster.reload(&[command("a", "bad")]);
    cluster.followers_catch_up();
    cluster.roll_back("a");
    assert!(cluster.reload(&[command("a", "good")]).is_empty());
    assert!(cluster.registry.entry("a").files_are_rolled_back());
    cluster.followers_catch_up();
    assert!(!cluster.registry.entry("a").files_are_rolled_back());
    cluster.reload(&[command("a", "better")]);
    assert_eq!(cluster.registry.tasks(), [command("a", "better")]);
}

#[test]
fn any_number_of_upgrades_leaves_the_operator_the_owner() {
    let mut cluster = Cluster::new(&[module(&[("zone", "files")])]);
    cluster.send(&module(&[("zone", "sent")])).unwrap();
    for version in 0..2 * REVISIONS_MAX {
        cluster.run(&version.to_string());
        cluster.reload(&[module(&[("zone", &version.to_string())])]);
        cluster.submit("m", Source::Upgrade).unwrap();
    }
    assert_eq!(cluster.registry.tasks(), [module(&[("zone", "sent")])]);
}

#[test]
fn files_created_by_runs_do_not_affect_the_rollback_target_or_undo_a_rollback() {
    let mut cluster = Cluster::new(&[]);
    let good = cluster.apply_module("good", 0);
    for run_files in 0..2 * REVISIONS_MAX {
        cluster.apply_module("bad", run_files);
    }
    cluster.roll_back("m");
    assert_eq!(cluster.apply_module("bad", 99), good);
}

#[test]
fn an_upgrade_takes_no_module_from_the_files_of_a_rolled_back_task() {
    let mut cluster = Cluster::new(&[]);
    let good = cluster.apply_module("good", 0);
    cluster.apply_module("bad", 0);
    cluster.roll_back("m");
    let mut upgrade = cluster.registry.plan(&"m".into(), Source::Upgrade, String::new(), &cluster.leader).unwrap();
    upgrade.apply_module_scan(&Cluster::module_copy("better", 1));
    assert_eq!(upgrade.revision.files().parts["m"], good);
}

impl Cluster {
    pub(super) fn roll_back(&mut self, name: &str) -> TaskSpec {
        self.submit(name, Source::Rollback(None)).unwrap();
        self.registry.task(name).unwrap()
    }

    /// Reloads a local module with `run_files` run-generated files, which its README lists, and applies the task.
    /// Returns the hash of the applied package.
    fn apply_module(&mut self, code: &str, run_files: usize) -> Digest {
        let module_scan = Self::module_copy(code, run_files);
        let mut spec = module(&[]);
        let Work::Terraform(work) = &mut spec.work else { unreachable!() };
        work.module = "/m".to_owned();
        self.reconciler().reload(vec![spec], [("m".into(), module_scan)].into(), |_| false);
        self.run("1");
        self.end_apply("m", Succeeded);
        self.registry.revision("m").unwrap().files().parts["m"]
    }

    pub(super) fn module_copy(code: &str, run_files: usize) -> ModuleScan {
        let digest = Digest::of(&(code, run_files));
        let code = Digest::of(&(code, 0));
        let package =
            Package { digest, path: Some("/m".to_owned()), without_run_files: Some(code), ..Package::default() };
        let packed = PackedModule {
            packages: [("m".to_owned(), package)].into(),
            file_hashes: [("main.tf".to_owned(), code), ("README.md".to_owned(), digest)].into(),
            ..PackedModule::default()
        };
        ModuleScan {
            paths: [("m".to_owned(), "/m".to_owned())].into(),
            digests: [("m".to_owned(), digest)].into(),
            code_digests: [("m".to_owned(), code)].into(),
            packed: Some(packed.into()),
            ..ModuleScan::default()
        }
    }
}
