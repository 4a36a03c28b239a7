//! Checks where templates, `file()` and `env()` are allowed, and finds the environment variables that they use.
//!
//! In other places a template would be taken literally, so it is refused there. CTS allows templates in
//! `terraform_provider` only.

use std::collections::BTreeSet;

use quorate_cluster::collections::Collect as _;
use quorate_terraform::template::{is_template, is_template_variable, looks_like_template, variables};

use super::diagnostic::{Diagnostic, Problems};
use super::settings::EnvNames;
use super::tree::{Kind, Object, Value};

/// Keys with the agent's own secrets. Templates in them are filled in when the agent starts. `*` is any label.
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
/// Blocks in which every text may be a template, filled in when a run starts. `task` checks its own texts.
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

/// Refuses templates where they are not allowed. Adds the variables of the others to `names`.
pub(super) fn check(file: &Object, names: &mut EnvNames, problems: &mut Problems) {
    object(file, &mut Vec::new(), names, problems);
}

fn object<'a>(object: &'a Object, path: &mut Vec<&'a str>, names: &mut EnvNames, problems: &mut Problems) {
    for entry in &object.entries {
        path.push(&entry.key);
        value(&entry.value, path, names, problems);
        path.pop();
    }
}

fn value<'a>(of: &'a Value, path: &mut Vec<&'a str>, names: &mut EnvNames, problems: &mut Problems) {
    match &of.kind {
        Kind::Text(text) if is_template(text) => text_at(text, of, path, names, problems),
        Kind::List(items) => items.iter().for_each(|item| value(item, path, names, problems)),
        Kind::Object(inner) => object(inner, path, names, problems),
        Kind::Null | Kind::Bool(_) | Kind::Number(_) | Kind::Text(_) => {}
    }
}

fn text_at(text: &str, of: &Value, path: &[&str], names: &mut EnvNames, problems: &mut Problems) {
    let begins = |with: &&[&str]| {
        path.len() >= with.len()
            && path.iter().zip(with.iter()).all(|(is, should)| *should == "*" || is.eq_ignore_ascii_case(should))
    };
    if begins(&&["task", "variables"][..]) && !is_template_variable(text) {
        return;
    }
    // The arguments of a program are plain text, which may be a template for that program.
    if begins(&&["inventory", "*", "command"][..]) {
        return;
    }
    let taken: BTreeSet<String> = variables(text).into_iter().collect_set();
    if AGENT_SECRET_KEYS.iter().any(|own| begins(own) && own.len() == path.len()) {
        names.own.extend(taken);
    } else if RUN_TEMPLATE_KEYS.iter().any(begins) {
        names.of_runs.extend(taken);
    } else if looks_like_template(text) {
        let message = "a template has no meaning here";
        problems.add(Diagnostic::error(message).at(&of.span, "a template").help(
            "write the value itself; file(\"PATH\"), env(\"NAME\") and templates are for secrets: `token` and `auth` of \
             `consul`, `token` of `vault`, `encrypt`, `webhook` and `secret` of `notify`, `headers` of `telemetry`, \
             `token` and `authorization` in an `inventory`, and what stands in \
             `terraform_provider`, in a `backend`, in `variables` of a task and in `set` of `run_env`",
        ));
    }
}
