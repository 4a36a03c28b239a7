//! Gossip and lease timers: profile defaults, individual overrides, and the constraints between them.
//!
//! P is the probe period, rtt the probe round-trip time, S the suspicion timeout, D the grant duration, and R the
//! renewal interval. D and R are derived from P and S unless they are set. D grows, up to P + S, to fit the other
//! timers.

use std::time::Duration;

use quorate_cluster::settings::{GossipTiming, LeaseTiming, Profile, Timing};
use quorate_core::definition::duration::show;

use crate::diagnostic::{Diagnostic, Diagnostics};
use crate::raw::cluster::{RawGossip, RawTiming};
use crate::read::Spanned;
use crate::span::Span;

/// Minimum round trip. A shorter one cannot be distinguished from a pause of an ordinary operating system.
const RTT_MIN: Duration = Duration::from_millis(10);
/// The minimum number of transmissions per update. With fewer, packet loss makes members miss refutations.
const TRANSMISSIONS_MIN: u8 = 10;

/// Resolves the timers in `gossip`. All violated constraints are explained in a single error.
pub(super) fn timing(gossip: &RawGossip, profile: Profile, block_span: &Span, problems: &mut Diagnostics) -> Timing {
    let empty_block = RawTiming::default();
    let raw = gossip.timing.as_ref().map_or(&empty_block, |timing| &timing.value);
    let base = profile.timing();
    let value_or = |raw: &Option<Spanned<Duration>>, base: Duration| raw.as_ref().map_or(base, |raw| raw.value);
    let swim = GossipTiming {
        probe_period: value_or(&raw.probe_period, base.gossip.probe_period),
        probe_rtt: value_or(&raw.probe_rtt, base.gossip.probe_rtt),
        suspect_to_down: value_or(&raw.suspect_to_down, base.gossip.suspect_to_down),
        transmissions: raw.transmissions.as_ref().map_or(base.gossip.transmissions, |raw| raw.value),
        gossip_period: value_or(&raw.gossip_period, base.gossip.gossip_period),
        buddy_period: value_or(&raw.buddy_period, base.gossip.buddy_period),
        reseed_period: value_or(&raw.reseed_period, base.gossip.reseed_period),
    };
    let detection = |swim: &GossipTiming| swim.probe_period.saturating_add(swim.suspect_to_down);
    let matches_profile = detection(&swim) == detection(&base.gossip);
    // Keep the profile's ratio of lease duration to failure detection time.
    let lease_ratio = base.lease.grant.div_duration_f64(detection(&base.gossip));
    let millis =
        |millis: f64| Duration::try_from_secs_f64((millis * 1_000.0).round() / 1_000.0).unwrap_or(Duration::MAX);
    let derived_grant =
        if matches_profile { base.lease.grant } else { millis(detection(&swim).as_secs_f64() * lease_ratio) };
    let (retry, start_margin) =
        (value_or(&raw.retry, base.lease.retry), value_or(&raw.start_margin, base.lease.start_margin));
    let min_grant =
        value_or(&raw.renew, Duration::ZERO).max(retry).saturating_mul(4).max(start_margin.saturating_mul(3));
    let grant = value_or(&raw.grant, derived_grant.max(min_grant.min(detection(&swim))));
    let lease = LeaseTiming {
        grant,
        renew: value_or(&raw.renew, grant / 4),
        retry,
        start_margin,
        settle: value_or(&gossip.settle, base.lease.settle),
    };
    let timing = Timing { gossip: swim, lease };
    let violated = violations(&timing, &base);
    if !violated.is_empty() {
        let messages: Vec<&str> = violated.iter().map(|violation| violation.text.as_str()).collect();
        let mut diagnostic = Diagnostic::error("the timers are inconsistent");
        let mut has_label = false;
        for (name, span) in explicit_timers(raw, gossip) {
            if violated.iter().any(|violation| violation.names.contains(&name)) {
                diagnostic = diagnostic.at(span, name);
                has_label = true;
            }
        }
        if !has_label {
            diagnostic = diagnostic.at(block_span, format!("profile {profile}"));
        }
        let list = messages.iter().map(|message| format!("- {message}")).collect::<Vec<_>>().join("\n");
        problems.add(
            diagnostic
                .help(format!("violated constraints:\n{list}\ntimers that are not set come from profile {profile}")),
        );
    }
    timing
}

/// Returns the name and span of each explicitly set timer.
fn explicit_timers<'a>(raw: &'a RawTiming, gossip: &'a RawGossip) -> Vec<(&'static str, &'a Span)> {
    let durations = [
        ("probe_period", &raw.probe_period),
        ("probe_rtt", &raw.probe_rtt),
        ("suspect_to_down", &raw.suspect_to_down),
        ("gossip_period", &raw.gossip_period),
        ("buddy_period", &raw.buddy_period),
        ("reseed_period", &raw.reseed_period),
        ("grant", &raw.grant),
        ("renew", &raw.renew),
        ("retry", &raw.retry),
        ("start_margin", &raw.start_margin),
        ("settle", &gossip.settle),
    ];
    let mut timers: Vec<_> =
        durations.into_iter().filter_map(|(name, raw)| raw.as_ref().map(|raw| (name, &raw.span))).collect();
    timers.extend(raw.transmissions.as_ref().map(|raw| ("transmissions", &raw.span)));
    timers
}

/// A violated constraint: the timers involved, and an explanation.
struct Violation {
    names: Vec<&'static str>,
    text: String,
}

fn violations(timing: &Timing, base: &Timing) -> Vec<Violation> {
    let mut collected = Violations(Vec::new());
    check_gossip(&timing.gossip, &mut collected);
    check_lease(timing, base, &mut collected);
    collected.0
}

/// Collects violated constraints.
struct Violations(Vec<Violation>);

impl Violations {
    fn require(&mut self, is_satisfied: bool, names: &[&'static str], text: String) {
        if !is_satisfied {
            self.0.push(Violation { names: names.to_vec(), text });
        }
    }
}

fn check_gossip(swim: &GossipTiming, violations: &mut Violations) {
    let (probe_period, rtt, suspicion_timeout) = (swim.probe_period, swim.probe_rtt, swim.suspect_to_down);
    violations.require(
        rtt >= RTT_MIN,
        &["probe_rtt"],
        format!(
            "probe_rtt ({}) must be at least {}: a shorter one would mistake a pause of the machine for a failure",
            show(rtt),
            show(RTT_MIN)
        ),
    );
    violations.require(
        probe_period >= rtt.saturating_mul(3),
        &["probe_period", "probe_rtt"],
        format!(
            "probe_period ({}) must be at least 3 x probe_rtt ({}): there must be time for an indirect probe",
            show(probe_period),
            show(rtt)
        ),
    );
    violations.require(
        suspicion_timeout >= probe_period.saturating_mul(2),
        &["suspect_to_down", "probe_period"],
        format!(
            "suspect_to_down ({}) must be at least 2 x probe_period ({}): a suspected member needs time to refute",
            show(suspicion_timeout),
            show(probe_period)
        ),
    );
    violations.require(
        swim.transmissions >= TRANSMISSIONS_MIN,
        &["transmissions"],
        format!(
            "transmissions ({}) must be at least {TRANSMISSIONS_MIN}: with fewer, refutations get lost",
            swim.transmissions
        ),
    );
    for (name, value) in [
        ("gossip_period", swim.gossip_period),
        ("buddy_period", swim.buddy_period),
        ("reseed_period", swim.reseed_period),
    ] {
        violations.require(!value.is_zero(), &[name], zero_period_message(name));
    }
}

fn zero_period_message(name: &str) -> String {
    format!("{name} must be more than zero: it is the period of a timer")
}

fn check_lease(timing: &Timing, base: &Timing, violations: &mut Violations) {
    let (swim, lease) = (&timing.gossip, &timing.lease);
    let grant = lease.grant;
    let detection = swim.probe_period.saturating_add(swim.suspect_to_down);
    for (name, value) in [("renew", lease.renew), ("retry", lease.retry)] {
        violations.require(!value.is_zero(), &[name], zero_period_message(name));
    }
    violations.require(
        grant >= lease.retry.saturating_mul(4),
        &["grant", "retry"],
        format!(
            "grant ({}) must be at least 4 x retry ({}): a lost message must not cost the lease",
            show(grant),
            show(lease.retry)
        ),
    );
    violations.require(
        grant <= detection,
        &["grant", "probe_period", "suspect_to_down"],
        format!(
            "grant ({}) must be at most probe_period + suspect_to_down ({}): a failover must never wait for the lease",
            show(grant),
            show(detection)
        ),
    );
    violations.require(
        lease.renew <= grant / 4,
        &["renew", "grant"],
        format!(
            "renew ({}) must be at most a quarter of grant ({}): the lease must survive two lost rounds in a row",
            show(lease.renew),
            show(grant)
        ),
    );
    violations.require(
        lease.start_margin <= grant / 3,
        &["start_margin", "grant"],
        format!(
            "start_margin ({}) must be at most a third of grant ({}): otherwise a healthy leader could not start a run",
            show(lease.start_margin),
            show(grant)
        ),
    );
    // With the timers of a profile, the profile's own settle time is always accepted.
    let matches_profile = base.gossip == timing.gossip && base.lease.grant == grant;
    let min_settle = detection.saturating_mul(3).max(grant.saturating_mul(2));
    let min_settle = if matches_profile { min_settle.min(base.lease.settle) } else { min_settle };
    violations.require(
        lease.settle >= min_settle,
        &["settle", "probe_period", "suspect_to_down", "grant"],
        format!(
            "settle ({}) must be at least {}, the greater of 3 failure detection periods and 2 leases: otherwise \
             leadership would flap",
            show(lease.settle),
            show(min_settle)
        ),
    );
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{bad, good};

    #[test]
    fn the_default_lease_duration_adapts_to_the_configured_timers() {
        let text = |timers: &str| format!("high_availability {{ cluster {{ gossip {{ timing {{ {timers} }} }} }} }}");
        for (timers, grant_ms) in [
            ("", 840),
            (r#"renew = "100ms""#, 840),
            (r#"renew = "250ms""#, 1_000),
            (r#"retry = "250ms""#, 1_000),
            (r#"start_margin = "300ms""#, 900),
            (r#"start_margin = "350ms" renew = "250ms""#, 1_050),
            (r#"probe_rtt = "30ms" probe_period = "100ms" suspect_to_down = "200ms""#, 300),
        ] {
            let grant = good(&text(timers)).cluster.unwrap().cluster.timing.lease.grant;
            assert_eq!(grant, Duration::from_millis(grant_ms), "{timers}");
        }
        for timers in [r#"renew = "263ms""#, r#"start_margin = "351ms""#, r#"grant = "840ms" retry = "250ms""#] {
            assert!(bad(&text(timers))[0].contains("the timers are inconsistent"), "{timers}");
        }
    }

    #[test]
    fn every_profile_satisfies_its_own_relations() {
        for profile in [Profile::Local, Profile::Lan, Profile::Calm, Profile::Wan] {
            let timing = profile.timing();
            let broken: Vec<_> = violations(&timing, &timing).into_iter().map(|violation| violation.text).collect();
            assert_eq!(broken, Vec::<String>::new(), "{profile}");
        }
    }

    #[test]
    fn each_relation_is_enforced() {
        let base = Profile::Lan.timing();
        let ms = Duration::from_millis;
        let check = |change: &dyn Fn(&mut Timing), name: &str| {
            let mut timing = base.clone();
            change(&mut timing);
            let found: Vec<_> =
                violations(&timing, &base).iter().flat_map(|violation| violation.names.clone()).collect();
            assert!(found.contains(&name), "{name}: {found:?}");
        };
        check(&|t| t.gossip.probe_rtt = ms(9), "probe_rtt");
        check(&|t| t.gossip.probe_rtt = ms(84), "probe_period");
        check(&|t| t.gossip.suspect_to_down = ms(499), "suspect_to_down");
        check(&|t| t.gossip.transmissions = 9, "transmissions");
        check(&|t| t.gossip.buddy_period = Duration::ZERO, "buddy_period");
        check(&|t| t.lease.retry = ms(263), "retry");
        check(&|t| t.lease.grant = ms(1_051), "grant");
        check(&|t| t.lease.renew = ms(263), "renew");
        check(&|t| t.lease.start_margin = ms(351), "start_margin");
        check(&|t| t.lease.settle = ms(3_149), "settle");
        check(&|t| t.gossip.suspect_to_down = Duration::MAX, "settle");
    }
}
