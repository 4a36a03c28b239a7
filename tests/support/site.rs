//! A cluster in a directory of its own, which is always removed.

use std::net::{Ipv4Addr, SocketAddr};
use std::ops::{Index, IndexMut};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use rustix::process::Signal;

use crate::agent::{Agent, tail};
use crate::bodies::Cluster;
use crate::config::{Mode, SiteConfig, Task};
use crate::http::ApiClient;
use crate::net::Net;
use crate::ports::free_port;
use crate::processes;
use crate::programs::quorate;
use crate::resource::Resource;
use crate::wait::{LIMIT, eventually, within};

/// Agents `a1`, `a2`, .. as number 0, 1, ..
#[derive(Debug)]
pub struct Site {
    pub shape: SiteConfig,
    pub resource: Resource,
    pub net: Option<Net>,
    /// The value of `join` in every file.
    pub join: Vec<String>,
    agents: Vec<Agent>,
    dir: tempfile::TempDir,
}

impl Index<usize> for Site {
    type Output = Agent;
    fn index(&self, number: usize) -> &Agent {
        &self.agents[number]
    }
}

impl IndexMut<usize> for Site {
    fn index_mut(&mut self, number: usize) -> &mut Agent {
        &mut self.agents[number]
    }
}

impl Site {
    /// `voters` agents on loopback that know each other's addresses. No agent is started and no file is written yet.
    pub fn new(voters: usize, profile: &'static str, settle: &'static str, tasks: Vec<Task>) -> Self {
        Self::build(voters, profile, settle, tasks, None)
    }

    /// Each agent on a host of its own, with a network between them that can be cut.
    pub fn on_hosts(voters: usize, profile: &'static str, settle: &'static str, tasks: Vec<Task>) -> Self {
        Self::with_extra_hosts(voters, 0, profile, settle, tasks)
    }

    /// Like `on_hosts`, with extra hosts for other programs.
    pub fn with_extra_hosts(
        voters: usize,
        extra_hosts: usize,
        profile: &'static str,
        settle: &'static str,
        tasks: Vec<Task>,
    ) -> Self {
        Self::build(voters, profile, settle, tasks, Some(Net::new(voters + extra_hosts)))
    }

    fn build(voters: usize, profile: &'static str, settle: &'static str, tasks: Vec<Task>, net: Option<Net>) -> Self {
        let dir = tempfile::Builder::new().prefix("quorate-cluster-").tempdir().expect("make a directory");
        let name = dir.path().file_name().and_then(|name| name.to_str()).expect("a name").to_owned();
        let resource = Resource::new(dir.path());
        let config = SiteConfig { tasks, ..SiteConfig::new(&name, voters, profile, settle) };
        let mut site = Self { shape: config, resource, net, join: Vec::new(), agents: Vec::new(), dir };
        for _ in 0..voters {
            site.add();
        }
        site.join = site.agents.iter().map(|agent| agent.gossip.to_string()).collect();
        site
    }

    /// Adds an agent without starting it. Returns its number.
    pub fn add(&mut self) -> usize {
        let number = self.agents.len();
        self.add_as(&format!("a{}", number + 1), &format!("a{}", number + 1))
    }

    /// Adds an agent with this ID in this directory. Returns its number.
    pub fn add_as(&mut self, id: &str, dir: &str) -> usize {
        let number = self.agents.len();
        let (gossip, api_client) = match &self.net {
            None => (SocketAddr::from((Ipv4Addr::LOCALHOST, free_port())), ApiClient::local(free_port())),
            Some(net) => {
                let addr = SocketAddr::from((Ipv4Addr::LOCALHOST, 8558));
                (Net::gossip(number), ApiClient { addr, namespace: Some(net.host(number)) })
            }
        };
        let dir = self.dir.path().join(dir);
        self.agents.push(Agent::new(id, dir, gossip, api_client));
        number
    }

    pub fn path(&self) -> &std::path::Path {
        self.dir.path()
    }

    pub fn configure(&self, number: usize) {
        let config = self.shape.clone();
        self.configure_as(number, &config);
    }

    /// Writes the file of one agent, which differs from the others.
    pub fn configure_as(&self, number: usize, config: &SiteConfig) {
        let agent = &self.agents[number];
        std::fs::write(agent.config(), config.render(agent, &self.join, &self.resource)).expect("write the file");
    }

    /// Configures and starts one agent, and waits until it responds.
    pub fn start(&mut self, number: usize) {
        self.configure(number);
        self.agents[number].start();
        self.agents[number].wait_up();
    }

    /// Starts all initial voters at once.
    pub fn start_all(&mut self) {
        for number in 0..self.agents.len() {
            self.configure(number);
            self.agents[number].start();
        }
        for agent in &self.agents {
            agent.wait_up();
        }
    }

    /// Starts all agents and waits until the first one is the leader and has run every task.
    pub fn bootstrap(&mut self) -> Duration {
        let started_at = Instant::now();
        self.start_all();
        let all: Vec<usize> = (0..self.agents.len()).collect();
        self.wait_leader(0, &all);
        let elapsed = started_at.elapsed();
        self.wait_all_ran(0);
        elapsed
    }

    /// Waits until `leader` and the listed agents all report `leader` as the leader.
    pub fn wait_leader(&self, leader: usize, members: &[usize]) -> Duration {
        let id = self.agents[leader].id.clone();
        eventually(&format!("{id} leads and everybody knows"), || {
            self.agents[leader].leads()
                && members.iter().all(|n| self.view(*n).is_some_and(|view| view.leader.as_deref() == Some(&id)))
        })
    }

    /// Waits until `leader` has begun a run of each task under its current epoch. Returns the start time of the first
    /// of these runs.
    pub fn wait_all_ran(&self, leader: usize) -> f64 {
        let epoch = self.view(leader).expect("the leader answers").epoch;
        let id = &self.agents[leader].id;
        let runs = || self.resource.runs().into_iter().filter(|run| run.epoch >= epoch && run.agent == *id);
        eventually(&format!("{id} runs every task under epoch {epoch} or later"), || {
            self.shape.tasks.iter().all(|task| runs().any(|run| run.task == task.name))
        });
        runs().map(|run| run.first).fold(f64::INFINITY, f64::min)
    }

    /// Waits until the leader reports that every task has succeeded. Later runs are not part of the failover.
    pub fn wait_all_succeeded(&self, leader: usize) {
        let id = &self.agents[leader].id;
        eventually(&format!("{id} tells that every task went well"), || {
            self.agents[leader].tasks().is_some_and(|tasks| tasks.values().all(|task| task.status == "successful"))
        });
    }

    /// The state of the cluster as one agent sees it.
    pub fn view(&self, number: usize) -> Option<Cluster> {
        self.agents[number].cluster()
    }

    /// Waits until the view of an agent satisfies a condition.
    pub fn wait_view(&self, number: usize, what: &str, condition: impl Fn(&Cluster) -> bool) -> Duration {
        self.wait_view_within(LIMIT, number, what, condition)
    }

    pub fn wait_view_within(
        &self,
        limit: Duration,
        number: usize,
        what: &str,
        condition: impl Fn(&Cluster) -> bool,
    ) -> Duration {
        let what = format!("{} sees that {what}", self.agents[number].id);
        within(limit, &what, || self.view(number).is_some_and(|view| condition(&view)))
    }

    /// Runs `quorate WORDS.. -http-addr` against an agent.
    pub fn command(&self, number: usize, args: &[&str]) -> std::process::Output {
        let api = self.agents[number].api_client();
        let (own, passed_on) = args.split_at(args.iter().position(|arg| *arg == "--").unwrap_or(args.len()));
        let address = format!("-http-addr=http://{}", api.addr);
        let run = || quorate(own).arg(&address).args(passed_on).output().expect("run quorate");
        api.namespace.as_ref().map_or_else(run, |namespace| crate::net::inside(namespace, run))
    }

    /// Kills the leader (agent 0 or 1), and restarts it once the other is the leader and `witnesses` agree. Returns how
    /// long no agent responded as the leader.
    pub fn take_over(&mut self, leader: usize, witnesses: &[usize], with_guardian: bool) -> Duration {
        let next = 1 - leader;
        let watch = LeaderWatch::start(self, &[0, 1]);
        if with_guardian {
            self[leader].kill_with_guardian();
        } else {
            self[leader].kill();
        }
        self.wait_leader(next, &[&[next], witnesses].concat());
        let gap = watch.stop(&self[next].id);
        self.wait_all_ran(next);
        self.start(leader);
        gap
    }

    /// Ends the test: the record of the resource must be correct, and no process may be left.
    pub fn end(self) {
        let left = self.clean_up();
        // Mode `alive` promises nothing about two leaders that do not see each other.
        if self.shape.mode == Mode::Quorum {
            self.resource.check();
        }
        for agent in &self.agents {
            assert!(!agent.log().contains("panicked at"), "{} panicked", agent.id);
        }
        assert!(left.is_empty(), "left in the process table: {left:?}");
    }

    /// Kills all agents and waits for their guardians to terminate everything else. Returns the leftover processes.
    fn clean_up(&self) -> Vec<String> {
        for agent in &self.agents {
            agent.clean_up();
        }
        let mark = self.dir.path().to_str().expect("a path").to_owned();
        let started_at = Instant::now();
        loop {
            let guardians = self.agents.iter().flat_map(Agent::live_guardians);
            let leftovers: Vec<_> = processes::marked(&mark).into_iter().chain(guardians).collect();
            if leftovers.is_empty() {
                return Vec::new();
            }
            if started_at.elapsed() > LIMIT {
                let names = leftovers.iter().map(|process| processes::command_line(process.pid)).collect();
                for process in leftovers {
                    process.signal(Signal::KILL);
                }
                return names;
            }
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        let left = self.clean_up();
        if std::thread::panicking() {
            let record = std::fs::read_to_string(&self.resource.record).unwrap_or_default();
            eprintln!("---- the end of the record\n{}", tail(&record, 20));
            eprintln!("---- left in the process table: {left:?}");
        }
    }
}

/// Measures the longest time without a leader.
pub struct LeaderWatch {
    stop: Arc<AtomicBool>,
    thread: JoinHandle<Vec<(Instant, String)>>,
}

impl LeaderWatch {
    pub fn start(site: &Site, members: &[usize]) -> Self {
        let api_clients: Vec<(String, ApiClient)> =
            members.iter().map(|n| (site[*n].id.clone(), site[*n].api_client())).collect();
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = stop.clone();
        let watch = move || {
            let mut seen = Vec::new();
            loop {
                // Poll all agents once more after the stop request, so that nothing before it is missed.
                let is_last = stopped.load(Ordering::Relaxed);
                let leaders = api_clients.iter().filter(|(_, api_client)| api_client.leads());
                seen.extend(leaders.map(|(id, _)| (Instant::now(), id.clone())));
                if is_last {
                    return seen;
                }
                std::thread::sleep(Duration::from_millis(3));
            }
        };
        Self { stop, thread: std::thread::spawn(watch) }
    }

    /// Returns the longest gap between two leader responses. `last` must be the agent that responded last.
    pub fn stop(self, last: &str) -> Duration {
        self.stop.store(true, Ordering::Relaxed);
        let seen = self.thread.join().expect("the watching thread");
        assert_eq!(seen.last().map(|(_, id)| id.as_str()), Some(last));
        seen.windows(2).map(|pair| pair[1].0 - pair[0].0).max().unwrap_or_default()
    }
}
