//! `driver "terraform"`.

use std::collections::BTreeMap;

use quorate_cluster::collections::Collect as _;
use quorate_cluster::settings::LeadershipMode;
use quorate_core::definition::spec::{TaskSpec, Work};
use quorate_terraform::location::TASK_PLACEHOLDER;
use quorate_terraform::version::{VERSION_MIN, Version};
use quorate_terraform::{Backend, RequiredProvider, Settings};
use serde_json::{Map, Value as Json};

use super::{ConfigContext, non_empty};
use crate::diagnostic::{Diagnostic, Diagnostics};
use crate::raw::{RawRoot, RawTerraformDriver};
use crate::read::{Labeled, Read, Spanned, closest_match};
use crate::span::Span;
use crate::tree::{Entry, Kind};

/// The backends that CTS supports, and Terraform's standard backend `http`.
const BACKENDS: [&str; 10] = ["azurerm", "consul", "cos", "gcs", "http", "kubernetes", "local", "manta", "pg", "s3"];

/// Resolves the `driver` block. Providers are resolved separately.
pub(super) fn terraform(raw: &RawRoot, config_context: &ConfigContext<'_>, problems: &mut Diagnostics) -> Settings {
    let mut settings = Settings::default();
    for entry in raw.driver.iter().flat_map(|driver| &driver.value.0) {
        match entry.key.as_str() {
            "terraform" => {
                if let Some(raw) = RawTerraformDriver::read(&entry.value, "driver.terraform", problems) {
                    settings = driver_settings(&raw, config_context, problems);
                }
            }
            "terraform-cloud" => problems.add(
                Diagnostic::error("`driver \"terraform-cloud\"` is not supported: it is a HashiCorp service")
                    .at(&entry.key_span, "CTS Enterprise only")
                    .help("use `driver \"terraform\"`, which runs Terraform or OpenTofu on the agents"),
            ),
            other => {
                let help = closest_match(other, &["terraform"]).map_or("the driver is called", |_| "did you mean");
                problems.add(
                    Diagnostic::error(format!("unknown driver {other:?}"))
                        .at(&entry.key_span, "no such driver")
                        .help(format!("{help} \"terraform\"; a task with `command` needs none")),
                );
            }
        }
    }
    settings
}

fn driver_settings(
    raw: &RawTerraformDriver,
    config_context: &ConfigContext<'_>,
    problems: &mut Diagnostics,
) -> Settings {
    let version = non_empty(raw.version.as_ref());
    if let Some(version) = version {
        check_version(version, problems);
    }
    if let Some(working_dir) = &raw.working_dir {
        let message = "`working_dir` of the driver was removed from CTS in 0.5";
        let help = "set `working_dir` at the top level, or in a task";
        problems.add(Diagnostic::error(message).at(&working_dir.key, "remove this").help(help));
    }
    let is_enabled = |raw: &Option<Spanned<bool>>| raw.as_ref().is_some_and(|raw| raw.value);
    Settings {
        path: non_empty(raw.path.as_ref()).map(|path| config_context.path(&path.value)),
        version: version.map(|version| version.value.clone()),
        checksums: raw
            .checksums
            .iter()
            .flat_map(|checksums| &checksums.value)
            .map(|sum| checksum(sum, problems))
            .collect(),
        log: is_enabled(&raw.log),
        persist_log: is_enabled(&raw.persist_log),
        is_cold_standby: raw.prepare_ahead.as_ref().is_some_and(|raw| !raw.value),
        backend: raw.backend.as_ref().and_then(|backend| self::backend(&backend.value, version, problems)),
        required_providers: required_providers(raw),
        providers: Vec::new(),
    }
}

fn checksum(raw: &Spanned<String>, problems: &mut Diagnostics) -> String {
    let sum = raw.value.trim_start_matches("sha256:").to_ascii_lowercase();
    if sum.len() != 64 || !sum.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        let diagnostic = Diagnostic::error("an entry in `checksums` is not a SHA-256 hash")
            .at(&raw.span, "expected 64 hexadecimal digits");
        problems.add(diagnostic.help("copy the checksum of Terraform's archive from HashiCorp's SHA256SUMS"));
    }
    sum
}

fn required_providers(raw: &RawTerraformDriver) -> BTreeMap<String, RequiredProvider> {
    let text = |raw: &Option<Spanned<String>>| raw.as_ref().map(|raw| raw.value.clone());
    let to_provider = |raw: &super::super::raw::RawRequiredProvider| RequiredProvider {
        source: text(&raw.source),
        version: text(&raw.version),
    };
    raw.required_providers
        .iter()
        .flat_map(|map| &map.value)
        .map(|(name, raw)| (name.clone(), to_provider(&raw.value.0)))
        .collect_map()
}

fn parse_version(version: &str) -> Option<Version> {
    if version.contains(['v', '-', '+']) { None } else { version.parse().ok() }
}

fn check_version(version: &Spanned<String>, problems: &mut Diagnostics) {
    let text = &version.value;
    match parse_version(text) {
        None => problems.add(
            Diagnostic::error(format!("`version` {text:?} is not an exact version"))
                .at(&version.span, "expected x.y.z")
                .help("provide the exact Terraform version to install, for example \"1.9.8\""),
        ),
        Some(parsed) if parsed.release() < VERSION_MIN => problems.add(
            Diagnostic::error(format!("Terraform {text} is not supported")).at(&version.span, "supported: >= 0.13.0"),
        ),
        Some(_) => {}
    }
}

fn backend(labels: &Labeled, version: Option<&Spanned<String>>, problems: &mut Diagnostics) -> Option<Backend> {
    let (first, extra) = labels.0.split_first()?;
    if let Some(second) = extra.first() {
        let message = "only one 'backend' can be configured";
        problems.add(Diagnostic::error(message).at(&second.key_span, "and this").at(&first.key_span, "this one"));
    }
    if !BACKENDS.contains(&first.key.as_str()) {
        let help = closest_match(&first.key, &BACKENDS).map_or_else(
            || format!("supported: {}", BACKENDS.join(", ")),
            |closest| format!("did you mean \"{closest}\"?"),
        );
        let message = format!("unsupported Terraform backend by Sync {:?}", first.key);
        problems.add(Diagnostic::error(message).at(&first.key_span, "not supported").help(help));
    }
    let is_before_0_14 =
        version.and_then(|version| parse_version(&version.value)).is_some_and(|parsed| !parsed.at_least(0, 14));
    if first.key == "pg" && is_before_0_14 {
        let message = "backend \"pg\" needs Terraform 0.14 or newer";
        problems.add(Diagnostic::error(message).at(&first.key_span, "not with the configured version"));
    }
    Some(Backend { kind: first.key.clone(), body: body(first) })
}

fn body(entry: &Entry) -> Map<String, Json> {
    match entry.value.to_json() {
        Json::Object(map) => map,
        _ => Map::new(),
    }
}

/// Warns about backends that do not work as expected, in a cluster or without one.
pub(super) fn check_state_backend(
    raw: &RawRoot,
    settings: &Settings,
    tasks: &[TaskSpec],
    mode: Option<LeadershipMode>,
    problems: &mut Diagnostics,
) {
    let span = backend_span(raw);
    let has_module_tasks = || tasks.iter().any(|task| matches!(task.work, Work::Terraform(_)));
    let with_label = |diagnostic: Diagnostic, label: &str| match &span {
        Some(span) => diagnostic.at(span, label),
        None => diagnostic,
    };
    match settings.backend.as_ref() {
        Some(backend) if backend.kind == "http" => {
            let message = "backend \"http\" needs a server of your own: the agents do not serve it";
            let help = "the epoch is not checked, so a run that lost its lease can still write state; if you omit the \
                 backend, the cluster stores the state and rejects such writes";
            problems.add(with_label(Diagnostic::warning(message), "not in CTS").help(help));
            let address = backend.body.get("address").and_then(Json::as_str);
            let is_shared = address.is_some_and(|address| !address.contains(TASK_PLACEHOLDER));
            if is_shared && tasks.iter().filter(|task| task.module().is_some()).count() > 1 {
                let message = "all tasks share one `address` in backend \"http\": one will own that state, and the \
                               others will be held";
                let help = format!(
                    "use {TASK_PLACEHOLDER} for the task name in `address`, `lock_address` and `unlock_address`"
                );
                problems.add(with_label(Diagnostic::warning(message), "this backend has no workspaces").help(help));
            }
        }
        Some(backend) if backend.kind == "local" && mode.is_some() => {
            let is_absolute_dir =
                backend.body.get("workspace_dir").and_then(Json::as_str).is_some_and(|dir| dir.starts_with('/'));
            let help = "omit the backend so that the cluster stores the state (leadership = \"quorum\"); or use one \
                 that all agents can reach (consul, s3, pg, ..); or use a directory that all agents mount: \
                 workspace_dir = \"/mnt/state\"";
            problems.add(if is_absolute_dir {
                let message = "backend \"local\" in a cluster needs a directory that all agents share";
                with_label(Diagnostic::warning(message), "the next leader looks for the state here").help(help)
            } else {
                let message = "backend \"local\" stores Terraform state on the agent that ran the task: the next \
                               leader would start without it and create everything again";
                with_label(Diagnostic::error(message), "not allowed in a cluster").help(help)
            });
        }
        // Without a backend, a cluster with quorum leadership stores the state.
        None if mode == Some(LeadershipMode::Quorum) && raw.consul.is_some() && has_module_tasks() => {
            let message = "the cluster stores Terraform state: the first run of each task copies any state that CTS or \
                           a single agent left in Consul";
            let help = "to keep it in Consul, add backend \"consul\" {} to driver \"terraform\"";
            let note = Diagnostic::note(message).help(help);
            problems.add(label_missing_backend(raw, note));
        }
        None if mode == Some(LeadershipMode::Alive) && has_module_tasks() => {
            let message =
                "Terraform state stays on the agent that ran the task: the next leader would start without it";
            let help = "with leadership = \"alive\", the cluster does not store state: configure a backend that all \
                 agents can reach (consul, s3, pg, ..) in `driver \"terraform\"`";
            problems.add(label_missing_backend(raw, Diagnostic::warning(message).help(help)));
        }
        _ => {}
    }
}

/// Attaches a "no backend here" label to the `driver` block, if there is one.
fn label_missing_backend(raw: &RawRoot, diagnostic: Diagnostic) -> Diagnostic {
    match &raw.driver {
        Some(driver) => diagnostic.at(&driver.key, "no backend here"),
        None => diagnostic,
    }
}

/// Returns the source location of the `backend` block's label.
fn backend_span(raw: &RawRoot) -> Option<Span> {
    let drivers = &raw.driver.as_ref()?.value.0;
    let Kind::Object(driver) = &drivers.iter().find(|entry| entry.key == "terraform")?.value.kind else { return None };
    let Kind::Object(backend) = &driver.entries.iter().find(|entry| entry.key == "backend")?.value.kind else {
        return None;
    };
    backend.entries.first().map(|entry| entry.key_span.clone())
}
