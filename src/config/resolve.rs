//! Converts raw blocks to settings: applies defaults, and validates values and their relationships.
//!
//! After an error, every function continues with a placeholder value, so that all errors are found in one pass. The
//! caller of [`settings`] must then discard the result.

mod access;
pub(super) mod address;
mod api_tls;
mod at_rest;
mod audit;
mod buffer;
mod cluster;
mod condition;
mod consul;
mod driver;
pub(crate) mod executors;
mod filter;
mod http_addr;
mod ineffective;
mod inventory;
mod limits;
mod notify;
mod paths;
mod per_service;
mod policy;
mod provider;
mod query;
mod role;
mod rollout;
mod run_options;
mod runs;
mod schedule;
mod seal;
mod secret;
mod service;
mod shell;
mod syslog;
mod task;
mod telemetry;
pub(crate) mod template;
mod timing;
mod variables;
mod witness;
mod work;

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

pub(super) use buffer::api as api_buffer;
pub(super) use executors::warn_unused_run_on;
pub(super) use paths::check_task_overlaps;
pub(super) use policy::warn_unbuffered_guard;
use quorate_core::definition::spec::Executors;
use quorate_proto::MemberId;
use quorate_proto::ids::MEMBER_ID_MAX;
use quorate_report::logging::{LogFormat, LogLevel, LogSettings};
pub(super) use rollout::warn_ineffective_rollout;
pub(super) use task::{TaskFormat, default_grace_and_timeout, resolve_task as one_task};
pub(super) use variables::plain_variable;
pub(super) use work::warn_undefined_providers;

use super::diagnostic::{Diagnostic, Diagnostics};
use super::object_context::ObjectContext;
use super::raw::RawRoot;
use super::read::{Spanned, closest_match};
use super::settings::{ApiSettings, EnvNames, Metadata, Reporting, RunSettings, Settings, Sources};

/// The environment variables, host name and current directory that a configuration is resolved with.
#[derive(Debug, Clone, Copy)]
pub(super) struct ConfigContext<'a> {
    pub(super) env: &'a BTreeMap<String, String>,
    pub(super) hostname: &'a str,
    pub(super) cwd: &'a Path,
}

impl ConfigContext<'_> {
    /// Returns a normalized absolute path. As in CTS, relative paths are resolved against the current directory.
    fn path(&self, text: &str) -> PathBuf {
        let mut normalized = PathBuf::new();
        for part in self.cwd.join(text).components() {
            match part {
                Component::CurDir => {}
                Component::ParentDir => drop(normalized.pop()),
                Component::Prefix(_) | Component::RootDir | Component::Normal(_) => normalized.push(part),
            }
        }
        normalized
    }
}

/// Resolves the whole configuration. `None` only after an error was added.
pub(super) fn settings(
    raw: &RawRoot,
    config_context: &ConfigContext<'_>,
    problems: &mut Diagnostics,
) -> Option<Settings> {
    ineffective::report(raw, problems);
    service::check_blocks(raw, problems);
    let http_tls = api_tls::api_tls(raw, config_context, problems);
    let http_addr = http_addr::http_addr(raw, http_tls.as_ref(), config_context, problems);
    let data_dir = config_context.path(raw.data_dir.as_ref().map_or(crate::DATA_DIR, |dir| &dir.value));
    let access = access::access(raw, http_tls.as_ref(), &data_dir, problems);
    let insecure = access::check_unauthenticated_access(raw, &http_addr, http_tls.as_ref(), access.as_ref(), problems);
    let trusted_users = access::trusted_users(raw, &http_addr, http_tls.as_ref(), access.as_ref());
    let cluster = cluster::high_availability(raw, config_context, problems);
    role::reject_witness_without_cluster(raw, problems);
    let working_dir = config_context.path(raw.working_dir.as_ref().map_or("sync-tasks", |dir| &dir.value));
    let mut terraform = driver::terraform(raw, config_context, problems);
    terraform.providers = provider::providers(raw, problems);
    let context = ObjectContext {
        buffer: buffer::global(raw.buffer_period.as_ref(), problems),
        timezone: schedule::timezone(raw.timezone.as_ref(), problems),
        working_dir: working_dir.clone(),
        cwd: config_context.cwd.to_owned(),
        inventories: Some(inventory::entries(raw).map(|entry| entry.key.clone()).collect()),
        in_cluster: cluster.is_some(),
    };
    let tasks = task::tasks(raw, &context, config_context, problems);
    let blocks = rollout::blocks(raw, context.timezone.as_deref(), problems);
    rollout::check_references(raw, &tasks, &blocks, problems);
    run_options::warn_overridden_flags(raw.run_env.as_ref(), problems);
    rollout::warn_ignored_cli_args(&tasks, config_context, problems);
    paths::check_created_paths(raw, config_context, problems);
    paths::check_overlaps(raw, &tasks, &data_dir, config_context, problems);
    let mode = cluster.as_ref().map(|cluster| cluster.cluster.mode);
    let executors = executors::executors(raw, mode, problems);
    let max_parallel = max_parallel(raw, executors, problems);
    executors::warn_unused_keys(raw, executors, problems);
    provider::check_auto_commit(&terraform, &tasks, problems);
    driver::check_state_backend(raw, &terraform, &tasks, mode, problems);
    let consul = consul::consul(raw.consul.as_ref(), config_context, problems);
    let vault = consul::vault(raw.vault.as_ref(), config_context, problems);
    let template_sources = provider::template_sources(raw);
    if let (Some(span), None) = (template_sources.vault, &vault) {
        let message = "detected dynamic configuration using Vault: missing Vault configuration";
        let help = "add vault { address = \"https://vault.example.com:8200\" }, or set VAULT_ADDR";
        problems.add(Diagnostic::error(message).at(&span, "reads from Vault").help(help));
    }
    let backend = terraform.backend.as_ref().is_some_and(|backend| backend.kind == "consul");
    let has_consul_queries =
        tasks.iter().any(|task| task.sources().contains(&quorate_core::definition::SourceId::Consul));
    let has_consul_witness = cluster.as_ref().is_some_and(|ha| ha.witness.is_some());
    let uses_consul =
        raw.consul.is_some() || template_sources.consul || backend || has_consul_queries || has_consul_witness;
    let settings = Settings {
        id: id(raw, config_context, problems)?,
        metadata: Metadata {
            is_id_configured: raw.id.is_some(),
            has_consul_block: raw.consul.is_some(),
            env_names: EnvNames::default(),
            variable_files: variables::files(raw, config_context),
            warnings: Vec::new(),
        },
        api: ApiSettings {
            addr: http_addr,
            tls: http_tls,
            limits: limits::limits(raw.limits.as_ref(), problems),
            access,
            insecure,
            trusted_users,
            audit: audit::audit(raw.audit.as_ref(), config_context, problems),
            object_context: context,
        },
        data_dir,
        reporting: Reporting {
            log: log(raw, config_context, problems),
            notify: notify::notify(raw.notify.as_ref(), config_context, problems),
            telemetry: telemetry::telemetry(raw.telemetry.as_ref(), config_context, problems),
        },
        cluster,
        tasks,
        blocks,
        terraform,
        sources: Sources {
            default_consul: (!uses_consul).then(|| consul.clone()),
            consul: uses_consul.then_some(consul),
            inventories: inventory::inventories(raw, config_context, problems),
            vault,
        },
        runs: RunSettings {
            working_dir,
            max_parallel,
            executors,
            executor: executors::executor(raw, max_parallel, problems),
            logs: runs::runs(raw.runs.as_ref(), problems),
            env: run_options::run_env(raw.run_env.as_ref(), problems).unwrap_or_default(),
        },
    };
    for (block, spec) in raw.task.iter().flat_map(|tasks| &tasks.value.0).zip(&settings.tasks) {
        warn_undefined_providers(&block.value, spec, &settings, problems);
        cluster::warn_pinned_version(&block.value, spec, settings.cluster.as_ref(), problems);
    }
    template::check_all(raw, &settings, problems);
    Some(role::strip_for_witness(raw, settings, problems))
}

/// Returns an optional string, treating an empty one as unset, as CTS does.
fn non_empty(raw: Option<&Spanned<String>>) -> Option<&Spanned<String>> {
    raw.filter(|raw| !raw.value.is_empty())
}

fn max_parallel(raw: &RawRoot, executors: Executors, problems: &mut Diagnostics) -> Option<u16> {
    let configured = raw.max_parallel.as_ref()?;
    if configured.value == 0 {
        let diagnostic =
            Diagnostic::error("`max_parallel` must be 1 or more").at(&configured.span, "nothing would ever run");
        problems.add(diagnostic.help("omit it to use the default limits"));
    } else if executors == Executors::Leader {
        let note = Diagnostic::note(
            "a written `max_parallel` is one limit for all devices, so a hung device can delay the others",
        );
        problems.add(
            note.at(&configured.key, "a strict limit")
                .help("without it, each device may have 8 runs, and all of them 16"),
        );
    }
    Some(configured.value)
}

fn id(raw: &RawRoot, config_context: &ConfigContext<'_>, problems: &mut Diagnostics) -> Option<MemberId> {
    let default = default_id(config_context.hostname);
    let text = raw.id.as_ref().map_or(&default, |id| &id.value);
    match MemberId::new(text.as_str()) {
        Ok(id) => Some(id),
        Err(error) => {
            problems.add(match &raw.id {
                Some(id) => Diagnostic::error(format!("`id` {text:?} is not valid: {error}"))
                    .at(&id.span, "expected 1 to 63 characters from A-Z a-z 0-9 . _ -"),
                None => Diagnostic::error(format!("cannot derive `id` from the host name: {error}"))
                    .help("set `id`, for example id = \"cts-01\""),
            });
            None
        }
    }
}

/// Returns the same default ID as CTS. A long host name is truncated, with a hash appended to keep it unique.
fn default_id(hostname: &str) -> String {
    let full_id = format!("cts-{hostname}");
    if full_id.len() <= MEMBER_ID_MAX {
        return full_id;
    }
    let hash = blake3::hash(hostname.as_bytes()).to_hex();
    let prefix: String = full_id.chars().take(MEMBER_ID_MAX - 9).collect();
    format!("{prefix}-{}", &hash.as_str()[..8])
}

fn log(raw: &RawRoot, config_context: &ConfigContext<'_>, problems: &mut Diagnostics) -> LogSettings {
    let levels = [
        ("TRACE", LogLevel::Trace),
        ("DEBUG", LogLevel::Debug),
        ("INFO", LogLevel::Info),
        ("WARN", LogLevel::Warn),
        ("ERR", LogLevel::Error),
        ("ERROR", LogLevel::Error),
    ];
    let formats = [("text", LogFormat::Text), ("json", LogFormat::Json)];
    LogSettings {
        level: parse_choice(raw.log_level.as_ref(), "log_level", &levels, LogLevel::Info, problems),
        format: parse_choice(raw.log_format.as_ref(), "log_format", &formats, LogFormat::Text, problems),
        syslog: syslog::syslog(raw.syslog.as_ref(), config_context, problems),
    }
}

/// Parses an enumerated value, ignoring case.
fn parse_choice<T: Copy>(
    raw: Option<&Spanned<String>>,
    name: &str,
    choices: &[(&str, T)],
    default: T,
    problems: &mut Diagnostics,
) -> T {
    let Some(raw) = raw else { return default };
    if let Some((_, value)) = choices.iter().find(|(keyword, _)| keyword.eq_ignore_ascii_case(&raw.value)) {
        return *value;
    }
    let valid_values: Vec<&str> = choices.iter().map(|(keyword, _)| *keyword).collect();
    let lowercased: Vec<String> = valid_values.iter().map(|keyword| keyword.to_ascii_lowercase()).collect();
    let closest = closest_match(&raw.value, &lowercased.iter().map(String::as_str).collect::<Vec<_>>())
        .map(|closest| format!("did you mean \"{closest}\"?"));
    problems.add(
        Diagnostic::error(format!("invalid `{name}` value {:?}", raw.value))
            .at(&raw.span, format!("expected one of: {}", valid_values.join(", ")))
            .help(closest.unwrap_or_else(|| format!("use one of: {}", valid_values.join(", ")))),
    );
    default
}
