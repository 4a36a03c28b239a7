//! A cluster with an inventory, a task and a pager, and the comparison of its signals.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use serde_json::Value;
use test_support::{Site, stderr, until, within};

use crate::autopilot::output_of;
use crate::disk::Tmpfs;

/// What every signal must say.
pub(super) struct Expected {
    /// The kind and member of each problem.
    pub(super) problems: &'static [&'static str],
    pub(super) tolerance: usize,
    /// The agents that are not ready, each with its failing check.
    pub(super) unready: &'static [(usize, &'static str)],
    /// The beginning of each `member` notification.
    pub(super) pages: &'static [&'static str],
}

pub(super) const HEALTHY: Expected = Expected { problems: &[], tolerance: 1, unready: &[], pages: &[] };

pub(super) struct Fleet {
    pub(super) mounts: Vec<Tmpfs>,
    pub(super) site: Site,
    started: BTreeSet<usize>,
}

impl Fleet {
    pub(super) fn new() -> Self {
        Self::start(Site::new(3, "calm", "5400ms", Vec::new()))
    }

    pub(super) fn start(site: Site) -> Self {
        let mut fleet = Self { mounts: Vec::new(), site, started: BTreeSet::new() };
        (0..3).for_each(|agent| fleet.start_agent(agent));
        for agent in 0..3 {
            output_of(&fleet.site, agent, &["ready", "-wait", "2m"]);
        }
        until("the tasks have run", || {
            let has_run = |task: &str, status: &str| status == "successful" || !["lb", "net"].contains(&task);
            fleet.site[0].tasks().is_some_and(|tasks| tasks.iter().all(|(name, task)| has_run(name, &task.status)))
        });
        fleet
    }

    /// Writes an agent's configuration, with `pager` as the name of its `notify` block.
    pub(super) fn configure(&self, agent: usize, pager: &str) {
        let (mut config, home, root) =
            (self.site.shape.clone(), self.site[agent].dir.display(), self.site.path().display());
        let own = format!(
            r#"
inventory "site" {{ every = "1s" command = ["sh", "-c", "test ! -e {home}/broken && echo []"] }}
task {{ name = "lb" command = ["true"] condition "services" {{ inventory = "site" names = ["web"] }} }}
notify "{pager}" {{ on = ["member"] command = ["sh", "-c", "echo >> {root}/pages; cat >> {root}/pages"] }}
"#
        );
        config.more.push_str(&own);
        self.site.configure_as(agent, &config);
    }

    fn start_agent(&mut self, agent: usize) {
        self.configure(agent, "pager");
        self.site[agent].start();
        self.site[agent].wait_up();
        self.started.insert(agent);
    }

    pub(super) fn start_ready(&mut self, agent: usize) {
        self.start_agent(agent);
        output_of(&self.site, agent, &["ready", "-wait", "2m"]);
    }

    pub(super) fn start_ineligible(&mut self, agent: usize) {
        self.start_agent(agent);
        output_of(&self.site, agent, &["ready", "-wait", "2m", "-exclude", "eligible"]);
    }

    pub(super) fn break_source(&self, agents: &[usize]) {
        for agent in agents {
            fs::write(self.site[*agent].dir.join("broken"), "").unwrap();
        }
    }

    fn pages(&self) -> Vec<String> {
        let text = |line| Some(serde_json::from_str::<Value>(line).ok()?["text"].as_str()?.to_owned());
        let pages = fs::read_to_string(self.site.path().join("pages")).unwrap_or_default();
        pages.lines().filter_map(text).collect()
    }

    pub(super) fn forget_pages(&self) {
        fs::write(self.site.path().join("pages"), "").unwrap();
    }

    pub(super) fn wait_for_pages(&self, expected: &[&str]) {
        within(Duration::from_mins(5), &format!("the pager gets {expected:?}"), || {
            std::thread::sleep(Duration::from_millis(200));
            expected.iter().all(|start| self.pages().iter().any(|page| page.starts_with(start)))
        });
    }

    pub(super) fn check(self, expected: &Expected) {
        self.wait_for_pages(expected.pages);
        for agent in self.started.iter().copied().filter(|agent| self.site[*agent].is_running()) {
            let mut last = None;
            until("all signals agree", || {
                let mismatch = self.find_mismatch(agent, expected);
                if mismatch != last {
                    println!("{}: {mismatch:?}", self.site[agent].id);
                }
                last = mismatch;
                last.is_none()
            });
        }
        // A busy machine can make a running agent miss its probes.
        let is_stall = |page: &str| {
            self.started.iter().map(|it| &self.site[*it]).any(|agent| {
                agent.is_running() && matches!(page.strip_prefix(&agent.id), Some(" is down" | " is back"))
            })
        };
        let mut unexpected = self.pages();
        unexpected.retain(|page| !is_stall(page) && !expected.pages.iter().any(|start| page.starts_with(start)));
        assert_eq!(unexpected, [""; 0]);
    }

    /// Returns the first of an agent's signals that is not as expected.
    fn find_mismatch(&self, agent: usize, expected: &Expected) -> Option<String> {
        let (site, Expected { problems, tolerance, unready, .. }) = (&self.site, expected);
        let (status, code) = if problems.is_empty() { ("healthy", 200) } else { ("degraded", 503) };
        let (actual_code, body) = site[agent].get("/status/cluster?require=healthy").unwrap().parts();
        let health = &body["health"];
        let name = |it: &Value| format!("{} {}", it["kind"], it["member"]).replace('"', "");
        let found: Vec<String> = health["problems"].as_array().unwrap().iter().map(name).collect();
        if actual_code != code
            || health["status"] != status
            || health["failure_tolerance"] != *tolerance
            || found != *problems
        {
            return Some(format!("{actual_code} {health}"));
        }
        assert!(!health.to_string().contains("lb"), "{health} names a task");

        let metrics = site[agent].get("/metrics").unwrap().body;
        let mut series = [
            format!("quorate_cluster_health{{status=\"{status}\"}} 1"),
            format!("quorate_failure_tolerance {tolerance}"),
            "quorate_failure_tolerance_when_healthy 1".to_owned(),
            "quorate_members{state=\"down\"} 0".to_owned(),
        ]
        .into_iter();
        if let Some(missing) = series.find(|series| metrics.lines().all(|line| line != series)) {
            return Some(missing);
        }

        let screen = output_of(site, agent, &["status"]);
        let survives = ["survives no failure", "survives 1 failure"][*tolerance];
        if !screen.contains(&format!(" is {status}: "))
            || !screen.contains(survives)
            || screen.contains("no response from")
        {
            return Some(screen);
        }

        let ready = site.command(agent, &["ready"]);
        let is_right = match unready.iter().find(|(number, _)| *number == agent) {
            Some((_, check)) => !ready.status.success() && stderr(&ready).contains(&format!("{check}: ")),
            None => ready.status.success(),
        };
        (!is_right || site[agent].get("/v1/health").unwrap().status != 200).then(|| format!("{ready:?}"))
    }
}

impl Drop for Fleet {
    /// Stops the agents before their file systems are unmounted.
    fn drop(&mut self) {
        for agent in self.started.iter().map(|agent| &self.site[*agent]).filter(|agent| agent.is_running()) {
            agent.kill();
        }
    }
}
