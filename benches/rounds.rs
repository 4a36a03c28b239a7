//! Measures the time from a failure to the next leader's first run, by failure type and cluster size.
//!
//! Leadership does not return to lower IDs during a measurement, because `settle` is long. A failed agent rejoins as a
//! follower and can become the leader again later.

use std::time::Duration;

use rustix::process::Signal;
use serde_json::json;

use crate::failover_arguments::Arguments;
use crate::support::report::{Report, Summary, merge, round};
use crate::support::site::BenchCluster;

/// The fault to inject on the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    /// SIGKILL of the agent. Its guardian survives and reports that no run is left.
    Kill,
    /// SIGKILL of both, as when a host dies. The other agents get no message.
    Host,
    /// SIGTERM.
    Term,
    /// The network of the host is cut.
    Cut,
}

impl Fault {
    const ALL: [Self; 4] = [Self::Kill, Self::Host, Self::Cut, Self::Term];

    fn name(self) -> &'static str {
        match self {
            Self::Kill => "SIGKILL of the agent",
            Self::Host => "SIGKILL of agent and guardian",
            Self::Term => "SIGTERM",
            Self::Cut => "network cut",
        }
    }

    fn word(self) -> &'static str {
        match self {
            Self::Kill => "sigkill",
            Self::Host => "host-death",
            Self::Term => "sigterm",
            Self::Cut => "network-cut",
        }
    }

    /// Returns the target median and 99th percentile, in seconds.
    fn target(self) -> (f64, f64) {
        if self == Self::Term { (0.1, 0.1) } else { (1.5, 2.5) }
    }
}

/// Values of other programs for comparison, in seconds, measured on a similar machine.
const BASELINES: [(&str, &str); 4] = [
    ("Serf, detection alone", "5.3"),
    ("Consul session lock, as CTS Enterprise uses it", "25 to 42"),
    ("etcd lease of 2 s", "1.9"),
    ("etcd raft leader", "1.5"),
];

/// Prints the table of all kinds and sizes.
pub(crate) fn run(arguments: &Arguments, report: &mut Report) {
    println!("\nFrom the fault to the next leader's first run, seconds ({} rounds each)", arguments.rounds);
    println!("  {:<30} {:>3} {:>8} {:>8} {:>8}   target: median, p99", "fault", "N", "median", "p99", "worst");
    for &nodes in &arguments.nodes {
        let mut site = BenchCluster::bootstrap(nodes, &arguments.profile);
        for strike in Fault::ALL {
            let times: Vec<Duration> = (0..arguments.rounds).map(|_| measure_round(&mut site, strike)).collect();
            let summary = Summary::of(&times);
            let Summary { median, p99, worst, .. } = summary;
            let target = strike.target();
            println!(
                "  {:<30} {nodes:>3} {median:>8.3} {p99:>8.3} {worst:>8.3}   {}, {}{}",
                strike.name(),
                target.0,
                target.1,
                if median < target.0 && p99 < target.1 { "" } else { "  missed" }
            );
            let all: Vec<f64> = times.iter().map(|time| round(time.as_secs_f64())).collect();
            let line = json!({ "strike": strike.word(), "nodes": nodes, "profile": arguments.profile, "all_s": all });
            report.add("failover", &merge(line, &summary.json()));
        }
    }
    println!("  For comparison:");
    for (name, seconds) in BASELINES {
        println!("    {name:<50} {seconds}");
    }
}

/// Injects one fault, measures the failover, and restores the failed agent.
pub(crate) fn measure_round(site: &mut BenchCluster, strike: Fault) -> Duration {
    let mut victim = 0;
    let took = site.measure_failover(|site, leader| {
        victim = leader;
        match strike {
            Fault::Kill => site[leader].signal_agent(Signal::KILL),
            Fault::Host => site[leader].kill_with_guardian(),
            Fault::Term => site[leader].signal_agent(Signal::TERM),
            Fault::Cut => site.net.cut(leader),
        }
    });
    if strike == Fault::Cut {
        site.net.heal(victim);
    } else {
        site[victim].restart_after_exit();
    }
    took
}
