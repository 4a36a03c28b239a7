//! `/v1/events`: cluster events, served by the leader and filtered by the caller's permissions. `server::follow` turns
//! them into a stream.

use actix_web::http::StatusCode;
use quorate_agent::event_stream::{Batch, ClusterEvent, Entry};
use quorate_cluster::view::MemberChange;
use quorate_core::access::Role;
use quorate_core::coordinator::{TaskEvent, TaskEventKind};

use super::approve;
use super::call::{Call, LeaderContext};
use super::error::{ApiError, ApiResult, json};
use super::query::form_pairs;
use super::runs;
use super::time::rfc3339;
use crate::bodies::{EventBody, EventsBody, RunBody};

/// Maximum number of events in one response.
const BATCH_SIZE: usize = 500;
/// All kinds of events.
const KINDS: [&str; 7] = ["run", "member", "leadership", "approval", "drift", "hold", "sync"];

/// The events that a client wants.
#[derive(Debug, Default, PartialEq, Eq)]
struct Filter {
    /// The tasks to include. Empty means all.
    tasks: Vec<String>,
    /// The event kinds to include. Empty means all.
    kinds: Vec<String>,
    /// Epoch and number of the last event that the client has.
    after: Option<(u64, u64)>,
}

impl Filter {
    fn parse(query: &str) -> ApiResult<Self> {
        let mut filter = Self::default();
        for (key, value) in form_pairs(query) {
            match key.as_str() {
                "task" => filter.tasks.push(value),
                "kind" => {
                    for kind in value.split(',') {
                        if !KINDS.contains(&kind) {
                            return Err(ApiError::invalid(format!(
                                "unknown event kind '{kind}', expected one of: {}",
                                KINDS.join(", ")
                            )));
                        }
                        filter.kinds.push(kind.to_owned());
                    }
                }
                "after" => {
                    let cursor = value.split_once('-').and_then(|(a, b)| Some((a.parse().ok()?, b.parse().ok()?)));
                    filter.after =
                        Some(cursor.ok_or_else(|| ApiError::invalid(format!("'{value}' is not a valid event ID")))?);
                }
                _ => {}
            }
        }
        Ok(filter)
    }

    fn matches(&self, event: &EventBody) -> bool {
        let kind_matches = self.kinds.is_empty() || self.kinds.contains(&event.kind);
        // Cluster events have no task. A client that filters by task only gets them if it specifies their kind.
        let task_matches = match &event.task {
            Some(task) => self.tasks.is_empty() || self.tasks.contains(task),
            None => self.tasks.is_empty() || !self.kinds.is_empty(),
        };
        kind_matches && task_matches
    }
}

/// Returns the events after a given one. Runs on the leader.
pub(crate) fn respond(context: &LeaderContext<'_>, call: &Call<'_>) -> ApiResult {
    let filter = Filter::parse(call.query)?;
    let batch = context.handle.event_stream.entries_after(filter.after, BATCH_SIZE).ok_or(ApiError::NotLeader)?;
    let Batch { epoch, entries, has_gap, last_number } = batch;
    let is_visible = |event: &EventBody| {
        event.task.as_ref().is_none_or(|task| context.roles.allows_task(Role::Read, task)) && filter.matches(event)
    };
    let body = EventsBody {
        events: entries.iter().map(|entry| event_body(context, epoch, entry)).filter(is_visible).collect(),
        gap: has_gap,
        next: format!("{epoch}-{last_number}"),
        request_id: call.id(),
    };
    Ok(json(StatusCode::OK, &body))
}

fn event_body(context: &LeaderContext<'_>, epoch: u64, entry: &Entry) -> EventBody {
    let base = EventBody {
        id: Some(format!("{epoch}-{}", entry.number)),
        at: rfc3339(entry.observed_at),
        epoch: Some(epoch),
        ..EventBody::default()
    };
    match &entry.event {
        ClusterEvent::Task(event) => task_event_body(context, event, base),
        ClusterEvent::LeaderElected { leader, reason } => EventBody {
            kind: "leadership".to_owned(),
            what: "gained".to_owned(),
            agent: Some(leader.to_string()),
            why: Some(reason.clone()),
            ..base
        },
        ClusterEvent::Member(MemberChange { id, state, voter, .. }) => EventBody {
            kind: "member".to_owned(),
            what: state.map_or("removed", quorate_cluster::member::MemberState::as_str).to_owned(),
            agent: Some(id.to_string()),
            voter: Some(*voter),
            ..base
        },
    }
}

fn task_event_body(
    context: &LeaderContext<'_>,
    TaskEvent { task, kind: event_kind }: &TaskEvent,
    base: EventBody,
) -> EventBody {
    let body = |kind: &str, action: &str| EventBody {
        kind: kind.to_owned(),
        what: action.to_owned(),
        task: Some(task.to_string()),
        ..base
    };
    let with_run = |run: RunBody, body: EventBody| EventBody { run: Some(run), ..body };
    match event_kind {
        TaskEventKind::Started(run) => with_run(runs::active_run_body(task, run, context), body("run", "started")),
        TaskEventKind::Cancelled(run) => with_run(runs::active_run_body(task, run, context), body("run", "cancelled")),
        TaskEventKind::Ended { event, .. } => {
            with_run(runs::finished_run_body(task, event, context.roles), body("run", "ended"))
        }
        TaskEventKind::Drift(state) => EventBody {
            why: state.detected.as_ref().map(|drift| drift.text.clone()),
            ..body("drift", if state.detected.is_some() { "found" } else { "gone" })
        },
        TaskEventKind::Held(hold) => {
            EventBody { why: Some(hold.summary()), ..body("hold", if hold.blocks { "held" } else { "marked" }) }
        }
        TaskEventKind::Released(hold) => EventBody { why: Some(hold.summary()), ..body("hold", "released") },
        TaskEventKind::Plan(plan) => {
            let action = plan.decision.as_ref().map_or("waits", |it| if it.approved { "approved" } else { "rejected" });
            EventBody { plan: Some(approve::plan_body(plan)), ..body("approval", action) }
        }
        TaskEventKind::Behind(behind, next) => {
            EventBody { why: Some(next.advice_for(&behind.reason).to_string()), ..body("sync", "behind") }
        }
        TaskEventKind::InSync => body("sync", "in-sync"),
        TaskEventKind::PlanRemoved(plan) => {
            EventBody { plan: Some(approve::plan_body(plan)), ..body("approval", "gone") }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_filtered_by_task_and_kind() {
        let of = |query: &str| Filter::parse(query).unwrap();
        let run =
            |task: &str| EventBody { kind: "run".to_owned(), task: Some(task.to_owned()), ..EventBody::default() };
        let member = EventBody { kind: "member".to_owned(), ..EventBody::default() };
        assert!(of("").matches(&run("a")) && of("").matches(&member));
        assert!(of("task=a").matches(&run("a")) && !of("task=a").matches(&run("b")) && !of("task=a").matches(&member));
        assert!(of("kind=member,run&task=a").matches(&member) && of("kind=run&kind=member").matches(&run("b")));
        assert!(!of("kind=leadership").matches(&run("a")));
        assert_eq!(of("after=7-12").after, Some((7, 12)));
        assert!(Filter::parse("kind=x").is_err() && Filter::parse("after=7").is_err());
    }
}
