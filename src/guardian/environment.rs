//! Filters the agent's environment for runs.
//!
//! The agent's environment may contain tokens that no task needs. With an allowlist, a run inherits the variables that
//! every program needs (paths, certificates, proxies and locale), and all others must be listed in the configuration.
//! Without one, a run inherits everything except the agent's own secrets, as in CTS, where providers read their
//! credentials from the environment.

use std::collections::BTreeSet;
use std::ffi::OsString;

/// The variable that holds the run ID. Every process of a run has it, so that orphans can be identified.
pub const RUN_ID: &str = "QUORATE_RUN_ID";
/// Holds the task's name.
pub(super) const TASK: &str = "QUORATE_TASK";
/// Holds the epoch, the fencing token.
pub(super) const EPOCH: &str = "QUORATE_EPOCH";

/// Holds the CLI's API token. A run inherits it only if the configuration lists it.
const TOKEN: &str = "QUORATE_TOKEN";

/// Variables that runs always inherit. Proxy variables are common in both upper and lower case.
const INHERITED_VARIABLES: &[&str] = &[
    "PATH",
    "HOME",
    "USER",
    "LOGNAME",
    "SHELL",
    "LANG",
    "LANGUAGE",
    "LC_*",
    "TZ",
    "TMPDIR",
    "SSL_CERT_FILE",
    "SSL_CERT_DIR",
    "HTTP_PROXY",
    "HTTPS_PROXY",
    "NO_PROXY",
    "ALL_PROXY",
    "http_proxy",
    "https_proxy",
    "no_proxy",
    "all_proxy",
];

/// Returns the variables in `agent_env` that a run inherits: everything except `agent_secrets` if `inherit_all` is set,
/// otherwise the built-in list plus `allowlist` (`NAME` or `PREFIX*`). A variable in `agent_secrets` must be listed by
/// its exact name, because a pattern could match it by accident. The variables that the guardian sets (run ID, task,
/// epoch) are never inherited.
pub fn run_env<S: AsRef<str>>(
    agent_env: &[(OsString, OsString)],
    inherit_all: bool,
    allowlist: &[S],
    agent_secrets: &BTreeSet<String>,
) -> Vec<(OsString, OsString)> {
    let is_inherited = |name: &str| {
        let is_agent_secret = agent_secrets.contains(name) || name == TOKEN;
        let is_allowed = if is_agent_secret {
            allowlist.iter().any(|exact| exact.as_ref() == name)
        } else {
            inherit_all
                || INHERITED_VARIABLES
                    .iter()
                    .copied()
                    .chain(allowlist.iter().map(AsRef::as_ref))
                    .any(|pattern| matches(pattern, name))
        };
        is_allowed && ![RUN_ID, TASK, EPOCH].contains(&name)
    };
    // A non-UTF-8 name cannot appear in the configuration, so it is only inherited with `inherit_all`.
    agent_env.iter().filter(|(name, _)| name.to_str().map_or(inherit_all, is_inherited)).cloned().collect()
}

fn matches(pattern: &str, name: &str) -> bool {
    match pattern.strip_suffix('*') {
        Some(prefix) => name.starts_with(prefix),
        None => name == pattern,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(agent_env: &[&str], inherit_all: bool, pass: &[&str]) -> Vec<String> {
        let agent_env: Vec<_> = agent_env.iter().map(|name| (OsString::from(name), OsString::from("x"))).collect();
        let agent_secrets = BTreeSet::from(["GOSSIP_KEY".to_owned()]);
        run_env(&agent_env, inherit_all, pass, &agent_secrets)
            .into_iter()
            .map(|(name, _)| name.into_string().unwrap())
            .collect()
    }

    #[test]
    fn secrets_are_not_inherited_unless_listed() {
        let agent_env = ["PATH", "VAULT_TOKEN", "LC_ALL", "https_proxy", "CONSUL_HTTP_TOKEN"];
        assert_eq!(names(&agent_env, false, &[]), ["PATH", "LC_ALL", "https_proxy"]);
        assert_eq!(
            names(&agent_env, false, &["CONSUL_HTTP_TOKEN"]),
            ["PATH", "LC_ALL", "https_proxy", "CONSUL_HTTP_TOKEN"]
        );
    }

    #[test]
    fn all_variables_pass_except_those_of_the_agent() {
        let agent_env = ["PATH", "VAULT_TOKEN", "GOSSIP_KEY", "QUORATE_TOKEN", "X"];
        assert_eq!(names(&agent_env, true, &[]), ["PATH", "VAULT_TOKEN", "X"]);
        assert_eq!(names(&agent_env, true, &["GOSSIP_KEY"]), ["PATH", "VAULT_TOKEN", "GOSSIP_KEY", "X"]);
    }

    #[test]
    fn agent_secret_variables_are_inherited_only_by_exact_name() {
        let agent_env = ["GOSSIP_KEY", "QUORATE_TOKEN", "QUORATE_TOKENS"];
        for inherit_all in [false, true] {
            assert_eq!(names(&agent_env, inherit_all, &["*"]), ["QUORATE_TOKENS"], "{inherit_all}");
            assert_eq!(
                names(&agent_env, inherit_all, &["QUORATE_*", "GOSSIP_KEY*"]),
                ["QUORATE_TOKENS"],
                "{inherit_all}"
            );
            assert_eq!(
                names(&agent_env, inherit_all, &["*", "QUORATE_TOKEN"]),
                ["QUORATE_TOKEN", "QUORATE_TOKENS"],
                "{inherit_all}"
            );
        }
    }

    #[test]
    fn only_a_trailing_wildcard_matches_by_prefix() {
        assert_eq!(names(&["AWS_REGION", "AWS", "XAWS_A"], false, &["AWS_*"]), ["AWS_REGION"]);
        assert_eq!(names(&["PATHOLOGY", "LC"], false, &[]), Vec::<String>::new());
    }

    #[test]
    fn the_run_id_and_epoch_variables_are_never_inherited() {
        let agent_env = ["QUORATE_RUN_ID", "QUORATE_EPOCH", "QUORATE_INPUT"];
        assert_eq!(names(&agent_env, false, &["QUORATE_*"]), ["QUORATE_INPUT"]);
        assert_eq!(names(&agent_env, true, &[]), ["QUORATE_INPUT"]);
    }
}
