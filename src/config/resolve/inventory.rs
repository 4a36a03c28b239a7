//! `inventory "<name>"` blocks, and the references to them in tasks.

mod built_in;

use std::time::Duration;

use quorate_cluster::collections::Collect as _;
use quorate_core::definition::spec::{RunOptions, Services};
use quorate_core::definition::{InventoryQuery, Selector, duration};
use quorate_source::inventory::settings::{Kind, Settings};

use super::{ConfigContext, run_options, work};
use crate::diagnostic::{Diagnostic, Diagnostics};
use crate::raw::RawRoot;
use crate::raw::inventory::RawInventory;
use crate::raw::task::{RawServices, RawTask};
use crate::read::{Read, Spanned, closest_match};
use crate::tree::Entry;

/// The default of `every` and `timeout`.
const DEFAULT_DURATION: Duration = Duration::from_secs(30);
/// The default of `every` for Nomad, where only a poll finds a failing check.
const NOMAD_POLL_INTERVAL: Duration = Duration::from_secs(10);
/// The minimum for `every` and `timeout`.
const DURATION_MIN: Duration = Duration::from_millis(100);

/// Returns the `inventory` blocks, in configuration order.
pub(super) fn entries(raw: &RawRoot) -> impl Iterator<Item = &Entry> {
    raw.inventory.iter().flat_map(|repeated| &repeated.value.0).flat_map(|block| &block.value.0)
}

pub(super) fn inventories(
    raw: &RawRoot,
    config_context: &ConfigContext<'_>,
    problems: &mut Diagnostics,
) -> Vec<Settings> {
    let mut resolved: Vec<Settings> = Vec::new();
    for entry in entries(raw) {
        if resolved.iter().any(|other| other.name == entry.key) {
            let diagnostic = Diagnostic::error(format!("two inventories are named {:?}", entry.key));
            problems.add(diagnostic.at(&entry.key_span, "duplicate name").help("rename one of the two"));
        }
        resolved.extend(resolve_inventory(entry, config_context, problems));
    }
    resolved
}

fn resolve_inventory(
    entry: &Entry,
    config_context: &ConfigContext<'_>,
    problems: &mut Diagnostics,
) -> Option<Settings> {
    let name = entry.key.clone();
    let raw = RawInventory::read(&entry.value, &format!("inventory.{name}"), problems)?;
    if !(1..=64).contains(&name.len()) || !name.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c)) {
        let diagnostic = Diagnostic::error(format!("{name:?} is not a valid inventory name"));
        problems.add(diagnostic.at(&entry.key_span, "expected letters, digits, `_`, `-`; at most 64"));
    }
    let default_interval = if raw.nomad.is_some() { NOMAD_POLL_INTERVAL } else { DEFAULT_DURATION };
    let [every, timeout] = [("every", &raw.every, default_interval), ("timeout", &raw.timeout, DEFAULT_DURATION)].map(
        |(key, configured, default)| {
            if let Some(configured) = configured.as_ref().filter(|configured| configured.value < DURATION_MIN) {
                let message = format!("inventory `{key}` must be at least {}", duration::show(DURATION_MIN));
                let help = format!("omit it to use the default of {}", duration::show(default));
                problems.add(Diagnostic::error(message).at(&configured.span, "too short").help(help));
            }
            configured.as_ref().map_or(default, |configured| configured.value)
        },
    );
    let mut run = RunOptions {
        env: run_options::run_env(raw.run_env.as_ref(), problems),
        run_as: raw.run_as.as_ref().and_then(|raw| run_options::run_as(raw, problems)),
        no_new_privs: raw.no_new_privs.as_ref().is_some_and(|it| it.value),
        limits: raw.limits.as_ref().map_or_default(|raw| run_options::limits(&raw.value, problems)),
        ..RunOptions::default()
    };
    if raw.command.is_none() {
        run.env = Some(built_in::environment(&raw, run.env.unwrap_or_default()));
    }
    Some(Settings { name, every, timeout, kind: kind(entry, &raw, config_context, problems)?, run })
}

/// Resolves an inventory's source. Exactly one must be configured.
fn kind(
    entry: &Entry,
    raw: &RawInventory,
    config_context: &ConfigContext<'_>,
    problems: &mut Diagnostics,
) -> Option<Kind> {
    let kinds = [
        raw.command.as_ref().map(|it| (&it.key, Kind::Program(work::argv(&it.value, config_context, problems)))),
        raw.nomad.as_ref().map(|it| (&it.key, Kind::Nomad(built_in::nomad(&it.value, config_context, problems)))),
        raw.kubernetes
            .as_ref()
            .map(|it| (&it.key, Kind::Kubernetes(built_in::kubernetes(&it.value, config_context, problems)))),
        raw.http_sd.as_ref().map(|it| (&it.key, Kind::HttpSd(built_in::http_sd(it, config_context, problems)))),
    ];
    let mut configured = kinds.into_iter().flatten();
    let first = configured.next();
    if let Some((key, _)) = configured.next() {
        let diagnostic =
            Diagnostic::error("an inventory can have only one of `command`, `nomad`, `kubernetes` and `http_sd`");
        problems.add(diagnostic.at(key, "a second one").help("define a separate inventory for each"));
    }
    if first.is_none() && raw.invalid_keys.is_empty() {
        let diagnostic =
            Diagnostic::error("an inventory needs a `command`, or a `nomad`, `kubernetes` or `http_sd` block");
        let help = "for example command = [\"/usr/local/bin/list-services\"]";
        problems.add(diagnostic.at(&entry.key_span, "none of them here").help(help));
    }
    first.map(|(_, kind)| kind)
}

/// Resolves a `services` block that queries an inventory, by either `names` or `regexp`.
pub(super) fn services(inventory: &Spanned<String>, raw: &RawServices, problems: &mut Diagnostics) -> Services {
    for (key, value, selector) in
        [("datacenter", &raw.datacenter, "Node.Datacenter"), ("namespace", &raw.namespace, "Service.Namespace")]
    {
        if let Some(value) = super::non_empty(value.as_ref()) {
            let diagnostic = Diagnostic::error(format!("`{key}` is for Consul, and cannot be used with `inventory`"));
            let help = format!("select the instances in the `inventory` block, or with a `filter` on `{selector}`");
            problems.add(diagnostic.at(&value.key, "remove it").help(help));
        }
    }
    if let Some(weights) = raw.weights.as_ref().filter(|it| it.value) {
        let diagnostic = Diagnostic::error("`weights` is for Consul, and cannot be used with `inventory`");
        problems.add(diagnostic.at(&weights.key, "remove it").help("set `weight` in the `meta` of each instance"));
    }
    let services = match &raw.names {
        Some(names) => Selector::Names(names.value.iter().map(|name| name.value.clone()).collect_set()),
        None => Selector::Regexp(super::query::text(raw.regexp.as_ref())),
    };
    let filter = super::query::text(raw.filter.as_ref());
    let query = InventoryQuery { inventory: inventory.value.clone(), services, filter, includes_failing: false };
    Services::Inventory { query, meta: super::query::map(raw.cts_user_defined_meta.as_ref()) }
}

/// Rejects a task that references an undefined inventory.
pub(super) fn check_names(task: &RawTask, defined_names: &[String], problems: &mut Diagnostics) {
    let blocks = [&task.condition, &task.module_input, &task.source_input].into_iter().flatten();
    let entries = blocks.flat_map(|repeated| &repeated.value.0).flat_map(|block| &block.value.0);
    // Errors in these blocks are reported when they are resolved.
    let references = entries
        .filter(|entry| entry.key == "services")
        .filter_map(|entry| RawServices::read(&entry.value, "", &mut Diagnostics::default())?.inventory);
    for name in references.filter(|name| !defined_names.contains(&name.value)) {
        let defined_names: Vec<&str> = defined_names.iter().map(String::as_str).collect();
        let help = match closest_match(&name.value, &defined_names) {
            Some(closest) => format!("did you mean {closest:?}?"),
            None => format!("add inventory {:?} {{ command = [..] }} to the configuration of all agents", name.value),
        };
        problems.add(
            Diagnostic::error(format!("there is no inventory {:?}", name.value))
                .at(&name.span, "referenced here")
                .help(help),
        );
    }
}
