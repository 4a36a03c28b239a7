//! Measures the trade-off between profiles: slower failure detection tolerates longer pauses.
//!
//! The leader is paused (SIGSTOP) and resumed (SIGCONT). A pause has two possible effects: the lease expires and the
//! leader is re-elected in a new epoch (its tasks run again), or another agent becomes the leader.

use std::time::Duration;

use rustix::process::Signal;
use serde_json::json;

use crate::failover_arguments::Arguments;
use crate::support::report::{Report, Summary, round};
use crate::support::site::BenchCluster;
use crate::support::wait::sleep;

const NODES: usize = 3;
/// Number of pauses of each length.
const TRIALS: usize = 4;
const STEP: Duration = Duration::from_millis(100);

/// The profiles, and how soon each can declare an unresponsive member down: a probe interval plus the suspicion
/// timeout.
const PROFILES: [(&str, Duration); 3] = [
    ("local", Duration::from_millis(700)),
    ("lan", Duration::from_millis(1_050)),
    ("calm", Duration::from_millis(1_800)),
];

/// The outcomes of pauses of one length.
#[derive(Debug, Clone, Copy, Default)]
struct Outcomes {
    undisturbed: usize,
    same_leader: usize,
}

/// Prints the table of the profiles.
pub(crate) fn run(arguments: &Arguments, report: &mut Report) {
    let rounds = arguments.rounds;
    println!("\nProfile trade-offs, N = {NODES}: seconds ({rounds} host failures, {TRIALS} pauses of each length)");
    println!("  {:<8} {:>8} {:>8}   longest pause in steps of {STEP:?} with:", "profile", "median", "worst");
    println!("  {:<8} {:>8} {:>8}   {:>16} {:>20}", "", "", "", "no effect", "no failover");
    for (profile, floor) in PROFILES {
        let mut site = BenchCluster::bootstrap(NODES, profile);
        let times: Vec<Duration> = (0..rounds).map(|_| site.measure_failover()).collect();
        let Summary { median, worst, .. } = Summary::of(&times);
        let mut tried = Vec::new();
        let (mut unnoticed, mut tolerated) = (Duration::ZERO, Duration::ZERO);
        let (mut all_unnoticed, mut all_tolerated) = (true, true);
        let mut pause = (floor / 2).max(STEP);
        let mut failed_lengths = 0;
        // Stop after two lengths in a row that no leader survived, because none would survive longer ones.
        while failed_lengths < 2 {
            let Outcomes { undisturbed, same_leader } = measure_pauses(&mut site, pause);
            tried.push(json!([round(pause.as_secs_f64()), undisturbed, same_leader]));
            all_unnoticed &= undisturbed == TRIALS;
            all_tolerated &= undisturbed + same_leader == TRIALS;
            unnoticed = if all_unnoticed { pause } else { unnoticed };
            tolerated = if all_tolerated { pause } else { tolerated };
            failed_lengths = if undisturbed + same_leader == 0 { failed_lengths + 1 } else { 0 };
            pause += STEP;
        }
        let (unnoticed, tolerated) = (round(unnoticed.as_secs_f64()), round(tolerated.as_secs_f64()));
        println!("  {profile:<8} {median:>8.3} {worst:>8.3}   {unnoticed:>16.2} {tolerated:>20.2}");
        report.add(
            "trade-off",
            &json!({
                "profile": profile, "nodes": NODES, "rounds": rounds, "median_s": round(median), "worst_s": round(worst),
                "unnoticed_pause_s": unnoticed, "tolerated_pause_s": tolerated,
                "trials": TRIALS, "pause_undisturbed_sameleader": tried,
            }),
        );
    }
}

/// Stops the leader for this long, several times.
fn measure_pauses(site: &mut BenchCluster, pause: Duration) -> Outcomes {
    let mut outcomes = Outcomes::default();
    for _ in 0..TRIALS {
        let before = site.wait_until_stable();
        sleep(crate::support::wait::random(Duration::from_millis(500)));
        site[before.leader].signal_agent(Signal::STOP);
        sleep(pause);
        site[before.leader].signal_agent(Signal::CONT);
        // The effects are visible after this time.
        sleep(Duration::from_millis(1_500));
        let after = site.wait_until_stable();
        outcomes.undisturbed += usize::from(after == before);
        outcomes.same_leader += usize::from(after.leader == before.leader && after.epoch != before.epoch);
    }
    outcomes
}
