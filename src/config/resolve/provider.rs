//! `terraform_provider` blocks. Their templates are rendered later, by the `terraform` module.

use std::collections::BTreeMap;

use quorate_core::definition::TaskSpec;
use quorate_core::definition::spec::Work;
use quorate_terraform::template::{Lookup, is_template_variable, template_lookups};
use quorate_terraform::{Provider, Settings};
use serde_json::{Map, Value as Json};

use crate::diagnostic::{Diagnostic, Diagnostics};
use crate::raw::RawRoot;
use crate::span::Span;
use crate::tree::{Entry, Kind, Object, Value};

/// Returns all provider instances, in configuration order.
pub(super) fn providers(raw: &RawRoot, problems: &mut Diagnostics) -> Vec<Provider> {
    let mut resolved: Vec<(Provider, Span)> = Vec::new();
    for block in raw.terraform_provider.iter().flat_map(|blocks| &blocks.value.0) {
        let Some((label, provider)) = provider(&block.value, &block.key, problems) else { continue };
        if let Some((_, first)) = resolved.iter().find(|(other, _)| other.id() == provider.id()) {
            let message = format!("duplicate provider configuration: {}", provider.id());
            let diagnostic = Diagnostic::error(message).at(&label, "again here").at(first, "first here");
            problems.add(diagnostic.help("give one of them an `alias`"));
        }
        resolved.push((provider, label));
    }
    resolved.into_iter().map(|(provider, _)| provider).collect()
}

/// Checks that at most one task uses a provider with `auto_commit`, as in CTS. Otherwise, a commit could include
/// another task's partial changes.
pub(super) fn check_auto_commit(terraform: &Settings, tasks: &[TaskSpec], problems: &mut Diagnostics) {
    let has_auto_commit = |provider: &&Provider| provider.flag("auto_commit");
    for id in terraform.providers.iter().filter(has_auto_commit).map(Provider::id) {
        let uses_provider =
            |task: &&TaskSpec| matches!(&task.work, Work::Terraform(work) if work.providers.contains(&id));
        let task_names: Vec<&str> = tasks.iter().filter(uses_provider).map(|task| task.name.as_str()).collect();
        if task_names.len() > 1 {
            let message =
                format!("provider {id:?} has `auto_commit`, so only one task may use it: {}", task_names.join(", "));
            problems.add(Diagnostic::error(message).help("give each task its own provider, with an `alias`"));
        }
    }
}

fn provider(block: &Value, key: &Span, problems: &mut Diagnostics) -> Option<(Span, Provider)> {
    let label_error = |message: &str, span: &Span| {
        let diagnostic = Diagnostic::error(message).at(span, "a provider has one label, its name");
        diagnostic.help("write `terraform_provider \"aws\" { .. }`")
    };
    let Kind::Object(Object { entries }) = &block.kind else {
        problems.add(label_error("missing provider name", key));
        return None;
    };
    let [Entry { key: name, key_span, value: Value { kind: Kind::Object(body), .. }, .. }] = entries.as_slice() else {
        problems.add(label_error("missing provider name", key));
        return None;
    };
    if let Some(extra_label) = body.entries.iter().find(|entry| entry.is_label) {
        problems.add(label_error(
            &format!("unexpected terraform_provider block labels: {name}, {}", extra_label.key),
            &extra_label.key_span,
        ));
        return None;
    }
    let mut provider = Provider { name: name.clone(), ..Provider::default() };
    let mut args = Vec::new();
    for entry in &body.entries {
        match (entry.key.as_str(), &entry.value.kind) {
            ("alias", Kind::Text(alias)) => provider.alias = Some(alias.clone()),
            ("alias", _) => problems.add(Diagnostic::error("`alias` must be a string").at(&entry.value.span, "")),
            ("task_env", Kind::Object(env)) => task_env(env, &mut provider.task_env, problems),
            ("task_env", _) => problems.add(
                Diagnostic::error("unexpected task_env block format")
                    .at(&entry.value.span, "expected a block of strings")
                    .help("write `task_env { \"NAME\" = \"value\" }`"),
            ),
            _ => args.push(entry.clone()),
        }
    }
    let args = Value { span: key_span.clone(), kind: Kind::Object(Object { entries: args }) };
    provider.args = match args.to_json() {
        Json::Object(map) => map,
        _ => Map::new(),
    };
    Some((key_span.clone(), provider))
}

fn task_env(env: &Object, variables: &mut BTreeMap<String, String>, problems: &mut Diagnostics) {
    for entry in &env.entries {
        let Kind::Text(text) = &entry.value.kind else {
            let diagnostic = Diagnostic::error("unexpected task_env block format");
            problems.add(diagnostic.at(&entry.value.span, "expected a string"));
            continue;
        };
        variables.insert(entry.key.clone(), text.clone());
    }
}

/// The servers that the configuration's templates read from.
#[derive(Debug, Default)]
pub(super) struct TemplateSources {
    pub(super) consul: bool,
    /// The first template that reads from Vault.
    pub(super) vault: Option<Span>,
}

/// Scans every string that may be a template: in providers, backends, tasks and the Consul credentials.
pub(super) fn template_sources(raw: &RawRoot) -> TemplateSources {
    let mut sources = TemplateSources::default();
    let backends = raw.driver.iter().flat_map(|driver| &driver.value.0);
    backends.for_each(|driver| scan_value(&driver.value, &mut sources));
    let tasks = raw.task.iter().flat_map(|tasks| &tasks.value.0).map(|task| &task.value);
    let run_envs = tasks.clone().filter_map(|task| task.run_env.as_ref()).chain(&raw.run_env);
    let variables = tasks.flat_map(|task| &task.variables).flat_map(|map| map.value.values());
    let variables = variables.filter(|raw| is_template_variable(&raw.value.0));
    variables.for_each(|raw| scan_text(&raw.value.0, &raw.span, &mut sources));
    let texts = run_envs.filter_map(|env| env.value.set.as_ref());
    texts.flat_map(|map| map.value.values()).for_each(|raw| scan_text(&raw.value, &raw.span, &mut sources));
    if let Some(consul) = raw.consul.as_ref().map(|consul| &consul.value) {
        let auth = consul.auth.as_ref().map(|auth| [&auth.value.username, &auth.value.password]);
        let texts = auth.into_iter().flatten().chain([&consul.token]);
        texts.flatten().for_each(|raw| scan_text(&raw.value, &raw.span, &mut sources));
    }
    super::inventory::entries(raw).for_each(|entry| scan_value(&entry.value, &mut sources));
    for block in raw.terraform_provider.iter().flat_map(|blocks| &blocks.value.0) {
        scan_value(&block.value, &mut sources);
    }
    sources
}

fn scan_value(value: &Value, sources: &mut TemplateSources) {
    match &value.kind {
        Kind::Text(text) => scan_text(text, &value.span, sources),
        Kind::List(items) => items.iter().for_each(|item| scan_value(item, sources)),
        Kind::Object(object) => object.entries.iter().for_each(|entry| scan_value(&entry.value, sources)),
        Kind::Null | Kind::Bool(_) | Kind::Number(_) => {}
    }
}

fn scan_text(text: &str, span: &Span, sources: &mut TemplateSources) {
    // An invalid template has no lookups. It is reported at startup.
    for lookup in template_lookups(text).unwrap_or_default() {
        sources.consul |= matches!(lookup, Lookup::Key(_));
        if lookup.is_vault() {
            sources.vault.get_or_insert_with(|| span.clone());
        }
    }
}
