//! Runs the manual's procedures verbatim, on machines with the Debian package's layout.
//!
//! `/etc/quorate` is an agent's directory, `/var/lib/quorate` is its data directory, and `/var/backups` is shared. The
//! test mocks systemd and answers prompts with `yes`.

use std::collections::VecDeque;
use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::PathBuf;
use std::process::{Command, Stdio};

use quorate::api::bodies::ClusterTasksBody;
use rustix::process::Signal;
use test_support::bodies::Cluster;
use test_support::files::text_of;
use test_support::{Site, wait_for};

/// Mock commands for a machine's shell. There is no `quorate` user or group, and `scp` copies to this machine.
const PRELUDE: &str = r#"
exec 2>&1 3>&1 4<&0 </dev/null
quorate() { "$PROGRAM" "$@" <<< yes; }
systemctl() { echo "@systemctl $*" >&3; read -r <&4; }
install() {
    local words=()
    while [ $# -gt 0 ]; do case $1 in -o | -g) shift 2 ;; *) words+=("$1"); shift ;; esac; done
    command install "${words[@]}"
}
chown() { :; }
scp() { cp "$1" "${2#*:}"; }
"#;

/// Creating a resource twice shows in `RECORD`.
const MODULE: &str = r#"
variable "services" {}
resource "terraform_data" "rule" {
  for_each = toset(["a", "b"])
  provisioner "local-exec" { command = "echo ${each.value} >> RECORD" }
}
"#;

/// The shell blocks of one section that have not run yet.
#[derive(Debug)]
pub(crate) struct Procedure(VecDeque<String>);

impl Procedure {
    /// The blocks between this heading of a page in `docs` and the next heading.
    pub(crate) fn read(page: &str, heading: &str) -> Self {
        let text = text_of(&format!("docs/{page}"));
        let (_, rest) = text.split_once(&format!("# {heading}\n")).unwrap_or_else(|| panic!("{page}: no {heading:?}"));
        let section = rest.split("\n##").next().unwrap();
        let blocks = section.split("```sh\n").skip(1).map(|block| block.split("```").next().unwrap().to_owned());
        Self(blocks.collect())
    }

    /// Runs the next block on each of these machines, one after the other. Returns what it printed.
    #[track_caller]
    pub(crate) fn run(&mut self, machines: &mut Machines, on: &[usize]) -> String {
        let block = self.0.pop_front().expect("the section has another block");
        on.iter().map(|number| machines.shell(*number, &block)).collect()
    }
}

impl Drop for Procedure {
    fn drop(&mut self) {
        assert!(self.0.is_empty() || std::thread::panicking(), "these blocks have not run: {:#?}", self.0);
    }
}

/// The machines `edge-1`, `edge-2` and so on, indexed from 0. They have one task, `edge`.
#[derive(Debug)]
pub(crate) struct Machines {
    pub(crate) site: Site,
    count: usize,
}

impl Machines {
    /// Bootstraps a three-agent cluster and waits until it has created its resources.
    pub(crate) fn found() -> Self {
        let mut machines = Self { site: Site::new(0, "calm", "7s", Vec::new()), count: 0 };
        machines.site.shape.expect = 3;
        fs::create_dir(machines.site.path().join("backups")).unwrap();
        let founders = [machines.add(), machines.add(), machines.add()];
        machines.site.join = founders.map(|number| machines.site[number].gossip.to_string()).into();
        machines.shell(0, "cd /etc/quorate/secrets; quorate keygen > gossip.key; quorate keygen > at-rest.keys");
        for number in founders {
            machines.install(number);
            machines.site[number].start();
        }
        machines.site.wait_leader(0, &founders);
        machines.wait_success(0, None);
        machines
    }

    fn add(&mut self) -> usize {
        self.count += 1;
        let id = format!("edge-{}", self.count);
        let number = self.site.add_as(&id, &id);
        fs::create_dir(self.secrets(number)).unwrap();
        number
    }

    /// Provisions another machine without starting its agent.
    pub(crate) fn provide(&mut self) -> usize {
        let number = self.add();
        self.install(number);
        number
    }

    /// Installs a machine's configuration and module, and the first machine's keys.
    pub(crate) fn install(&self, number: usize) {
        let (agent, data) = (&self.site[number], self.site[number].data());
        let module = data.join("modules/edge");
        fs::create_dir_all(&module).unwrap();
        fs::write(module.join("main.tf"), MODULE.replace("RECORD", self.record().to_str().unwrap())).unwrap();
        self.copy_secret("gossip.key", 0, &[number]);
        self.copy_secret("at-rest.keys", 0, &[number]);
        let (data, secrets) = (data.display(), self.secrets(number));
        let text = format!(
            r#"id          = "{id}"
http_addr   = "{http}"
data_dir    = "{data}"
working_dir = "{data}/sync-tasks"
high_availability {{
  cluster {{
    name = "{name}"
    at_rest {{ key_file = "{secrets}/at-rest.keys" }}
    gossip {{
      bind         = "{bind}"
      join         = {join:?}
      expect       = {expect}
      profile      = "{profile}"
      settle       = "{settle}"
      encrypt_file = "{secrets}/gossip.key"
    }}
  }}
}}
task {{
  name   = "edge"
  module = "./data/modules/edge"
  condition "schedule" {{ cron = "0 0 0 1 1 * 2090" }}
}}
"#,
            id = agent.id,
            http = agent.addr,
            bind = agent.gossip,
            secrets = secrets.display(),
            name = self.site.shape.name,
            join = self.site.join,
            expect = self.site.shape.expect,
            profile = self.site.shape.profile,
            settle = self.site.shape.settle,
        );
        fs::write(agent.config(), text).unwrap();
    }

    fn secrets(&self, number: usize) -> PathBuf {
        self.site[number].dir.join("secrets")
    }

    fn record(&self) -> PathBuf {
        self.site.path().join("created")
    }

    /// Copies a file of `/etc/quorate/secrets` to other machines.
    pub(crate) fn copy_secret(&self, name: &str, from: usize, to: &[usize]) {
        for number in to.iter().filter(|number| **number != from) {
            fs::copy(self.secrets(from).join(name), self.secrets(*number).join(name)).unwrap();
        }
    }

    /// Runs commands on a machine, all of which must succeed. Returns what they printed.
    #[track_caller]
    pub(crate) fn shell(&mut self, number: usize, commands: &str) -> String {
        let agent = &self.site[number];
        let script = commands
            .replace("/etc/quorate", agent.dir.to_str().unwrap())
            .replace("/var/lib/quorate", agent.data().to_str().unwrap())
            .replace("/var/backups", self.site.path().join("backups").to_str().unwrap());
        let mut shell = Command::new("bash");
        shell.args(["-euo", "pipefail", "-c", &format!("{PRELUDE}{script}")]).current_dir(&agent.dir);
        shell.env("PROGRAM", env!("CARGO_BIN_EXE_quorate")).env("QUORATE_HTTP_ADDR", format!("http://{}", agent.addr));
        let mut shell = shell.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let mut printed = String::new();
        for line in BufReader::new(shell.stdout.take().unwrap()).lines().map(Result::unwrap) {
            if let Some(words) = line.strip_prefix("@systemctl ") {
                self.systemctl(number, words);
                writeln!(shell.stdin.as_mut().unwrap()).unwrap();
            } else {
                printed.extend([&line, "\n"]);
            }
        }
        assert!(shell.wait().unwrap().success(), "on {}:\n{commands}\n{printed}", self.site[number].id);
        printed
    }

    fn systemctl(&mut self, number: usize, words: &str) {
        let agent = &mut self.site[number];
        match words.split(' ').collect::<Vec<_>>()[..] {
            [verb @ ("start" | "stop" | "restart"), "quorate"] => {
                if verb != "start" && agent.is_running() {
                    agent.signal(Signal::TERM);
                    assert!(agent.wait_end().success());
                }
                if verb != "stop" {
                    agent.start();
                    agent.wait_up();
                }
            }
            ["set-environment", setting] if let Some(flags) = setting.strip_prefix("QUORATE_FLAGS=") => {
                agent.launcher = ["sh", "-c", &format!(r#"exec "$@" {flags}"#), "sh"].map(str::to_owned).into();
            }
            ["unset-environment", "QUORATE_FLAGS"] => agent.launcher.clear(),
            _ => panic!("the test does not know `systemctl {words}`"),
        }
    }

    /// Returns the indexes of the voters, as this machine sees them.
    pub(crate) fn voters(&self, on: usize) -> Vec<usize> {
        let Cluster { members, .. } = self.site.view(on).unwrap();
        let votes = |number: &usize| members.iter().any(|it| it.voter && it.id == self.site[*number].id);
        (0..self.count).filter(votes).collect()
    }

    /// Waits until the task's latest run has succeeded and differs from `before`. Returns the run ID.
    fn wait_success(&self, on: usize, before: Option<&str>) -> String {
        wait_for("the task has run", || {
            let answer =
                self.site[on].get("/v1/cluster/tasks").filter(|it| it.status == 200 && it.stale_since.is_none());
            let task = answer?.json::<ClusterTasksBody>().tasks.into_iter().find(|task| task.name == "edge")?;
            let run = task.events.into_iter().next().filter(|run| Some(&*run.id) != before)?;
            assert_ne!(run.outcome.as_str(), "failure", "{:?}", run.error);
            (run.success && task.activity.state.as_str() == "idle").then_some(run.id)
        })
    }

    /// Runs the task once more through this machine, and asserts that no resource was created twice.
    pub(crate) fn end(mut self, on: usize) {
        let before = self.wait_success(on, None);
        self.shell(on, "quorate ready -wait 1m; quorate task run edge");
        self.wait_success(on, Some(&before));
        let record = fs::read_to_string(self.record()).unwrap();
        let mut created: Vec<&str> = record.lines().collect();
        created.sort_unstable();
        assert_eq!(created, ["a", "b"], "each resource is created once");
        self.site.end();
    }
}
