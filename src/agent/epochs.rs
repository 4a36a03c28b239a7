//! The persisted leadership history.
//!
//! Each new leader writes its own entry and completes the previous one in a single batch. There are [`SLOTS`]
//! registers, `epochs/<epoch modulo SLOTS>`, so a leader change costs two small writes and the history is bounded.
//! Failed claims have no entry. Times come from the leaders' wall clocks and are only for display.

use std::sync::Arc;
use std::time::Duration;

use chrono::DateTime;
use quorate_cluster::collections::Sort as _;
use quorate_peer::replica::Replica;
use quorate_proto::message::Entry;
use quorate_proto::{Epoch, MemberId};
use serde::{Deserialize, Serialize};
use tracing::debug;

use super::past_leader::PastLeader;

/// Key prefix in the replicated store.
const PREFIX: &str = "epochs/";
/// The number of stored entries.
pub const SLOTS: u64 = 64;
/// Delay of the write, so that it does not slow down the runs that start after a failover.
const WRITE_DELAY: Duration = Duration::from_secs(1);
/// Maximum length of a reason in bytes.
const REASON_MAX: usize = 200;

/// A leadership term in the form that all versions read. Times are Unix milliseconds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct StoredLeadership {
    epoch: u64,
    leader: String,
    from: i64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    until: Option<i64>,
    why: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    end: String,
}

impl StoredLeadership {
    fn entry(&self) -> Entry {
        Entry::new(key(Epoch(self.epoch)), serde_json::to_vec(self).ok())
    }

    fn read(self) -> Option<PastLeader> {
        Some(PastLeader {
            leader: MemberId::new(self.leader).ok()?,
            epoch: Epoch(self.epoch),
            from: DateTime::from_timestamp_millis(self.from)?,
            until: self.until.and_then(DateTime::from_timestamp_millis),
            why: self.why,
            end: self.end,
        })
    }
}

impl From<&PastLeader> for StoredLeadership {
    fn from(of: &PastLeader) -> Self {
        let short = |text: &str| text[..text.floor_char_boundary(REASON_MAX)].to_owned();
        Self {
            epoch: of.epoch.0,
            leader: of.leader.to_string(),
            from: of.from.timestamp_millis(),
            until: of.until.map(|until| until.timestamp_millis()),
            why: short(&of.why),
            end: short(&of.end),
        }
    }
}

/// Returns the stored leadership terms that this agent has, oldest first.
pub async fn load_all(replica: &Replica) -> Vec<PastLeader> {
    // Without the decryption key, return no history. It is only used for display.
    let Ok(found) = replica.list(PREFIX).await else { return Vec::new() };
    let stored = found.iter().filter_map(|(_, value)| serde_json::from_slice::<StoredLeadership>(value).ok()?.read());
    let mut stored: Vec<PastLeader> = stored.collect();
    stored.order_by_key(|of| of.epoch);
    stored
}

/// Returns the leader history record for this epoch and leader, if this agent has it.
pub(super) async fn load_term(replica: &Replica, leader: &MemberId, epoch: Epoch) -> Option<PastLeader> {
    let value = replica.get(&key(epoch)).await.ok()??;
    let found = serde_json::from_slice::<StoredLeadership>(&value).ok()?.read()?;
    (found.epoch == epoch && found.leader == *leader).then_some(found)
}

fn key(epoch: Epoch) -> String {
    format!("{PREFIX}{:02}", epoch.0 % SLOTS)
}

/// Stores the new leadership term and how the previous one ended. The locally observed terms must be sorted oldest
/// first.
pub(super) async fn record_term(replica: Replica, own: PastLeader, seen: Arc<Vec<PastLeader>>) {
    tokio::time::sleep(WRITE_DELAY).await;
    let entries: Vec<Entry> =
        entries(&load_all(&replica).await, &own, &seen).iter().map(StoredLeadership::entry).collect();
    match replica.propose(own.epoch, entries).await {
        Ok(()) => debug!(epoch = %own.epoch, "stored leadership history"),
        Err(error) => debug!(epoch = %own.epoch, %error, "failed to store leadership history"),
    }
}

/// Returns the entries to write: earlier open terms with their end filled in, observed terms that ended before they
/// were stored, and the new term.
fn entries(stored: &[PastLeader], own: &PastLeader, seen: &[PastLeader]) -> Vec<StoredLeadership> {
    let mut entries = Vec::new();
    for open in stored.iter().filter(|of| of.until.is_none() && of.epoch < own.epoch) {
        // If this agent missed the end of the term, the start of the next term is the best known bound.
        let ended = seen.iter().rfind(|of| of.leader == open.leader && of.until.is_some_and(|until| until > open.from));
        let next = stored.iter().find(|of| of.epoch > open.epoch).unwrap_or(own);
        let until = ended.and_then(|of| of.until).unwrap_or(next.from).clamp(open.from, own.from.max(open.from));
        let end = ended.map(|of| of.end.clone()).filter(|end| !end.is_empty());
        let end = end.unwrap_or_else(|| match &next.leader {
            leader if *leader == open.leader => {
                "it was re-elected later; the end of this term was not observed".to_owned()
            }
            // An election reason explains the end of a term only if it is about that term's leader.
            _ if next.why.starts_with(open.leader.as_str()) => next.why.clone(),
            _ => "the end of this term was not observed".to_owned(),
        });
        entries.push(StoredLeadership::from(&PastLeader { until: Some(until), end, ..open.clone() }));
    }
    // Terms shorter than `WRITE_DELAY`. Skip those before the latest stored entry, which an earlier leader omitted.
    let newest = stored.iter().map(|of| of.epoch).max();
    let short = seen.iter().filter(|of| of.until.is_some() && of.epoch < own.epoch && Some(of.epoch) > newest);
    entries.extend(short.map(StoredLeadership::from));
    entries.push(StoredLeadership::from(own));
    entries
}

/// Combines the stored leadership terms with those that this agent saw, oldest first. The stored ones come from the
/// leaders themselves. The end of the latest is often known only from what this agent saw.
pub fn merge_terms(stored: Vec<PastLeader>, seen: &[PastLeader]) -> Vec<PastLeader> {
    let mut all = stored;
    for of in seen {
        match all.iter_mut().find(|known| known.epoch == of.epoch && known.leader == of.leader) {
            Some(known) => {
                if known.until.is_none() {
                    known.until = of.until;
                }
                if known.end.is_empty() && known.until.is_some() {
                    known.end.clone_from(&of.end);
                }
            }
            None => all.push(of.clone()),
        }
    }
    all.order_by_key(|of| (of.epoch, of.from));
    all
}

#[cfg(test)]
mod tests {
    use chrono::Utc;

    use super::*;

    fn at(millis: i64) -> DateTime<Utc> {
        DateTime::from_timestamp_millis(millis).unwrap()
    }

    fn led(leader: &str, epoch: u64, from: i64, until: Option<i64>, end: &str) -> PastLeader {
        PastLeader {
            leader: MemberId::new(leader).unwrap(),
            epoch: Epoch(epoch),
            from: at(from),
            until: until.map(at),
            why: format!("why {epoch}"),
            end: end.to_owned(),
        }
    }

    #[test]
    fn a_leader_closes_open_leaderships_from_its_own_observations() {
        let stored = [led("a1", 1, 10, Some(20), "it handed over"), led("a2", 2, 20, None, "")];
        let own = led("a1", 3, 90, None, "");
        let written = entries(&stored, &own, &[led("a2", 2, 21, Some(70), "a2 is down")]);
        assert_eq!(
            written,
            [StoredLeadership::from(&led("a2", 2, 20, Some(70), "a2 is down")), StoredLeadership::from(&own)]
        );
        // An agent that has just started saw nothing.
        let written = entries(&stored, &own, &[]);
        assert_eq!(
            written[0],
            StoredLeadership::from(&led("a2", 2, 20, Some(90), "the end of this term was not observed"))
        );
    }

    #[test]
    fn a_leader_writes_those_that_ended_before_they_were_written() {
        let (stored, own) = ([led("a1", 1, 10, Some(20), "it handed over")], led("a3", 4, 90, None, ""));
        let seen =
            [led("a1", 1, 11, Some(20), ""), led("a2", 3, 30, Some(40), "a2 is down"), led("a3", 4, 90, None, "")];
        let written = entries(&stored, &own, &seen);
        assert_eq!(written, [StoredLeadership::from(&seen[1]), StoredLeadership::from(&own)]);
    }

    #[test]
    fn stored_and_observed_leaderships_are_merged() {
        let stored = vec![led("a1", 1, 10, Some(20), "it handed over"), led("a2", 2, 20, None, "")];
        let seen = [led("a2", 2, 25, Some(70), "a2 is down"), led("a3", 9, 80, None, "")];
        let all = merge_terms(stored, &seen);
        assert_eq!(all[0].end, "it handed over");
        assert_eq!((all[1].from, all[1].until, all[1].end.as_str()), (at(20), Some(at(70)), "a2 is down"));
        assert_eq!((all.len(), all[2].epoch), (3, Epoch(9)));
    }

    #[test]
    fn stored_leaderships_are_read_back() {
        let of = led("a1", 7, 10, Some(20), "x");
        assert_eq!(StoredLeadership::from(&of).read(), Some(of.clone()));
        assert_eq!(StoredLeadership::from(&of).entry().key, "epochs/07");
        assert_eq!(StoredLeadership::from(&led("a1", 64 + 7, 1, None, "")).entry().key, "epochs/07");
    }
}
