//! One row of the route table.

use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use quorate_agent::handle::Handle;
use quorate_core::access::Role;

use crate::handlers::call::{AgentContext, Call, LeaderContext};
use crate::handlers::error::{ApiResult, ErrorFormat};
use crate::handlers::state;
use crate::limits::{self, BodyLimits};

/// The wildcard method.
const ANY: &str = "ANY";

/// One route of the API.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Route {
    pub(super) method: &'static str,
    /// The path, with at most one parameter in braces.
    pub(super) path: &'static str,
    /// The parameter may contain slashes.
    allows_slashes: bool,
    pub(super) permission: Permission,
    pub(crate) handler: Handler,
    pub(super) audit: Option<Audit>,
    pub(super) inspection: Inspection,
    /// The path in metrics and in the audit trail. Fixed per route, so clients cannot raise label cardinality.
    pub(crate) label: &'static str,
    /// The format of its error responses.
    pub(crate) error_format: ErrorFormat,
    pub(crate) body_limits: BodyLimits,
    /// Whether the content type must be JSON.
    pub(crate) json_only: bool,
    /// How long a follower waits for the leader. `None` means no timeout, because a write may run Terraform.
    pub(super) timeout: Option<Duration>,
    /// A query flag that makes the leader query other systems, so that a follower must wait longer.
    pub(super) slow_flag: Option<&'static str>,
    pub(crate) no_leader_policy: NoLeaderPolicy,
    /// Whether followers forward the request even with `follower_requests = "redirect"`.
    pub(crate) never_redirected: bool,
    pub(crate) stream: Option<StreamKind>,
}

type HandlerFuture<'a> = LocalBoxFuture<'a, ApiResult>;

/// The handler function, and where it runs.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Handler {
    /// The agent that gets the request.
    Agent(for<'a> fn(&'a AgentContext<'a>, &'a Call<'a>) -> HandlerFuture<'a>),
    /// The leader.
    Leader(for<'a> fn(&'a LeaderContext<'a>, &'a Call<'a>) -> HandlerFuture<'a>),
    /// The leader's service for Terraform state.
    State(state::RequestParser),
    /// The agent that receives a call from a peer. Not reachable by clients.
    Peer(for<'a> fn(&'a Handle, &'a Call<'a>) -> HandlerFuture<'a>),
}

/// The permission that a route requires.
#[derive(Debug, Clone, Copy)]
pub(super) enum Permission {
    /// The role for any task. Lists show each caller only its tasks.
    Any(Role),
    /// The role for the task in the path.
    Task(Role),
    /// The role, not limited to some tasks.
    AllTasks(Role),
    /// The role for all tasks, ignoring the permissions granted to anonymous callers.
    Authenticated(Role),
    /// [`READ`] to read, [`ADMIN_ALL`] to change.
    ByMethod,
}

pub(super) const READ: Permission = Permission::Any(Role::Read);
pub(super) const READ_TASK: Permission = Permission::Task(Role::Read);
pub(super) const READ_ALL: Permission = Permission::AllTasks(Role::Read);
pub(super) const OPERATE: Permission = Permission::Any(Role::Operate);
pub(super) const OPERATE_TASK: Permission = Permission::Task(Role::Operate);
pub(super) const OPERATE_ALL: Permission = Permission::AllTasks(Role::Operate);
pub(super) const ADMIN: Permission = Permission::Any(Role::Admin);
pub(super) const ADMIN_TASK: Permission = Permission::Task(Role::Admin);
pub(super) const ADMIN_ALL: Permission = Permission::AllTasks(Role::Admin);
pub(super) const ADMIN_AUTH: Permission = Permission::Authenticated(Role::Admin);
pub(super) const BY_METHOD: Permission = Permission::ByMethod;

/// How the audit trail records a route's requests.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Audit {
    pub(crate) action: &'static str,
    pub(crate) details: Details,
}

/// What an audit line records besides the caller, the path parameter, the flags and the outcome.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Details {
    None,
    /// Nothing, and the lines are rate-limited like denials, because the request only reads.
    Read,
    /// The name of the task in the request body.
    NewTask,
    /// Whether the task was and is enabled. The action becomes `task.enable` or `task.disable`.
    Enabled,
    /// The old and the new revision number.
    Revisions,
    /// The Terraform command and its exit code.
    Command,
    /// The reason and duration of a pause.
    Pause,
    /// The member in the request body.
    Member,
    /// The member, and whether it is drained. If not, the action becomes `cluster.undrain`.
    Drain,
    /// The task that a Terraform state moves to.
    Destination,
    /// The accessor of the new token.
    NewToken,
    /// The fingerprint of the gossip encryption key.
    Key,
}

/// When a request only creates a plan.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Inspection {
    Never,
    Always,
    /// With `run=inspect`. Such a request is audited as `task.inspect`.
    OnRequest,
    /// With `run=inspect`. Such a request is audited under the route's own action.
    OnRequestWithOwnAction,
}

/// What an agent does if no leader responds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NoLeaderPolicy {
    /// Return an error.
    Fail,
    /// Respond from the local replica, with headers that report its age.
    ServeStale,
    /// Use the local replica only if that succeeds, because the leader may have data that this agent is missing.
    ServeStaleIfFound,
    /// Retry on the next leader if the request has no query string. Such a request starts nothing, so it is safe to
    /// retry.
    RetryOnNextLeader,
}

/// The kind of data that a route streams.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StreamKind {
    Log,
    Events,
    /// The response is a snapshot.
    Save,
    /// The request body is a snapshot.
    Restore,
    /// The states of a wait. The client gets only the last one.
    Wait,
}

impl Route {
    pub(super) const fn new(
        method: &'static str,
        path: &'static str,
        handler: Handler,
        permission: Permission,
    ) -> Self {
        Self {
            method,
            path,
            allows_slashes: false,
            permission,
            handler,
            audit: None,
            inspection: Inspection::Never,
            label: path,
            error_format: ErrorFormat::WithRequestId,
            body_limits: limits::BODY,
            json_only: false,
            timeout: None,
            slow_flag: None,
            no_leader_policy: NoLeaderPolicy::Fail,
            never_redirected: false,
            stream: None,
        }
    }

    /// The parameter may contain slashes. As in CTS, the handler then rejects it with 400.
    pub(super) const fn slashes(self) -> Self {
        Self { allows_slashes: true, ..self }
    }

    pub(super) const fn audit(self, action: &'static str, details: Details) -> Self {
        Self { audit: Some(Audit { action, details }), ..self }
    }

    pub(super) const fn inspects(self, inspection: Inspection) -> Self {
        Self { inspection, ..self }
    }

    pub(super) const fn label(self, label: &'static str) -> Self {
        Self { label, ..self }
    }

    /// Errors have no `request_id`, as on the paths of CTS's first API.
    pub(super) const fn plain_errors(self) -> Self {
        Self { error_format: ErrorFormat::Plain, ..self }
    }

    pub(super) const fn body(self, body_limits: BodyLimits) -> Self {
        Self { body_limits, ..self }
    }

    pub(super) const fn json_only(self) -> Self {
        Self { json_only: true, ..self }
    }

    pub(super) const fn slow_with(self, flag: &'static str) -> Self {
        Self { slow_flag: Some(flag), ..self }
    }

    pub(super) const fn read_timeout(self) -> Self {
        Self { timeout: Some(limits::READ_TIMEOUT), ..self }
    }

    /// See [`NoLeaderPolicy::ServeStale`].
    pub(super) const fn stale(self) -> Self {
        Self { no_leader_policy: NoLeaderPolicy::ServeStale, ..self.read_timeout() }
    }

    /// See [`NoLeaderPolicy::ServeStaleIfFound`].
    pub(super) const fn stale_if_found(self) -> Self {
        Self { no_leader_policy: NoLeaderPolicy::ServeStaleIfFound, ..self.read_timeout() }
    }

    /// See [`NoLeaderPolicy::RetryOnNextLeader`].
    pub(super) const fn retryable(self) -> Self {
        Self { no_leader_policy: NoLeaderPolicy::RetryOnNextLeader, ..self }
    }

    pub(super) const fn never_redirected(self) -> Self {
        Self { never_redirected: true, ..self }
    }

    /// Combines the handler's responses into a stream, unless the client requests JSON.
    pub(super) const fn stream(self, kind: StreamKind) -> Self {
        Self { stream: Some(kind), ..self }
    }

    /// Whether only the leader handles this route.
    pub(crate) fn requires_leader(&self) -> bool {
        matches!(self.handler, Handler::Leader(_) | Handler::State(_))
    }

    /// Whether the route is only for calls between agents.
    pub(crate) fn is_peer_only(&self) -> bool {
        matches!(self.handler, Handler::Peer(_))
    }

    /// Whether an agent serves this route from its local replica when there is no leader.
    pub(crate) fn may_be_stale(&self) -> bool {
        matches!(self.no_leader_policy, NoLeaderPolicy::ServeStale | NoLeaderPolicy::ServeStaleIfFound)
    }

    pub(super) fn matches_any_method(&self) -> bool {
        self.method == ANY
    }

    /// Matches a path against this route and returns its parameter, which is empty if the route has none.
    pub(super) fn match_path<'a>(&self, path: &'a str) -> Option<&'a str> {
        let Some((prefix, rest)) = self.path.split_once('{') else { return (path == self.path).then_some("") };
        let (_, suffix) = rest.split_once('}')?;
        // A trailing slash is rejected later, but the audit trail should record the attempted action.
        let is_allowed = |parameter: &&str| self.allows_slashes || !parameter.trim_end_matches('/').contains('/');
        path.strip_circumfix(prefix, suffix).filter(is_allowed)
    }
}

/// Wraps a function in a [`Handler`].
macro_rules! handler {
    (state fn $function:path) => { Handler::State($function) };
    (agent $($rest:tt)+) => { handler!(Agent: $($rest)+) };
    (leader $($rest:tt)+) => { handler!(Leader: $($rest)+) };
    (peer $($rest:tt)+) => { handler!(Peer: $($rest)+) };
    ($who:ident: fn $function:path) => {{
        use $crate::handlers::error::HandlerOutput as _;
        Handler::$who(|at, call| Box::pin(std::future::ready($function(at, call).into_result())))
    }};
    ($who:ident: async $function:path) => { Handler::$who(|at, call| Box::pin($function(at, call))) };
}
pub(super) use handler;

/// Defines `TABLE` and `endpoints`, and in test builds `descriptions`, which has one item for each row.
macro_rules! routes {
    ($(
        $method:ident $path:expr $(, $name:ident)? => $who:ident $form:tt $function:path, $permission:ident
        $(, [$($column:ident $(($($value:expr),+))?),*])? $(=> $description:expr)?;
    )*) => {
        static TABLE: &[Route] = &[$(
            Route::new(stringify!($method), $path, handler!($who $form $function), $permission)
                $($(.$column($($($value),+)?))*)?
        ),*];

        /// The routes that the CLI calls.
        pub mod endpoints {
            $($(
                #[doc = concat!("`", stringify!($method $path), "`")]
                pub const $name: super::Endpoint = super::Endpoint::new(stringify!($method), $path);
            )?)*
        }

        #[cfg(test)]
        fn descriptions() -> Vec<Option<description::Description>> {
            use serde_json::json;

            use self::description::*;
            use crate::bodies::*;

            vec![$(Vec::from([$($description)?]).pop()),*]
        }
    };
}
pub(super) use routes;
