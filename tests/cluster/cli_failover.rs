//! Commands lose the agent that they talk to, and continue on another one from `QUORATE_HTTP_ADDRS`.

use std::fs::{self, File};
use std::path::PathBuf;

use rustix::process::Signal;
use serde_json::Value;
use test_support::net::Net;
use test_support::wait::LONG_LIMIT;
use test_support::{Running, Site, eventually, quorate, within};

/// A cluster, and a shell whose `QUORATE_HTTP_ADDR` is the agent `first`.
struct Pipeline {
    site: Site,
    first: usize,
}

/// A command in the background.
struct Job {
    process: Running,
    files: PathBuf,
}

impl Job {
    fn output(&self, stream: &str) -> String {
        fs::read_to_string(self.files.with_extension(stream)).unwrap()
    }

    #[track_caller]
    fn wait_output(&self, stream: &str, words: &str) {
        eventually(&format!("{} prints {words:?}", self.files.display()), || self.output(stream).contains(words));
    }

    /// Waits for this exit code, and returns the standard output.
    #[track_caller]
    fn ends_with(&self, code: i32) -> String {
        within(LONG_LIMIT, "the command ends", || self.process.ended().is_some());
        assert_eq!(self.process.ended().unwrap().code(), Some(code), "{}{}", self.output("out"), self.output("err"));
        self.output("out")
    }
}

impl Pipeline {
    fn on_loopback(first: usize) -> Self {
        let mut site = Site::new(3, "calm", "5400ms", Vec::new());
        site.bootstrap();
        Self { site, first }
    }

    /// The shell is on a fourth host.
    fn on_hosts(first: usize) -> Self {
        let mut site = Site::with_extra_hosts(3, 1, "calm", "5400ms", Vec::new());
        "insecure = true\n".clone_into(&mut site.shape.more);
        for number in 0..3 {
            site.configure(number);
            let mut command = site[number].start_command();
            site[number].start_as(command.args(["-http-addr", "0.0.0.0:8558"]));
        }
        site.wait_leader(0, &[0, 1, 2]);
        Self { site, first }
    }

    fn spawn(&self, name: &str, line: &str) -> Job {
        let url = |number: usize| match self.site.net {
            Some(_) => format!("http://{}:8558", Net::gossip(number).ip()),
            None => format!("http://{}", self.site[number].addr),
        };
        let files = self.site.path().join(name);
        let file = |stream| File::create(files.with_extension(stream)).unwrap();
        let mut command = quorate(&line.split(' ').collect::<Vec<_>>());
        command.env("QUORATE_HTTP_ADDR", url(self.first)).env("QUORATE_HTTP_ADDRS", [0, 1, 2].map(url).join(","));
        command.current_dir(self.site.path()).stdout(file("out")).stderr(file("err"));
        let host = self.site.net.as_ref().map(|net| net.host(3));
        Job { process: Running::start(&mut command, host.as_deref()), files }
    }

    /// Writes `DIR/NAME.hcl`. The task prints a line, waits for [`Self::release`], prints another and exits with `code`.
    fn write_task(&self, dir: &str, name: &str, code: i32) {
        let root = self.site.path().display();
        let script = format!(
            "cd {root}; echo line-1; touch {name}.began; until [ -e go ]; do sleep 0.2; done; echo line-2; exit {code}"
        );
        let task = format!(
            "task {{\n name = {name:?}\n command = [\"sh\", \"-c\", {script:?}]\n grace = \"1s\"\n policy {{ retries = 0 }}\n}}\n"
        );
        fs::create_dir_all(self.site.path().join(dir)).unwrap();
        fs::write(self.site.path().join(format!("{dir}/{name}.hcl")), task).unwrap();
    }

    fn wait_began(&self, name: &str) {
        eventually(&format!("{name} runs"), || fs::remove_file(self.site.path().join(format!("{name}.began"))).is_ok());
    }

    fn release(&self) {
        fs::write(self.site.path().join("go"), "").unwrap();
    }

    /// Injects a fault in the middle of two deployments, and of commands that watch them.
    fn survives(self, fault: impl FnOnce(&Site)) {
        self.write_task("all", "first", 0);
        self.write_task("all", "second", 0);
        self.write_task("one", "failing", 1);
        let directory = self.spawn("directory", "task deploy -auto-approve -task-dir all");
        let failing = self.spawn("failing", "task deploy -auto-approve -json -task-file one/failing.hcl");
        self.wait_began("first");
        self.wait_began("failing");
        eventually("the log is readable", || {
            self.spawn("probe", "task logs first").process.child().wait().unwrap().success()
        });
        let logs = self.spawn("logs", "task logs -f first");
        let wait = self.spawn("wait", "task wait first");
        let watch = self.spawn("watch", "status -watch");
        logs.wait_output("out", "line-1");
        wait.wait_output("err", "Waiting for");
        watch.wait_output("out", "first");

        fault(&self.site);
        let is_interrupted = self.first == 0;
        if is_interrupted {
            self.wait_began("first");
        }
        self.release();
        let deployed = directory.ends_with(0);
        assert_eq!(deployed.matches("has revision 1: applied successfully").count(), 2, "{deployed}");
        let failed: Value = serde_json::from_str(&failing.ends_with(11)).unwrap();
        assert!(failed["outcome"] == "failed" && failed["to"] == 1, "{failed}");
        assert_eq!(wait.ends_with(0), "Applied: first\n");
        watch.wait_output("out", "second");
        if is_interrupted {
            assert_eq!(logs.ends_with(11).matches("line-1\n").count(), 1);
            assert!(logs.output("err").contains("not successful: interrupted"), "{}", logs.output("err"));
        } else {
            assert_eq!(logs.ends_with(0), stdout_of(&self.site, &["task", "logs", "first"]));
            assert!(!self.site.path().join("first.began").exists(), "the deployment was sent twice");
        }
        self.site.end();
    }
}

fn stdout_of(site: &Site, words: &[&str]) -> String {
    test_support::stdout(&site.command(0, words))
}

#[test]
fn commands_survive_a_killed_leader() {
    Pipeline::on_loopback(0).survives(|site| site[0].kill());
}

#[test]
fn commands_survive_a_follower_that_stops() {
    Pipeline::on_loopback(2).survives(|site| assert!(site[2].stop().success()));
}

#[test]
fn commands_survive_a_frozen_follower() {
    Pipeline::on_loopback(2).survives(|site| site[2].signal(Signal::STOP));
}

#[test]
fn commands_survive_a_host_that_drops_all_packets() {
    Pipeline::on_hosts(0).survives(|site| {
        let rules = "table inet off {\n chain in { type filter hook input priority 0; iif eth0 drop; }\n\
                     chain out { type filter hook output priority 0; oif eth0 drop; }\n}";
        test_support::net::nft(&site.net.as_ref().unwrap().host(0), rules);
        site[0].kill();
    });
}

#[test]
fn a_rollback_and_a_requested_run_survive_a_leader_that_stops() {
    let pipeline = Pipeline::on_loopback(0);
    pipeline.release();
    for (name, exit, code) in [("web", 0, 0), ("web", 1, 11), ("dns", 0, 0)] {
        pipeline.write_task("all", name, exit);
        pipeline.spawn("deploy", &format!("task deploy -auto-approve -task-file all/{name}.hcl")).ends_with(code);
        pipeline.wait_began(name);
    }
    fs::remove_file(pipeline.site.path().join("go")).unwrap();
    let rollback = pipeline.spawn("rollback", "task rollback -auto-approve web");
    let run = pipeline.spawn("run", "task run -wait dns");
    pipeline.wait_began("web");
    run.wait_output("out", "line-1");
    assert!(pipeline.site[0].stop().success());
    pipeline.release();
    assert!(rollback.ends_with(0).contains("has revision 3: applied successfully"));
    assert_eq!(run.ends_with(0).matches("line-2\n").count(), 1);
    pipeline.site.end();
}
