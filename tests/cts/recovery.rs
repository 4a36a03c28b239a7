//! The procedures of docs/recovery.md.

use crate::manual::{Machines, Procedure};

const ALL: [usize; 3] = [0, 1, 2];

/// Replaces a machine with a new one that has the same ID and address.
fn lose(machines: &mut Machines, number: usize) {
    machines.site[number].kill();
    std::fs::remove_dir_all(machines.site[number].data()).unwrap();
    machines.install(number);
}

/// The steps that both procedures end with.
fn restore(mut procedure: Procedure, mut machines: Machines, on: usize) {
    procedure.run(&mut machines, &ALL);
    let printed = procedure.run(&mut machines, &[on]);
    assert!(printed.contains("the cluster is paused") && printed.contains("edge: no changes"), "{printed}");
    procedure.run(&mut machines, &[on]);
    machines.end(on);
}

#[test]
fn back_up_and_restore() {
    let (mut procedure, mut machines) = (Procedure::read("recovery.md", "Back up and restore"), Machines::found());
    procedure.run(&mut machines, &[1]);
    lose(&mut machines, 0);
    procedure.run(&mut machines, &[1, 2]);
    restore(procedure, machines, 1);
}

#[test]
fn recover_from_quorum_loss_with_one_surviving_agent() {
    let (mut procedure, mut machines) = (Procedure::read("recovery.md", "Recover from quorum loss"), Machines::found());
    // This guarantees that the survivor has the state.
    lose(&mut machines, 1);
    machines.shell(2, "quorate task run -wait edge");
    lose(&mut machines, 0);
    let printed = procedure.run(&mut machines, &[2]);
    assert!(printed.contains("may be missing"), "{printed}");
    restore(procedure, machines, 2);
}

#[test]
fn undo_an_operator_error() {
    let (mut procedure, mut machines) = (Procedure::read("recovery.md", "Undo an operator error"), Machines::found());
    machines.shell(1, "quorate snapshot save /var/backups/edge.snap; quorate task delete edge");
    let printed = procedure.run(&mut machines, &[1]);
    assert!(printed.contains("the cluster is paused") && printed.contains("edge: no changes"), "{printed}");
    procedure.run(&mut machines, &[1]);
    machines.end(1);
}
