//! Detects stale copies and clones of a peer's data directory (docs/internals/protocol.md, "Special cases").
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
const ALARM_PREFIX: &str = "copy:";

/// The maximum number of tracked data directories. Membership also bounds this number.
const DIRECTORIES_MAX: usize = 1_024;

/// How many previous processes are tracked per directory, to distinguish late messages from stale copies.
const PREVIOUS_BOOTS_MAX: usize = 16;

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
    first_seen_at: Duration,
    /// The highest transaction count reported for this directory.
    commits: u64,
    previous_boots: VecDeque<BootNonce>,
    competitor: Option<CompetingProcess>,
}

/// A previous process whose messages still arrive.
#[derive(Debug, Clone)]
struct CompetingProcess {
    boot: BootNonce,
    first_seen_at: Duration,
    last_seen_at: Duration,
    alive: bool,
}

/// Whether the sender of a message is the current process on its data directory.
#[derive(Debug, PartialEq, Eq)]
enum SenderStatus {
    Current,
    /// A process that has exited.
    Superseded,
    /// A stale copy, with the highest transaction count seen for the directory and whether to raise an alarm.
    StaleCopy {
        known_commits: u64,
        should_alarm: bool,
    },
    Duplicate,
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

    fn classify(
        &mut self,
        header: &Header,
        is_from_guardian: bool,
        lease_duration: Duration,
        now: Duration,
    ) -> SenderStatus {
        let Process { id, instance, boot } = &header.from;
        let is_full = self.0.len() >= DIRECTORIES_MAX;
        let Some(directory) = self.0.get_mut(&(id.clone(), *instance)) else {
            if !is_full {
                let commits = header.commits.current;
                let new_entry = Directory {
                    boot: *boot,
                    first_seen_at: now,
                    commits,
                    previous_boots: VecDeque::new(),
                    competitor: None,
                };
                self.0.insert((id.clone(), *instance), new_entry);
            }
            return SenderStatus::Current;
        };
        directory
            .competitor
            .take_if(|competitor| now > competitor.last_seen_at + lease_duration * SILENCE_TIMEOUT_LEASES);
        if directory.boot == *boot {
            directory.commits = directory.commits.max(header.commits.current);
            return match directory.competitor.as_ref().is_some_and(|r| r.alive) {
                true if is_from_guardian => SenderStatus::Unknown,
                true => SenderStatus::Duplicate,
                false => SenderStatus::Current,
            };
        }
        if directory.previous_boots.contains(boot) {
            return if is_from_guardian {
                SenderStatus::Superseded
            } else {
                directory.classify_past_process(*boot, lease_duration, now)
            };
        }
        if header.commits.at_startup > directory.commits {
            if directory.previous_boots.len() == PREVIOUS_BOOTS_MAX {
                directory.previous_boots.pop_front();
            }
            directory.previous_boots.push_back(directory.boot);
            directory.boot = *boot;
            directory.first_seen_at = now;
            directory.commits = header.commits.current;
            directory.competitor = None;
            return SenderStatus::Current;
        }
        if is_from_guardian {
            return SenderStatus::Unknown;
        }
        // Shortly after a process is first seen, this may be a message from its predecessor.
        SenderStatus::StaleCopy {
            known_commits: directory.commits,
            should_alarm: now >= directory.first_seen_at + lease_duration * MESSAGE_LIFETIME_LEASES,
        }
    }
}

impl Directory {
    fn classify_past_process(&mut self, boot: BootNonce, lease_duration: Duration, now: Duration) -> SenderStatus {
        if now < self.first_seen_at + lease_duration * MESSAGE_LIFETIME_LEASES {
            return SenderStatus::Superseded;
        }
        match &mut self.competitor {
            Some(competitor) if competitor.boot == boot => {
                competitor.last_seen_at = now;
                competitor.alive |= now >= competitor.first_seen_at + lease_duration * MESSAGE_LIFETIME_LEASES;
                if competitor.alive { SenderStatus::Duplicate } else { SenderStatus::Superseded }
            }
            Some(_) | None => {
                self.competitor = Some(CompetingProcess { boot, first_seen_at: now, last_seen_at: now, alive: false });
                SenderStatus::Superseded
            }
        }
    }
}

/// Whether the sender is the only process on the latest copy of its data directory. If not, instructs it to stop.
pub(crate) fn is_on_latest_copy(node: &mut Node, addr: SocketAddr, header: &Header, body: &Body, now: Now) -> bool {
    if !node.enforces(Rule::RejectStaleCopies) {
        return true;
    }
    let Process { ref id, instance, boot } = header.from;
    let status = node.processes.directories.classify(header, is_death_notification(body), node.timing.grant, now.mono);
    let (known_commits, text) = match status {
        SenderStatus::Current => {
            node.outputs.clear_alarm_about(ALARM_PREFIX, id);
            return true;
        }
        // A guardian's message that a process no longer acts or has no runs stays true, however late it arrives.
        SenderStatus::Superseded => return is_death_notification(body),
        SenderStatus::Unknown => return false,
        SenderStatus::StaleCopy { known_commits, should_alarm } => {
            let text = format!(
                "{id} ({addr}) runs on an old copy of its data directory: the copy had {} transactions at \
                 startup, but this agent has seen {known_commits}; that agent is told to stop, and its messages are \
                 ignored; move its data directory away so that it rejoins as a new agent",
                header.commits.at_startup
            );
            (known_commits, should_alarm.then_some(text))
        }
        SenderStatus::Duplicate => {
            let text = format!(
                "two processes run as {id} on copies of one data directory (instance {instance}), one at \
                 {addr}: both are told to stop, and their messages are ignored; restart one as is, and the \
                 other with an empty data directory"
            );
            (0, Some(text))
        }
    };
    if let Some(text) = text {
        node.outputs.expiring_alarm(&format!("{ALARM_PREFIX}{id}"), text, now);
    }
    node.send(addr, Body::OldCopy { instance, boot, known_commits });
    false
}

/// Handles a peer's report that this data directory is a stale copy, or that two processes run on copies of it.
pub(crate) fn handle_stale_copy_notification(
    node: &mut Node,
    election: &mut Election,
    from: &Process,
    (instance, boot): (Instance, BootNonce),
    known_commits: u64,
    now: Now,
) {
    let is_for_this_process = instance == node.me.instance && boot == node.me.boot;
    let startup_commits = node.disk.commits.at_startup;
    if !is_for_this_process || (known_commits != 0 && known_commits < startup_commits) {
        return;
    }
    election.lose_leadership(node, "its data directory is a stale copy", now);
    let text = if known_commits == 0 {
        format!(
            "{} receives messages from two processes that run as {} on copies of one data directory; start one of \
                 them again, and the other with an empty data directory",
            from.id, node.me.id
        )
    } else {
        format!(
            "the data directory is an old copy: {} has seen {known_commits} transactions on it, but it had {startup_commits} \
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

    fn header(boot: u8, startup_commits: u64, current: u64) -> Header {
        let id = MemberId::new("a").unwrap();
        let from = Process { id, instance: Instance([1; 16]), boot: BootNonce([boot; 16]) };
        Header {
            cluster: None,
            from,
            voters: WriteVersion::default(),
            commits: Commits { at_startup: startup_commits, current },
        }
    }

    #[test]
    fn commit_counts_distinguish_a_restart_from_a_stale_data_directory_copy() {
        let mut known = Directories::default();
        assert_eq!(known.classify(&header(1, 10, 10), false, D, D), SenderStatus::Current);
        assert_eq!(known.classify(&header(1, 10, 14), false, D, D), SenderStatus::Current);
        let copy = header(2, 14, 20);
        assert_eq!(
            known.classify(&copy, false, D, D * 2),
            SenderStatus::StaleCopy { known_commits: 14, should_alarm: false }
        );
        assert_eq!(
            known.classify(&copy, false, D, D * 9),
            SenderStatus::StaleCopy { known_commits: 14, should_alarm: true }
        );
        assert_eq!(known.classify(&header(3, 15, 15), false, D, D * 9), SenderStatus::Current);
        assert_eq!(
            known.classify(&copy, false, D, D * 20),
            SenderStatus::StaleCopy { known_commits: 15, should_alarm: true },
            "whatever it writes"
        );
    }

    #[test]
    fn late_messages_from_an_exited_process_are_classified_as_superseded() {
        let mut known = Directories::default();
        known.classify(&header(1, 10, 12), false, D, D);
        known.classify(&header(2, 13, 13), false, D, D * 2);
        for at in [2, 4, 6] {
            assert_eq!(known.classify(&header(1, 10, 12), false, D, D * at), SenderStatus::Superseded, "after {at} s");
        }
        assert_eq!(known.classify(&header(2, 13, 14), false, D, D * 7), SenderStatus::Current);
    }

    #[test]
    fn a_late_exit_notification_does_not_imply_a_duplicate_process() {
        let mut known = Directories::default();
        known.classify(&header(1, 10, 12), false, D, D);
        known.classify(&header(2, 13, 13), false, D, D * 2);
        for at in 9..30 {
            assert_eq!(known.classify(&header(1, 10, 12), true, D, D * at), SenderStatus::Superseded, "after {at} s");
            assert_eq!(known.classify(&header(2, 13, 14), false, D, D * at), SenderStatus::Current, "after {at} s");
        }
        // An agent that never saw the dead process cannot recognize a copy either.
        let mut known = Directories::default();
        known.classify(&header(2, 13, 13), false, D, D);
        assert_eq!(known.classify(&header(1, 10, 12), true, D, D * 9), SenderStatus::Unknown);
        assert_eq!(known.classify(&header(2, 13, 14), false, D, D * 9), SenderStatus::Current);
    }

    #[test]
    fn two_processes_with_one_data_directory_are_duplicates_until_one_exits() {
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
        assert_eq!(verdicts(&mut known, 3, 12), Some((SenderStatus::Duplicate, SenderStatus::Duplicate)));
        assert_eq!(known.classify(&header(2, 13, 13), true, D, D * 12), SenderStatus::Unknown);
        assert_eq!(known.classify(&header(2, 13, 13), false, D, D * 30), SenderStatus::Current);
    }
}
