//! The hand-over to a member with a lower id that has returned. Nothing is wrong with a leader that has a higher id, so no
//! run is interrupted for this: the member waits for a moment without active runs. If it gave up the leadership because
//! an operator asked for that, it waits for longer.

use std::time::Duration;

use chrono::{DateTime, Local};
use quorate_proto::message::Entry;
use quorate_proto::{Epoch, MemberId};
use serde::{Deserialize, Serialize};
use tracing::info;

use super::Loop;
use crate::clock;
use crate::peer::at_rest::Unreadable;
use crate::peer::gossip::command::Command;
use crate::peer::replica::Replica;

/// Time for which a member that was asked to step down does not get the leadership back. If the leader fails, it leads at
/// once. `cli/leave.rs` and `docs/` name this time.
const STEP_DOWN_COOLDOWN: Duration = Duration::from_mins(10);
/// The register with the last request to step down.
const REGISTER: &str = "stepped-down";

/// A leader was asked to step down.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SteppedDown {
    member: String,
    /// When, in seconds since 1970.
    at: i64,
}

impl SteppedDown {
    /// For how long the member does not get the leadership back. The clocks of the machines may differ.
    fn left(&self, now: DateTime<Local>) -> Duration {
        let passed = u64::try_from(now.timestamp() - self.at).unwrap_or_default();
        STEP_DOWN_COOLDOWN.saturating_sub(Duration::from_secs(passed))
    }
}

/// The last request to step down.
pub(super) async fn stepped_down(replica: &Replica) -> Result<Option<SteppedDown>, Unreadable> {
    Ok(replica.get(REGISTER).await?.and_then(|bytes| serde_json::from_slice(&bytes).ok()))
}

/// The member with a lower id that is ready to lead.
#[derive(Default)]
pub(super) struct HandBack {
    /// It waits. The core offers the hand-over again when this is over.
    waits: bool,
    /// The last one that had to wait, and the reason. This is logged once.
    last: Option<(MemberId, &'static str)>,
    /// A member that was asked to step down, and until when it does not get the leadership back.
    stepped_down: Option<(MemberId, Duration)>,
}

impl HandBack {
    /// When the time of the member that stepped down is over, if it waits for that.
    pub(super) fn poll_timeout(&self, now: Duration) -> Option<Duration> {
        self.stepped_down.as_ref().map(|(_, until)| *until).filter(|until| self.waits && *until > now)
    }

    fn is_away(&self, member: &MemberId, now: Duration) -> bool {
        self.stepped_down.as_ref().is_some_and(|(away, until)| away == member && now < *until)
    }
}

impl Loop {
    /// Stores that this leader was asked to step down, for the next one.
    pub(super) async fn record_step_down(&self, epoch: Epoch) {
        let record = SteppedDown { member: self.settings.me.to_string(), at: clock::wall().timestamp() };
        let entry = Entry::new(REGISTER.to_owned(), serde_json::to_vec(&record).ok());
        // If this is lost, the member leads again after the settle time.
        drop(self.cluster.propose(epoch, vec![entry]).await);
    }

    /// This agent leads now, after such a request or a long time after it.
    pub(super) fn note_stepped_down(&mut self, epoch: Epoch, record: Option<SteppedDown>) {
        let Some((record, member)) = record.and_then(|it| Some((it.clone(), MemberId::new(it.member).ok()?))) else {
            return;
        };
        if member == self.settings.me {
            // It leads again, so the request is over.
            let replica = self.cluster.replica.clone();
            tokio::spawn(
                async move { drop(replica.propose(epoch, vec![Entry::new(REGISTER.to_owned(), None)]).await) },
            );
        } else {
            self.leadership.hand_back.stepped_down = Some((member, clock::now().mono + record.left(clock::wall())));
        }
    }

    /// Why a lower id has to wait for the leadership.
    pub(super) fn keeps_leading(&self, successor: Option<&MemberId>) -> Option<&'static str> {
        let hand_back = &self.leadership.hand_back;
        if successor.is_some_and(|member| hand_back.is_away(member, clock::now().mono)) {
            return Some("some minutes after it was asked to step down");
        }
        (!self.runs.current.none_here()).then_some("when no run is active here")
    }

    /// A lower id is ready, but must wait.
    pub(super) async fn postpone_hand_back(&mut self, successor: Option<MemberId>, until: &'static str) {
        let last = successor.map(|member| (member, until));
        let hand_back = &mut self.leadership.hand_back;
        if let Some((member, until)) = last.as_ref().filter(|_| hand_back.last != last) {
            info!(%member, "the member with the lower id gets the leadership {until}");
        }
        (hand_back.waits, hand_back.last) = (true, last);
        self.cluster.command(Command::ActiveRuns(true)).await;
    }

    /// Tells the core when the lower id need not wait any longer.
    pub(super) async fn check_hand_back(&mut self) {
        let hand_back = &self.leadership.hand_back;
        let member = hand_back.last.as_ref().map(|(member, _)| member);
        if hand_back.waits && self.keeps_leading(member).is_none() {
            self.leadership.hand_back.waits = false;
            self.cluster.command(Command::ActiveRuns(false)).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_down_lasts_ten_minutes_despite_clock_differences() {
        let at = 1_793_491_200;
        let left = |now: i64| {
            let now = DateTime::from_timestamp(now, 0).unwrap().with_timezone(&Local);
            SteppedDown { member: "a1".to_owned(), at }.left(now).as_secs()
        };
        assert_eq!((left(at), left(at + 60), left(at + 600), left(at + 86_400)), (600, 540, 0, 0));
        assert_eq!(left(at - 86_400), 600, "the clock of the new leader is a day behind");
    }
}
