//! How long there is no leader after a crash, a crash with a guardian's release, and a leadership transfer.
//!
//! Measured on a quiet network, from the event to the moment the next leader is active.

use quorate_core::cluster::leadership::Rules;

use super::clock::SimTime;
use super::network::LinkQuality;
use super::scenario::{MS, SECOND, Scenario};
use super::world::World;

/// How leadership ends.
#[derive(Debug, Clone, Copy)]
enum TermEnd {
    Crash,
    CrashWithRelease,
    Transfer,
}

/// Returns the sorted leaderless durations, in microseconds.
fn leaderless(end: TermEnd, seeds: u64) -> Vec<SimTime> {
    let mut times: Vec<SimTime> = (1..=seeds).map(|seed| measure_failover(end, seed)).collect();
    times.sort_unstable();
    times
}

fn measure_failover(end: TermEnd, seed: u64) -> SimTime {
    let quiet = Scenario { faults: &[], ..Scenario::three() };
    let mut world = World::new(quiet, Rules::default(), seed, false);
    world.network.link_quality = LinkQuality::FINE;
    // The moment within the renewal interval is random.
    let failed_at = 9 * SECOND + world.rng.range(0, SECOND);
    world.run_until(failed_at).unwrap();
    let leader = world.leading_host().unwrap();
    let notification = world.hosts[leader].running.as_ref().and_then(|r| r.machine.death_notification());
    match end {
        TermEnd::Crash => assert!(world.crash(leader)),
        TermEnd::CrashWithRelease => {
            assert!(world.crash(leader));
            let notification = notification.unwrap();
            for to in notification.recipients {
                world.post(leader, to, notification.release.clone());
            }
        }
        TermEnd::Transfer => world.with_machine(leader, |machine, now| {
            machine.step_down("asked", false, now);
            machine.runs_stopped(now);
        }),
    }
    world.run_until(failed_at + 10 * SECOND).unwrap();
    let (at, _, _) = world.led.iter().find(|(at, _, _)| *at >= failed_at).unwrap();
    at - failed_at
}

fn check(end: TermEnd, median: SimTime, worst: SimTime) {
    let times = leaderless(end, 200);
    let at = |percent: usize| times[(times.len() - 1) * percent / 100];
    let ms = |micros: SimTime| SimTime::to_string(&(micros / MS));
    println!("{end:?}: leaderless for {} ms (median), {} ms (p95), {} ms (worst)", ms(at(50)), ms(at(95)), ms(at(100)));
    assert!(at(50) <= median && at(100) <= worst, "{end:?}: too long without a leader");
}

#[test]
fn failover_after_a_crash_takes_about_one_lease_duration() {
    // The lease lasts 1,050 ms.
    check(TermEnd::Crash, 1_000 * MS, 1_150 * MS);
}

#[test]
fn failover_after_a_lease_release_takes_a_few_round_trips() {
    check(TermEnd::CrashWithRelease, 40 * MS, 250 * MS);
}

#[test]
fn a_leadership_transfer_takes_a_few_round_trips() {
    check(TermEnd::Transfer, 40 * MS, 250 * MS);
}
