//! Queues deployments for a busy task.
//!
//! A task whose inputs keep changing runs back to back, so a caller would never find it idle. A deployment therefore
//! waits in this queue, and is served before the scheduler starts anything else for that task.
//!
//! An approval also waits here, but only for the end of the run that generated its plan. An inspection or a
//! Terraform command waits for the push of an unsaved state, or for a drift check to stop. A guard override waits
//! for the response whose wait it has ended.

use std::time::Duration;

use crate::coordinator::requests::callers::{self, RequestProgress};
use crate::coordinator::requests::context::Context;
use crate::coordinator::requests::{self, speculation};
use crate::coordinator::state::pending_requests::QueuedRequest;
use crate::coordinator::{CallId, ChangeError, Request};
use crate::registry::Source;
use crate::task::TaskError;

/// A queued request is rejected after this long, and its caller retries. This keeps an abandoned request from being
/// applied hours later.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(30);

/// Serves a request, or queues it if it must wait for its task's run.
pub(crate) fn serve_or_queue(caller: CallId, request: Request, cx: &mut Context<'_>) {
    cx.force = false;
    match requests::handle_request(request.clone(), cx) {
        Ok(RequestProgress::Busy(task)) => {
            let deadline = cx.state.time.now.mono + QUEUE_TIMEOUT;
            cx.state.term.callers.enqueue(QueuedRequest { caller, deadline, task, request });
        }
        progress => callers::respond_or_wait(caller, progress, cx.state),
    }
}

/// Serves the queued requests whose task is idle, oldest first, and rejects those that timed out.
pub(crate) fn serve_queued(cx: &mut Context<'_>) {
    for queued in cx.state.term.callers.take_queued() {
        if !cx.leadership.may_respond(&queued.request, cx.state) {
            cx.state.respond_unchanged(queued.caller, Err(ChangeError::NotLeader));
            continue;
        }
        if !keeps_retries(&queued.request) {
            cx.state.tasks.requests().end_retries(&queued.task, cx.state.time.moment());
        }
        if !speculation::is_requested(&queued.request) {
            cx.state.tasks.requests().interrupt_drift_check(&queued.task);
        }
        if can_start(&queued, cx) {
            serve_or_queue(queued.caller, queued.request, cx);
        } else if queued.deadline <= cx.state.time.now.mono {
            cx.state.respond_unchanged(queued.caller, Err(TaskError::Active(queued.task).into()));
        } else {
            cx.state.term.callers.enqueue(queued);
        }
    }
}

/// Whether a queued deployment can start its plan now.
fn can_start(queued: &QueuedRequest, cx: &Context<'_>) -> bool {
    if is_override(&queued.request) {
        !cx.state.tasks.view().expects_response(&queued.task)
    } else if speculation::is_requested(&queued.request) {
        speculation::unused_plan_name(&queued.task, cx).is_some()
    } else {
        !cx.state.tasks.view().has_run(&queued.task)
    }
}

fn is_override(request: &Request) -> bool {
    match request {
        Request::Forced(request) => is_override(request),
        _ => matches!(request, Request::OverrideGuard { .. }),
    }
}

/// Whether a request must not cancel a run's retries: it is an approval or override, or may be only a preview, such as the plan for
/// a pull request.
fn keeps_retries(request: &Request) -> bool {
    match request {
        Request::Forced(request) => keeps_retries(request),
        Request::PlanRevision { source, options, .. } => {
            !options.auto_approve && (options.speculative || !matches!(source, Source::Rollback(_)))
        }
        Request::DecidePlan { .. } | Request::OverrideGuard { .. } => true,
        _ => false,
    }
}
