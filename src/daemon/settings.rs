//! Converts the configuration to the settings of the other modules.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quorate_agent::settings::{
    ApiSettings, Mode, Network, Reload, Reporting, RunEnvironment, RunSettings, Storage, TaskSettings,
};
use quorate_cluster::settings::{LeadershipMode, LeaseTiming, Profile, Timing};
use quorate_peer::at_rest::Source;
use quorate_peer::consul_witness;
use quorate_proto::identity::AgentRole;
use quorate_proto::seal::{Key, Ring, RingError};

use super::env;
use super::objects::TaskObjectCodec;
use super::providers::{self, RunTemplateRenderer, TemplateClients};
use super::service_manager;

/// Builds the API settings.
pub(super) fn for_api(settings: &quorate_config::Settings) -> quorate_api::Settings {
    let ha = settings.cluster.as_ref();
    let registration = settings.sources.consul.as_ref().and_then(|consul| consul.registration.as_ref());
    let redirect = ha.is_some_and(|ha| ha.follower_requests == quorate_config::FollowerRequests::Redirect);
    quorate_api::Settings {
        addr: settings.api.addr.clone(),
        allowed_hosts: ha.map(|ha| ha.instance_address.clone()).filter(|host| !host.is_empty()).into_iter().collect(),
        follower_requests: if redirect {
            quorate_api::FollowerRequests::Redirect
        } else {
            quorate_api::FollowerRequests::Forward
        },
        tls: settings.api.tls.clone(),
        limits: settings.api.limits,
        audit: None,
        admin_socket: settings.data_dir.join(quorate_config::ADMIN_SOCKET),
        insecure: settings.api.insecure,
        trusted_users: settings.api.trusted_users,
        service_name: registration.map_or_else(String::new, |it| it.service_name.clone()),
    }
}

/// Returns the timing for a single agent. No successor waits for its lease, so the lease is longer and tolerates a busy
/// machine.
fn single_agent_timing() -> Timing {
    let lan = Profile::Lan.timing();
    let lease = LeaseTiming { grant: Duration::from_secs(6), renew: Duration::from_millis(1500), ..lan.lease };
    Timing { lease, ..lan }
}

/// Builds the keyring. Returns `None` only if no key is configured: an invalid key is an error, so that it never
/// results in unencrypted traffic.
fn build_keyring(keys: &[quorate_config::ClusterKey]) -> Result<Option<Ring>, RingError> {
    if keys.is_empty() {
        return Ok(None);
    }
    let ring = Ring::new(keys.iter().filter_map(|key| Key::from_bytes(key.bytes())))?;
    if ring.keys().len() == keys.len() { Ok(Some(ring)) } else { Err(RingError::Empty) }
}

fn is_service_manager_variable(name: &std::ffi::OsStr) -> bool {
    service_manager::VARIABLES.iter().any(|variable| name == *variable)
}

/// Builds the agent settings.
pub(super) fn for_agent(
    settings: quorate_config::Settings,
    objects: TaskObjectCodec,
    reload: Option<Arc<dyn Reload>>,
    clients: TemplateClients,
) -> Result<quorate_agent::Settings, RingError> {
    let single_agent = || quorate_cluster::Settings {
        name: settings.id.to_string(),
        expect: 1,
        seeds: Vec::new(),
        mode: LeadershipMode::Quorum,
        timing: single_agent_timing(),
        max_voters: 1,
        replace_after: Duration::MAX,
        contacts: Vec::new(),
        bootstraps_paused: false,
        role: AgentRole::Agent,
        consul_witness: false,
        version: quorate_cluster::version::NEWEST,
    };
    let ring = settings.cluster.as_ref().map(|ha| build_keyring(&ha.keys)).transpose()?.flatten();
    let network = settings.cluster.as_ref().map(|ha| Network {
        bind: ha.bind,
        advertise: ha.advertise,
        ring,
        trusted_users: ha.trusted_users,
    });
    let consul_backend = providers::consul_access(&settings);
    let secrets = RunTemplateRenderer::new(env::utf8_vars(), clients);
    let consul = settings.sources.consul_for_tasks().cloned();
    let witness_path = settings.cluster.as_ref().and_then(|ha| ha.witness.clone());
    let consul_witness = consul
        .clone()
        .zip(witness_path)
        .map(|(consul, witness_path)| consul_witness::Settings { consul, path: witness_path });
    let at_rest = settings.cluster.as_ref().and_then(|ha| ha.at_rest.as_ref());
    let at_rest = at_rest.map_or(Source::Off, |at_rest| match at_rest.file_keys() {
        Some(keys) => Source::File(keys),
        None => Source::Cluster { encrypts: at_rest.encrypts() },
    });
    Ok(quorate_agent::Settings {
        mode: Mode::Daemon,
        cluster: settings.cluster.as_ref().map_or_else(single_agent, |ha| ha.cluster.clone()),
        network,
        // Other agents cannot reach a Unix socket, so they do not get its address.
        api: ApiSettings {
            addr: settings.api.addr.tcp().unwrap_or(std::net::SocketAddr::from(([127, 0, 0, 1], 0))),
            host: settings.cluster.as_ref().map_or_else(String::new, |ha| ha.instance_address.clone()),
            access: settings.api.access,
            task_objects: Arc::new(objects),
        },
        storage: Storage { data_dir: settings.data_dir, at_rest },
        tasks: TaskSettings {
            specs: settings.tasks,
            blocks: settings.blocks,
            reload,
            consul,
            inventories: settings.sources.inventories,
            run_all_on_failover: settings.cluster.as_ref().is_some_and(|ha| ha.run_all_on_failover),
            max_parallel: settings.runs.max_parallel.map(usize::from),
        },
        consul_witness,
        reporting: Reporting { notify: settings.reporting.notify, telemetry: settings.reporting.telemetry },
        runs: RunSettings {
            executors: settings.runs.executors,
            executor: settings.runs.executor,
            working_dir: settings.runs.working_dir,
            logs: settings.runs.logs,
            exe: std::env::current_exe().unwrap_or_else(|_| PathBuf::from("quorate")),
            terraform: settings.terraform,
            consul_backend,
            environment: RunEnvironment {
                inherited: env::all().into_iter().filter(|(name, _)| !is_service_manager_variable(name)).collect(),
                secret_variables: settings.metadata.env_names.all(),
                agent_secrets: settings.metadata.env_names.agent_secrets,
                run_env: settings.runs.env,
                secrets: Arc::new(secrets),
            },
        },
        id: settings.id,
    })
}
