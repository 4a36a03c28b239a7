//! The leader's disk fills or hangs during an apply, or its machine loses power soon afterward.

use std::fs;
use std::process::{Command, Stdio};

use test_support::{Running, until};

use super::{Fixture, MODULE, agents};
use crate::disk::Tmpfs;

/// A state of up to 2 KiB is written with its index. A larger one is a file of its own.
const PADDINGS: [usize; 2] = [0, 3000];

fn with_padding(padding: usize) -> Fixture {
    Fixture::new(agents(3), &MODULE.replace("PADDING", &"x".repeat(padding)), "", "grace = \"20s\"")
}

/// Traces the first agent until the result is dropped.
fn strace(net: &Fixture, arguments: &[&str]) -> Running {
    let (mut strace, pid) = (Command::new("strace"), net.0[0].pid());
    strace.args(["-f", "-qq", "-o"]).arg(net.0.path().join("strace")).args(arguments).arg(format!("-p{pid}"));
    let strace = Running::start(strace.stdin(Stdio::null()), None);
    until("strace is attached", || {
        !fs::read_to_string(format!("/proc/{pid}/status")).unwrap().contains("TracerPid:\t0")
    });
    strace
}

#[track_caller]
fn assert_state_is_stored(net: Fixture, padding: usize) {
    net.wait_in_sync(1);
    assert_eq!(net.run(1, "state pull net").len() > 2048, padding > 0);
    net.assert_nothing_lost(1);
}

#[test]
fn a_state_that_a_full_disk_rejects_goes_to_the_next_leader() {
    for padding in PADDINGS {
        let mut net = with_padding(padding);
        let _small = Tmpfs::mount(&net.0[0].data(), 24);
        net.start_apply();
        fs::write(net.0[0].data().join("ballast"), vec![0; 18 << 20]).unwrap();
        net.open_gate();
        assert_state_is_stored(net, padding);
    }
}

#[test]
fn a_state_that_waits_for_a_hung_disk_goes_to_the_next_leader() {
    for padding in PADDINGS {
        let mut net = with_padding(padding);
        net.start_apply();
        let fault = strace(&net, &["--inject=fsync,fdatasync:delay_enter=600s"]);
        net.open_gate();
        net.wait_in_sync(1);
        drop(fault);
        assert_state_is_stored(net, padding);
    }
}

#[test]
fn a_module_is_flushed_before_its_record_and_a_local_state_after_the_apply() {
    let config = "driver \"terraform\" {\n backend \"local\" { workspace_dir = \"DIR/states\" }\n}";
    let mut net = Fixture::new(agents(1), MODULE, config, "enabled = false");
    net.open_gate();
    net.0.bootstrap();
    let trace = strace(&net, &["-y", "-e", "trace=fsync,renameat,renameat2"]);
    net.deploy("new", "condition \"schedule\" { cron = \"0 0 1 1 *\" }");
    net.run(0, "task run new");
    until("the state is flushed", || net.read("strace").contains("states/new/terraform.tfstate>"));
    drop(trace);
    let trace = net.read("strace");
    let position = |text: &str| trace.find(text).unwrap_or_else(|| panic!("no {text} in {trace}"));
    assert!(position("modules/new/main.tf>") < position("\".quorate-revision\""), "{trace}");
    assert!(position("/.init-unflushed>") < position(".terraform/terraform.tfstate>"), "{trace}");
    net.0.end();
}
