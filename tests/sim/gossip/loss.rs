//! Checks that packet loss does not get a member declared down (G6, G10, G11), and that a dead member is detected in
//! time.

use quorate_core::cluster::member::MemberState;
use quorate_core::cluster::membership::Event;
use quorate_core::cluster::settings::Profile;

use super::world::{World, id, ms, secs};
use crate::net::Link;

#[test]
fn no_member_is_declared_down_in_half_an_hour_of_20_percent_loss() {
    for (count, seed) in [(3, 1), (5, 2)] {
        let mut world = World::formed(seed, count, Link::LAN.with_loss(0.2));
        world.run_for(secs(30 * 60));
        assert_eq!(world.false_downs, [], "{count} agents");
        assert_eq!(world.total(|stats| stats.renewals), 0, "{count} agents");
        assert!(world.total(|stats| stats.suspicions) > 1_000, "the loss must have caused suspicions");
        assert!(world.total(|stats| stats.refutations) > 500, "and refutations");
        assert!(world.total(|stats| stats.stale_timers) > 500, "and dropped timers (G6)");
    }
}

#[test]
fn a_two_agent_cluster_tolerates_packet_loss() {
    let mut world = World::formed(3, 2, Link::LAN.with_loss(0.2));
    world.run_for(secs(10 * 60));
    assert_eq!(world.false_downs, []);
}

#[test]
fn repeated_and_reordered_packets_change_nothing() {
    let link = Link { duplicate: 0.3, jitter: ms(30), ..Link::LAN.with_loss(0.05) };
    let mut world = World::formed(4, 5, link);
    world.run_for(secs(5 * 60));
    assert!(world.net.counts.duplicated > 1_000);
    assert_eq!(world.false_downs, []);
    for agent in world.agents.values() {
        assert!(agent.membership.stats().errors.is_empty(), "{:?}", agent.membership.stats().errors);
    }
}

#[test]
fn all_members_detect_a_failure_within_five_probe_periods_plus_suspicion_timeout() {
    for (count, loss) in [(3, 0.0), (5, 0.0), (3, 0.1), (5, 0.1)] {
        for seed in 0..15 {
            let mut world = World::formed(seed, count, Link::LAN.with_loss(loss));
            let timing = Profile::Lan.timing().gossip;
            world.run_for(ms(1_000 + 37 * seed));
            world.kill(count - 1);
            let limit = timing.probe_period + timing.suspect_to_down + timing.probe_period * 4;
            world.run_until("all say down", limit, |world| world.all_see(count - 1, MemberState::Down));
            assert_eq!(world.count(|event| *event == Event::Down { id: id(count - 1) }), count - 1);
            assert_eq!(world.false_downs, []);
        }
    }
}

#[test]
fn every_timing_profile_detects_failures_in_time_without_false_positives() {
    let far = Link { delay: ms(40), jitter: ms(30), ..Link::LAN };
    for (profile, link) in [(Profile::Local, Link::LAN), (Profile::Calm, Link::LAN), (Profile::Wan, far)] {
        let timing = profile.timing().gossip;
        for seed in 0..5 {
            let mut world = World::new(seed, link).profile(profile);
            world.start_all(3);
            world.run_until("all see all", secs(3), World::all_see_all);
            world.net.set_link(link.with_loss(0.2));
            world.run_for(secs(180));
            assert_eq!(world.false_downs, [], "{profile}");
            world.net.set_link(link);
            world.run_for(secs(10));
            world.kill(2);
            let limit = timing.probe_period * 5 + timing.suspect_to_down;
            world.run_until(&format!("{profile}: all say down"), limit, |world| world.all_see(2, MemberState::Down));
        }
    }
}

#[test]
fn a_reported_process_exit_marks_the_member_down_everywhere_without_suspicion() {
    let mut world = World::formed(1, 5, Link::LAN.with_loss(0.1));
    world.kill(4);
    world.act(super::world::addr(0), |membership, now| {
        membership.handle_process_exit(&id(4), quorate_proto::Generation(1_000), now);
    });
    world.run_until("all say down", ms(600), |world| world.all_see(4, MemberState::Down));
    assert_eq!(world.count(|event| matches!(event, Event::Suspect { .. })), 0);
}

#[test]
fn an_exit_report_for_an_earlier_generation_is_ignored() {
    let mut world = World::formed(1, 3, Link::LAN);
    world.act(super::world::addr(0), |membership, now| {
        membership.handle_process_exit(&id(2), quorate_proto::Generation(999), now);
    });
    world.run_for(secs(2));
    assert_eq!(world.false_downs, []);
}
