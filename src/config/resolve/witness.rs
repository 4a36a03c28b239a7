//! `witness "consul"`: a Consul key that acts as the tiebreaker for two agents.

use quorate_cluster::Settings;
use quorate_cluster::settings::LeadershipMode;
use quorate_proto::identity::AgentRole;

use crate::diagnostic::{Diagnostic, Diagnostics};
use crate::raw::cluster::{RawCluster, RawWitness};
use crate::read::Read;
use crate::span::Span;

/// Longest path, in bytes: Consul's own limit for keys.
const PATH_MAX: usize = 512;

/// Returns the path of the witness key, or `None` if there is no Consul witness.
pub(super) fn witness(cluster: &RawCluster, settings: &Settings, problems: &mut Diagnostics) -> Option<String> {
    let entries = &cluster.witness.as_ref()?.value.0;
    for entry in entries.iter().filter(|entry| entry.key != "consul") {
        let message = format!("unknown witness {:?}", entry.key);
        let help = "a third machine can be a witness too: start an agent there with role = \"witness\"";
        problems.add(Diagnostic::error(message).at(&entry.key_span, "expected \"consul\"").help(help));
    }
    let entry = entries.iter().find(|entry| entry.key == "consul")?;
    let raw = RawWitness::read(&entry.value, "witness", problems)?;
    check(settings, &entry.key_span, problems);
    let Some(path) = &raw.path else { return Some(format!("quorate/{}/witness", settings.name)) };
    let text = &path.value;
    if text.is_empty() || text.len() > PATH_MAX || text.starts_with('/') || text.ends_with('/') {
        let message = format!("`path` {text:?} is not a valid Consul key");
        let help = "for example path = \"quorate/edge/witness\"";
        problems.add(Diagnostic::error(message).at(&path.span, "expected a key, not a prefix").help(help));
    }
    Some(text.clone())
}

fn check(settings: &Settings, span: &Span, problems: &mut Diagnostics) {
    let mut reject = |message: &str, help: &str| {
        problems.add(Diagnostic::error(message).at(span, "this witness").help(help));
    };
    if settings.mode == LeadershipMode::Alive {
        reject("a witness needs `leadership = \"quorum\"`", "\"alive\" does not use votes, so remove one of the two");
    }
    if settings.role == AgentRole::Witness {
        reject(
            "an agent with role = \"witness\" never becomes the leader, so it does not need a Consul witness",
            "remove the block from its file; two agents with a small third machine need no Consul",
        );
    }
    if settings.expect != 2 {
        reject("a Consul witness needs two agents: `expect` must be 2", "three agents can form a quorum without it");
    }
}
