//! Runs the procedures of `docs/maintenance.md` and `docs/keys.md` verbatim. If a procedure adds a voter, the test
//! finishes with failures that the cluster survives only with that vote.

use test_support::until;

use crate::manual::{Machines, Procedure};

fn procedure(heading: &str) -> Procedure {
    Procedure::read("maintenance.md", heading)
}

/// Waits until each of these machines sees that a new one is alive. `quorate ready` shows only the new one's view.
fn wait_seen(machines: &Machines, new: usize, by: &[usize]) {
    let id = &machines.site[new].id;
    for number in by {
        machines.site.wait_view(*number, &format!("{id} is alive"), |view| {
            view.members.iter().any(|it| it.id == *id && it.state == "alive")
        });
    }
}

#[test]
fn a_machine_is_replaced_with_the_same_id() {
    let (mut machines, mut steps) = (Machines::found(), procedure("With the same ID"));
    steps.run(&mut machines, &[0]);
    assert!(!machines.site[0].data().join("quorate.redb").exists());
    steps.run(&mut machines, &[0]);
    // Leadership returns to the new agent, so there is briefly no leader.
    machines.site.wait_leader(0, &[0, 1, 2]);
    let printed = machines.shell(0, "quorate status");
    assert!(printed.contains("survives 1 failure"), "{printed}");
    machines.site[1].kill();
    machines.site.wait_leader(0, &[0, 2]);
    machines.end(0);
}

#[test]
fn machines_are_replaced_with_other_ids() {
    let (mut machines, mut steps) = (Machines::found(), procedure("With another ID"));
    let new = [machines.provide(), machines.provide()];
    steps.run(&mut machines, &new[..1]);
    wait_seen(&machines, new[0], &[0, 1, 2]);
    let printed = steps.run(&mut machines, &[0]);
    assert!(printed.contains("Voters: edge-2, edge-3, edge-4;") && !printed.contains("tolerance"), "{printed}");
    assert!(machines.site[0].wait_end().success());

    machines.site[2].kill();
    machines.shell(new[1], "systemctl start quorate; quorate ready -wait 1m");
    wait_seen(&machines, new[1], &[1, new[0]]);
    machines.site.wait_view(1, "edge-3 is down", |view| view.members[2].state == "down");
    let printed = steps.run(&mut machines, &new[1..]);
    assert!(printed.contains("Voters: edge-2, edge-4, edge-5; the cluster survives 1 more failure"), "{printed}");
    machines.site[1].kill();
    machines.site.wait_leader(new[0], &new);
    machines.end(new[1]);
}

#[test]
fn a_cluster_grows_and_shrinks() {
    let (mut machines, mut steps) = (Machines::found(), procedure("Add and remove agents"));
    let new = [machines.provide(), machines.provide()];
    steps.run(&mut machines, &new);
    until("all five vote", || (0..5).all(|number| machines.voters(number).len() == 5));
    assert!(machines.shell(0, "quorate status").contains("survives 2 failures"));
    let printed = steps.run(&mut machines, &[0, 1]);
    assert!(
        printed.contains("tolerance will drop from 2 to 1") && printed.matches("Warning").count() == 1,
        "{printed}"
    );
    until("three vote", || new.iter().all(|number| machines.voters(*number) == [2, new[0], new[1]]));
    machines.site[2].kill();
    machines.site.wait_leader(new[0], &new);
    machines.end(new[1]);
}

#[test]
fn gossip_and_at_rest_encryption_keys_are_rotated() {
    let (mut machines, all) = (Machines::found(), [0, 1, 2]);
    // The second machine is also the workstation.
    machines.shell(1, "mkdir -p edge/admin; cp -r secrets edge/admin; quorate snapshot save before.snap");
    let mut steps = Procedure::read("keys.md", "Rotate the gossip encryption key");
    steps.run(&mut machines, &[1]);
    steps.run(&mut machines, &[1]);
    machines.copy_secret("gossip.key", 1, &all);

    let mut steps = Procedure::read("keys.md", "Rotate the storage key");
    steps.run(&mut machines, &[1]);
    machines.copy_secret("at-rest.new", 1, &all);
    steps.run(&mut machines, &all);
    // The first leader may have logged this too, for the values written at bootstrap.
    let told = |machines: &Machines| -> usize {
        all.iter().map(|it| machines.site[*it].log().matches("re-encrypted stored values").count()).sum()
    };
    let before = told(&machines);
    steps.run(&mut machines, &all);
    until("all is encrypted again", || told(&machines) > before);
    steps.run(&mut machines, &all);

    // The backed-up directory has the current keys, and reads old and new snapshots.
    machines.shell(1, "cmp secrets/gossip.key edge/admin/secrets/gossip.key; quorate snapshot save after.snap");
    for file in ["before.snap", "after.snap"] {
        let inspect = format!("quorate snapshot inspect -state edge -key-file edge/admin/secrets/at-rest.keys {file}");
        assert!(machines.shell(1, &inspect).contains("terraform_data"));
    }

    // A new machine has only the new keys.
    let new = machines.provide();
    machines.shell(new, "systemctl start quorate; quorate ready -wait 1m");
    machines.site.wait_leader(0, &all);
    assert!(all.iter().all(|it| !machines.site[*it].log().contains("giving up leadership")));
    machines.end(new);
}

#[test]
fn a_forced_run_bypasses_a_pause() {
    let (mut machines, mut steps) = (Machines::found(), procedure("Pause"));
    let printed = steps.run(&mut machines, &[2]);
    assert!(printed.contains("firewall upgrade") && printed.contains("The cluster has resumed"), "{printed}");
    machines.end(2);
}
