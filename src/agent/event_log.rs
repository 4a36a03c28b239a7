//! Logs the events of the cluster: one line per event, with values as fields. The log of any one agent is enough to
//! understand a failover.

use quorate_cluster::{DiskFault, Event};
use quorate_proto::MemberId;
use tracing::{debug, error, info, warn};

/// Logs one event.
pub(super) fn log(event: &Event) {
    match event {
        Event::MemberUp { id, restarted: false } => info!(member = %id, "member is alive"),
        Event::MemberUp { id, restarted: true } => info!(member = %id, "member is alive after a restart"),
        Event::MemberSuspect { id } => info!(member = %id, "member is suspected: no response to probes"),
        Event::MemberRefuted { id } => info!(member = %id, "member refuted the suspicion"),
        Event::MemberDown { id } => warn!(member = %id, "member is down"),
        Event::MemberLeft { id } => info!(member = %id, "member left"),
        Event::ProcessEnded { id } => warn!(member = %id, "the leader's guardian reported that its process exited"),
        Event::RunsEnded { id, .. } => debug!(member = %id, "member's process and runs exited"),
        Event::RunSucceeded(success) => {
            debug!(run = %success.run, "scheduled command succeeded on another member");
        }
        Event::IdentityRenewed { bump } => warn!(bump, "other members marked this agent as down; rejoining"),
        Event::Late { delay: stall_duration } => {
            warn!(seconds = stall_duration.as_secs_f64(), "this agent was stalled");
        }
        Event::Bootstrap { text } => info!("bootstrapping: {text}"),
        Event::Formed { voters } => info!(voters = join_ids(voters), "cluster bootstrapped"),
        Event::VotersChanged { added, removed, voters } => {
            let [added, removed] = [added, removed].map(|ids| (!ids.is_empty()).then(|| join_ids(ids)));
            info!(added, removed, voters = join_ids(voters), "voter set changed");
        }
        Event::Claiming { epoch, reason } => info!(%epoch, reason, "claiming leadership"),
        Event::Granted { epoch, voter } => info!(%epoch, member = %voter, "vote received"),
        Event::GrantIssued { epoch, claimant } => info!(%epoch, member = %claimant, "vote granted"),
        Event::ClaimFailed { epoch, reason } => info!(%epoch, reason, "claim failed"),
        Event::ClaimAbandoned { epoch, reason } => info!(%epoch, reason, "claim abandoned"),
        Event::LeaseGained(lease) => info!(epoch = %lease.epoch(), "this agent leads"),
        Event::LeaseExtended(lease) => debug!(epoch = %lease.epoch(), "lease extended"),
        Event::LeaseSuspended { epoch } => {
            warn!(%epoch, "the wall clock jumped: no runs start until the lease is renewed");
        }
        Event::LeaseLost { epoch, reason, is_planned: true } => info!(%epoch, reason, "leadership lost"),
        Event::LeaseLost { epoch, reason, .. } => warn!(%epoch, reason, "leadership lost"),
        Event::LeaderChanged { leader: Some(leader), epoch, gap, .. } => {
            // Millisecond precision is enough. Omit the field if this agent did not observe the gap.
            let leaderless_seconds = gap.map(|gap| (gap.as_secs_f64() * 1000.0).round() / 1000.0);
            info!(%leader, %epoch, leaderless_seconds, "new leader");
        }
        Event::LeaderChanged { leader: None, epoch, is_planned: true, .. } => info!(%epoch, "no leader is known"),
        Event::LeaderChanged { leader: None, epoch, .. } => warn!(%epoch, "no leader is known"),
        Event::TransferLeadership { successor, reason, .. } => {
            let action = if successor.is_some() { "transferring" } else { "releasing" };
            let successor = successor.as_ref().map_or("nobody", |id| id.as_str());
            info!(successor, reason, "{action} leadership");
        }
        Event::Released { epoch, holder, .. } => {
            debug!(%epoch, member = %holder, "member's runs for this epoch exited");
        }
        Event::SoloModeEntered => {
            warn!("the other agent is unreachable: continuing with the Consul witness's vote");
        }
        Event::SoloModeExited { peer } => {
            info!(other = %peer, "the other agent caught up: both agents form the quorum again");
        }
        Event::MemberChanged(_)
        | Event::Committed(_)
        | Event::OutcomeUnknown(_)
        | Event::ImplausibleNumber { text: None, .. } => {}
        Event::ImplausibleNumber { from, number, text: Some(text) } => warn!(member = %from, number, "{text}"),
        Event::TombstonesCollected { keys } => info!(keys, "garbage-collected old tombstones"),
        Event::DiskFailed(DiskFault::Full(reason)) => {
            error!("{reason}: this agent cannot vote or become the leader until the disk has free space");
        }
        Event::DiskFailed(fault) => {
            error!("{fault}: this agent cannot vote or become the leader until a write succeeds");
        }
        Event::DiskRecovered(fault) => {
            let change = if matches!(fault, DiskFault::Full(_)) { "has free space" } else { "stores writes" };
            info!("the disk {change} again: this agent can vote and become the leader");
        }
        Event::DiskSpeedChanged { is_slow: true, latency } => {
            warn!(
                "the disk is slow: a write to the data directory took {latency:.1?}, so runs and elections take longer"
            );
        }
        Event::DiskSpeedChanged { is_slow: false, .. } => info!("the disk is fast again"),
        Event::ReplicationFaultDetected { id, text } => warn!(member = %id, "{text}"),
        Event::ReplicationFaultCleared { id } => info!(member = %id, "the replication fault has cleared"),
        Event::JoinAddressesAccepted => debug!("joined with the configured addresses"),
        Event::NoPeerResponse { advice } => warn!("{advice}"),
        Event::LearnersStranded { advice } => warn!("quorum lost: {advice}"),
        Event::Alarm { text } => error!("{text}"),
        Event::Fatal { text } => error!("this agent is stopping: {text}"),
    }
}

fn join_ids(ids: &[MemberId]) -> String {
    ids.iter().map(MemberId::as_str).collect::<Vec<_>>().join(",")
}
