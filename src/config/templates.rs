//! Checks where templates, `file()` and `env()` are allowed, and finds the environment variables that they use.
//!
//! Anywhere else a template would be used literally, so it is rejected. CTS allows templates only in
//! `terraform_provider`.

use std::collections::BTreeSet;

use quorate_cluster::collections::Collect as _;
use quorate_terraform::literal::is_constant;
use quorate_terraform::template::{
    ignored_error, is_template, is_template_variable, looks_like_template, syntax_error, variables,
};

use super::diagnostic::{Diagnostic, Diagnostics};
use super::settings::EnvNames;
use super::tree::{Kind, Object, Value};

/// Keys that hold the agent's own secrets, which runs do not inherit. `*` matches any label.
const AGENT_SECRET_KEYS: [&[&str]; 11] = [
    &["consul", "token"],
    &["consul", "auth", "username"],
    &["consul", "auth", "password"],
    &["vault", "token"],
    &["high_availability", "cluster", "gossip", "encrypt"],
    &["notify", "*", "webhook"],
    &["notify", "*", "secret"],
    &["telemetry", "otlp", "headers", "*"],
    &["inventory", "*", "nomad", "token"],
    &["inventory", "*", "kubernetes", "token"],
    &["inventory", "*", "http_sd", "authorization"],
];
/// Blocks in which any string may be a template, rendered when a run starts. `task` validates its own strings.
const RUN_TEMPLATE_KEYS: [&[&str]; 5] = [
    &["terraform_provider"],
    &["driver", "terraform", "backend"],
    &["run_env", "set"],
    &["inventory", "*", "run_env", "set"],
    &["task"],
];

/// Rejects misplaced templates, and adds the environment variables that the others read to `names`.
pub(super) fn check(file: &Object, names: &mut EnvNames, problems: &mut Diagnostics) {
    visit_object(file, &mut Vec::new(), &mut |text, node, path| {
        if is_template(text) {
            check_template(text, node, path, names, problems);
        }
    });
    warn_unparsed(file, problems);
}

/// Warns about the strings that would read a value if they could be parsed.
pub(super) fn warn_unparsed(file: &Object, problems: &mut Diagnostics) {
    visit_object(file, &mut Vec::new(), &mut |text, node, path| {
        let Some(error) = ignored_error(text).or_else(|| syntax_error(text)) else { return };
        let allows_templates = if has_prefix(path, &["task"]) {
            has_prefix(path, &["task", "run_env", "set"])
                || has_prefix(path, &["task", "variables"]) && !is_constant(text)
        } else {
            AGENT_SECRET_KEYS.iter().chain(&RUN_TEMPLATE_KEYS).any(|prefix| has_prefix(path, prefix))
        };
        if allows_templates {
            let result = if is_template(text) { "cannot be evaluated" } else { "is used as plain text" };
            let message = format!("`{}` {result}, because its template cannot be parsed", path.join("."));
            problems.add(Diagnostic::warning(message).at(&node.span, "not evaluated").help(error.to_string()));
        }
    });
}

/// A callback that receives a string, its node, and the keys and labels that lead to it.
type Visit<'a> = dyn FnMut(&str, &Value, &[&str]) + 'a;

fn visit_object<'a>(object: &'a Object, path: &mut Vec<&'a str>, visit: &mut Visit<'_>) {
    for entry in &object.entries {
        path.push(&entry.key);
        visit_value(&entry.value, path, visit);
        path.pop();
    }
}

fn visit_value<'a>(node: &'a Value, path: &mut Vec<&'a str>, visit: &mut Visit<'_>) {
    match &node.kind {
        Kind::Text(text) => visit(text, node, path),
        Kind::List(items) => items.iter().for_each(|item| visit_value(item, path, visit)),
        Kind::Object(inner) => visit_object(inner, path, visit),
        Kind::Null | Kind::Bool(_) | Kind::Number(_) => {}
    }
}

fn has_prefix(path: &[&str], prefix: &[&str]) -> bool {
    path.len() >= prefix.len()
        && path.iter().zip(prefix).all(|(actual, expected)| *expected == "*" || actual.eq_ignore_ascii_case(expected))
}

/// Records the environment variables that a template reads, or rejects it if its key does not allow templates.
fn check_template(text: &str, node: &Value, path: &[&str], names: &mut EnvNames, problems: &mut Diagnostics) {
    if has_prefix(path, &["task", "variables"]) && !is_template_variable(text) {
        return;
    }
    // The arguments of a program are plain text, which may be a template for that program.
    if has_prefix(path, &["inventory", "*", "command"]) {
        return;
    }
    let env_variables: BTreeSet<String> = variables(text).into_iter().collect_set();
    if AGENT_SECRET_KEYS.iter().any(|key_path| has_prefix(path, key_path) && key_path.len() == path.len()) {
        names.agent_secrets.extend(env_variables);
    } else if RUN_TEMPLATE_KEYS.iter().any(|prefix| has_prefix(path, prefix)) {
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
