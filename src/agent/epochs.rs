//! The persisted leadership history.
//!
//! Each new leader writes its own entry and completes the previous one in a single batch. There are [`SLOTS`]
//! registers, `epochs/<epoch modulo SLOTS>`, so a leader change costs two small writes and the history is bounded.
//! Failed claims have no entry. Times come from the leaders' wall clocks and are only for display.

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use quorate_cluster::collections::Sort as _;
use quorate_cluster::text::{Keep, truncate};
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
    #[serde(rename = "from")]
    started_at: i64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "until")]
    ended_at: Option<i64>,
    #[serde(rename = "why")]
    election_reason: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    #[serde(rename = "end")]
    end_reason: String,
}

impl StoredLeadership {
    fn entry(&self) -> Entry {
        Entry::new(key(Epoch(self.epoch)), serde_json::to_vec(self).ok())
    }

    fn into_past_leader(self) -> Option<PastLeader> {
        Some(PastLeader {
            leader: MemberId::new(self.leader).ok()?,
            epoch: Epoch(self.epoch),
            started_at: Timestamp::from_millisecond(self.started_at).ok()?,
            ended_at: self.ended_at.and_then(|millis| Timestamp::from_millisecond(millis).ok()),
            election_reason: self.election_reason,
            end_reason: self.end_reason,
        })
    }
}

impl From<&PastLeader> for StoredLeadership {
    fn from(term: &PastLeader) -> Self {
        Self {
            epoch: term.epoch.0,
            leader: term.leader.to_string(),
            started_at: term.started_at.as_millisecond(),
            ended_at: term.ended_at.map(Timestamp::as_millisecond),
            election_reason: truncate(&term.election_reason, REASON_MAX, Keep::Start).to_owned(),
            end_reason: truncate(&term.end_reason, REASON_MAX, Keep::Start).to_owned(),
        }
    }
}

/// Returns the stored leadership terms that this agent has, oldest first.
pub async fn load_all(replica: &Replica) -> Vec<PastLeader> {
    // Without the decryption key, return no history. It is only used for display.
    let Ok(registers) = replica.list(PREFIX).await else { return Vec::new() };
    let stored = registers
        .iter()
        .filter_map(|(_, value)| serde_json::from_slice::<StoredLeadership>(value).ok()?.into_past_leader());
    let mut stored: Vec<PastLeader> = stored.collect();
    stored.stable_sort_by_key(|term| term.epoch);
    stored
}

/// Returns the leader history record for this epoch and leader, if this agent has it.
pub(super) async fn load_term(replica: &Replica, leader: &MemberId, epoch: Epoch) -> Option<PastLeader> {
    let value = replica.get(&key(epoch)).await.ok()??;
    let term = serde_json::from_slice::<StoredLeadership>(&value).ok()?.into_past_leader()?;
    (term.epoch == epoch && term.leader == *leader).then_some(term)
}

fn key(epoch: Epoch) -> String {
    format!("{PREFIX}{:02}", epoch.0 % SLOTS)
}

/// Stores the new leadership term and how the previous one ended. The locally observed terms must be sorted oldest
/// first.
pub(super) async fn record_term(replica: Replica, new_term: PastLeader, observed_terms: Arc<Vec<PastLeader>>) {
    tokio::time::sleep(WRITE_DELAY).await;
    let entries: Vec<Entry> = terms_to_store(&load_all(&replica).await, &new_term, &observed_terms)
        .iter()
        .map(StoredLeadership::entry)
        .collect();
    match replica.propose(new_term.epoch, entries).await {
        Ok(()) => debug!(epoch = %new_term.epoch, "stored leadership history"),
        Err(error) => debug!(epoch = %new_term.epoch, %error, "failed to store leadership history"),
    }
}

/// Returns the entries to write: earlier open terms with their end filled in, observed terms that ended before they
/// were stored, and the new term.
fn terms_to_store(
    stored: &[PastLeader],
    new_term: &PastLeader,
    observed_terms: &[PastLeader],
) -> Vec<StoredLeadership> {
    let mut entries = Vec::new();
    for open_term in stored.iter().filter(|term| term.ended_at.is_none() && term.epoch < new_term.epoch) {
        // If this agent missed the end of the term, the start of the next term is the best known bound.
        let observed_term = observed_terms.iter().rfind(|term| {
            term.leader == open_term.leader && term.ended_at.is_some_and(|until| until > open_term.started_at)
        });
        let next_term = stored.iter().find(|term| term.epoch > open_term.epoch).unwrap_or(new_term);
        let ended_at = observed_term
            .and_then(|term| term.ended_at)
            .unwrap_or(next_term.started_at)
            .clamp(open_term.started_at, new_term.started_at.max(open_term.started_at));
        let end_reason = observed_term.map(|term| term.end_reason.clone()).filter(|end_reason| !end_reason.is_empty());
        let end_reason = end_reason.unwrap_or_else(|| match &next_term.leader {
            leader if *leader == open_term.leader => {
                "it was re-elected later; the end of this term was not observed".to_owned()
            }
            // An election reason explains the end of a term only if it is about that term's leader.
            _ if is_about(&next_term.election_reason, &open_term.leader) => next_term.election_reason.clone(),
            _ => "the end of this term was not observed".to_owned(),
        });
        entries.push(StoredLeadership::from(&PastLeader { ended_at: Some(ended_at), end_reason, ..open_term.clone() }));
    }
    // Terms shorter than `WRITE_DELAY`. Skip those before the latest stored entry, which an earlier leader omitted.
    let latest_stored_epoch = stored.iter().map(|term| term.epoch).max();
    let short_terms = observed_terms.iter().filter(|term| {
        term.ended_at.is_some() && term.epoch < new_term.epoch && Some(term.epoch) > latest_stored_epoch
    });
    entries.extend(short_terms.map(StoredLeadership::from));
    entries.push(StoredLeadership::from(new_term));
    entries
}

/// Whether this member is the subject of an election reason, which may have been stored by an earlier release.
fn is_about(election_reason: &str, member: &MemberId) -> bool {
    election_reason.strip_prefix(member.as_str()).is_some_and(|rest| rest.starts_with([' ', '\'']))
}

/// Combines the stored leadership terms with those that this agent saw, oldest first. The stored ones come from the
/// leaders themselves. The end of the latest is often known only from what this agent saw.
pub fn merge_terms(stored: Vec<PastLeader>, observed_terms: &[PastLeader]) -> Vec<PastLeader> {
    let mut merged = stored;
    for term in observed_terms {
        match merged.iter_mut().find(|existing| existing.epoch == term.epoch && existing.leader == term.leader) {
            Some(existing) => {
                if existing.ended_at.is_none() {
                    existing.ended_at = term.ended_at;
                }
                if existing.end_reason.is_empty() && existing.ended_at.is_some() {
                    existing.end_reason.clone_from(&term.end_reason);
                }
            }
            None => merged.push(term.clone()),
        }
    }
    merged.stable_sort_by_key(|term| (term.epoch, term.started_at));
    merged
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;

    use super::*;

    fn at(millis: i64) -> Timestamp {
        Timestamp::from_millisecond(millis).unwrap()
    }

    fn led(leader: &str, epoch: u64, from: i64, until: Option<i64>, end_reason: &str) -> PastLeader {
        PastLeader {
            leader: MemberId::new(leader).unwrap(),
            epoch: Epoch(epoch),
            started_at: at(from),
            ended_at: until.map(at),
            election_reason: format!("why {epoch}"),
            end_reason: end_reason.to_owned(),
        }
    }

    #[test]
    fn a_leader_records_the_end_of_open_terms_from_its_observations() {
        let stored = [led("a1", 1, 10, Some(20), "it handed over"), led("a2", 2, 20, None, "")];
        let new_term = led("a1", 3, 90, None, "");
        let written = terms_to_store(&stored, &new_term, &[led("a2", 2, 21, Some(70), "a2 is down")]);
        assert_eq!(
            written,
            [StoredLeadership::from(&led("a2", 2, 20, Some(70), "a2 is down")), StoredLeadership::from(&new_term)]
        );
        // An agent that has just started saw nothing.
        let written = terms_to_store(&stored, &new_term, &[]);
        assert_eq!(
            written[0],
            StoredLeadership::from(&led("a2", 2, 20, Some(90), "the end of this term was not observed"))
        );
    }

    #[test]
    fn an_election_reason_explains_only_the_term_of_the_leader_that_it_names() {
        for (reason, is_used) in [
            ("a1 is down", true),
            ("a1's lease expired", true),
            ("a10 is down", false),
            ("a1-b's lease expired", false),
        ] {
            let new_term = PastLeader { election_reason: reason.to_owned(), ..led("a2", 3, 90, None, "") };
            let written = terms_to_store(&[led("a1", 1, 10, None, "")], &new_term, &[]);
            let end_reason = if is_used { reason } else { "the end of this term was not observed" };
            assert_eq!(written[0], StoredLeadership::from(&led("a1", 1, 10, Some(90), end_reason)));
        }
    }

    #[test]
    fn a_leader_stores_past_terms_that_were_never_persisted() {
        let (stored, new_term) = ([led("a1", 1, 10, Some(20), "it handed over")], led("a3", 4, 90, None, ""));
        let observed_terms =
            [led("a1", 1, 11, Some(20), ""), led("a2", 3, 30, Some(40), "a2 is down"), led("a3", 4, 90, None, "")];
        let written = terms_to_store(&stored, &new_term, &observed_terms);
        assert_eq!(written, [StoredLeadership::from(&observed_terms[1]), StoredLeadership::from(&new_term)]);
    }

    #[test]
    fn stored_and_observed_leaderships_are_merged() {
        let stored = vec![led("a1", 1, 10, Some(20), "it handed over"), led("a2", 2, 20, None, "")];
        let observed_terms = [led("a2", 2, 25, Some(70), "a2 is down"), led("a3", 9, 80, None, "")];
        let merged = merge_terms(stored, &observed_terms);
        assert_eq!(merged[0].end_reason, "it handed over");
        assert_eq!(
            (merged[1].started_at, merged[1].ended_at, merged[1].end_reason.as_str()),
            (at(20), Some(at(70)), "a2 is down")
        );
        assert_eq!((merged.len(), merged[2].epoch), (3, Epoch(9)));
    }

    #[test]
    fn stored_leaderships_are_read_back() {
        let term = led("a1", 7, 10, Some(20), "x");
        assert_eq!(StoredLeadership::from(&term).into_past_leader(), Some(term.clone()));
        assert_eq!(StoredLeadership::from(&term).entry().key, "epochs/07");
        assert_eq!(StoredLeadership::from(&led("a1", 64 + 7, 1, None, "")).entry().key, "epochs/07");
    }
}
