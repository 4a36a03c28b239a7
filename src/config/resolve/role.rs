//! `role`: the role of this agent, and parts of the configuration that a witness ignores.

use quorate_cluster::settings::LeadershipMode;
use quorate_proto::identity::AgentRole;

use super::parse_choice;
use crate::diagnostic::{Diagnostic, Diagnostics};
use crate::raw::RawRoot;
use crate::settings::{Reporting, Settings, Sources};
use crate::span::Span;

const ROLES: [(&str, AgentRole); 2] = [("agent", AgentRole::Agent), ("witness", AgentRole::Witness)];

/// The role of an agent in a cluster.
pub(super) fn role(raw: &RawRoot, mode: LeadershipMode, problems: &mut Diagnostics) -> AgentRole {
    let role = parse_choice(raw.role.as_ref(), "role", &ROLES, AgentRole::Agent, problems);
    if let (AgentRole::Witness, LeadershipMode::Alive, Some(configured)) = (role, mode, &raw.role) {
        problems.add(
            Diagnostic::error("a witness needs `leadership = \"quorum\"`")
                .at(&configured.span, "\"alive\" does not use votes")
                .help("remove `leadership = \"alive\"` on all agents, or remove the witness"),
        );
    }
    role
}

/// Rejects a witness without a cluster.
pub(super) fn reject_witness_without_cluster(raw: &RawRoot, problems: &mut Diagnostics) {
    let (Some(configured), None) = (&raw.role, &raw.high_availability) else { return };
    if parse_choice(Some(configured), "role", &ROLES, AgentRole::Agent, problems) == AgentRole::Witness {
        let message = "a witness needs a cluster to vote in";
        problems.add(Diagnostic::error(message).at(&configured.span, "`high_availability` is missing").help(
            "give it the same block as the other agents: high_availability { cluster { gossip { join = [..] expect = 3 \
             encrypt_file = \"..\" } } }",
        ));
    }
}

/// Removes what a witness does not use, with a warning. One file may serve all agents, with `-role witness` for one of
/// them.
pub(super) fn strip_for_witness(raw: &RawRoot, settings: Settings, problems: &mut Diagnostics) -> Settings {
    if settings.role() != AgentRole::Witness {
        return settings;
    }
    let role_span = raw.role.as_ref().map(|configured| configured.span.clone());
    reject_lone_witness(&settings, role_span.as_ref(), problems);
    let mut unused = Vec::new();
    if !settings.tasks.is_empty() {
        let names: Vec<&str> = settings.tasks.iter().map(|task| task.name.as_str()).collect();
        let warning = Diagnostic::warning(format!("a witness runs no tasks: {} are ignored here", names.join(", ")));
        let warning = if let Some(role_span) = &role_span { warning.at(role_span, "only votes") } else { warning };
        problems.add(warning.help("keep them if all agents share this file; the other agents run them"));
    }
    let mut note_unused = |is_set: bool, name: &'static str| unused.extend(is_set.then_some(name));
    note_unused(settings.sources.consul.is_some(), "`consul`");
    note_unused(!settings.sources.inventories.is_empty(), "`inventory`");
    note_unused(settings.sources.vault.is_some(), "`vault`");
    note_unused(!settings.reporting.notify.is_empty(), "`notify`");
    note_unused(raw.driver.is_some() || !settings.terraform.providers.is_empty(), "`driver` and providers");
    if !unused.is_empty() {
        let note = Diagnostic::note(format!("a witness does not use {}: ignored here", unused.join(", ")));
        problems.add(if let Some(role_span) = &role_span { note.at(role_span, "only votes") } else { note });
    }
    let terraform = quorate_terraform::Settings::default();
    let reporting = Reporting { notify: Vec::new(), ..settings.reporting };
    Settings { tasks: Vec::new(), sources: Sources::default(), reporting, terraform, ..settings }
}

/// Rejects a witness as the only bootstrapping agent, because it never becomes the leader.
fn reject_lone_witness(settings: &Settings, role_span: Option<&Span>, problems: &mut Diagnostics) {
    let Some(ha) = &settings.cluster else { return };
    // A missing `expect` may already be reported.
    if ha.cluster.expect > 1 || problems.has_errors() {
        return;
    }
    let error = Diagnostic::error("a witness cannot bootstrap a cluster by itself: it never becomes the leader");
    let error = if let Some(role_span) = role_span { error.at(role_span, "`expect` is 1 or missing") } else { error };
    problems.add(error.help(
        "list the agents in `join` and set the number that bootstrap the cluster, including this one if it \
         takes part: expect = 3",
    ));
}
