//! The agent's cluster components: storage, ports, keys, peer connections, and the cluster core.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::Arc;

use quorate_base::clock;
use quorate_base::runtime;
use quorate_base::socket_owner::TrustedUsers;
use quorate_cluster::leadership::Rules;
use quorate_cluster::membership::{Routes, Stats};
use quorate_cluster::{Cluster, Lease, View};
use quorate_core::definition::spec::Executors;
use quorate_peer::address::{self, Listener};
use quorate_peer::api_request::ForwardedRequest;
use quorate_peer::at_rest::AtRest;
use quorate_peer::control::{self, Control, OutgoingMessage};
use quorate_peer::gossip::addresses::Addresses;
use quorate_peer::gossip::command::Command;
use quorate_peer::gossip::death_notification::{DeathNotification, DeathNotifications};
use quorate_peer::gossip::encryption::Encryption;
use quorate_peer::gossip::{Core, KeyringRegister, LargeValues, Network, PeerEvent, Storage};
use quorate_peer::gossip_keys::GossipKeys;
use quorate_peer::replica::Replica;
use quorate_peer::{blobs, consul_witness, fetch, gossip, persist, resolve};
use quorate_proto::identity::Versions;
use quorate_proto::message::Value;
use quorate_proto::{Identity, WriteVersion};
use quorate_report::metrics::Metrics;
use quorate_store::{StartupState, Store};
use tokio::sync::{mpsc, watch};
use tracing::{info, warn};

use super::start::{Seeds, StartError, binary_version};
use super::task_reader::TaskReader;
use crate::keyring;
use crate::settings::Settings;

/// Capacity of the gossip thread's command queue. Each command takes microseconds. Senders wait when the queue is full.
const COMMAND_QUEUE_CAPACITY: usize = 1024;
/// Capacity of the queues for messages and requests to and from other agents.
const CONTROL_QUEUE_CAPACITY: usize = 64;

/// Shared handles that the agent's other components are built from.
pub(super) struct PeerHandle {
    pub(super) metrics: Arc<Metrics>,
    pub(super) keys: GossipKeys,
    pub(super) control: Control,
    pub(super) commands: mpsc::Sender<Command>,
    pub(super) store: persist::Store,
    pub(super) replica: Replica,
    pub(super) task_reader: TaskReader,
    pub(super) views: watch::Receiver<Arc<View>>,
    /// This agent's lease, shared with all components.
    pub(super) lease: watch::Sender<Option<Lease>>,
    /// The address on which gossip listens.
    pub(super) bound_addr: SocketAddr,
    /// The configured `join` and `contacts`.
    pub(super) join_addresses: Vec<String>,
}

/// The output channels of the cluster components.
pub(super) struct PeerChannels {
    pub(super) peer_events: mpsc::UnboundedReceiver<PeerEvent>,
    pub(super) store_failures: mpsc::UnboundedReceiver<String>,
    pub(super) death_notification: watch::Receiver<DeathNotification>,
    pub(super) forwarded: mpsc::Receiver<ForwardedRequest>,
    pub(super) run_requests: mpsc::Receiver<ForwardedRequest>,
}

/// The resources on this machine: the store, the keys and the gossip socket.
struct LocalResources {
    metrics: Arc<Metrics>,
    store: Store,
    opened: StartupState,
    keys: GossipKeys,
    at_rest: AtRest,
    /// The version of the stored keyring register.
    keyring_version: Option<WriteVersion>,
    socket: UdpSocket,
    listener: Listener,
    routes: Routes,
    /// The address that other agents see.
    advertise_addr: watch::Sender<SocketAddr>,
}

/// The connections to other agents.
struct Links {
    control: Control,
    commands: mpsc::Sender<Command>,
    command_queue: mpsc::Receiver<Command>,
    outgoing: mpsc::Sender<OutgoingMessage>,
    known_ips: watch::Sender<Arc<BTreeSet<IpAddr>>>,
    forwarded: mpsc::Receiver<ForwardedRequest>,
    run_requests: mpsc::Receiver<ForwardedRequest>,
}

impl PeerHandle {
    /// Opens local resources and connections, and starts the cluster core.
    pub(super) async fn start(settings: &Settings, rng_seeds: &Seeds) -> Result<(Self, PeerChannels), StartError> {
        let local = LocalResources::open(settings, rng_seeds).await?;
        let links = Links::open(settings, &local)?;
        start_core(settings, rng_seeds, local, links)
    }
}

impl LocalResources {
    async fn open(settings: &Settings, rng_seeds: &Seeds) -> Result<Self, StartError> {
        let metrics = Arc::new(Metrics::new());
        let unix_ms = u64::try_from(clock::wall().as_millisecond()).unwrap_or(0);
        let open_result = Store::open(&settings.storage.data_dir, &settings.id, rng_seeds.instance, unix_ms);
        let (store, mut opened) =
            open_result.map_err(|source| StartError::Store { path: settings.storage.data_dir.clone(), source })?;
        kill_orphaned_runs(settings).await?;
        if settings.network.is_none() && opened.peers.is_empty() {
            opened.durable.expire_previous_lease();
        }
        let (bind, advertise, configured_ring) = match &settings.network {
            Some(network) => (network.bind, network.advertise, network.ring.clone()),
            None => (SocketAddr::from(([127, 0, 0, 1], 0)), None, None),
        };
        let needs_seeds = advertise.is_none() && bind.ip().is_unspecified();
        let seeds = if needs_seeds {
            resolve::resolve_at_startup(&settings.cluster.join_addresses()).await
        } else {
            Vec::new()
        };
        let bind = address::bind_address(bind, advertise, &seeds);
        let keyring_register = opened.durable.registers.get(quorate_core::keyring::REGISTER);
        let keyring_version = keyring_register.map(|(version, _)| *version);
        let stored_keyring = keyring_register.and_then(|(_, value)| value.as_ref().and_then(Value::inline));
        let keys = GossipKeys::open(configured_ring, stored_keyring, &settings.storage.data_dir);
        let at_rest = AtRest::new(settings.storage.at_rest.clone(), keys.clone(), stored_keyring);
        let socket = gossip::bind(bind);
        let socket = socket.map_err(|source| StartError::Bind { addr: bind, what: "gossip (UDP)", source })?;
        let bound_addr = socket.local_addr().unwrap_or(bind);
        metrics.set_gossip_addr(bound_addr);
        let listener = Listener {
            bind_addr: bound_addr,
            advertise,
            api_on_all_addresses: settings.api.addr.ip().is_unspecified(),
        };
        let routes = listener.routes(&seeds, &[]);
        let advertise_addr = listener.initial_address(&routes);
        info!(
            member = %settings.id, role = settings.cluster.role.as_str(), gossip = %advertise_addr,
            data_dir = %settings.storage.data_dir.display(),
            fresh = opened.is_new, generation = %opened.generation, sealed = keys.ring().is_some(), "agent starts"
        );
        if opened.damaged_blobs > 0 {
            warn!(
                opened.damaged = opened.damaged_blobs,
                "large values are missing or damaged on this disk: fetching them from other agents"
            );
        }
        Ok(Self {
            metrics,
            store,
            opened,
            keys,
            at_rest,
            keyring_version,
            socket,
            listener,
            routes,
            advertise_addr: watch::Sender::new(advertise_addr),
        })
    }

    fn identity(&self, settings: &Settings) -> Identity {
        let advertise_addr = *self.advertise_addr.borrow();
        let api_addr = match settings.api.addr {
            addr if addr.ip().is_unspecified() => SocketAddr::new(advertise_addr.ip(), addr.port()),
            addr => addr,
        };
        Identity {
            id: settings.id.clone(),
            instance: self.opened.durable.instance,
            generation: self.opened.generation,
            bump: 0,
            gossip_addr: advertise_addr,
            api_addr,
            address: settings.api.host.clone(),
            versions: Versions::SUPPORTED,
            software: binary_version(),
            role: settings.cluster.role,
        }
    }
}

impl Links {
    fn open(settings: &Settings, local: &LocalResources) -> Result<Self, StartError> {
        let (commands, command_queue) = mpsc::channel(COMMAND_QUEUE_CAPACITY);
        let (outgoing, outgoing_queue) = mpsc::channel(CONTROL_QUEUE_CAPACITY);
        let (api_requests, forwarded_queue) = mpsc::channel(CONTROL_QUEUE_CAPACITY);
        let (run_requests, runs_queue) = mpsc::channel(CONTROL_QUEUE_CAPACITY);
        let (known_ips, member_ips) = watch::channel(Arc::default());
        let control = Control::new(control::Dependencies {
            cluster_name: settings.cluster.name.clone(),
            keys: local.keys.clone(),
            trusted_users: settings.network.as_ref().map_or(TrustedUsers::RootAndSelf, |network| network.trusted_users),
            advertise_addr: local.advertise_addr.subscribe(),
            commands: commands.clone(),
            api_requests,
            run_requests,
            blobs: local.store.blobs().clone(),
            member_ips,
            metrics: local.metrics.clone(),
        });
        if settings.network.is_some() {
            let addr = local.listener.bind_addr;
            let listener = address::listen(addr);
            let listener = listener.map_err(|source| StartError::Bind { addr, what: "control (TCP)", source })?;
            runtime::spawn(control.clone().accept(listener));
        }
        runtime::spawn(control.clone().send_outgoing(outgoing_queue));
        Ok(Self {
            control,
            commands,
            command_queue,
            outgoing,
            known_ips,
            forwarded: forwarded_queue,
            run_requests: runs_queue,
        })
    }
}

/// Terminates runs left by a previous agent that was killed along with its guardian. This agent must not vote until
/// then.
async fn kill_orphaned_runs(settings: &Settings) -> Result<(), StartError> {
    let data_dir = settings.storage.data_dir.clone();
    let kill_result = runtime::spawn_blocking(move || quorate_guardian::kill_leftovers(&data_dir)).await;
    let killed = kill_result.map_err(StartError::OrphanedRuns)?;
    if killed > 0 {
        warn!(killed, "killed orphaned run processes left by the previous agent in this data directory");
    }
    Ok(())
}

/// Starts the storage threads and the thread that owns the core.
fn start_core(
    settings: &Settings,
    rng_seeds: &Seeds,
    local: LocalResources,
    links: Links,
) -> Result<(PeerHandle, PeerChannels), StartError> {
    let identity = local.identity(settings);
    let LocalResources {
        metrics,
        store,
        opened,
        keys,
        at_rest,
        keyring_version,
        socket,
        listener,
        routes,
        advertise_addr,
    } = local;
    let Links { control, commands, command_queue, outgoing, known_ips, forwarded, run_requests } = links;
    let (failure_tx, store_failures) = mpsc::unbounded_channel();
    let blob_files = store.blobs().clone();
    let store =
        persist::start(store, commands.clone(), failure_tx.clone(), metrics.clone()).map_err(StartError::Thread)?;
    let blobs = blobs::start(blob_files, store.clone(), commands.clone(), failure_tx).map_err(StartError::Thread)?;
    let (fetch, fetch_queue) = mpsc::unbounded_channel();
    runtime::spawn(fetch::run(fetch_queue, control.clone(), blobs.clone(), store.clone(), commands.clone()));
    let (witness_tx, witness_rx) = mpsc::unbounded_channel();
    if let Some(register) = settings.consul_witness.clone() {
        runtime::spawn(consul_witness::run(register, witness_rx, commands.clone()));
    }
    let (now, rules) = (clock::now(), Rules::default());
    let mut cluster =
        Cluster::new(settings.cluster.clone(), opened.durable, identity, rng_seeds.boot, rules, rng_seeds.core, now);
    cluster.handle_routes(routes, now);
    cluster.handle_address_book(opened.peers, now);
    if settings.network.is_some() {
        cluster.handle_stored_join_addresses(opened.join_addresses.as_deref(), now);
    }
    let (view, views) = watch::channel(Arc::new(cluster.view().clone()));
    let (death_notification_tx, death_notification_rx) = watch::channel(DeathNotification::default());
    let (keyring_tx, keyring_rx) = watch::channel(None);
    runtime::spawn(keyring::watch_register(keys.clone(), at_rest.clone(), keyring_rx, commands.clone()));
    let replica = Replica::new(commands.clone(), at_rest);
    let (event_tx, peer_events) = mpsc::unbounded_channel();
    let (name, ring) = (&settings.cluster.name, keys.ring());
    let delegation_enabled = settings.runs.executors == Executors::Members;
    let core = Core {
        cluster,
        death_notifications: DeathNotifications::new(
            death_notification_tx,
            name,
            ring.as_ref(),
            rng_seeds.guardian_encryption,
            delegation_enabled,
        ),
        network: Network {
            socket,
            encryption: Encryption::new(name, ring, rng_seeds.encryption),
            addresses: Addresses::new(known_ips, advertise_addr),
            control: outgoing,
        },
        storage: Storage {
            store: store.clone(),
            large_values: LargeValues { blobs, fetch, install_sequence: 0 },
            key_register: KeyringRegister::new(keyring_version, keyring_tx),
        },
        commands: command_queue,
        notifications: event_tx,
        witness_requests: witness_tx,
        view,
        metrics: metrics.clone(),
        exported_stats: Stats::default(),
    };
    gossip::start(core).map_err(StartError::Thread)?;
    if settings.network.is_some() {
        runtime::spawn(resolve::run(settings.cluster.join_addresses(), listener, views.clone(), commands.clone()));
    }
    let bound_addr = listener.bind_addr;
    let peer = PeerHandle {
        metrics,
        keys,
        control,
        commands,
        store,
        task_reader: TaskReader::start(replica.clone()).map_err(StartError::Thread)?,
        replica,
        views,
        lease: watch::Sender::new(None),
        bound_addr,
        join_addresses: settings.cluster.join_addresses(),
    };
    let channels = PeerChannels {
        peer_events,
        store_failures,
        death_notification: death_notification_rx,
        forwarded,
        run_requests,
    };
    Ok((peer, channels))
}
