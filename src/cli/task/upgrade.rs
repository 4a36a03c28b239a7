//! `quorate task upgrade`: plans with the latest module and provider versions, prompts, and applies the plan.

use std::collections::BTreeMap;

use clap::Args;
use quorate_api::bodies::{DeployRequest, RevisionBody, Upgrade};
use quorate_cluster::collections::Collect as _;

use super::super::color::clean_lines;
use super::super::output::Failure;
use super::super::view::View;
use super::dialogue::{Change, Flags, change_task};
use super::names::single_task_name;

/// Flags of `task upgrade`.
#[derive(Debug, Args)]
pub(in super::super) struct UpgradeArgs {
    #[command(flatten)]
    flags: Flags,
    /// Name of the task
    #[arg(value_name = "TASK NAME")]
    names: Vec<String>,
}

pub(super) fn upgrade(args: &UpgradeArgs) -> Result<(), Failure> {
    change_task(
        &args.flags,
        Change::Upgrade,
        single_task_name(&args.names, "upgrade")?,
        &DeployRequest::default(),
        None,
    )
}

/// The version of each module and provider.
fn versions(revision: &RevisionBody) -> BTreeMap<String, String> {
    let modules = revision.modules.iter().map(|module| (format!("module {}", module.name), module.label()));
    modules
        .chain(revision.providers.iter().map(|(name, version)| (format!("provider {name}"), version.clone())))
        .collect_map()
}

/// One line for the revision, and one for each module or provider that differs.
pub(super) fn render_diff(Upgrade { from, to, .. }: &Upgrade) -> String {
    let from = from.as_ref();
    let (old_versions, new_versions) = (from.map_or_default(versions), versions(to));
    let mut lines = vec![format!("Revision {} -> {}", from.map_or("none", |from| &from.id), to.id)];
    for name in old_versions.keys().chain(new_versions.keys()).collect_set() {
        let [old, new] = [&old_versions, &new_versions].map(|by_name| by_name.get(name).map_or("none", String::as_str));
        if old != new {
            lines.push(format!("  {name}: {old} -> {new}"));
        }
    }
    clean_lines(&lines.join("\n"))
}

/// Formats the `Revision` line of `task show`. `since` is the formatted creation time.
pub(super) fn revision_line(revision: &RevisionBody, since: &str, view: View) -> String {
    let RevisionBody { id, number, agent, cause, stored, .. } = revision;
    let size_note = if *stored { "" } else { "; too large to be stored, so each agent needs the same files" };
    if view.is_brief() {
        return format!("{number} ({cause}, {since}){size_note}");
    }
    format!("{id} (revision {number}, {cause}, created on {agent}, {since}){size_note}")
}

/// The versions in one line. A local module has only a hash of its files, which is a detail.
pub(super) fn versions_line(revision: &RevisionBody, view: View) -> String {
    let mut versions = versions(revision);
    for module in revision.modules.iter().filter(|it| view.is_brief() && it.version.is_none() && it.commit.is_none()) {
        versions.remove(&format!("module {}", module.name));
    }
    versions.iter().map(|(name, version)| format!("{name} {version}")).collect::<Vec<_>>().join(", ")
}
