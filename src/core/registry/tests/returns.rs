//! Tasks that leave the configuration files and return.

use super::*;

const DAY: i64 = 24 * 60 * 60;

#[test]
fn a_task_returns_with_everything_that_an_operator_set() {
    let files = [command("a", "1")];
    let operations: [fn(&mut Cluster); 5] = [
        |cluster| cluster.registry.set_enabled(&"a".into(), false, String::new(), 0),
        |cluster| cluster.send(&command("a", "deployed")).unwrap(),
        |cluster| {
            cluster.send(&command("a", "deployed")).unwrap();
            cluster.submit("a", Source::Rollback(None)).unwrap();
        },
        |cluster| cluster.registry.delete(&"a".into(), String::new(), 0).unwrap(),
        |cluster| {
            cluster.registry.delete(&"a".into(), String::new(), 0).unwrap();
            cluster.send(&command("a", "created")).unwrap();
        },
    ];
    for (index, operate) in operations.into_iter().enumerate() {
        for edit in [command("a", "1"), command("a", "2"), TaskSpec { enabled: false, ..command("a", "1") }] {
            let [mut stays, mut returns] = [(); 2].map(|()| Cluster::new(&files));
            operate(&mut stays);
            operate(&mut returns);
            returns.reload(&[]);
            returns.take_over("a1", &[]);
            let outcomes = [stays, returns].map(|mut cluster| {
                cluster.reload(std::slice::from_ref(&edit));
                let numbers: Vec<u64> = cluster.registry.entry("a").revisions.iter().map(|it| it.number).collect();
                (cluster.registry.tasks(), numbers, cluster.registry.deleted_task_names())
            });
            assert_eq!(outcomes[0], outcomes[1], "operation {index}, then {edit:?}");
        }
    }
}

#[test]
fn an_absent_task_is_a_removed_one_for_an_earlier_release() {
    let mut cluster = absent_after_deployment();
    let mut record: serde_json::Value = serde_json::from_slice(&cluster.store()["task/m"]).unwrap();
    assert!(record.as_object_mut().unwrap().remove("absence").is_some());
    let record: TaskRecord = serde_json::from_value(record).unwrap();
    assert!(record.deleted && record.current == 0 && cluster.names().is_empty());
}

#[test]
fn a_task_is_new_after_a_day_or_once_its_state_has_moved() {
    let ends: [fn(&mut Cluster); 3] = [
        |cluster| cluster.leader.origin.at += DAY,
        |cluster| cluster.registry.record_state_deleted(&"m".into(), Some(&"n".into()), &cluster.leader),
        |cluster| cluster.registry.record_state_deleted(&"m".into(), None, &cluster.leader),
    ];
    for end in ends {
        let mut cluster = absent_after_deployment();
        end(&mut cluster);
        cluster.reload(&[module(&[("zone", "files")])]);
        assert_eq!(cluster.registry.task("m"), Some(module(&[("zone", "files")])));
    }
    let mut cluster = absent_after_deployment();
    cluster.leader.origin.at += DAY - 1;
    cluster.registry.expire_absences(cluster.leader.origin.at);
    cluster.reload(&[module(&[("zone", "files")])]);
    assert_eq!(cluster.registry.task("m"), Some(module(&[("zone", "deployed")])));
}

#[test]
fn a_task_that_the_api_creates_with_that_name_inherits_nothing() {
    let mut cluster = Cluster::new(&[command("a", "1")]);
    cluster.registry.set_enabled(&"a".into(), false, String::new(), 0);
    cluster.reload(&[]);
    cluster.send(&command("a", "created")).unwrap();
    assert_eq!(cluster.registry.tasks(), [command("a", "created")]);
    assert_eq!(cluster.registry.entry("a").record.absence, None);
}

#[test]
fn revisions_that_an_earlier_release_replaced_are_not_restored() {
    let mut cluster = absent_after_deployment();
    let mut task = Task::clone(&cluster.registry.entry("m"));
    let mut foreign = TaskRevision::clone(&task.revisions[1]);
    foreign.spec.name = "other".into();
    task.revisions = vec![foreign.into()];
    cluster.registry.set_stored(&"m".into(), task);
    cluster.reload(&[module(&[("zone", "files")])]);
    assert_eq!(cluster.registry.task("m"), Some(module(&[("zone", "files")])));
}

#[test]
fn nothing_stays_stored_of_a_command_that_does_not_return() {
    let mut cluster = Cluster::new(&[command("a", "1")]);
    cluster.leader.agents.all = ["a1".to_owned()].into();
    cluster.reload(&[]);
    cluster.take_over("a1", &[]);
    cluster.registry.expire_absences(DAY);
    assert_eq!(cluster.store(), &Values::new());
}

fn absent_after_deployment() -> Cluster {
    let mut cluster = Cluster::new(&[module(&[("zone", "files")])]);
    cluster.run("1");
    cluster.send(&module(&[("zone", "deployed")])).unwrap();
    cluster.run("1");
    cluster.reload(&[]);
    cluster
}
