//! Finds the settings in a reloaded configuration that take effect only after a restart.
//!
//! `quorate status` lists them until then, so a difference must come from an edit of that setting. Editing tasks,
//! reordering blocks and rotating a credential make none.

use quorate_config::{ApiSettings, Reporting, RunSettings, Settings};
use quorate_core::keyring::KeyringReport;
use quorate_proto::seal::{Fingerprint, Key};

/// Returns the configuration keys whose values differ from those of the running agent.
pub(super) fn changed_keys(running: &Settings, reloaded: &Settings) -> Vec<String> {
    // The patterns are exhaustive, so that a new setting must be compared here, or be left to the reload.
    let Settings { id, metadata: _, api, data_dir, runs, reporting, cluster, tasks: _, blocks: _, terraform, sources } =
        running;
    let ApiSettings { addr, tls, limits, access, insecure, trusted_users, audit, object_context: _ } = api;
    let RunSettings { working_dir, max_parallel, executors, executor, logs, env } = runs;
    let Reporting { log, notify, telemetry } = reporting;
    let follows_max_parallel = [runs, &reloaded.runs].iter().all(|runs| runs.has_default_capacity());
    let has_same_listener = (addr, tls, access) == (&reloaded.api.addr, &reloaded.api.tls, &reloaded.api.access);
    let comparisons = [
        ("id", *id != reloaded.id),
        ("role", running.role() != reloaded.role()),
        ("http_addr", *addr != reloaded.api.addr),
        ("tls", *tls != reloaded.api.tls),
        ("limits", *limits != reloaded.api.limits),
        ("audit", *audit != reloaded.api.audit),
        ("notify", !has_same_items(notify, &reloaded.reporting.notify)),
        ("telemetry", *telemetry != reloaded.reporting.telemetry),
        ("access", *access != reloaded.api.access),
        (
            "insecure",
            *insecure != reloaded.api.insecure || has_same_listener && *trusted_users != reloaded.api.trusted_users,
        ),
        ("data_dir", *data_dir != reloaded.data_dir),
        ("working_dir", *working_dir != reloaded.runs.working_dir),
        ("log_level", log.level != reloaded.reporting.log.level),
        ("log_format", log.format != reloaded.reporting.log.format),
        ("syslog", log.syslog != reloaded.reporting.log.syslog),
        ("high_availability", *cluster != reloaded.cluster),
        ("consul", !is_same_consul(running, reloaded)),
        ("vault", sources.vault != reloaded.sources.vault),
        ("run_env", *env != reloaded.runs.env),
        ("max_parallel", *max_parallel != reloaded.runs.max_parallel),
        ("executors", *executors != reloaded.runs.executors),
        ("labels", executor.labels != reloaded.runs.executor.labels),
        ("capacity", executor.capacity != reloaded.runs.executor.capacity && !follows_max_parallel),
        ("runs", *logs != reloaded.runs.logs),
        ("driver or terraform_provider", !terraform.has_same_blocks(&reloaded.terraform)),
    ];
    comparisons.into_iter().filter(|(_, differs)| *differs).map(|(key, _)| key.to_owned()).collect()
}

/// Treats the reloaded gossip encryption keys as loaded if the cluster's keyring has them all. An operator updates the
/// key file at the end of a rotation, when the keyring already takes precedence over it.
pub(super) fn follow_keyring(running: &mut Settings, reloaded: &Settings, keyring: &KeyringReport) {
    let Some((running, reloaded)) = running.cluster.as_mut().zip(reloaded.cluster.as_ref()) else { return };
    let mut keys = reloaded.keys.iter().filter_map(|key| Key::from_bytes(key.bytes())).peekable();
    if keyring.revision > 0 && keys.peek().is_some() && keys.all(|key| keyring.has_key(Fingerprint::from_key(&key))) {
        running.keys.clone_from(&reloaded.keys);
    }
}

/// Without a `consul` block, the tasks decide whether the agent uses Consul, and a reload needs no other client for them.
fn is_same_consul(running: &Settings, reloaded: &Settings) -> bool {
    if running.metadata.has_consul_block || reloaded.metadata.has_consul_block {
        running.sources.consul == reloaded.sources.consul
    } else {
        running.sources.consul_for_tasks() == reloaded.sources.consul_for_tasks()
    }
}

fn has_same_items<T: PartialEq>(one: &[T], other: &[T]) -> bool {
    one.iter().all(|item| other.contains(item)) && other.iter().all(|item| one.contains(item))
}
