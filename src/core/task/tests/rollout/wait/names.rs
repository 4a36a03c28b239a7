//! The names that callers specify: pods, allocations and mistakes.

use std::sync::Arc;

use super::*;
use crate::access::{AccessRules, AnonymousPolicy, Identity, TokenTable};
use crate::definition::PodEndpoint;
use crate::rollout::wait::{Hint, InstanceArgError};

const DONE: [&str; 0] = [];

#[test]
fn a_pod_is_removed_when_all_its_instances_are_even_if_it_is_already_deleted() {
    for pods in ["x=a !y=b !y=c", "x=a"] {
        let mut world = balancer("a:1 b:1 c:1");
        world.pods("x=a y=b y=c");
        assert_eq!(world.open(&question(Goal::Added(name("y")), &[])), DONE);
        world.pods(pods);
        assert_eq!(world.open(&removed("pod/y")), ["lb StillListed"]);
        world.register("a:1 c:1");
        world.apply_all();
        world.register("a:1");
        assert_eq!(world.open(&removed("y")), ["lb Applying"]);
        assert_eq!(world.open(&removed("another")), DONE);
        world.apply_all();
        assert_eq!(world.open(&removed("y")), DONE);
    }
}

#[test]
fn a_pod_does_not_wait_for_an_instance_that_another_pod_serves() {
    let mut world = balancer("a:1");
    world.pods("x=a y=a");
    assert_eq!(world.open(&removed("x")), ["lb StillListed"]);
    world.pods("!x=a y=a");
    assert_eq!(world.open(&removed("x")), DONE);
}

#[test]
fn an_instance_whose_pod_the_leader_never_saw_may_belong_to_any_unknown_pod() {
    let mut world = balancer("a:1 b:1");
    world.pods("x=a");
    world.register("a:1");
    assert_eq!(world.open(&removed("y")), ["lb Applying"]);
    world.apply_all();
    assert_eq!(world.open(&removed("y")), DONE);
}

#[test]
fn an_allocation_is_found_in_the_service_ids_that_nomad_registers() {
    let id = "5f3a9c1e-77b0-4c2d-8e41-0a6d2b9f3c55";
    let mut world = balancer(&format!("_nomad-task-{id}-group-web-web-http:1 _nomad-task-{id}-group-web-web-tls:2"));
    for text in [id, &id[..8]] {
        assert_eq!(world.open(&removed(text)), ["lb StillListed"]);
    }
    assert_eq!(world.open(&removed("5f")), DONE);
}

#[test]
fn an_invalid_instance_argument_is_rejected_unless_it_is_a_current_or_recent_id() {
    for (text, mistake) in [
        ("a,b", InstanceArgError::List),
        ("10.0.0.1/32", InstanceArgError::Address),
        ("web", InstanceArgError::Service),
        ("lb", InstanceArgError::Task),
    ] {
        let mut world = balancer("a:1");
        assert_eq!(world.wait_status(&removed(text)), Err(WaitError::NotAnInstance(text.to_owned(), mistake)));
        assert_eq!(world.open(&WaitPoll { was_seen: true, ..removed(text) }), DONE);
        world.register(&format!("a:1 {text}:2"));
        assert_eq!(world.open(&removed(text)), ["lb StillListed"]);
        world.register("a:1");
        world.apply_all();
        world.pods(&format!("{text}=a"));
        assert_eq!(world.open(&removed(text)), DONE, "the ID also wins over a pod name");
    }
}

#[test]
fn a_service_or_node_name_is_refused_while_a_device_has_its_instances() {
    for (text, mistake) in [
        ("web", InstanceArgError::Service),
        ("web.service.consul", InstanceArgError::Service),
        ("n1", InstanceArgError::Node),
        ("a:1", InstanceArgError::NameWithPort),
    ] {
        let mut world = balancer("a:1");
        let instance = Instance { node: "n1".to_owned(), ..listed("a:1").instances()[0].clone() };
        world.data(&service("web"), Data::Services(vec![instance].into()));
        world.apply_all();
        let added = world.wait_status(&question(Goal::Added(name(text)), &[])).unwrap();
        assert_eq!((added.is_done(), added.hint), (false, Some(Hint::LikelyInvalid(mistake))));
        world.register("");
        assert_eq!(world.wait_status(&removed(text)), Err(WaitError::NotAnInstance(text.to_owned(), mistake)));
        world.apply_all();
        assert_eq!(world.open(&removed(text)), DONE);
    }
}

#[test]
fn only_pods_of_the_selected_tasks_are_suggested() {
    let mut world = balancer("a:1");
    world.pods("shop-1=a vault-1=unwatched");
    assert_eq!(world.wait_status(&removed("shop1")).unwrap().hint, Some(Hint::CloseMatch("shop-1".to_owned())));
    assert_eq!(world.wait_status(&removed("vault1")).unwrap().hint, None);
}

#[test]
fn a_new_leader_accepts_the_ids_that_earlier_runs_removed_and_rejects_other_names() {
    let names =
        [("web", InstanceArgError::Service), ("n1", InstanceArgError::Node), ("n1:1", InstanceArgError::NameWithPort)];
    for (id, _) in names {
        let mut world = after_removal_and_failover(&[id]);
        for (text, mistake) in names {
            let result = world.wait_status(&removed(text)).map(|status| (status.is_done(), status.hint));
            let rejection = WaitError::NotAnInstance(text.to_owned(), mistake);
            assert_eq!(result, if text == id { Ok((true, None)) } else { Err(rejection) }, "{id} was removed");
        }
    }
}

#[test]
fn an_unlisted_removal_admits_node_names_only_if_the_service_uses_them_as_ids() {
    let ids: Vec<&str> = "b c d e f g h i j k l m n1".split(' ').collect();
    let mut world = after_removal_and_failover(&ids);
    assert!(["n1", "web"].iter().all(|text| world.wait_status(&removed(text)).is_err()));
    world.place(&[("web", "a", "n1"), ("web", "n2", "n2")]);
    let status = world.wait_status(&removed("n1")).unwrap();
    assert_eq!((status.is_done(), status.hint), (true, Some(Hint::LikelyInvalid(InstanceArgError::Node))));
    assert!(world.wait_status(&removed("web")).is_err());
}

/// One run removed these instances of `web`, and then the leader changed. The instance `a` remains on the node `n1`.
fn after_removal_and_failover(ids: &[&str]) -> World {
    let mut world = balancer("a:1");
    let instances: Vec<_> = ["a"].iter().chain(ids).map(|id| ("web", *id, "n1")).collect();
    world.place(&instances);
    world.place(&instances[..1]);
    world.lose();
    world.tasks.inputs().clear_results();
    world.lead(2);
    world.place(&instances[..1]);
    world
}

#[test]
fn the_read_role_gets_no_close_matches() {
    let rules = AccessRules { default: AnonymousPolicy::Read, open: [].into(), certificates: Vec::new() };
    let (_, roles) = rules.authenticate(&Identity::Anonymous, &TokenTable::default(), 0).unwrap();
    let mut world = balancer("web-10.0.0.1:1");
    world.pods("shop-1=web-10.0.0.1");
    for text in ["web-", "shop"] {
        assert!(matches!(world.wait_status(&removed(text)).unwrap().hint, Some(Hint::CloseMatch(_))));
        let status = world.wait_status(&WaitPoll { roles: roles.clone(), ..removed(text) }).unwrap();
        assert_eq!((status.is_done(), status.hint), (true, None));
    }
}

fn balancer(instances: &str) -> World {
    let mut world = chain(&["lb"]);
    world.register(instances);
    world.apply_all();
    world
}

fn removed(text: &str) -> WaitPoll {
    question(Goal::Removed(name(text)), &[])
}

impl World {
    /// Lists and applies instances, each given by its service, ID and node.
    fn place(&mut self, instances: &[(&str, &str, &str)]) {
        let instance = |&(name, id, node): &(&str, &str, &str)| Instance {
            name: name.to_owned(),
            node: node.to_owned(),
            id: id.to_owned(),
            ..listed("a:1").instances()[0].clone()
        };
        self.data(&service("web"), Data::Services(instances.iter().map(instance).collect::<Vec<_>>().into()));
        self.apply_all();
    }

    /// Reports endpoints, each written as `pod=instance`. A leading `!` marks one that is not ready.
    fn pods(&mut self, text: &str) {
        let endpoint = |(pod, instance): (&str, &str)| PodEndpoint {
            instance: instance.to_owned(),
            pod: Some(pod.trim_start_matches('!').to_owned()),
            is_ready: !pod.starts_with('!'),
        };
        let endpoints = text.split(' ').filter_map(|word| word.split_once('=')).map(endpoint).collect();
        self.tasks.waits().record_pods(service("web").source(), Arc::new(endpoints));
    }
}
