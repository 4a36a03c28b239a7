//! Runs the commands of `docs/getting-started.md` verbatim, in one shell.
//!
//! The page uses the default Consul and agent ports, so the shell gets its own network namespace.

use std::fs;
use std::os::unix::process::CommandExt as _;

use rustix::process::{Pid, Signal, kill_process_group};
use test_support::files::text_of;
use test_support::net::LoopbackNamespace;
use test_support::programs::isolated;
use test_support::{Running, binary, consul, until};

/// The shell prints this line after each block.
const END_OF_BLOCK: &str = "@end of a block\n";

/// A shell block and the following text block, which shows the end of its output.
#[derive(Debug)]
struct Step<'a> {
    commands: &'a str,
    shown: Option<&'a str>,
}

/// A shell that is a process group leader. Dropping it kills its background processes.
struct Shell(Running);

impl Drop for Shell {
    fn drop(&mut self) {
        // The group may already be empty.
        kill_process_group(Pid::from_child(&self.0.child()), Signal::KILL).ok();
    }
}

#[test]
fn the_getting_started_guide_works_end_to_end() {
    let page = text_of("docs/getting-started.md");
    let steps = steps(&page);
    let (island, dir) = (LoopbackNamespace::create(), tempfile::tempdir().unwrap());
    let (bin, log, work) = (dir.path().join("bin"), dir.path().join("log"), dir.path().join("first-task"));
    fs::create_dir(&bin).unwrap();
    std::os::unix::fs::symlink(consul::binary(), bin.join("consul")).unwrap();
    let path = format!("{}:{}:{}", bin.display(), binary().parent().unwrap().display(), std::env::var("PATH").unwrap());
    let script = steps.iter().map(|step| step.commands.to_owned() + "echo " + END_OF_BLOCK).collect::<String>();
    let mut command = isolated("bash");
    command.args(["-euo", "pipefail", "-c", &script]).current_dir(dir.path()).env("PATH", path).process_group(0);
    let shell = Shell(Running::logging(&mut command, Some(island.name()), &log));

    let printed = || fs::read_to_string(&log).unwrap();
    let mut outputs = Vec::new();
    for (number, Step { commands, shown }) in steps.iter().enumerate() {
        let output =
            || printed().split_inclusive(END_OF_BLOCK).nth(number)?.strip_suffix(END_OF_BLOCK).map(str::to_owned);
        until(commands, || output().is_some() || shell.0.ended().is_some());
        let agent_log = fs::read_to_string(work.join("quorate.log")).unwrap_or_default();
        let output = output().unwrap_or_else(|| panic!("this fails:\n{commands}\n{}\n{agent_log}", printed()));
        assert!(shown.is_none_or(|shown| output.ends_with(shown)), "{commands}prints:\n{output}not:\n{shown:?}");
        outputs.push(output);
    }

    // The page describes this step in prose.
    let looks = steps.iter().position(|step| step.commands.contains("quorate task logs")).unwrap();
    for words in ["upstream", "web", "terraform_data.upstream"] {
        assert!(outputs[looks].contains(words), "no {words:?} in:\n{}", outputs[looks]);
    }
    assert!(work.join("sync-tasks/upstream/main.tf").exists());
    let servers = fs::read_to_string(work.join("upstream.conf")).unwrap();
    assert_eq!(Some(servers.as_str()), steps.iter().rev().find_map(|step| step.shown));
}

fn steps(page: &str) -> Vec<Step<'_>> {
    let mut steps: Vec<Step<'_>> = Vec::new();
    for block in page.split("```").skip(1).step_by(2) {
        match block.split_once('\n').unwrap() {
            ("sh", commands) => steps.push(Step { commands, shown: None }),
            ("text", shown) => assert_eq!(steps.last_mut().unwrap().shown.replace(shown), None),
            (language, _) => panic!("the test does not know blocks of {language:?}"),
        }
    }
    steps
}
