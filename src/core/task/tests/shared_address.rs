//! The drift check after an apply that may have deleted an address which another instance needs.

use std::sync::Arc;

use super::data::{instances, on_services, service};
use super::*;
use crate::resource_changes::{Action, ResourceChange, ResourceChanges};

const SHARED: [(&str, &str); 2] = [("old", "10.0.0.1"), ("new", "10.0.0.1")];

fn firewall() -> TaskSpec {
    module(on_services("fw", &["web"]))
}

/// Applies these instances, and then removes the first with an apply that performs `action`.
fn after_removal(spec: TaskSpec, listed: [(&str, &str); 2], action: Action) -> World {
    let at_addresses = |listed: &[(&str, &str)]| {
        let instance = |(id, address): &(&str, &str)| Instance {
            address: (*address).to_owned(),
            ..instances(&[id]).instances()[0].clone()
        };
        Data::Services(Arc::new(listed.iter().map(instance).collect()))
    };
    let mut world = World::new(vec![spec]);
    world.lead(1);
    world.data(&service("web"), at_addresses(&listed));
    world.succeed();
    world.data(&service("web"), at_addresses(&listed[1..]));
    let run = world.started();
    world.tasks.run(run.run).add_resources(ResourceChanges::from_changes(vec![ResourceChange::new(action, "a.b")]));
    world.record_end(&run, Some([1; 32]));
    world.finish(&run, Outcome::Success);
    world.pass(0.0);
    world
}

#[test]
fn one_check_follows_and_leaves_the_task_in_sync_without_an_event() {
    let mut world = after_removal(firewall(), SHARED, Action::Delete);
    let check = world.started();
    assert_eq!((check.trigger, check.skip_if_fingerprint), (Trigger::DriftCheck, None));
    assert_eq!(world.reason("fw"), None);
    world.finish(&check, Outcome::Success);
    world.pass(3600.0);
    assert!(world.starts.is_empty() && world.events("fw").len() == 2);
}

#[test]
fn a_missing_address_is_corrected_once() {
    let mut world = after_removal(firewall(), SHARED, Action::Delete);
    let check = world.started();
    world.finish(&check, Outcome::Drifted("gone".to_owned()));
    assert_eq!(world.succeed().trigger, Trigger::Drift);
    world.pass(3600.0);
    assert!(world.starts.is_empty());
}

#[test]
fn a_failed_check_is_repeated_after_a_delay() {
    let mut world = after_removal(firewall(), SHARED, Action::Delete);
    let check = world.started();
    world.fail(&check, "the firewall is away");
    world.pass(1.0);
    assert!(world.starts.is_empty());
    world.pass(600.0);
    assert_eq!(world.started().trigger, Trigger::DriftCheck);
}

#[test]
fn there_is_no_check_without_a_shared_address_a_destroyed_resource_or_a_refresh() {
    let mut incremental = firewall();
    incremental.run.skips_refresh = true;
    for world in [
        after_removal(firewall(), [("old", "10.0.0.1"), ("new", "10.0.0.2")], Action::Delete),
        after_removal(firewall(), SHARED, Action::Update),
        after_removal(incremental, SHARED, Action::Delete),
    ] {
        assert!(world.starts.is_empty());
    }
}
