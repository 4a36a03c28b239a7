//! Checks where templates, `file()` and `env()` are allowed, and finds the environment variables that they use.
//!
//! Anywhere else a template would be used literally, so it is rejected. CTS allows templates only in
//! `terraform_provider`.

use std::collections::BTreeSet;

use quorate_cluster::collections::Collect as _;
use quorate_terraform::template::{is_template, is_template_variable, looks_like_template, variables};

use super::diagnostic::{Diagnostic, Diagnostics};
use super::settings::EnvNames;
use super::tree::{Kind, Object, Value};

/// Keys that hold the agent's own secrets. Their templates are rendered at startup. `*` matches any label.
const AGENT_SECRET_KEYS: [&[&str]; 8] = [
    &["consul", "token"],
    &["consul", "auth", "username"],
    &["consul", "auth", "password"],
    &["vault", "token"],
    &["high_availability", "cluster", "gossip", "encrypt"],
    &["notify", "*", "webhook"],
    &["notify", "*", "secret"],
    &["telemetry", "otlp", "headers", "*"],
];
/// Blocks in which any string may be a template, rendered when a run starts. `task` validates its own strings.
const RUN_TEMPLATE_KEYS: [&[&str]; 8] = [
    &["terraform_provider"],
    &["driver", "terraform", "backend"],
    &["run_env", "set"],
    &["inventory", "*", "run_env", "set"],
    &["inventory", "*", "nomad", "token"],
    &["inventory", "*", "kubernetes", "token"],
    &["inventory", "*", "http_sd", "authorization"],
    &["task"],
];

/// Rejects misplaced templates, and adds the environment variables that the others read to `names`.
pub(super) fn check(file: &Object, names: &mut EnvNames, problems: &mut Diagnostics) {
    check_object(file, &mut Vec::new(), names, problems);
}

fn check_object<'a>(object: &'a Object, path: &mut Vec<&'a str>, names: &mut EnvNames, problems: &mut Diagnostics) {
    for entry in &object.entries {
        path.push(&entry.key);
        check_value(&entry.value, path, names, problems);
        path.pop();
    }
}

fn check_value<'a>(node: &'a Value, path: &mut Vec<&'a str>, names: &mut EnvNames, problems: &mut Diagnostics) {
    match &node.kind {
        Kind::Text(text) if is_template(text) => check_template(text, node, path, names, problems),
        Kind::List(items) => items.iter().for_each(|item| check_value(item, path, names, problems)),
        Kind::Object(inner) => check_object(inner, path, names, problems),
        Kind::Null | Kind::Bool(_) | Kind::Number(_) | Kind::Text(_) => {}
    }
}

/// Records the environment variables that a template reads, or rejects it if its key does not allow templates.
fn check_template(text: &str, node: &Value, path: &[&str], names: &mut EnvNames, problems: &mut Diagnostics) {
    let has_prefix = |prefix: &&[&str]| {
        path.len() >= prefix.len()
            && path
                .iter()
                .zip(prefix.iter())
                .all(|(actual, expected)| *expected == "*" || actual.eq_ignore_ascii_case(expected))
    };
    if has_prefix(&&["task", "variables"][..]) && !is_template_variable(text) {
        return;
    }
    // The arguments of a program are plain text, which may be a template for that program.
    if has_prefix(&&["inventory", "*", "command"][..]) {
        return;
    }
    let env_variables: BTreeSet<String> = variables(text).into_iter().collect_set();
    if AGENT_SECRET_KEYS.iter().any(|key_path| has_prefix(key_path) && key_path.len() == path.len()) {
        names.agent_secrets.extend(env_variables);
    } else if RUN_TEMPLATE_KEYS.iter().any(has_prefix) {
        names.run_secrets.extend(env_variables);
    } else if looks_like_template(text) {
        let message = "templates are not supported here";
        problems.add(Diagnostic::error(message).at(&node.span, "a template").help(
            "use a literal value; file(\"PATH\"), env(\"NAME\") and templates are for secrets: \
             `consul.token`, `consul.auth`, `vault.token`, `encrypt`, `notify.webhook`, `notify.secret`, \
             `headers` in `telemetry`, `token` and `authorization` in an `inventory`, and values in \
             `terraform_provider`, `backend`, a task's `variables` and `run_env.set`",
        ));
    }
}
