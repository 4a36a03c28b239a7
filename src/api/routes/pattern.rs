//! The patterns of paths, such as `/v1/tasks/{name}`.

use crate::api::handlers::runs;
use crate::api::ui;

/// The path as a label for metrics. The number of labels is limited, whatever clients send.
pub(crate) fn pattern(path: &str) -> &'static str {
    match path {
        "/v1/status" => "/v1/status",
        "/v1/status/cluster" | "/status/cluster" => "/v1/status/cluster",
        "/v1/status/tasks" => "/v1/status/tasks",
        "/v1/tasks" => "/v1/tasks",
        "/v1/health" => "/v1/health",
        "/v1/cluster" => "/v1/cluster",
        "/v1/cluster/tasks" => "/v1/cluster/tasks",
        "/v1/cluster/step-down" => "/v1/cluster/step-down",
        "/v1/cluster/executors" => "/v1/cluster/executors",
        "/v1/cluster/drain" => "/v1/cluster/drain",
        "/v1/cluster/state" => "/v1/cluster/state",
        "/v1/cluster/leave" => "/v1/cluster/leave",
        "/v1/cluster/reload" => "/v1/cluster/reload",
        "/v1/keyring" => "/v1/keyring",
        "/v1/keyring/install" => "/v1/keyring/install",
        "/v1/keyring/use" => "/v1/keyring/use",
        "/v1/keyring/remove" => "/v1/keyring/remove",
        "/livez" => "/livez",
        "/readyz" => "/readyz",
        "/leader" => "/leader",
        "/metrics" => "/metrics",
        "/openapi.json" => "/openapi.json",
        "/v1/runs" => "/v1/runs",
        "/v1/events" => "/v1/events",
        "/" | ui::PATH => ui::PATH,
        _ if path.starts_with("/ui/") => ui::PATH,
        _ if runs::log_of(path).is_some() => "/v1/runs/{run}/log",
        _ if runs::is_run_path(path) => "/v1/runs/{run}",
        _ if path.starts_with("/v1/status/tasks/") => "/v1/status/tasks/{name}",
        _ if path.starts_with("/v1/tasks/") && path.ends_with("/run") => "/v1/tasks/{name}/run",
        _ if path.starts_with("/v1/tasks/") && path.ends_with("/cancel") => "/v1/tasks/{name}/cancel",
        _ if path.starts_with("/v1/tasks/") && path.ends_with("/plan") => "/v1/tasks/{name}/plan",
        _ if path.starts_with("/v1/tasks/") && path.ends_with("/inputs") => "/v1/tasks/{name}/inputs",
        _ if path.starts_with("/v1/tasks/") && path.ends_with("/approve") => "/v1/tasks/{name}/approve",
        _ if path.starts_with("/v1/tasks/") && path.ends_with("/reject") => "/v1/tasks/{name}/reject",
        _ if path.starts_with("/v1/cluster/state/") => "/v1/cluster/state/{name}",
        _ if path.starts_with("/v1/tasks/") => "/v1/tasks/{name}",
        "/v1/tokens" => "/v1/tokens",
        "/v1/tokens/self" => "/v1/tokens/self",
        "/v1/tokens/bootstrap" => "/v1/tokens/bootstrap",
        _ if path.starts_with("/v1/tokens/") && path.ends_with("/rotate") => "/v1/tokens/{accessor}/rotate",
        _ if path.starts_with("/v1/tokens/") => "/v1/tokens/{accessor}",
        _ => "other",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::handlers::schema;

    #[test]
    fn every_path_of_the_document_has_its_label() {
        let document: serde_json::Value = serde_json::from_str(schema::DOCUMENT).unwrap();
        for path in document["paths"].as_object().unwrap().keys() {
            assert_ne!(pattern(&path.replace("{name}", "x").replace("{accessor}", "x")), "other", "{path}");
        }
    }

    #[test]
    fn unknown_paths_share_one_label() {
        assert_eq!(pattern("/v1/tasks/a"), pattern("/v1/tasks/b"));
        assert_eq!(pattern("/x"), pattern("/y"));
    }
}
