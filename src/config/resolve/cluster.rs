//! `high_availability`: cluster membership, gossip encryption and timers.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use quorate_base::socket_owner::TrustedUsers;
use quorate_cluster::collections::Collect as _;
use quorate_cluster::settings::{LeadershipMode, Profile};
use quorate_cluster::version::{NEWEST, OLDEST};
use quorate_core::definition::TaskSpec;
use quorate_core::task::definition_features;

use super::seal::{GossipEncryption, gossip_encryption};
use super::{ConfigContext, address, at_rest, parse_choice, timing, witness};
use crate::diagnostic::{Diagnostic, Diagnostics};
use crate::raw::RawRoot;
use crate::raw::cluster::{RawCluster, RawGossip, RawHighAvailability, RawStorage};
use crate::raw::task::RawTask;
use crate::read::{Read, Spanned};
use crate::settings::{CLUSTER_NAME, FollowerRequests, GOSSIP_PORT, HighAvailability};
use crate::span::{Format, Span};
use crate::tree::Kind;

/// Maximum number of voters. With five, two may fail, and a write still waits for only two others.
const MAX_VOTERS: usize = 5;
/// How long a voter must be down before another agent replaces it. Longer than a reboot.
const REPLACE_AFTER: Duration = Duration::from_mins(10);
/// Longest cluster name, in bytes.
const NAME_MAX: usize = 63;
/// How to give a key to an agent that is configured with flags.
const KEY_FLAG_HELP: &str = "run `quorate keygen > key` once, copy that file to every host, and add -encrypt-file key";

/// Resolves the `high_availability` block. Returns `None` for a single agent.
pub(super) fn high_availability(
    raw: &RawRoot,
    config_context: &ConfigContext<'_>,
    problems: &mut Diagnostics,
) -> Option<HighAvailability> {
    let block = raw.high_availability.as_ref()?;
    let (default_cluster, default_gossip) = (RawCluster::default(), RawGossip::default());
    let cluster = block.value.cluster.as_ref();
    let gossip = cluster.and_then(|cluster| cluster.value.gossip.as_ref());
    let has_read_error = block.value.invalid_keys.contains(&"cluster")
        || cluster.is_some_and(|cluster| cluster.value.invalid_keys.contains(&"gossip"));
    if gossip.is_none() && !has_read_error {
        let span = cluster.map_or(&block.key, |cluster| &cluster.key);
        let message = "`high_availability` without `gossip`: this agent cannot discover the others";
        problems.add(Diagnostic::error(message).at(span, "`gossip` is missing in `cluster`").help(
            "without it every agent would be a leader; add to `cluster`:\ngossip { join = \
             [\"10.0.0.1:8559\", ..] expect = 3 encrypt_file = \"..\" }",
        ));
    }
    let name = name(cluster.map_or(&default_cluster, |cluster| &cluster.value), problems);
    warn_unused_storage(cluster.map_or(&default_cluster, |cluster| &cluster.value), problems);
    let block_span = gossip.map_or(&block.key, |gossip| &gossip.key);
    let gossip = gossip.map_or(&default_gossip, |gossip| &gossip.value);

    let profiles = [("local", Profile::Local), ("lan", Profile::Lan), ("calm", Profile::Calm), ("wan", Profile::Wan)];
    let modes = [("quorum", LeadershipMode::Quorum), ("alive", LeadershipMode::Alive)];
    let profile = parse_choice(gossip.profile.as_ref(), "profile", &profiles, Profile::Lan, problems);
    let mode = parse_choice(gossip.leadership.as_ref(), "leadership", &modes, LeadershipMode::Quorum, problems);
    if let (LeadershipMode::Alive, Some(leadership)) = (mode, &gossip.leadership) {
        let message = "with `leadership = \"alive\"`, a network partition results in two leaders";
        problems.add(Diagnostic::warning(message).at(&leadership.span, "no quorum is required").help(
            "use it only if a task may safely run twice concurrently, or its resource checks the epoch; \
                 \"quorum\" is safe",
        ));
    }

    let encryption = gossip_encryption(gossip, config_context, problems);
    let seeds = addresses("join", gossip.join.as_ref(), problems);
    let bind = bind(gossip, block_span, &encryption, &seeds, problems);
    let contacts = contacts(gossip, &seeds, bind, problems);
    let advertise = advertise(gossip, bind, problems);
    let has_witness = cluster.is_some_and(|cluster| cluster.value.witness.is_some());
    let expect = expect(gossip, block_span, &seeds, bind, advertise, has_witness, problems);
    let (keys, trusted_users) = match encryption {
        GossipEncryption::Keys(keys) => (keys, TrustedUsers::All),
        GossipEncryption::Disabled => (Vec::new(), TrustedUsers::All),
        GossipEncryption::Missing | GossipEncryption::Invalid => (Vec::new(), TrustedUsers::RootAndSelf),
    };
    let at_rest = cluster.and_then(|cluster| cluster.value.at_rest.as_ref());
    let settings = quorate_cluster::Settings {
        name,
        expect,
        seeds: seeds.into_iter().map(|(seed, _)| seed).collect_set().into_iter().collect(),
        contacts,
        mode,
        timing: timing::timing(gossip, profile, block_span, problems),
        max_voters: MAX_VOTERS,
        replace_after: REPLACE_AFTER,
        bootstraps_paused: false,
        role: super::role::role(raw, mode, problems),
        consul_witness: false,
        version: version(cluster.map_or(&default_cluster, |cluster| &cluster.value), problems),
    };
    let witness = cluster.and_then(|cluster| witness::witness(&cluster.value, &settings, problems));
    Some(HighAvailability {
        at_rest: at_rest.and_then(|raw| at_rest::at_rest(raw, &keys, config_context, problems)),
        cluster: quorate_cluster::Settings { consul_witness: witness.is_some(), ..settings },
        witness,
        profile,
        bind,
        advertise,
        keys,
        trusted_users,
        run_all_on_failover: parse_choice(
            cluster.and_then(|cluster| cluster.value.take_over.as_ref()),
            "take_over",
            &[("changed", false), ("all", true)],
            false,
            problems,
        ),
        instance_address: instance_address(&block.value, problems),
        follower_requests: parse_choice(
            block.value.follower_requests.as_ref(),
            "follower_requests",
            &[("forward", FollowerRequests::Forward), ("redirect", FollowerRequests::Redirect)],
            FollowerRequests::Forward,
            problems,
        ),
    })
}

fn name(cluster: &RawCluster, problems: &mut Diagnostics) -> String {
    let Some(name) = &cluster.name else { return CLUSTER_NAME.to_owned() };
    let is_valid = |c: char| !c.is_control() && !c.is_whitespace();
    if name.value.is_empty() || name.value.len() > NAME_MAX || !name.value.chars().all(is_valid) {
        let message = format!("cluster `name` must be 1 to {NAME_MAX} characters without whitespace");
        problems.add(Diagnostic::error(message).at(&name.span, format!("{} characters", name.value.chars().count())));
    }
    name.value.clone()
}

/// The highest cluster version that this agent accepts.
fn version(cluster: &RawCluster, problems: &mut Diagnostics) -> u8 {
    let Some(version) = &cluster.version else { return NEWEST };
    if !(OLDEST..=NEWEST).contains(&version.value) {
        let message = format!("cluster `version` must be {OLDEST} to {NEWEST}");
        let help = if version.value < OLDEST {
            "remove `version`. A rolling upgrade from a lower version goes through release 0.9.0 (docs/upgrading.md)"
        } else {
            "use the cluster version of the release that you may downgrade to (docs/upgrading.md), or remove it"
        };
        problems.add(Diagnostic::error(message).at(&version.span, "not supported by this release").help(help));
    }
    version.value.clamp(OLDEST, NEWEST)
}

/// Warns about a task that needs a higher cluster version than the pinned one.
pub(super) fn warn_pinned_version(
    task: &RawTask,
    spec: &TaskSpec,
    cluster: Option<&HighAvailability>,
    problems: &mut Diagnostics,
) {
    let Some(pinned) = cluster.map(|it| it.cluster.version) else { return };
    let Some(feature) = definition_features(spec).max_by_key(|it| it.since()).filter(|it| it.since() > pinned) else {
        return;
    };
    let message = format!(
        "task {:?} waits for cluster version {}, which {} needs, but `version` is pinned to {pinned}",
        spec.name.as_str(),
        feature.since(),
        feature.as_str()
    );
    let help = "until you remove `version`, a new task does not run. An existing one keeps its revision, but stops if the \
                edit also changes `enabled`, `approval`, the policy command, a guard, windows, `targets` or `after`";
    let diagnostic = Diagnostic::warning(message).help(help);
    problems.add(match &task.name {
        Some(name) => diagnostic.at(&name.span, "waits"),
        None => diagnostic,
    });
}

/// Validates CTS Enterprise's `storage` block, and warns that it has no effect.
fn warn_unused_storage(cluster: &RawCluster, problems: &mut Diagnostics) {
    for entry in cluster.storage.iter().flat_map(|storage| &storage.value.0) {
        if entry.key != "consul" {
            let message = format!("unknown storage {:?}", entry.key);
            problems.add(Diagnostic::error(message).at(&entry.key_span, "CTS only supports \"consul\""));
            continue;
        }
        // Check the types anyway, so that the file still works if it is used with CTS again.
        if let Kind::Object(_) = entry.value.kind {
            drop(RawStorage::read(&entry.value, "storage", problems));
        }
        let warning = Diagnostic::warning("`storage \"consul\"` has no effect: state is replicated by the agents");
        problems.add(warning.at(&entry.key_span, "not used").help("the block can be removed"));
    }
}

fn instance_address(block: &RawHighAvailability, problems: &mut Diagnostics) -> String {
    let address = block.instance.as_ref().and_then(|instance| instance.value.address.as_ref());
    let Some(address) = address else { return String::new() };
    if address.value.contains("://") || address.value.contains(char::is_whitespace) {
        let message = format!("`address` {:?} is not a host", address.value);
        problems.add(Diagnostic::error(message).at(&address.span, "a host name or IP address without scheme or port"));
    }
    address.value.clone()
}

/// Resolves the gossip bind address. Without an encryption key it must be a loopback address, because forged packets
/// could depose the leader.
fn bind(
    gossip: &RawGossip,
    block_span: &Span,
    encryption: &GossipEncryption,
    seeds: &[(String, Span)],
    problems: &mut Diagnostics,
) -> SocketAddr {
    let allows_remote = !matches!(encryption, GossipEncryption::Missing);
    let wildcard_ip = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
    let default =
        SocketAddr::new(if allows_remote { wildcard_ip } else { IpAddr::V4(Ipv4Addr::LOCALHOST) }, GOSSIP_PORT);
    let Some(text) = &gossip.bind else {
        reject_unreachable_seeds(default, seeds, problems);
        return default;
    };
    let bind = match address::socket(&text.value, wildcard_ip, GOSSIP_PORT) {
        Ok(bind) => bind,
        Err(reason) => {
            let message = format!("`bind` {:?} {reason}", text.value);
            let help = "for example \"0.0.0.0:8559\" for all interfaces, or \"10.0.0.1:8559\" for one";
            let label = "expected an IP address and a port";
            problems.add(Diagnostic::error(message).at(&text.span, label).help(help));
            return default;
        }
    };
    if !allows_remote && !bind.ip().is_loopback() {
        problems.add(
            Diagnostic::error(format!(
                "`bind` {bind} is reachable from other machines, but there is no gossip encryption key"
            ))
            .at(&text.span, "only a loopback address is allowed without `encrypt`")
            .at(block_span, "`encrypt` or `encrypt_file` is missing here")
            .help(if is_flag(&text.span) {
                KEY_FLAG_HELP
            } else {
                "run `quorate keygen` once, and set the key as encrypt = \"..\" on every agent (or save \
                     it to a file and set encrypt_file); encrypt = \"none\" disables encryption, for networks \
                     where every machine is trusted"
            }),
        );
    }
    reject_unreachable_seeds(bind, seeds, problems);
    bind
}

/// Rejects remote seeds if gossip is bound to a loopback address, because the agent would wait for them forever.
fn reject_unreachable_seeds(bind: SocketAddr, seeds: &[(String, Span)], problems: &mut Diagnostics) {
    let is_remote = |seed: &str| seed.parse::<SocketAddr>().is_ok_and(|addr| !addr.ip().is_loopback());
    let Some((seed, span)) = seeds.iter().find(|(seed, _)| bind.ip().is_loopback() && is_remote(seed)) else { return };
    problems.add(
        Diagnostic::error(format!("{seed} cannot be reached from {bind}"))
            .at(span, "a remote address, but gossip is bound to loopback")
            .help(if is_flag(span) {
                format!("{KEY_FLAG_HELP}; -gossip-addr then defaults to 0.0.0.0:{GOSSIP_PORT}")
            } else {
                "generate a key with `quorate keygen`, set it as encrypt = \"..\" (or encrypt_file) on every \
                 agent, and use bind = \"0.0.0.0:8559\", which is the default once there is a key"
                    .to_owned()
            }),
    );
}

fn is_flag(span: &Span) -> bool {
    span.file.format == Format::Plain
}

fn advertise(gossip: &RawGossip, bind: SocketAddr, problems: &mut Diagnostics) -> Option<SocketAddr> {
    let default_addr = (!bind.ip().is_unspecified()).then_some(bind);
    let Some(text) = &gossip.advertise else { return default_addr };
    let reason = match address::socket(&text.value, IpAddr::V4(Ipv4Addr::UNSPECIFIED), bind.port()) {
        Ok(advertise) if advertise.ip().is_unspecified() => "must not be a wildcard address".to_owned(),
        Ok(advertise) if advertise.port() == 0 => "must not use port 0".to_owned(),
        Ok(advertise) => {
            if advertise.ip().is_loopback() && !bind.ip().is_loopback() {
                let message = format!("`advertise` {advertise} can be reached on this machine only");
                problems.add(Diagnostic::warning(message).at(&text.span, "a loopback address"));
            }
            return Some(advertise);
        }
        Err(error) => error,
    };
    problems.add(
        Diagnostic::error(format!("`advertise` {:?} {reason}", text.value))
            .at(&text.span, "expected the IP address and port at which other agents reach this agent")
            .help("omit it to use `bind`, or the local address that routes to the seeds if `bind` is 0.0.0.0"),
    );
    default_addr
}

/// Returns the addresses in `contacts` (additional members to join through) that are not also in `join`, sorted.
fn contacts(gossip: &RawGossip, seeds: &[(String, Span)], bind: SocketAddr, problems: &mut Diagnostics) -> Vec<String> {
    let contacts = addresses("contacts", gossip.contacts.as_ref(), problems);
    reject_unreachable_seeds(bind, &contacts, problems);
    if let Some((_, span)) = contacts.first().filter(|_| seeds.is_empty()) {
        let error = Diagnostic::error("`contacts` needs `join`").at(span, "this only adds to the seeds");
        problems.add(error.help("give this agent the same `join` and `expect` as the other agents"));
    }
    let non_seeds =
        contacts.into_iter().map(|(contact, _)| contact).filter(|it| seeds.iter().all(|(seed, _)| seed != it));
    non_seeds.collect_set().into_iter().collect()
}

fn addresses(
    key: &str,
    list: Option<&Spanned<Vec<Spanned<String>>>>,
    problems: &mut Diagnostics,
) -> Vec<(String, Span)> {
    let mut seeds = Vec::new();
    for seed in list.iter().flat_map(|list| &list.value) {
        match address::seed(&seed.value, GOSSIP_PORT) {
            Ok(text) => seeds.push((text, seed.span.clone())),
            Err(reason) => problems.add(
                Diagnostic::error(format!("`{key}` {:?} {reason}", seed.value))
                    .at(&seed.span, "expected host:port")
                    .help("for example \"10.0.0.1:8559\" or \"cts-01.example.com:8559\""),
            ),
        }
    }
    seeds
}

/// Resolves `expect`, the number of agents that bootstrap the cluster, and checks it against `join`.
fn expect(
    gossip: &RawGossip,
    block_span: &Span,
    seeds: &[(String, Span)],
    bind: SocketAddr,
    advertise: Option<SocketAddr>,
    has_witness: bool,
    problems: &mut Diagnostics,
) -> u16 {
    let mut local_addrs: Vec<String> =
        [Some(bind), advertise].into_iter().flatten().map(|addr| addr.to_string()).collect();
    if bind.ip().is_loopback() {
        local_addrs.push(format!("localhost:{}", bind.port()));
    }
    let unique_seeds: BTreeSet<&str> = seeds.iter().map(|(seed, _)| seed.as_str()).collect_set();
    let remote_seed = seeds.iter().find(|(seed, _)| !local_addrs.contains(seed));
    let count = unique_seeds.len();
    let Some(configured) = &gossip.expect else {
        if let (Some((seed, span)), false) = (remote_seed, gossip.invalid_keys.contains(&"expect")) {
            problems.add(
                Diagnostic::error("`expect` is required when `join` lists another agent")
                    .at(span, format!("{seed} is not this agent"))
                    .at(block_span, "`expect` is missing here")
                    .help(format!(
                        "set the number of agents that bootstrap the cluster, the same on each of them: expect = {}",
                        count.max(2)
                    )),
            );
        }
        return 1;
    };
    let too_small_error = |label: String| {
        Diagnostic::error("`expect` is less than the number of seeds in `join`").at(&configured.span, label)
    };
    if configured.value == 0 {
        let help =
            "set the number of agents that bootstrap the cluster: 1 for a single agent, 3 to survive one failure";
        problems.add(
            Diagnostic::error("`expect` must be 1 or more").at(&configured.span, "there would be no leader").help(help),
        );
    } else if usize::from(configured.value) < count {
        let join_span = gossip.join.as_ref().map_or(block_span, |join: &Spanned<_>| &join.span);
        let help = format!(
            "every seed takes part in bootstrapping: set expect = {count} or more, or move members that were \
             added later from `join` to `contacts`"
        );
        problems.add(
            too_small_error(format!("{} expected", configured.value))
                .at(join_span, format!("{count} seeds"))
                .help(help),
        );
    } else if configured.value > 1 && remote_seed.is_none() {
        let message = format!("`expect` is {} but `join` lists no other agent", configured.value);
        let warning = Diagnostic::warning(message).at(&configured.span, "this agent waits until others find it");
        problems.add(warning.help("use the same `join` on all bootstrapping agents, including this one"));
    } else if configured.value > 1 && configured.value % 2 == 0 {
        let (even, odd) = (configured.value, configured.value - 1);
        let message = format!("{even} agents tolerate no more failures than {odd}");
        let note = Diagnostic::note(message).at(&configured.span, "an odd number is better");
        let witness_help = "add a witness, which votes but runs no tasks, on a small third machine: use the same file there \
             with role = \"witness\", and on all three set expect = 3 and add its address to `join`; or use \
             Consul as the tiebreaker: witness \"consul\" {} in `cluster`";
        match configured.value {
            2 if has_witness => {}
            2 => problems.add(note.help(witness_help)),
            _ => problems.add(note),
        }
    }
    configured.value
}
