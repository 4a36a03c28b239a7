//! Resolves a request to its route and path parameter.

use std::time::Duration;

use percent_encoding::percent_decode_str;
use quorate_agent::handle::{ApiRequest, RunMode};
use quorate_core::access::{RequiredPermission, Role, Scope};

use super::TABLE;
use super::route::{Audit, BY_METHOD, Handler, Inspection, Permission, Route, handler};
use crate::handlers::call::Call;
use crate::handlers::query::values;
use crate::handlers::{patch, refusal};
use crate::limits;

/// The fallback route for requests that match no row.
const FALLBACK_ROUTE: Route = Route::new("", "other", handler!(agent fn refusal::reject_on_agent), BY_METHOD);
/// The fallback route for unmatched requests on a leader path.
const LEADER_FALLBACK_ROUTE: Route = Route::new("", "other", handler!(leader fn refusal::reject_on_leader), BY_METHOD);

/// A parsed request. Unsupported methods and paths resolve to a handler that rejects them.
#[derive(Debug, Clone)]
pub(crate) struct Operation {
    pub(crate) route: Route,
    /// The undecoded path parameter, or empty if there is none.
    path_param: String,
    /// Whether the method is read-only.
    pub(crate) is_read_only: bool,
    /// Whether the path has no empty segments. Other paths are ambiguous and are rejected.
    pub(crate) is_canonical: bool,
    /// Whether the API supports any method on this path.
    is_known_path: bool,
}

impl Operation {
    /// Parses the request of a client.
    pub(crate) fn parse(method: &str, path: &str) -> Self {
        Self::match_route(&TABLE.iter().filter(|route| !route.is_peer_only()), method, path)
    }

    /// Parses a request that another agent has sent.
    pub(crate) fn from_forwarded(request: &ApiRequest) -> Self {
        Self::match_route(&TABLE.iter(), &request.method, request.target.split('?').next().unwrap_or_default())
    }

    fn match_route(rows: &(impl Iterator<Item = &'static Route> + Clone), method: &str, raw_path: &str) -> Self {
        let is_read_only = matches!(method, "GET" | "HEAD" | "OPTIONS");
        let method = if is_read_only { "GET" } else { method };
        // The first row for a path defines the settings that all its methods share.
        let path_route = rows.clone().find(|route| route.match_path(raw_path).is_some()).unwrap_or(&FALLBACK_ROUTE);
        let path = strip_allowed_slash(method, raw_path);
        let mut method_routes = rows.clone().filter(|route| route.matches_any_method() || route.method == method);
        let fallback = if path_route.requires_leader() { LEADER_FALLBACK_ROUTE } else { FALLBACK_ROUTE };
        let (mut route, path_param) =
            method_routes.find_map(|route| Some((*route, route.match_path(path)?))).unwrap_or((fallback, ""));
        (route.label, route.error_format, route.body_limits) =
            (path_route.label, path_route.error_format, path_route.body_limits);
        route.never_redirected = path_route.never_redirected;
        Self {
            route,
            path_param: path_param.to_owned(),
            is_read_only,
            is_canonical: path == "/" || !(path.contains("//") || path.ends_with('/')),
            is_known_path: !path_route.method.is_empty() && !path_route.matches_any_method(),
        }
    }

    /// Builds the argument that is passed to the handler.
    pub(crate) fn call<'a>(&'a self, request: &'a ApiRequest) -> Call<'a> {
        let (path, query) = request.target.split_once('?').unwrap_or((&request.target, ""));
        let ApiRequest { method, body, request_id, caller, .. } = request;
        let (path_param, error_format, is_known_path) = (&self.path_param, self.route.error_format, self.is_known_path);
        Call { method, path, path_param, query, body, request_id, caller, error_format, is_known_path }
    }

    /// How long a follower waits for the leader's response, if there is a limit.
    pub(crate) fn timeout(&self, request: &ApiRequest) -> Option<Duration> {
        let is_slow = self.route.slow_flag.is_some_and(|flag| self.call(request).flag(flag) == Ok(true));
        if is_slow { Some(limits::COMMAND_TIMEOUT) } else { self.route.timeout }
    }

    /// Whether the request only creates a plan, so that it can be canceled if the caller disconnects.
    pub(crate) fn is_inspection(&self, request: &ApiRequest) -> bool {
        match self.route.inspection {
            Inspection::Never => false,
            Inspection::Always => true,
            Inspection::OnRequest | Inspection::OnRequestWithOwnAction => {
                patch::run_mode(values(self.call(request).query, "run")) == Ok(RunMode::Inspect)
            }
        }
    }

    /// The permission that the caller needs.
    pub(crate) fn required_permission(&self) -> RequiredPermission {
        match self.route.permission {
            Permission::Any(role) => RequiredPermission::new(role, Scope::Any),
            Permission::Task(role) => {
                let raw = if self.route.matches_any_method() { self.first_segment() } else { &self.path_param };
                // An empty or invalid name matches no task, so it requires a role for all tasks.
                let name = percent_decode_str(raw).decode_utf8().ok().filter(|name| !name.is_empty());
                RequiredPermission::new(role, name.map_or(Scope::Global, |name| Scope::Task(name.into_owned())))
            }
            Permission::AllTasks(role) => RequiredPermission::new(role, Scope::Global),
            Permission::Authenticated(role) => RequiredPermission::new(role, Scope::Global).require_identity(),
            Permission::ByMethod if self.is_read_only => RequiredPermission::new(Role::Read, Scope::Any),
            Permission::ByMethod => RequiredPermission::new(Role::Admin, Scope::Global),
        }
    }

    /// Returns how the route is audited, or `None` for ordinary reads and unsupported requests.
    pub(crate) fn audit(&self) -> Option<Audit> {
        self.route.audit.filter(|_| !self.path_param.trim_end_matches('/').contains('/'))
    }

    /// Whether the request is audited as an inspection instead of the change that it plans.
    pub(crate) fn is_audited_as_inspection(&self, request: &ApiRequest) -> bool {
        self.route.inspection == Inspection::OnRequest && self.is_inspection(request)
    }

    /// Returns the undecoded task name from the path.
    pub(crate) fn task(&self) -> Option<&str> {
        self.route.path.contains("{name}").then(|| self.first_segment())
    }

    /// Returns the undecoded inventory name from the path.
    pub(crate) fn inventory(&self) -> Option<&str> {
        self.route.path.contains("{inventory}").then(|| self.first_segment())
    }

    /// Returns the token accessor from the path.
    pub(crate) fn token(&self) -> Option<&str> {
        let is_accessor = |part: &&str| !matches!(*part, "" | "bootstrap" | "self");
        self.route.path.contains("{accessor}").then(|| self.first_segment()).filter(is_accessor)
    }

    fn first_segment(&self) -> &str {
        self.path_param.split('/').next().unwrap_or_default()
    }
}

/// Strips a trailing slash where it is allowed: on CTS collections, except when creating.
fn strip_allowed_slash<'a>(method: &str, path: &'a str) -> &'a str {
    let is_allowed = match path {
        "/v1/tasks/" | "/v1/status/tasks/" => method != "POST",
        "/v1/status/" => method == "GET",
        _ => false,
    };
    if is_allowed { path.trim_end_matches('/') } else { path }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::routes::openapi::documented_routes;

    #[test]
    fn only_requests_that_plan_are_inspections() {
        let is_inspection = |line: &str| {
            let (method, rest) = line.split_once(' ').unwrap();
            let member = quorate_proto::MemberId::new("a1").unwrap();
            let request = ApiRequest::from_member(&member, method, &format!("/v1/tasks{rest}"), Vec::new());
            Operation::from_forwarded(&request).is_inspection(&request)
        };
        for line in ["POST ", "PATCH /a", "POST /a/deploy", "POST /a/rollback", "POST /a/upgrade", "POST /a/destroy"] {
            assert!(is_inspection(&format!("{line}?run=inspect")) && !is_inspection(line), "{line}");
        }
        assert!(is_inspection("POST /a/inspect"));
        assert!(!is_inspection("PATCH /a?run=now") && !is_inspection("POST /a/terraform?run=inspect"));
    }

    /// Every operation of the API with its required permission. The test below fails if one is missing.
    const NEEDS: &[(&str, &str, &str)] = &[
        ("GET", "/livez", "read any"),
        ("GET", "/readyz", "read any"),
        ("GET", "/leader", "read any"),
        ("GET", "/metrics", "read whole"),
        ("GET", "/openapi.json", "read any"),
        ("GET", "/v1/health", "read any"),
        ("GET", "/v1/status", "read any"),
        ("GET", "/v1/status/tasks", "read any"),
        ("GET", "/v1/status/tasks/{name}", "read task"),
        ("GET", "/v1/status/cluster", "read any"),
        ("GET", "/status/cluster", "read any"),
        ("GET", "/v1/attention", "read any"),
        ("POST", "/v1/cluster/commits", "admin any"),
        ("GET", "/v1/cluster", "read any"),
        ("GET", "/v1/cluster/tasks", "read any"),
        ("GET", "/v1/tasks", "read any"),
        ("POST", "/v1/tasks", "admin any"),
        ("GET", "/v1/wait", "read any"),
        ("GET", "/v1/instances/{instance}", "read any"),
        ("GET", "/v1/tasks/{name}", "read task"),
        ("PATCH", "/v1/tasks/{name}", "operate task"),
        ("DELETE", "/v1/tasks/{name}", "admin task"),
        ("POST", "/v1/tasks/{name}/run", "operate task"),
        ("POST", "/v1/tasks/{name}/retry", "operate task"),
        ("POST", "/v1/tasks/{name}/cancel", "operate task"),
        ("POST", "/v1/tasks/{name}/accept-hidden", "admin whole"),
        ("GET", "/v1/tasks/{name}/plan", "operate task"),
        ("GET", "/v1/tasks/{name}/outputs", "operate task"),
        ("GET", "/v1/tasks/{name}/inputs", "operate task"),
        ("GET", "/v1/tasks/{name}/instances", "operate task"),
        ("GET", "/v1/tasks/{name}/removal", "operate task"),
        ("GET", "/v1/service-tasks", "read any"),
        ("POST", "/v1/tasks/{name}/approve", "operate task"),
        ("POST", "/v1/tasks/{name}/deploy", "admin task"),
        ("POST", "/v1/tasks/{name}/rollback", "admin task"),
        ("GET", "/v1/tasks/{name}/history", "read task"),
        ("POST", "/v1/tasks/{name}/upgrade", "admin task"),
        ("POST", "/v1/tasks/{name}/reject", "operate task"),
        ("POST", "/v1/tasks/{name}/inspect", "operate task"),
        ("POST", "/v1/tasks/{name}/terraform", "admin task"),
        ("POST", "/v1/tasks/{name}/destroy", "admin task"),
        ("GET", "/v1/events", "read any"),
        ("GET", "/v1/runs", "read any"),
        ("GET", "/v1/runs/{run}", "read any"),
        ("GET", "/v1/runs/{run}/log", "operate any"),
        ("POST", "/v1/cluster/step-down", "operate whole"),
        ("POST", "/v1/cluster/transfer-leadership", "operate whole"),
        ("GET", "/v1/cluster/executors", "read any"),
        ("PUT", "/v1/cluster/drain", "operate whole"),
        ("GET", "/v1/cluster/pause", "read any"),
        ("POST", "/v1/cluster/pause", "operate whole"),
        ("POST", "/v1/cluster/resume", "operate whole"),
        ("POST", "/v1/cluster/leave", "admin whole"),
        ("POST", "/v1/cluster/force-leave", "admin whole"),
        ("POST", "/v1/cluster/reload", "admin whole"),
        ("GET", "/v1/inventories/{inventory}", "operate whole"),
        ("POST", "/v1/inventories/{inventory}/refresh", "operate whole"),
        ("GET", "/v1/keyring", "read any"),
        ("POST", "/v1/keyring/install", "admin whole"),
        ("POST", "/v1/keyring/use", "admin whole"),
        ("POST", "/v1/keyring/remove", "admin whole"),
        ("GET", "/v1/cluster/state", "read any"),
        ("GET", "/v1/cluster/state/{name}", "admin task"),
        ("PUT", "/v1/cluster/state/{name}", "admin task"),
        ("GET", "/v1/cluster/state/{name}/history", "read task"),
        ("GET", "/v1/cluster/state/{name}/resources", "operate task"),
        ("POST", "/v1/cluster/state/{name}/restore", "admin task"),
        ("POST", "/v1/cluster/state/{name}/dismiss", "admin task"),
        ("POST", "/v1/cluster/state/{name}/move", "admin task"),
        ("DELETE", "/v1/cluster/state/{name}", "admin task"),
        ("GET", "/v1/snapshot", "admin whole named"),
        ("PUT", "/v1/snapshot", "admin whole named"),
        ("POST", "/v1/snapshot/check", "admin whole named"),
        ("GET", "/v1/tokens", "admin whole named"),
        ("POST", "/v1/tokens", "admin whole named"),
        ("GET", "/v1/tokens/self", "read any"),
        ("POST", "/v1/tokens/bootstrap", "admin whole named"),
        ("GET", "/v1/tokens/{accessor}", "admin whole named"),
        ("DELETE", "/v1/tokens/{accessor}", "admin whole named"),
        ("POST", "/v1/tokens/{accessor}/rotate", "admin whole named"),
    ];

    fn words(need: &RequiredPermission) -> String {
        let scope = match &need.scope {
            Scope::Any => "any",
            Scope::Task(name) => {
                assert_eq!(name, "web-1");
                "task"
            }
            Scope::Global => "whole",
        };
        format!("{} {scope}{}", need.role, if need.requires_identity { " named" } else { "" })
    }

    #[test]
    fn every_operation_needs_its_permission() {
        for (method, path, need) in NEEDS {
            let operation = Operation::parse(method, &path.replace("{name}", "web%2D1"));
            assert_eq!(words(&operation.required_permission()), *need, "{method} {path}");
        }
        for (Route { method, path, .. }, _) in documented_routes() {
            assert!(NEEDS.iter().any(|(m, p, _)| (m, p) == (&method, &path)), "{method} {path} is not in NEEDS");
        }
    }

    #[test]
    fn no_route_is_shadowed_by_an_earlier_one() {
        for route in TABLE {
            let found = Operation::match_route(&TABLE.iter(), route.method, route.path).route;
            assert_eq!((found.method, found.path), (route.method, route.path));
        }
    }

    #[test]
    fn documented_routes_have_the_same_settings_as_the_matched_route() {
        for (route, _) in documented_routes() {
            let found = Operation::parse(route.method, route.path).route;
            let common = |route: &Route| (route.label, route.error_format, route.body_limits, route.never_redirected);
            assert_eq!(common(&found), common(&route), "{} {}", route.method, route.path);
        }
    }

    #[test]
    fn every_mutating_route_has_an_audit_action() {
        for (Route { method, path, .. }, _) in documented_routes() {
            let operation = Operation::parse(method, &path.replace("{name}", "web"));
            // A snapshot contains every cluster secret, so reading one is audited. So is reading a task's history.
            let is_recorded = method != "GET" || ["/v1/snapshot", "/v1/tasks/{name}/history"].contains(&path);
            assert_eq!(operation.audit().is_some_and(|it| it.action.contains('.')), is_recorded, "{method} {path}");
            assert_eq!(operation.task(), path.contains("{name}").then_some("web"), "{method} {path}");
        }
        assert_eq!(
            Operation::parse("PUT", "/v1/cluster/state/web/").audit().map(|audit| audit.action),
            Some("state.push")
        );
        let token = |path| Operation::parse("POST", path).token().map(str::to_owned);
        assert_eq!(token("/v1/tokens/1f2e/rotate").as_deref(), Some("1f2e"));
        assert_eq!(["/v1/tokens/bootstrap", "/v1/tokens", "/v1/tokens/"].map(token), [None, None, None]);
    }

    #[test]
    fn unsupported_requests_have_a_permission_and_a_label_but_no_audit_action() {
        for (method, path, need, label, is_of_leader) in [
            ("GET", "/x", "read any", "other", false),
            ("DELETE", "/y", "admin whole", "other", false),
            ("POST", "/", "admin whole", "/ui", false),
            ("POST", "/v1/keyring", "admin whole", "/v1/keyring", false),
            ("GET", "/v1/cluster/leave", "read any", "/v1/cluster/leave", false),
            ("POST", "/v1/statusx", "admin whole", "other", false),
            ("GET", "/v1/tasksx", "read any", "other", false),
            ("GET", "/v1/tokensx", "read any", "other", false),
            ("GET", "/v1/cluster/states", "read any", "other", false),
            ("POST", "/v1/cluster/erase", "admin whole", "other", false),
            ("POST", "/internal/state", "admin whole", "other", false),
            ("PUT", "/v1/cluster/files", "admin whole", "other", false),
            ("POST", "/v1/status", "admin whole", "/v1/status", true),
            ("POST", "/v1/events", "admin whole", "/v1/events", true),
            ("GET", "/v1/cluster/drain", "operate whole", "/v1/cluster/drain", true),
            ("PUT", "/v1/tasks/web-1", "admin task", "/v1/tasks/{name}", true),
            ("PUT", "/v1/tasks/web-1/run", "operate task", "/v1/tasks/{name}/run", true),
            ("POST", "/v1/tasks/web-1/erase", "admin task", "/v1/tasks/{name}", true),
            ("GET", "/v1/cluster/state/web-1/x", "admin task", "/v1/cluster/state/{name}", true),
            ("GET", "/v1/tokens/a/b", "admin whole named", "/v1/tokens/{accessor}", true),
            ("DELETE", "/v1/tokens/self", "admin whole named", "/v1/tokens/self", true),
        ] {
            let it = Operation::parse(method, path);
            let found = (
                words(&it.required_permission()),
                it.route.label,
                it.route.requires_leader(),
                it.audit().map(|audit| audit.action),
            );
            assert_eq!(found, (need.to_owned(), label, is_of_leader, None), "{method} {path}");
        }
    }

    #[test]
    fn permission_scopes_decode_task_names_like_the_handlers() {
        let scope = |method, path| Operation::parse(method, path).required_permission().scope;
        assert_eq!(scope("GET", "/v1/tasks/"), Scope::Any);
        assert_eq!(scope("GET", "/v1/tasks/%ff"), Scope::Global);
        assert_eq!(scope("GET", "/v1/tasks/web%2D1"), Scope::Task("web-1".to_owned()));
        assert_eq!(scope("POST", "/v1/tasks/web-1/x/run"), Scope::Task("web-1/x".to_owned()));
        for (method, path) in [
            ("POST", "/v1/tasks//run"),
            ("PATCH", "/v1/tasks/"),
            ("GET", "/v1/cluster/state//db"),
            ("GET", "/v1/cluster/state//history"),
            ("PUT", "/v1/cluster/state/"),
        ] {
            assert_eq!(scope(method, path), Scope::Global, "an empty name is nobody's: {method} {path}");
        }
    }

    #[test]
    fn a_path_with_an_empty_segment_is_not_canonical() {
        let is_plain = |method, path| Operation::parse(method, path).is_canonical;
        for path in [
            "/v1/cluster/state/",
            "/v1/cluster/state//db",
            "//v1/status",
            "/v1/tokens/",
            "/v1/tasks//run",
            "/v1/tasks/web/",
        ] {
            assert!(!is_plain("GET", path) && !is_plain("POST", path), "{path}");
        }
        assert!(is_plain("GET", "/v1/tasks/") && is_plain("PATCH", "/v1/tasks/") && !is_plain("POST", "/v1/tasks/"));
        for path in ["/", "/livez", "/v1/status/tasks/web", "/v1/tokens"] {
            assert!(is_plain("GET", path) && is_plain("POST", path), "{path}");
        }
    }
}
