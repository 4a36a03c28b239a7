//! Periodically resolves the configured seeds and looks up the routes to them, because both can change. This runs
//! outside the gossip thread, because the resolver blocks.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quorate_base::clock;
use quorate_cluster::View;
use quorate_cluster::collections::Sort as _;
use quorate_cluster::member::MemberState;
use quorate_cluster::membership::supports_family;
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};
use tracing::{debug, info};

use super::address::Listener;
use super::gossip::command::Command;

/// Timeout per DNS lookup at startup.
const START_TIMEOUT: Duration = Duration::from_secs(2);
/// The minimum lookup interval. Doubles up to [`REFRESH_INTERVAL`] while a name does not resolve.
const INTERVAL_MIN: Duration = Duration::from_millis(500);
/// The lookup interval without a leader, when all agents may have new addresses.
const LEADERLESS_INTERVAL: Duration = Duration::from_secs(1);
/// The lookup interval while a member is down.
const DEGRADED_INTERVAL: Duration = Duration::from_secs(5);
/// The lookup interval in a healthy cluster.
const REFRESH_INTERVAL: Duration = Duration::from_secs(30);

/// Returns the addresses of the seeds that resolve within the startup timeout.
pub async fn resolve_at_startup(seeds: &[String]) -> Vec<SocketAddr> {
    let mut addrs = Vec::new();
    for seed in seeds {
        addrs.extend(timeout(START_TIMEOUT, look_up(seed)).await.unwrap_or_default());
    }
    addrs
}

/// Resolves the seeds periodically, and sends the results to the gossip thread.
pub async fn run(
    seeds: Vec<String>,
    listener: Listener,
    mut views: watch::Receiver<Arc<View>>,
    commands: mpsc::Sender<Command>,
) {
    // In resolver order, which starts with this machine's preferred address family.
    let mut addrs_by_seed: BTreeMap<String, Vec<SocketAddr>> = BTreeMap::new();
    let mut last_reported = BTreeMap::new();
    let mut backoff = INTERVAL_MIN;
    loop {
        let mut all_resolved = true;
        for seed in &seeds {
            let addrs = filter_by_family(look_up(seed).await, listener.bind_addr);
            let cached_addrs = addrs_by_seed.entry(seed.clone()).or_default();
            if addrs.is_empty() {
                // If the name server fails, the last known addresses stay valid.
                debug!(seed, "failed to resolve seed");
                all_resolved = false;
            } else {
                *cached_addrs = addrs;
            }
        }
        let members = peer_addresses(&views.borrow_and_update());
        let seed_addrs: Vec<SocketAddr> = addrs_by_seed.values().flatten().copied().collect();
        if commands.send(Command::Routes(listener.routes(&seed_addrs, &members))).await.is_err() {
            return;
        }
        let mut sorted = addrs_by_seed.clone();
        for addrs in sorted.values_mut() {
            addrs.stable_sort();
            addrs.dedup();
        }
        if sorted != last_reported {
            let resolved_count = sorted.values().filter(|addrs| !addrs.is_empty()).count();
            info!(known = resolved_count, seeds = seeds.len(), "resolved seeds");
            if commands.send(Command::Seeds(sorted.clone())).await.is_err() {
                return;
            }
            last_reported = sorted;
            backoff = INTERVAL_MIN;
        }
        backoff = if all_resolved { REFRESH_INTERVAL } else { (backoff * 2).min(REFRESH_INTERVAL) };
        wait_for_refresh(&mut views, &members, backoff).await;
    }
}

/// Waits for the lookup interval that suits the cluster's state, or until member addresses change.
async fn wait_for_refresh(views: &mut watch::Receiver<Arc<View>>, members: &[SocketAddr], max_interval: Duration) {
    let started_at = clock::now().mono;
    sleep(INTERVAL_MIN).await;
    loop {
        let view = views.borrow_and_update().clone();
        let remaining = (started_at + interval(&view).min(max_interval)).saturating_sub(clock::now().mono);
        if remaining.is_zero()
            || peer_addresses(&view) != members
            || !matches!(timeout(remaining, views.changed()).await, Ok(Ok(())))
        {
            return;
        }
    }
}

fn interval(view: &View) -> Duration {
    if view.leader.is_none() {
        LEADERLESS_INTERVAL
    } else if view.members.iter().any(|member| member.state == MemberState::Down) {
        DEGRADED_INTERVAL
    } else {
        REFRESH_INTERVAL
    }
}

/// The addresses of the other members.
fn peer_addresses(view: &View) -> Vec<SocketAddr> {
    let peers = view.members.iter().filter(|member| member.id != view.observer && member.state != MemberState::Left);
    peers.map(|member| member.gossip_addr).filter(|addr| addr.port() != 0).collect()
}

/// Retains the addresses that this agent can send to. If there are none, retains all, so that `status` can explain the
/// problem.
fn filter_by_family(mut addrs: Vec<SocketAddr>, bind_addr: SocketAddr) -> Vec<SocketAddr> {
    if addrs.iter().any(|addr| supports_family(bind_addr, *addr)) {
        addrs.retain(|addr| supports_family(bind_addr, *addr));
    }
    addrs
}

async fn look_up(seed: &str) -> Vec<SocketAddr> {
    let mut addrs: Vec<SocketAddr> = tokio::net::lookup_host(seed).await.map_or(Vec::new(), Iterator::collect);
    for addr in &mut addrs {
        addr.set_ip(addr.ip().to_canonical());
    }
    addrs
}

#[cfg(test)]
mod tests {
    use quorate_cluster::samples::view;

    use super::*;

    #[test]
    fn seeds_are_resolved_more_often_with_a_down_member_or_no_leader() {
        let led = |state| {
            let view = view(1, &[("a", MemberState::Alive), ("b", state)]);
            View { leader: Some(view.observer.clone()), ..view }
        };
        assert_eq!(interval(&led(MemberState::Alive)), REFRESH_INTERVAL);
        assert_eq!(interval(&led(MemberState::Down)), DEGRADED_INTERVAL);
        assert_eq!(interval(&View { leader: None, ..led(MemberState::Alive) }), LEADERLESS_INTERVAL);
    }

    #[test]
    fn dual_stack_seeds_are_filtered_by_the_local_address_family() {
        let [v4, v6, any_v4, any_v6] =
            ["10.0.0.1:1", "[fd00::1]:1", "0.0.0.0:1", "[::]:1"].map(|text| text.parse::<SocketAddr>().unwrap());
        assert_eq!(filter_by_family(vec![v6, v4], any_v4), [v4]);
        assert_eq!(filter_by_family(vec![v6, v4], any_v6), [v6, v4]);
        assert_eq!(filter_by_family(vec![v6], any_v4), [v6]);
    }
}
