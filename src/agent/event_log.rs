//! Logs the events of the cluster: one line per event, with values as fields. The log of any one agent is enough to
//! understand a failover.
//!
//! The fields `why`, `by` and `to` are deprecated names of `reason` and `member`. They stay in the lines that had them.

use quorate_cluster::Event;
use quorate_proto::MemberId;
use tracing::{debug, error, info, warn};

/// Writes one event down.
pub(super) fn log(event: &Event) {
    match event {
        Event::MemberUp { id, restarted: false } => info!(member = %id, "member is alive"),
        Event::MemberUp { id, restarted: true } => info!(member = %id, "member is alive, restarted"),
        Event::MemberSuspect { id } => info!(member = %id, "member is suspected: it does not answer probes"),
        Event::MemberRefuted { id } => info!(member = %id, "member refuted the suspicion"),
        Event::MemberDown { id } => warn!(member = %id, "member is down"),
        Event::MemberLeft { id } => info!(member = %id, "member has left"),
        Event::ProcessEnded { id } => warn!(member = %id, "the leader's process has ended, as its guardian reports"),
        Event::RunsEnded { id, .. } => debug!(member = %id, "its process and its runs have ended"),
        Event::RunSucceeded(success) => {
            debug!(run = %success.run, "a scheduled command has succeeded on another member");
        }
        Event::IdentityRenewed { bump } => warn!(bump, "others saw this agent as down; it joins again"),
        Event::Late { by } => warn!(seconds = by.as_secs_f64(), "this agent did not run for a while"),
        Event::Founding { text } => info!("founding: {text}"),
        Event::Formed { voters } => info!(voters = list(voters), "the cluster is formed"),
        Event::VotersChanged { added, removed, voters } => {
            let [added, removed] = [added, removed].map(|ids| (!ids.is_empty()).then(|| list(ids)));
            info!(added, removed, voters = list(voters), "the voters have changed");
        }
        Event::Claiming { epoch, why } => info!(%epoch, reason = why, why, "claiming leadership"),
        Event::Granted { epoch, by } => info!(%epoch, member = %by, %by, "claim granted"),
        Event::GrantGiven { epoch, to } => info!(%epoch, member = %to, %to, "granted a claim"),
        Event::ClaimFailed { epoch, why } => info!(%epoch, reason = why, why, "claim failed"),
        Event::ClaimGivenUp { epoch, why } => info!(%epoch, reason = why, "claim given up"),
        Event::LeaseGained(lease) => info!(epoch = %lease.epoch(), "this agent leads"),
        Event::LeaseExtended(lease) => debug!(epoch = %lease.epoch(), "lease extended"),
        Event::LeaseSuspended { epoch } => {
            warn!(%epoch, "the wall clock jumped: nothing starts until the lease is renewed");
        }
        Event::LeaseLost { epoch, why } => warn!(%epoch, reason = why, why, "this agent does not lead any more"),
        Event::LeaderChanged { leader: Some(leader), epoch, gap } => {
            // Milliseconds are enough; nothing is said of a gap that this agent did not see.
            let leaderless_seconds = gap.map(|gap| (gap.as_secs_f64() * 1000.0).round() / 1000.0);
            info!(%leader, %epoch, leaderless_seconds, "new leader");
        }
        Event::LeaderChanged { leader: None, epoch, .. } => warn!(%epoch, "no leader is known"),
        Event::HandOver { successor, why, .. } => {
            let successor = successor.as_ref().map_or("nobody", |id| id.as_str());
            info!(successor, reason = why, why, "handing leadership over");
        }
        Event::Released { epoch, by, .. } => {
            debug!(%epoch, member = %by, %by, "the runs of that epoch have ended there");
        }
        Event::DecidesAlone => {
            warn!("the other agent is lost: this one continues without it, with the vote of the witness in Consul");
        }
        Event::DecidesWith { other } => info!(%other, "the other agent has all data: both agents decide again"),
        Event::MemberChanged(_) | Event::Committed(_) | Event::Unknown(_) | Event::Odd { text: None, .. } => {}
        Event::Odd { from, number, text: Some(text) } => warn!(member = %from, number, "{text}"),
        Event::Forgot { keys } => info!(keys, "removed the records of old deleted keys"),
        Event::DiskFull { why } => error!("{why}: this agent neither votes nor leads until the disk has free space"),
        Event::DiskOk => info!("the disk has free space again: this agent votes and can lead"),
        Event::ReplicationFails { id, text } => warn!(member = %id, "{text}"),
        Event::ReplicationFaultCleared { id } => info!(member = %id, "the replication fault has cleared"),
        Event::Unanswered { advice } => warn!("{advice}"),
        Event::LearnersStranded { advice } => warn!("no majority of the voters is alive: {advice}"),
        Event::Alarm { text } => error!("{text}"),
        Event::Fatal { text } => error!("this agent stops: {text}"),
    }
}

fn list(ids: &[MemberId]) -> String {
    ids.iter().map(MemberId::as_str).collect::<Vec<_>>().join(",")
}
