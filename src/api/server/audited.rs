//! Writes the audit trail: one line per write request and per denied request.
//!
//! A [`PendingAuditLine`] tracks a request from its first byte to its response. If the client disconnects or the agent
//! exits first, the line has the outcome `unknown`.

use std::net::IpAddr;

use actix_web::HttpRequest;
use percent_encoding::percent_decode_str;
use quorate_agent::handle::{ApiRequest, ApiResponse, Caller, Handle, LastKnownTasks, Message, RunMode};
use quorate_base::clock;
use quorate_cluster::text::abbreviate;
use quorate_core::access::Identity;
use quorate_report::audit::{AuditLine, AuditTrail, Outcome, Stage};
use serde_json::{Value, json as object};

use crate::bodies::ErrorCause;
use crate::handlers::call::Call;
use crate::handlers::error::{ApiError, ErrorFormat, message};
use crate::handlers::query::{flag, values};
use crate::handlers::{executors, manual, members, patch, pause, state_move};
use crate::routes::{Audit, Details, Operation};
use crate::{ApiContext, limits};

/// Denials based on the caller, its address or its request rate. These are recorded even for reads.
const DENIAL_STATUSES: [u16; 3] = [401, 403, 429];
/// Statuses whose messages Quorate generates itself. Other messages may contain client data or process output.
const SAFE_TEXT_STATUSES: [u16; 8] = [401, 403, 404, 409, 423, 429, 503, 504];

/// How a request is classified for auditing.
#[derive(Debug, Clone, PartialEq, Eq)]
enum RequestKind {
    /// A read that is logged only if it is denied.
    UnauditedRead,
    /// An audited read. Like denials, these lines are rate-limited per client.
    AuditedRead,
    /// An unknown path or method.
    Unknown,
    /// A request with an audit action, usually a write.
    AuditedAction,
}

/// The audit line for a request in progress. If empty, nothing is written.
#[derive(Debug, Default)]
pub(crate) struct PendingAuditLine(Option<Box<Inner>>);

#[derive(Debug)]
struct Inner {
    trail: AuditTrail,
    handle: Handle,
    line: AuditLine,
    kind: RequestKind,
    details: Details,
    error_format: ErrorFormat,
    /// The address of the client, if there is one.
    client: Option<IpAddr>,
    /// The new value of a flag. It is recorded only after a success.
    new_value: Option<Value>,
    /// The request was accepted, so it may have changed something.
    is_accepted: bool,
}

impl PendingAuditLine {
    /// Creates the pending audit log entry for a direct (not forwarded) client request.
    pub(crate) fn new(context: &ApiContext, http: &HttpRequest, operation: &Operation, request: &ApiRequest) -> Self {
        let Some(trail) = &context.audit else { return Self(None) };
        let handle = &context.handle;
        let Call { query, request_id, caller, error_format, .. } = operation.call(request);
        let flags = flags(query);
        let (kind, Audit { action, details }) = classify(operation, request);
        let moved_to = (details == Details::Destination).then(|| state_move::parse_target(query).ok()).flatten();
        let cluster = handle.cluster();
        let line = AuditLine {
            time: clock::wall(),
            stage: Stage::Done,
            request_id: request_id.to_owned(),
            agent: cluster.view.observer.to_string(),
            who: identity_json(&caller.identity),
            from: caller.address.clone(),
            method: http.method().as_str().to_owned(),
            path: operation.route.label.to_owned(),
            action: action.to_owned(),
            task: operation.task().map(|raw| percent_decode_str(raw).decode_utf8().unwrap_or(raw.into()).into_owned()),
            token: operation.token().map(str::to_owned),
            key: None,
            flags,
            before: None,
            after: None,
            outcome: None,
            status: None,
            error: None,
            epoch: cluster.view.epoch.0,
            unwritten: 0,
        };
        let (trail, handle, new_value) = (trail.clone(), handle.clone(), moved_to.map(|to| object!({"task": to})));
        let new_value = new_value.or_else(|| operation.inventory().map(|name| object!({"inventory": name})));
        Self(Some(Box::new(Inner {
            trail,
            handle,
            line,
            kind,
            details,
            error_format,
            client: http.peer_addr().map(|peer| peer.ip()),
            new_value,
            is_accepted: false,
        })))
    }

    /// Sets the identity of the caller.
    pub(crate) fn set_caller(&mut self, caller: &Caller) {
        if let Some(inner) = &mut self.0 {
            inner.line.who = identity_json(&caller.identity);
            inner.line.from.clone_from(&caller.address);
        }
    }

    /// Moves the pending line out, to finish it elsewhere.
    pub(crate) fn take(&mut self) -> Self {
        Self(self.0.take())
    }

    /// Starts auditing a request that is fully received and authorized. If the audit trail is required but cannot be
    /// written, returns the response to reject the request with.
    pub(crate) async fn begin(&mut self, body: &[u8]) -> Result<(), ApiResponse> {
        // Unknown requests are recorded too, because they may change something.
        let Some(inner) =
            self.0.as_mut().filter(|inner| matches!(inner.kind, RequestKind::AuditedAction | RequestKind::Unknown))
        else {
            return Ok(());
        };
        inner.add_from_body(body).await;
        if inner.trail.is_required() {
            let request = AuditLine { stage: Stage::Asked, time: clock::wall(), ..inner.line.clone() };
            if let Err(write_error) = inner.trail.write(&request).await {
                let text = format!("nothing was done: this agent must {write_error}");
                let rejection = ApiError::Unavailable(ErrorCause::AuditFailed, text);
                return Err(rejection.to_response(inner.error_format, &inner.line.request_id));
            }
        }
        inner.is_accepted = true;
        Ok(())
    }

    /// Writes the line after the response is known.
    pub(crate) async fn finish(&mut self, response: &ApiResponse) {
        let Some(mut inner) = self.0.take() else { return };
        let is_denied = DENIAL_STATUSES.contains(&response.status);
        let should_log = match inner.kind {
            RequestKind::AuditedAction | RequestKind::AuditedRead => true,
            RequestKind::Unknown => is_denied || inner.is_accepted || response.status < 400,
            RequestKind::UnauditedRead => is_denied,
        };
        if !should_log {
            return;
        }
        // The request had no effect and can be repeated indefinitely. Such denials must not fill the file and displace
        // other lines.
        if (is_denied || inner.kind == RequestKind::AuditedRead) && !inner.is_accepted {
            let Some(suppressed_count) = inner.trail.record_rejection(inner.client, clock::now().mono) else { return };
            inner.line.unwritten = suppressed_count;
        }
        let line = &mut inner.line;
        line.time = clock::wall();
        line.epoch = inner.handle.cluster().view.epoch.0;
        line.status = Some(response.status);
        let outcome = Outcome::from_status(response.status);
        line.outcome = Some(outcome);
        line.error = SAFE_TEXT_STATUSES.contains(&response.status).then(|| message(&response.body)).flatten();
        if outcome == Outcome::Success {
            line.after = inner.new_value.take();
            add_from_response(line, inner.details, &response.body);
        } else if let Some(stored_change) =
            serde_json::from_slice::<Value>(&response.body).unwrap_or_default().get("change")
        {
            add_from_response(line, inner.details, stored_change.to_string().as_bytes());
        }
        if inner.kind == RequestKind::AuditedAction || inner.is_accepted {
            // The trail counts and reports lost lines.
            drop(inner.trail.write(line).await);
        } else {
            inner.trail.write_in_background(line);
        }
    }
}

impl Drop for PendingAuditLine {
    fn drop(&mut self) {
        let Some(mut inner) = self.0.take().filter(|inner| inner.is_accepted) else { return };
        inner.line.time = clock::wall();
        inner.line.outcome = Some(Outcome::Unknown);
        inner.line.error = Some("the client disconnected or the agent stopped before the response".to_owned());
        inner.trail.write_in_background(&inner.line);
    }
}

impl Inner {
    /// Adds data that only appears in the request body: the name of the created task, and the new value of a flag.
    async fn add_from_body(&mut self, body: &[u8]) {
        match self.details {
            Details::NewTask => {
                let body: Option<Value> = serde_json::from_slice(body).ok();
                self.line.task = body.and_then(|body| body["task"]["name"].as_str().map(str::to_owned));
            }
            Details::Enabled => {
                let Ok(enabled) = patch::parse_enabled(body) else { return };
                if enabled { "task.enable" } else { "task.disable" }.clone_into(&mut self.line.action);
                self.new_value = Some(object!({"enabled": enabled}));
                self.line.before = self.enabled().await.map(|enabled| object!({"enabled": enabled}));
            }
            Details::Command => {
                self.line.after = manual::parse_command(body)
                    .ok()
                    .map(|command| object!({"command": command.redacted_command_line()}));
                self.new_value.clone_from(&self.line.after);
            }
            Details::Pause => {
                let Ok((reason, duration)) = pause::parse_request(body) else { return };
                self.new_value = Some(
                    object!({"reason": reason, "duration": duration.map(quorate_core::definition::duration::show)}),
                );
            }
            Details::Member => {
                self.new_value = members::parse_request(body).ok().map(|it| object!({"member": it.as_str()}));
            }
            Details::Drain => {
                let Ok((member, drained)) = executors::parse_request(body) else { return };
                if !drained {
                    "cluster.undrain".clone_into(&mut self.line.action);
                }
                self.new_value = Some(object!({"member": member.as_str(), "drained": drained}));
            }
            Details::None
            | Details::Read
            | Details::Revisions
            | Details::Destination
            | Details::NewToken
            | Details::Key => {}
        }
    }

    /// Whether the task is enabled now, as far as this agent knows.
    async fn enabled(&self) -> Option<bool> {
        let name = self.line.task.as_deref()?;
        let mut tasks = self.handle.tasks();
        if !tasks.is_leader {
            let last_known = self.handle.send(Message::LastKnown);
            let LastKnownTasks { tasks: local_tasks, .. } =
                tokio::time::timeout(limits::READ_TIMEOUT, last_known).await.ok()?.ok()?;
            tasks = std::sync::Arc::new(local_tasks);
        }
        tasks.tasks.get(name).map(|task| task.enabled)
    }
}

/// Classifies a request and returns what its audit line records.
fn classify(operation: &Operation, request: &ApiRequest) -> (RequestKind, Audit) {
    match operation.audit() {
        Some(Audit { details, .. }) if operation.is_audited_as_inspection(request) => {
            // Nothing changes, so only the task's name is of interest.
            let details = if details == Details::NewTask { details } else { Details::None };
            (RequestKind::AuditedAction, Audit { action: "task.inspect", details })
        }
        Some(audit) if audit.details == Details::Read => (RequestKind::AuditedRead, audit),
        Some(audit) => (RequestKind::AuditedAction, audit),
        None if operation.is_read_only => {
            (RequestKind::UnauditedRead, Audit { action: "read", details: Details::None })
        }
        None => (RequestKind::Unknown, Audit { action: "unknown", details: Details::None }),
    }
}

/// Adds the token, key, revision or exit code that only appears in the response.
fn add_from_response(line: &mut AuditLine, details: Details, response: &[u8]) {
    let parse = || serde_json::from_slice::<Value>(response).unwrap_or_default();
    match details {
        Details::Command => {
            if let Some(after) = &mut line.after {
                after["exit_code"] = parse()["exit_code"].take();
            }
        }
        Details::Revisions => {
            let response = parse();
            [line.before, line.after] =
                ["from", "to"].map(|key| response.get(key).map(|number| object!({"revision": number})));
        }
        Details::NewToken => line.token = parse()["token"]["accessor"].as_str().map(str::to_owned),
        Details::Key => line.key = parse()["fingerprint"].as_str().map(str::to_owned),
        Details::None
        | Details::Read
        | Details::NewTask
        | Details::Enabled
        | Details::Pause
        | Details::Member
        | Details::Drain
        | Details::Destination => {}
    }
}

/// The known flags of a query, as the handlers parse them. The rest is not recorded.
fn flags(query: &str) -> Vec<&'static str> {
    let run = match patch::run_mode(values(query, "run")) {
        Ok(RunMode::Now) => Some("run=now"),
        Ok(RunMode::Inspect) => Some("run=inspect"),
        Ok(RunMode::Later) | Err(_) => None,
    };
    ["cancel", "delete", "force", "override_guard"]
        .into_iter()
        .filter(|name| flag(query, name) == Ok(true))
        .chain(run)
        .collect()
}

/// Formats the caller's identity for the audit trail, without secrets or their hashes.
fn identity_json(identity: &Identity) -> Value {
    let kind = identity.kind();
    match identity {
        Identity::Anonymous | Identity::Member => object!({"kind": kind}),
        Identity::Token(token) if token.accessor.is_empty() => object!({"kind": kind, "known": false}),
        Identity::Token(token) => {
            object!({"kind": kind, "accessor": token.accessor, "description": abbreviate(&token.description, 128)})
        }
        Identity::Certificate(names) => object!({"kind": kind, "names": names.iter().take(4).collect::<Vec<_>>()}),
        Identity::Socket { uid, user, admin } => object!({"kind": kind, "uid": uid, "user": user, "admin": admin}),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn audit_lines_have_the_token_accessor_or_key_fingerprint_but_no_secret() {
        let mut line = AuditLine { action: "token.create".to_owned(), ..AuditLine::sample() };
        add_from_response(&mut line, Details::NewToken, br#"{"token": {"accessor": "1f2e"}, "secret": "qrt_5"}"#);
        assert_eq!((line.token.as_deref(), line.to_json().contains("qrt_")), (Some("1f2e"), false));
        let mut line = AuditLine { action: "keyring.use".to_owned(), ..AuditLine::sample() };
        add_from_response(&mut line, Details::Key, br#"{"fingerprint": "c3e0"}"#);
        assert_eq!(line.key.as_deref(), Some("c3e0"));
    }

    #[test]
    fn only_known_query_flags_are_audited() {
        assert_eq!(flags("run=now&cancel=true&secret=x&force=maybe&cancel=1"), ["cancel", "run=now"]);
        assert_eq!(flags("run=s3cret"), Vec::<&str>::new());
        assert_eq!(flags("run=NOW&force=false&force=true"), ["run=now"]);
    }

    #[test]
    fn the_action_follows_the_run_mode_that_the_handler_uses() {
        let member = quorate_proto::MemberId::new("a1").unwrap();
        for (target, action) in [
            ("/v1/tasks?run=inspect", "task.inspect"),
            ("/v1/tasks?run=INSPECT", "task.inspect"),
            ("/v1/tasks/a/upgrade?run=inspect", "task.upgrade"),
            ("/v1/tasks?run=inspect&run=now", "task.create"),
        ] {
            let request = ApiRequest::from_member(&member, "POST", target, Vec::new());
            assert_eq!(classify(&Operation::from_forwarded(&request), &request).1.action, action, "{target}");
        }
    }
}
