//! Polls for the leader, and measures how long there was none while a majority was connected.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use test_support::ApiClient;

use crate::faults::Fault;

/// Pause between two polls of all agents.
const POLL: Duration = Duration::from_millis(40);
/// A longer time without a leader is printed with the time of day, so that it can be found in the logs.
const LOG_THRESHOLD: Duration = Duration::from_secs(3);

#[derive(Debug)]
pub(crate) struct LeaderMonitor {
    gaps: Arc<Mutex<Gaps>>,
    stop: Arc<AtomicBool>,
    thread: JoinHandle<()>,
}

/// The time without a leader while a majority was connected.
#[derive(Debug, Default)]
pub(crate) struct Gaps {
    /// Since when a majority has been connected without interruption.
    majority_since: Option<Instant>,
    leader_seen_at: Option<Instant>,
    pub(crate) longest: Duration,
    pub(crate) changes: u64,
    leader: Option<usize>,
}

impl Gaps {
    /// Notes whether a majority is connected from now on.
    fn set_majority(&mut self, connected: bool, now: Instant) {
        if connected && self.majority_since.is_none() {
            self.majority_since = Some(now);
        }
        if !connected {
            self.majority_since = None;
        }
    }

    /// Records the current leader, if any.
    fn observe_leader(&mut self, leader: Option<usize>, now: Instant) {
        if let Some(since) = self.majority_since {
            let from = self.leader_seen_at.map_or(since, |led| led.max(since));
            let gap = now.saturating_duration_since(from);
            self.longest = self.longest.max(gap);
            if leader.is_some() && gap > LOG_THRESHOLD {
                println!("chaos: no leader for {gap:.1?}, until {}", jiff::Timestamp::now().strftime("%T%.3fZ"));
            }
        }
        if let Some(leader) = leader {
            self.leader_seen_at = Some(now);
            self.changes += u64::from(self.leader.replace(leader) != Some(leader));
        }
    }
}

impl LeaderMonitor {
    pub(crate) fn start(api_clients: Vec<ApiClient>) -> Self {
        let (gaps, stop) = (Arc::new(Mutex::new(Gaps::default())), Arc::new(AtomicBool::new(false)));
        let (shared, stopped) = (gaps.clone(), stop.clone());
        let thread = std::thread::spawn(move || {
            while !stopped.load(Ordering::Relaxed) {
                let leader = api_clients.iter().position(|api_client| {
                    let response = api_client.ask("GET", "/leader", Duration::from_millis(300));
                    response.is_some_and(|response| response.status == 200)
                });
                shared.lock().expect("the watch").observe_leader(leader, Instant::now());
                std::thread::sleep(POLL);
            }
        });
        Self { gaps, stop, thread }
    }

    /// Records whether a majority is connected under the current faults.
    pub(crate) fn set_faults(&self, faults: &[Fault], hosts: usize) {
        self.gaps.lock().expect("the watch").set_majority(majority_is_connected(faults, hosts), Instant::now());
    }

    pub(crate) fn finish(self) -> Gaps {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.join().expect("the watching thread");
        std::mem::take(&mut self.gaps.lock().expect("the watch"))
    }
}

fn hears(faults: &[Fault], a: usize, b: usize) -> bool {
    !faults.iter().any(|fault| match fault {
        Fault::Split(group) => group.contains(&a) != group.contains(&b),
        Fault::Mute(group) => group.contains(&b) && !group.contains(&a),
        Fault::OneWay { deaf, to } => a == *deaf && b == *to,
        _ => false,
    })
}

/// Returns the hosts that are cut off from every possible leader. A leader needs quorum and two-way connectivity with
/// the agent.
pub(crate) fn cut_off(faults: &[Fault], hosts: usize) -> Vec<usize> {
    let is_up = |host: usize| {
        // An agent with a full disk cannot be the leader, but still executes runs.
        let ended = |fault: &Fault| fault.unavailable_host() == Some(host) && !matches!(fault, Fault::FullDisk(_));
        !faults.iter().any(ended)
    };
    let connected = |a: usize, b: usize| is_up(a) && is_up(b) && (a == b || hears(faults, a, b) && hears(faults, b, a));
    let may_lead = |host: usize| (0..hosts).filter(|other| connected(host, *other)).count() > hosts / 2;
    (0..hosts).filter(|host| !(0..hosts).any(|leader| connected(*host, leader) && may_lead(leader))).collect()
}

/// Whether a majority of the hosts is running and fully connected, without network disturbances.
pub(crate) fn majority_is_connected(faults: &[Fault], hosts: usize) -> bool {
    if faults.iter().any(Fault::degrades_network) {
        return false;
    }
    let down = |host: usize| faults.iter().any(|fault| fault.unavailable_host() == Some(host));
    let hears = |a: usize, b: usize| hears(faults, a, b);
    (0_u32..1 << hosts).any(|mask| {
        let members: Vec<usize> = (0..hosts).filter(|n| mask & (1 << n) != 0).collect();
        members.len() > hosts / 2
            && members.iter().all(|a| !down(*a) && members.iter().all(|b| a == b || hears(*a, *b)))
    })
}

/// Proves that the watch finds gaps.
pub(crate) fn self_test() {
    assert!(majority_is_connected(&[], 5) && majority_is_connected(&[Fault::Split(vec![0, 1])], 5));
    assert!(!majority_is_connected(&[Fault::Split(vec![0, 1]), Fault::Kill(2)], 5));
    assert!(!majority_is_connected(&[Fault::Split(vec![0, 1]), Fault::OneWay { deaf: 2, to: 3 }], 5));
    assert!(!majority_is_connected(&[Fault::Loss(5)], 5));
    assert_eq!(cut_off(&[Fault::Split(vec![0, 1]), Fault::FullDisk(2)], 5), [0, 1]);
    assert_eq!(cut_off(&[Fault::Mute(vec![0]), Fault::Pause(3)], 5), [0, 3]);
    assert_eq!(cut_off(&[Fault::OneWay { deaf: 0, to: 1 }], 5), [0; 0]);
    let (start, second) = (Instant::now(), Duration::from_secs(1));
    let mut gaps = Gaps::default();
    gaps.set_majority(true, start);
    gaps.observe_leader(Some(0), start + second);
    gaps.observe_leader(None, start + second * 3);
    gaps.set_majority(false, start + second * 3);
    gaps.observe_leader(None, start + second * 9);
    gaps.set_majority(true, start + second * 9);
    gaps.observe_leader(Some(1), start + second * 10);
    assert_eq!((gaps.longest, gaps.changes), (second * 2, 2));
}
