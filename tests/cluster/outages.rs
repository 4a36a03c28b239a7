//! Network outages and paused machines during a run: the task restarts as soon as it safely can, and the device ends up right.
//! Profile `lan`.

mod network;

use std::fs;

use rustix::process::Signal;
use serde_json::Value;
use test_support::processes::{self, Process};
use test_support::{Site, eventually, new_key};

/// Copies the file `wanted` to the device. The first run ignores SIGINT, and writes when the file `gate` exists.
const APPLY: &str = r#"
cd "$(dirname "$0")"; wanted=$(cat wanted)
trap 'touch interrupted' INT
if mkdir first; then
  echo "$QUORATE_INPUT" > started
  until [ -e gate ]; do sleep 0.05; done
fi
echo "$wanted" >> device
"#;
const SCHEDULED: &str = "condition \"schedule\" { cron = \"0 0 1 1 * 2090\" }";

/// Starts the agents with one command task, and returns the agent that executes its first run.
fn start(site: &mut Site, options: &str) -> usize {
    write(site, "apply", APPLY);
    write(site, "wanted", "old");
    site.shape.more = format!("task {{\n name = \"pool\"\n command = [\"sh\", \"{}\"]\n {options}\n}}\n", script(site));
    site.start_all();
    if options.contains(SCHEDULED) {
        eventually("a run is requested", || request_run(site, 0));
    }
    eventually("the first run has started", || read(site, "started").ends_with('\n'));
    write(site, "wanted", "new");
    (0..3).find(|number| read(site, "started").contains(&format!("/a{}/", number + 1))).unwrap()
}

fn script(site: &Site) -> String {
    site.path().join("apply").display().to_string()
}

fn write(site: &Site, name: &str, text: &str) {
    fs::write(site.path().join(name), text).unwrap();
}

fn read(site: &Site, name: &str) -> String {
    fs::read_to_string(site.path().join(name)).unwrap_or_default()
}

fn request_run(site: &Site, agent: usize) -> bool {
    site[agent].send("POST", "/v1/tasks/pool/run", None).is_some_and(|answer| answer.status < 300)
}

fn task(site: &Site, agent: usize) -> Value {
    site[agent].get("/v1/cluster/tasks").map_or_default(|answer| answer.json::<Value>()["tasks"][0].clone())
}

fn wait_succeeds(site: &Site, agent: usize) -> bool {
    site.command(agent, &["task", "wait", "-timeout", "1s", "pool"]).status.success()
}

/// Waits until the device has got exactly these writes, and the task is in sync.
fn wait_device(site: &Site, agent: usize, writes: &str) {
    eventually(&format!("the device has got {writes:?}"), || read(site, "device") == writes);
    eventually("the task is in sync", || wait_succeeds(site, agent));
    assert_eq!(read(site, "device"), writes);
}

fn wait_interrupted(site: &Site) {
    eventually("the run is interrupted", || site.path().join("interrupted").exists());
}

fn cut(site: &Site, links: &[(usize, usize)]) {
    for &(one, other) in links {
        site.net.as_ref().unwrap().drop_incoming(one, other);
        site.net.as_ref().unwrap().drop_incoming(other, one);
    }
}

/// The processes of a paused machine.
struct Paused {
    agent: Process,
    guardian: Process,
    run: Vec<Process>,
}

impl Paused {
    fn new(site: &Site, number: usize) -> Self {
        let (agent, guardian) = (Process::of(site[number].pid()).unwrap(), site[number].find_guardian().unwrap());
        let run = processes::marked(&script(site));
        for process in [guardian, agent].iter().chain(&run) {
            process.signal(Signal::STOP);
        }
        Self { agent, guardian, run }
    }

    /// Lets the run write before its guardian can act, as it may after a real pause.
    fn finish_run(&self, site: &Site) {
        write(site, "gate", "");
        self.run.iter().for_each(|process| process.signal(Signal::CONT));
        eventually("the stale run has written", || read(site, "device").ends_with("old\n"));
    }

    fn resume(&self) {
        for process in self.run.iter().chain(&[self.guardian, self.agent]) {
            process.signal(Signal::CONT);
        }
    }
}

fn three() -> Site {
    Site::new(3, "lan", "1h", Vec::new())
}

#[test]
fn a_frozen_run_that_resumes_after_its_grace_period_is_killed_without_sigint() {
    let mut site = three();
    assert_eq!(start(&mut site, "grace = \"2s\""), 0);
    let machine = Paused::new(&site, 0);
    wait_device(&site, 2, "new\n");
    machine.resume();
    // The leader cannot know whether the run wrote before it was killed.
    wait_device(&site, 2, "new\nnew\n");
    assert!(!machine.run.iter().any(|process| process.is_alive()) && !site.path().join("interrupted").exists());
    site.end();
}

#[test]
fn a_run_that_was_killed_in_time_under_a_frozen_agent_is_not_stale() {
    let mut site = three();
    assert_eq!(start(&mut site, "grace = \"1s\""), 0);
    site[0].signal(Signal::STOP);
    wait_device(&site, 2, "new\n");
    site[0].signal(Signal::CONT);
    site[1].wait_log("was not stale");
    wait_device(&site, 2, "new\n");
    site.end();
}

#[test]
fn the_write_of_an_executors_stale_run_is_repaired() {
    let mut site = three();
    (site.shape.in_cluster, site.shape.key) = ("executors = \"members\"".to_owned(), Some(new_key()));
    let executor = start(&mut site, "grace = \"1s\"\n run_on { ids = [\"a2\", \"a3\"] }");
    let machine = Paused::new(&site, executor);
    wait_device(&site, 0, "new\n");
    machine.finish_run(&site);
    machine.resume();
    wait_device(&site, 0, "new\nold\nnew\n");
    site.end();
}

#[test]
fn a_stale_run_write_is_repaired_if_its_frozen_agent_is_killed() {
    let mut site = three();
    assert_eq!(start(&mut site, "grace = \"1s\""), 0);
    let machine = Paused::new(&site, 0);
    wait_device(&site, 2, "new\n");
    machine.finish_run(&site);
    site[0].kill();
    machine.resume();
    wait_device(&site, 2, "new\nold\nnew\n");
    site.end();
}

#[test]
fn a_scheduled_command_stays_out_of_sync_after_a_stale_run_under_every_leader() {
    let mut site = three();
    assert_eq!(start(&mut site, &format!("grace = \"1s\"\n {SCHEDULED}")), 0);
    let machine = Paused::new(&site, 0);
    wait_device(&site, 2, "new\n");
    machine.finish_run(&site);
    machine.resume();
    let is_stale = |site: &Site| task(site, 2).to_string().contains("stale-run");
    eventually("the task is out of sync", || is_stale(&site));
    site[1].kill();
    site.wait_view(2, "another agent leads", |view| view.members.iter().any(|it| it.leader && it.id != "a2"));
    eventually("the next leader knows that", || is_stale(&site));
    assert!(!wait_succeeds(&site, 2));
    assert_eq!(read(&site, "device"), "new\nold\n");
    assert!(request_run(&site, 2));
    wait_device(&site, 2, "new\nold\nnew\n");
    site.end();
}

#[test]
fn a_single_agent_gives_an_unfrozen_run_its_full_grace_period() {
    let mut site = Site::new(1, "lan", "1h", Vec::new());
    let grace = std::time::Duration::from_secs(2);
    start(&mut site, &format!("grace = \"{}s\"", grace.as_secs()));
    let (machine, paused) = (Paused::new(&site, 0), test_support::resource::now());
    eventually("lease and grace period have passed", || {
        test_support::resource::between(paused, test_support::resource::now()) > 2 * grace
    });
    machine.guardian.signal(Signal::CONT);
    wait_interrupted(&site);
    machine.resume();
    site.end();
}
