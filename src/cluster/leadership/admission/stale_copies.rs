//! Detects stale copies and clones of a peer's data directory (docs/protocol.md, "Special cases").
//!
//! Every message carries the sender's transaction count, both at startup and now. Startup is itself a transaction, so a
//! process on the real directory starts with a higher count than any previous process reached. A process with a lower
//! count has lost data, possibly promises or acknowledged writes. Peers ignore its messages and notify it by its boot
//! nonce, so that no other process reacts.
//!
//! A message from a superseded process is normally just late. If such messages keep arriving, two processes are running
//! on copies of one directory, and both are ignored. A guardian sends messages for a dead process after its last run
//! exits, which can be arbitrarily late, so those never indicate liveness.
//!
//! Peers keep the counts only in memory, so the counts are lost once all peers have restarted.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use quorate_proto::message::{Body, Header, Process};
use quorate_proto::{BootNonce, Instance, MemberId};

use crate::Now;
use crate::leadership::Rule;
use crate::leadership::election::Election;
use crate::leadership::node::Node;
use crate::output::Event;

/// The alarm key prefix, followed by the member ID.
const ALARM: &str = "copy:";

/// The maximum number of tracked data directories. Membership also bounds this number.
const DIRECTORIES_MAX: usize = 1_024;

/// How many previous processes are tracked per directory, to distinguish late messages from stale copies.
const PAST_MAX: usize = 16;

/// The number of lease durations after which no message from an exited process is still in flight.
const MESSAGE_LIFETIME_LEASES: u32 = 3;

/// The number of lease durations after which a silent duplicate process is considered gone.
const SILENCE_TIMEOUT_LEASES: u32 = 10;

/// The known state of each data directory.
#[derive(Debug, Clone, Default)]
pub(crate) struct Directories(BTreeMap<(MemberId, Instance), Directory>);

#[derive(Debug, Clone)]
struct Directory {
    boot: BootNonce,
    since: Duration,
    /// The highest transaction count reported for this directory.
    commits: u64,
    previous_boots: VecDeque<BootNonce>,
    competitor: Option<OtherProcess>,
}

/// A previous process whose messages still arrive.
#[derive(Debug, Clone)]
struct OtherProcess {
    boot: BootNonce,
    first: Duration,
    last: Duration,
    alive: bool,
}

/// Whether the sender of a message is the current process on its data directory.
#[derive(Debug, PartialEq, Eq)]
enum SenderStatus {
    Fine,
    /// A process that has exited.
    Late,
    /// A stale copy, with the highest transaction count seen for the directory and whether to raise an alarm.
    OldCopy {
        known: u64,
        told: bool,
    },
    Twin,
    /// A guardian's message for a process that is not known as an earlier one of this directory. It is ignored.
    Unknown,
}

/// Whether a guardian may send this message after the death of the process.
fn is_death_notification(body: &Body) -> bool {
    matches!(body, Body::Release { .. } | Body::LeaseEnded { .. } | Body::RunsEnded { .. } | Body::RunSucceeded { .. })
}

impl Directories {
    /// Whether a newer process is known to have started on this process's data directory.
    pub(crate) fn is_superseded(&self, process: &Process) -> bool {
        let directory = self.0.get(&(process.id.clone(), process.instance));
        directory.is_some_and(|directory| directory.previous_boots.contains(&process.boot))
    }

    fn classify(&mut self, header: &Header, is_from_guardian: bool, grant: Duration, now: Duration) -> SenderStatus {
        let Process { id, instance, boot } = &header.from;
        let full = self.0.len() >= DIRECTORIES_MAX;
        let Some(known) = self.0.get_mut(&(id.clone(), *instance)) else {
            if !full {
                let commits = header.commits.now;
                let fresh =
                    Directory { boot: *boot, since: now, commits, previous_boots: VecDeque::new(), competitor: None };
                self.0.insert((id.clone(), *instance), fresh);
            }
            return SenderStatus::Fine;
        };
        known.competitor.take_if(|competitor| now > competitor.last + grant * SILENCE_TIMEOUT_LEASES);
        if known.boot == *boot {
            known.commits = known.commits.max(header.commits.now);
            return match known.competitor.as_ref().is_some_and(|r| r.alive) {
                true if is_from_guardian => SenderStatus::Unknown,
                true => SenderStatus::Twin,
                false => SenderStatus::Fine,
            };
        }
        if known.previous_boots.contains(boot) {
            return if is_from_guardian { SenderStatus::Late } else { known.classify_past_process(*boot, grant, now) };
        }
        if header.commits.started > known.commits {
            if known.previous_boots.len() == PAST_MAX {
                known.previous_boots.pop_front();
            }
            known.previous_boots.push_back(known.boot);
            known.boot = *boot;
            known.since = now;
            known.commits = header.commits.now;
            known.competitor = None;
            return SenderStatus::Fine;
        }
        if is_from_guardian {
            return SenderStatus::Unknown;
        }
        // Shortly after a process is first seen, this may be a message from its predecessor.
        SenderStatus::OldCopy { known: known.commits, told: now >= known.since + grant * MESSAGE_LIFETIME_LEASES }
    }
}

impl Directory {
    fn classify_past_process(&mut self, boot: BootNonce, grant: Duration, now: Duration) -> SenderStatus {
        if now < self.since + grant * MESSAGE_LIFETIME_LEASES {
            return SenderStatus::Late;
        }
        match &mut self.competitor {
            Some(competitor) if competitor.boot == boot => {
                competitor.last = now;
                competitor.alive |= now >= competitor.first + grant * MESSAGE_LIFETIME_LEASES;
                if competitor.alive { SenderStatus::Twin } else { SenderStatus::Late }
            }
            Some(_) | None => {
                self.competitor = Some(OtherProcess { boot, first: now, last: now, alive: false });
                SenderStatus::Late
            }
        }
    }
}

/// Whether the sender is the only process on the latest copy of its data directory. If not, instructs it to stop.
pub(crate) fn is_on_latest_copy(node: &mut Node, addr: SocketAddr, header: &Header, body: &Body, now: Now) -> bool {
    if !node.enforces(Rule::OldCopies) {
        return true;
    }
    let Process { ref id, instance, boot } = header.from;
    let verdict = node.processes.directories.classify(header, is_death_notification(body), node.timing.grant, now.mono);
    let (known, text) = match verdict {
        SenderStatus::Fine => {
            node.outputs.clear_alarm_about(ALARM, id);
            return true;
        }
        // A guardian's message that a process no longer acts or has no runs stays true, however late it arrives.
        SenderStatus::Late => return is_death_notification(body),
        SenderStatus::Unknown => return false,
        SenderStatus::OldCopy { known, told } => {
            let text = format!(
                "{id} ({addr}) runs on an old copy of its data directory: the copy had {} transactions at \
                 startup, but this agent has seen {known}; that agent is told to stop, and its messages are \
                 ignored; move its data directory away so that it rejoins as a new agent",
                header.commits.started
            );
            (known, told.then_some(text))
        }
        SenderStatus::Twin => {
            let text = format!(
                "two processes run as {id} on copies of one data directory (instance {instance}), one at \
                 {addr}: both are told to stop, and their messages are ignored; restart one as is, and the \
                 other with an empty data directory"
            );
            (0, Some(text))
        }
    };
    if let Some(text) = text {
        node.outputs.expiring_alarm(&format!("{ALARM}{id}"), text, now);
    }
    node.send(addr, Body::OldCopy { instance, boot, known });
    false
}

/// Handles a peer's report that this data directory is a stale copy, or that two processes run on copies of it.
pub(crate) fn handle_stale_copy_notification(
    node: &mut Node,
    election: &mut Election,
    from: &Process,
    (instance, boot): (Instance, BootNonce),
    known: u64,
    now: Now,
) {
    let is_for_this_process = instance == node.me.instance && boot == node.me.boot;
    let started = node.disk.commits.started;
    if !is_for_this_process || (known != 0 && known < started) {
        return;
    }
    election.lose_leadership(node, "its data directory is a stale copy", now);
    let text = if known == 0 {
        format!(
            "{} receives messages from two processes that run as {} on copies of one data directory; start one of \
                 them again, and the other with an empty data directory",
            from.id, node.me.id
        )
    } else {
        format!(
            "the data directory is an old copy: {} has seen {known} transactions on it, but it had {started} \
             when this process started; later promises and data are missing, so this agent must not vote with \
             it; move the whole data directory away and restart with an empty one: the agent then joins as a \
             new agent and catches up automatically",
            from.id
        )
    };
    node.outputs.event(Event::Fatal { text });
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::WriteVersion;
    use quorate_proto::message::Commits;

    const D: Duration = Duration::from_secs(1);

    fn header(boot: u8, started: u64, now: u64) -> Header {
        let id = MemberId::new("a").unwrap();
        let from = Process { id, instance: Instance([1; 16]), boot: BootNonce([boot; 16]) };
        Header { cluster: None, from, voters: WriteVersion::default(), commits: Commits { started, now } }
    }

    #[test]
    fn a_restart_exceeds_all_reported_commit_counts_and_an_old_copy_does_not() {
        let mut known = Directories::default();
        assert_eq!(known.classify(&header(1, 10, 10), false, D, D), SenderStatus::Fine);
        assert_eq!(known.classify(&header(1, 10, 14), false, D, D), SenderStatus::Fine);
        let copy = header(2, 14, 20);
        assert_eq!(known.classify(&copy, false, D, D * 2), SenderStatus::OldCopy { known: 14, told: false });
        assert_eq!(known.classify(&copy, false, D, D * 9), SenderStatus::OldCopy { known: 14, told: true });
        assert_eq!(known.classify(&header(3, 15, 15), false, D, D * 9), SenderStatus::Fine);
        assert_eq!(
            known.classify(&copy, false, D, D * 20),
            SenderStatus::OldCopy { known: 15, told: true },
            "whatever it writes"
        );
    }

    #[test]
    fn late_messages_of_an_ended_process_do_no_harm() {
        let mut known = Directories::default();
        known.classify(&header(1, 10, 12), false, D, D);
        known.classify(&header(2, 13, 13), false, D, D * 2);
        for at in [2, 4, 6] {
            assert_eq!(known.classify(&header(1, 10, 12), false, D, D * at), SenderStatus::Late, "after {at} s");
        }
        assert_eq!(known.classify(&header(2, 13, 14), false, D, D * 7), SenderStatus::Fine);
    }

    #[test]
    fn a_late_death_notice_is_no_sign_of_life() {
        let mut known = Directories::default();
        known.classify(&header(1, 10, 12), false, D, D);
        known.classify(&header(2, 13, 13), false, D, D * 2);
        for at in 9..30 {
            assert_eq!(known.classify(&header(1, 10, 12), true, D, D * at), SenderStatus::Late, "after {at} s");
            assert_eq!(known.classify(&header(2, 13, 14), false, D, D * at), SenderStatus::Fine, "after {at} s");
        }
        // An agent that never saw the dead process cannot recognize a copy either.
        let mut known = Directories::default();
        known.classify(&header(2, 13, 13), false, D, D);
        assert_eq!(known.classify(&header(1, 10, 12), true, D, D * 9), SenderStatus::Unknown);
        assert_eq!(known.classify(&header(2, 13, 14), false, D, D * 9), SenderStatus::Fine);
    }

    #[test]
    fn two_live_processes_of_one_directory_count_no_more_until_one_is_gone() {
        let mut known = Directories::default();
        known.classify(&header(1, 10, 12), false, D, D);
        known.classify(&header(2, 13, 13), false, D, D * 2);
        let verdicts = |known: &mut Directories, from: u32, to: u32| {
            let one = |at| {
                (
                    known.classify(&header(1, 10, 12), false, D, D * at),
                    known.classify(&header(2, 13, 13), false, D, D * at),
                )
            };
            (from..to).map(one).last()
        };
        assert_eq!(verdicts(&mut known, 3, 12), Some((SenderStatus::Twin, SenderStatus::Twin)));
        assert_eq!(known.classify(&header(2, 13, 13), true, D, D * 12), SenderStatus::Unknown);
        assert_eq!(known.classify(&header(2, 13, 13), false, D, D * 30), SenderStatus::Fine);
    }
}
