//! Authorizes requests and filters responses by permission. `authentication` identifies the caller.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use actix_web::http::StatusCode;
use quorate_agent::handle::TasksSnapshot;
use quorate_agent::member_health::MemberHealth;
use quorate_cluster::collections::Collect as _;
use quorate_core::access::{Caller, RequiredPermission, Role, Scope, ScopedRoles, UnknownToken};
use quorate_core::health::Dependency;
use quorate_core::registry::DirectoryCommit;
use quorate_core::resource_changes::ResourceChanges;
use quorate_core::task::report::TaskReport;
use quorate_report::tasks_snapshot::SourceReport;

use super::error::ApiError;
use crate::bodies::REDACTED_OUTPUT;

/// Why a request is denied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum AccessDenied {
    /// The caller is not identified.
    Unauthenticated(String),
    /// The caller lacks the permission.
    Forbidden(String),
    /// Too many invalid tokens.
    LockedOut(Duration),
    /// The token is unknown locally, and the leader did not respond to the lookup.
    Unverified { error: ApiError, retry_after: Option<Duration> },
}

impl AccessDenied {
    /// Returns how long the client should wait before retrying.
    pub(crate) fn retry_after(&self) -> Option<Duration> {
        match self {
            Self::LockedOut(remaining) => Some(*remaining),
            Self::Unverified { retry_after, .. } => *retry_after,
            Self::Unauthenticated(_) | Self::Forbidden(_) => None,
        }
    }

    pub(crate) fn invalid_token(reason: &str) -> Self {
        Self::Unauthenticated(format!("the token was rejected: {reason}"))
    }
}

impl From<AccessDenied> for ApiError {
    fn from(denial: AccessDenied) -> Self {
        match denial {
            AccessDenied::Unauthenticated(text) => Self::new(StatusCode::UNAUTHORIZED, text),
            AccessDenied::Forbidden(text) => Self::new(StatusCode::FORBIDDEN, text),
            AccessDenied::LockedOut(remaining) => {
                let seconds = remaining.as_secs() + 1;
                let text =
                    format!("too many invalid tokens: tokens from this address are rejected for another {seconds} s");
                Self::new(StatusCode::TOO_MANY_REQUESTS, text)
            }
            AccessDenied::Unverified { error, .. } => error,
        }
    }
}

impl From<UnknownToken> for AccessDenied {
    fn from(_: UnknownToken) -> Self {
        Self::Unauthenticated(UnknownToken.to_string())
    }
}

/// Checks whether these roles are sufficient.
pub(crate) fn authorize(
    caller: &Caller,
    roles: &ScopedRoles,
    permission: &RequiredPermission,
) -> Result<(), AccessDenied> {
    if roles.allows(permission) {
        return Ok(());
    }
    let identity = &caller.identity;
    if caller.is_local_reader() {
        return Err(AccessDenied::Forbidden(format!(
            "this request requires {permission}; {identity} has {roles}. Only root and the agent's user have full \
             access: use sudo, or add an `access` block to the agent's configuration and use a token"
        )));
    }
    if identity.is_anonymous() {
        return Err(AccessDenied::Unauthenticated(format!(
            "this request requires {permission}, and no token was sent: send one as `Authorization: Bearer ..`"
        )));
    }
    let identity_hint = if permission.requires_identity { ", using a token, a certificate or admin.sock" } else { "" };
    Err(AccessDenied::Forbidden(format!("this request requires {permission}{identity_hint}; {identity} has {roles}")))
}

/// Returns the tasks that a caller may see, each as [`visible_task`] returns it.
pub(crate) fn visible_tasks<'a>(tasks: &'a TasksSnapshot, roles: &ScopedRoles) -> Cow<'a, TasksSnapshot> {
    if roles.has_for_all_tasks(Role::Admin) {
        return Cow::Borrowed(tasks);
    }
    let is_visible = |task: &str| roles.allows_task(Role::Read, task);
    let redact = |task: &Arc<TaskReport>| visible_task(task, roles);
    let differences = tasks.differences.iter().map(|(agent, diffs)| {
        (
            agent.clone(),
            diffs.iter().filter(|(task, _)| is_visible(task)).map(|(t, diff)| (t.clone(), *diff)).collect_map(),
        )
    });
    let mut workspace_warnings = BTreeMap::clone(&tasks.workspace_warnings);
    for (_, warnings) in workspace_warnings.iter_mut().filter(|(task, _)| !roles.allows_task(Role::Operate, task)) {
        warnings.failed_checks.replace_messages(REDACTED_OUTPUT);
    }
    let mut held_back_files = BTreeMap::clone(&tasks.held_back_files);
    held_back_files.retain(|task, _| is_visible(task));
    let has_visible_task = |commit: &&DirectoryCommit| {
        tasks
            .revisions
            .iter()
            .any(|(name, it)| it.record.directory.as_ref() == Some(&commit.directory) && is_visible(name))
    };
    Cow::Owned(TasksSnapshot {
        is_leader: tasks.is_leader,
        tasks: tasks.tasks.filter_map(|task| is_visible(&task.name).then(|| redact(task))),
        specs: tasks.specs.filter_map(|spec| is_visible(&spec.name).then(|| spec.clone())),
        differences: differences.filter(|(_, diffs): &(_, BTreeMap<_, _>)| !diffs.is_empty()).collect_map(),
        // A source's status lists the queries of all tasks.
        sources: if roles.has_for_all_tasks(Role::Operate) {
            tasks.sources.clone()
        } else if roles.allows(&RequiredPermission::new(Role::Read, Scope::Global)) {
            tasks.sources.iter().map(|(id, report)| (id.clone(), without_error_details(report))).collect_map()
        } else {
            [].into()
        },
        unlisted_runs: tasks.unlisted_runs.clone(),
        // These three are read only for the tasks above.
        workspace_warnings: Arc::new(workspace_warnings),
        progress: tasks.progress.clone(),
        revisions: tasks.revisions.clone(),
        pause: tasks.pause.clone(),
        executors: tasks.executors.clone(),
        plans: tasks
            .plans
            .iter()
            .filter(|(task, _)| is_visible(task))
            .map(|(t, plan)| (t.clone(), plan.clone()))
            .collect_map(),
        held_back_files: Arc::new(held_back_files),
        commits: tasks.commits.as_ref().map(|commits| commits.iter().filter(has_visible_task).cloned().collect()),
        deleted: tasks.deleted.iter().filter(|task| is_visible(task)).cloned().collect(),
        removed_task_holds: tasks
            .removed_task_holds
            .iter()
            .filter(|(task, _)| is_visible(task))
            .map(|(task, holds)| (task.clone(), holds.clone()))
            .collect_map(),
    })
}

/// Returns a member's failed checks. An error can name the inventory, service or secret of any task, so a scoped caller
/// gets only the errors that are known to name none of another task's.
pub(super) fn visible_check_errors(health: &MemberHealth, roles: &ScopedRoles) -> BTreeMap<String, String> {
    let blocked = &health.blocked;
    let mut tasks = blocked.as_leader.union(&blocked.as_executor).chain(blocked.unreadable_sites.keys()).peekable();
    let blocks_only_own_tasks = tasks.peek().is_some() && tasks.all(|task| roles.allows_task(Role::Read, task));
    let is_visible = |check: &str| {
        let is_one_of = |checks: &[Dependency]| checks.iter().any(|it| it.as_str() == check);
        roles.allows(&RequiredPermission::new(Role::Read, Scope::Global))
            || is_one_of(&[Dependency::Terraform, Dependency::WorkingDir])
            || is_one_of(&Dependency::SOURCES) && blocks_only_own_tasks
    };
    let mut errors = health.failed_checks.clone();
    for (check, error) in errors.iter_mut().filter(|(check, _)| !is_visible(check)) {
        *error = format!("(the error of its {check} check requires the read role for all tasks)");
    }
    errors
}

/// Removes an inventory's error output, which requires the same role as reading the inventory.
fn without_error_details(report: &SourceReport) -> SourceReport {
    let mut report = report.clone();
    for fault in &mut report.faults {
        fault.error.clone_from(&fault.summary);
    }
    report
}

/// Returns a task's report as the caller may see it. Run output requires `operate`, and a command's arguments `admin`.
pub(super) fn visible_task(task: &Arc<TaskReport>, roles: &ScopedRoles) -> Arc<TaskReport> {
    let mut visible = task.clone();
    if !task.arguments.is_empty() && !roles.allows_task(Role::Admin, &task.name) {
        Arc::make_mut(&mut visible).arguments.clear();
    }
    if !roles.allows_task(Role::Operate, &task.name) {
        remove_outputs(Arc::make_mut(&mut visible));
    }
    visible
}

fn remove_outputs(task: &mut TaskReport) {
    for event in &mut task.events {
        if let Some(error) = &mut event.error {
            REDACTED_OUTPUT.clone_into(error);
        }
        event.resources = event.resources.as_deref().map(without_addresses);
    }
    let reports = task.service_failures.iter_mut().chain(&mut task.unready_instances);
    for reason in reports.flat_map(|report| report.reasons.values_mut()) {
        REDACTED_OUTPUT.clone_into(reason);
    }
    task.holds.iter_mut().for_each(|hold| hold.resources.0.remove_addresses());
    if let Some(error) = task.drift.as_mut().and_then(|drift| drift.error.as_mut()) {
        REDACTED_OUTPUT.clone_into(error);
    }
    if let Some(error) = task.run.as_mut().and_then(|run| run.attempt_error.as_mut()) {
        REDACTED_OUTPUT.clone_into(error);
    }
    if let Some(detected_drift) = task.drift.as_mut().and_then(|drift| drift.detected.as_mut()) {
        detected_drift.resources = detected_drift.resources.as_deref().map(without_addresses);
    }
}

/// Removes resource addresses. Their keys come from task inputs, which require the operate role.
pub(super) fn without_addresses(changes: &ResourceChanges) -> Arc<ResourceChanges> {
    Arc::new(changes.clone().truncated(0))
}

#[cfg(test)]
mod tests {
    use quorate_core::access::Identity;

    use super::*;

    #[test]
    fn an_access_denial_reports_the_required_role_and_the_caller() {
        let permission = RequiredPermission::new(Role::Operate, Scope::Task("web".to_owned()));
        let denial = |identity: &Identity| {
            let caller = Caller { identity: identity.clone(), ..Caller::unknown() };
            authorize(&caller, &ScopedRoles::default(), &permission).unwrap_err()
        };
        let AccessDenied::Unauthenticated(text) = denial(&Identity::Anonymous) else { panic!("401") };
        assert!(
            text.starts_with("this request requires the operate role for task web, and no token was sent"),
            "{text}"
        );
        let AccessDenied::Forbidden(text) = denial(&Identity::Certificate(vec!["ci".to_owned()])) else {
            panic!("403")
        };
        assert_eq!(text, "this request requires the operate role for task web; certificate ci has no role");
    }
}
