//! Kills many leaders in a row under realistic conditions: gossip encryption, the default `settle`, agents that rejoin,
//! with and without an active run.
//!
//! Each combination of fault and size has its own cluster on loopback. All are measured concurrently. A round that
//! takes longer than [`SLOW`] prints the survivors' logs.

use std::fmt::Write as _;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, ValueEnum};
use rustix::process::Signal;
use serde_json::json;
use test_support::SiteConfig;

use crate::support::agent::MeasuredAgent;
use crate::support::report::{Report, Summary, load, merge, round};
use crate::support::run_starts::{self, now};
use crate::support::wait::{random, sleep, until};

/// The target failover time after a process failure.
const SLOW: Duration = Duration::from_millis(150);
/// The target failover time after a host failure.
const SLOW_HOST: Duration = Duration::from_millis(900);
/// Ports of one cluster: gossip and API of up to ten agents.
const PORTS: u16 = 20;

/// Kill leaders repeatedly, and measure the time to the next leader's first run
///
/// Needs no privileges or other tools. Measures all sizes and faults concurrently; the defaults take about 15 minutes.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Cluster sizes
    #[arg(long, value_delimiter = ',', default_values_t = [3, 5, 7])]
    nodes: Vec<usize>,
    /// Faults to inject on the leader
    #[arg(long, value_delimiter = ',', default_values_t = [Fault::Kill], value_enum)]
    strikes: Vec<Fault>,
    /// Whether a run is in flight during the fault
    #[arg(long, value_delimiter = ',', default_values_t = [false, true])]
    run: Vec<bool>,
    /// Number of consecutive faults
    #[arg(long, default_value_t = 100)]
    rounds: usize,
    /// Minimum delay between a stable cluster and the next fault, in seconds
    #[arg(long, default_value_t = 1.0)]
    from: f64,
    /// Maximum delay, in seconds
    #[arg(long, default_value_t = 15.0)]
    to: f64,
    /// gossip { profile }
    #[arg(long, default_value = "lan")]
    profile: String,
    /// First port; 40 for each cluster are used from there
    #[arg(long, default_value_t = 24_000)]
    port: u16,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Fault {
    /// SIGKILL to the agent, as from the OOM killer: its guardian survives
    Kill,
    /// SIGABRT to the agent, as in a panic
    Abort,
    /// SIGKILL of the guardian alone
    Guardian,
    /// SIGKILL of both, as when a host dies
    Host,
}

impl std::fmt::Display for Fault {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let value = self.to_possible_value();
        f.write_str(value.as_ref().map_or("", |value| value.get_name()))
    }
}

/// One cluster and the fault to inject.
struct Scenario {
    nodes: usize,
    strike: Fault,
    run: bool,
    port: u16,
}

/// The measurements of one cluster.
#[derive(Default)]
struct Outcome {
    times: Vec<Duration>,
    /// Claims that were abandoned because another agent claimed the same epoch.
    contentions: usize,
    /// Claims that failed for another reason.
    failed_claims: usize,
    slow: Vec<String>,
}

/// Measures and prints.
pub(crate) fn run(arguments: &Arguments) -> ExitCode {
    let mut scenarios = Vec::new();
    let mut port = arguments.port;
    for &strike in &arguments.strikes {
        for &nodes in &arguments.nodes {
            for &run in &arguments.run {
                scenarios.push(Scenario { nodes, strike, run, port });
                port += PORTS * 2;
            }
        }
    }
    println!(
        "load average {} at the start; profile {}; {} clusters at once",
        load(),
        arguments.profile,
        scenarios.len()
    );
    println!("\nFrom the fault to the next leader's first run, seconds ({} rounds each)", arguments.rounds);
    println!("  fault      N   run   median      p99    worst   slow   claims abandoned, failed");
    let mut report = Report::default();
    std::thread::scope(|scope| {
        let running: Vec<_> = scenarios.iter().map(|scenario| scope.spawn(|| measure(scenario, arguments))).collect();
        for (scenario, running) in scenarios.iter().zip(running) {
            match running.join() {
                Ok(outcome) => print(scenario, &outcome, arguments, &mut report),
                Err(_) => {
                    println!("  {:<8} {:>3}: ended early, see above", scenario.strike.to_string(), scenario.nodes);
                }
            }
        }
    });
    report.print();
    ExitCode::SUCCESS
}

fn print(scenario: &Scenario, outcome: &Outcome, arguments: &Arguments, report: &mut Report) {
    let summary = Summary::of(&outcome.times);
    let Summary { median, p99, worst, .. } = summary;
    let Outcome { contentions, failed_claims, slow, .. } = outcome;
    let (strike, run) = (scenario.strike.to_string(), if scenario.run { "yes" } else { "no" });
    let (nodes, slow_count) = (scenario.nodes, slow.len());
    println!(
        "  {strike:<8} {nodes:>3} {run:>5} {median:>8.3} {p99:>8.3} {worst:>8.3} {slow_count:>6}   {contentions}, {failed_claims}"
    );
    for report in slow {
        println!("{report}");
    }
    let all: Vec<f64> = outcome.times.iter().map(|time| round(time.as_secs_f64())).collect();
    let line = json!({
        "strike": strike, "nodes": nodes, "run": scenario.run, "profile": arguments.profile, "slow": slow_count,
        "claims_given_up": contentions, "claims_failed": failed_claims, "all_s": all,
    });
    report.add("kills", &merge(line, &summary.json()));
}

fn measure(scenario: &Scenario, arguments: &Arguments) -> Outcome {
    let dir = tempfile::Builder::new().prefix("quorate-kills-").tempdir().expect("make a directory");
    let record = dir.path().join("marks");
    let mut agents = bootstrap(scenario, arguments, dir.path(), &record);
    let mut outcome = Outcome::default();
    for number in 0..arguments.rounds {
        let leader = wait_until_stable(&agents, &record);
        let spread = Duration::from_secs_f64((arguments.to - arguments.from).max(0.0));
        sleep(Duration::from_secs_f64(arguments.from) + random(spread));
        // Leadership may have returned to a lower ID in the meantime.
        let leader =
            if wait_until_stable(&agents, &record) == leader { leader } else { wait_until_stable(&agents, &record) };
        measure_round(scenario, number, leader, &mut agents, &record, &mut outcome);
    }
    outcome
}

fn bootstrap(scenario: &Scenario, arguments: &Arguments, dir: &Path, record: &Path) -> Vec<MeasuredAgent> {
    let address = |number: usize, offset: u16| {
        let port = scenario.port + offset + u16::try_from(number).expect("few agents");
        std::net::SocketAddr::from(([127, 0, 0, 1], port))
    };
    // This task never ends by itself.
    let hangs = "\ntask {\n  name    = \"hangs\"\n  command = [\"sleep\", \"100000\"]\n}\n";
    let more = if scenario.run { hangs.to_owned() } else { String::new() };
    let config = SiteConfig { more, ..SiteConfig::new("bench", scenario.nodes, &arguments.profile, "10s") };
    let join: Vec<String> = (0..scenario.nodes).map(|number| address(number, PORTS).to_string()).collect();
    let agent =
        |number| MeasuredAgent::new(&format!("a{}", number + 1), dir, address(number, PORTS), address(number, 0), None);
    let mut agents: Vec<MeasuredAgent> = (0..scenario.nodes).map(agent).collect();
    for agent in &mut agents {
        agent.configure(&config, &join, record);
        agent.start();
    }
    agents
}

/// Waits until all agents see each other as alive and follow one leader, which has run its task.
fn wait_until_stable(agents: &[MeasuredAgent], record: &Path) -> usize {
    let mut leader = None;
    until("all agents are alive and follow one leader", Duration::from_millis(100), || {
        let views: Option<Vec<_>> = agents.iter().map(MeasuredAgent::view).collect();
        let Some(views) = views else { return false };
        let Some(first) = views.first() else { return false };
        let agrees = |view: &test_support::bodies::Cluster| {
            view.leader.is_some()
                && view.leader == first.leader
                && view.epoch == first.epoch
                && view.members.iter().filter(|member| member.healthy).count() == agents.len()
        };
        leader = agents.iter().position(|agent| Some(&agent.id) == first.leader.as_ref());
        views.iter().all(agrees) && run_starts::read(record).iter().any(|mark| mark.epoch == first.epoch)
    });
    leader.expect("the wait has ended")
}

fn measure_round(
    scenario: &Scenario,
    number: usize,
    leader: usize,
    agents: &mut [MeasuredAgent],
    record: &Path,
    outcome: &mut Outcome,
) {
    let before = run_starts::read(record).iter().map(|mark| mark.epoch).max().unwrap_or_default();
    let logs: Vec<u64> = agents.iter().map(MeasuredAgent::log_length).collect();
    let id = agents[leader].id.clone();
    agents[leader].pids();
    let injected_at = now();
    match scenario.strike {
        Fault::Kill => agents[leader].signal_agent(Signal::KILL),
        Fault::Abort => agents[leader].signal_agent(Signal::ABORT),
        Fault::Guardian => agents[leader].signal_guardian(Signal::KILL),
        Fault::Host => agents[leader].kill_with_guardian(),
    }
    let mut next = None;
    until("the next leader runs its task", Duration::from_millis(2), || {
        next = run_starts::read(record).into_iter().find(|mark| mark.epoch > before && mark.agent != id);
        next.is_some()
    });
    let took = next.map_or(Duration::ZERO, |mark| mark.at.saturating_sub(injected_at));
    outcome.times.push(took);
    let mut report = String::new();
    for (agent, log) in agents.iter().zip(logs).filter(|(agent, _)| agent.id != id) {
        let new_log = agent.log_since(log);
        outcome.contentions += new_log.matches("claim abandoned").count();
        outcome.failed_claims += new_log.matches("claim failed").count();
        for line in new_log.lines() {
            writeln!(report, "      {}: {line}", agent.id).expect("text");
        }
    }
    let limit = if scenario.strike == Fault::Host { SLOW_HOST } else { SLOW };
    if took > limit {
        let seconds = took.as_secs_f64();
        outcome.slow.push(format!("    round {number}, {id} struck: {seconds:.3} s\n{report}"));
    }
    agents[leader].restart_after_exit();
}
