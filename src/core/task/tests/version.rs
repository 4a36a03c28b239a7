//! Tasks that wait for the cluster version.

use quorate_proto::MemberId;

use super::*;
use crate::cluster::ClusterVersion;

#[test]
fn a_task_with_order_only_waits_until_the_cluster_version_supports_it() {
    let mut ordered = command("ordered");
    ordered.run.rollout.order_only = true;
    let mut world = World::new(vec![ordered.clone(), command("plain")]);
    let set = |world: &mut World, version: &ClusterVersion| {
        world.tasks.handle_version(version);
        world.drain();
    };
    let behind = vec![(MemberId::new("old").unwrap(), Some(11))];
    set(&mut world, &ClusterVersion { number: 11, older_agents: behind });
    world.members(&["a"]);
    world.lead(1);
    assert_eq!(world.starts.iter().map(|start| start.task.as_str()).collect::<Vec<_>>(), ["plain"]);
    assert!(world.tasks.view().check_version(&ordered).unwrap_err().to_string().contains("because of old"));

    set(&mut world, &ClusterVersion::default());
    assert_eq!(world.starts.last().unwrap().task, "ordered");
}
