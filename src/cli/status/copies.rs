//! Names the agents whose copy of a task differs from its revision, and those whose Terraform is too old for a state.

use std::collections::BTreeMap;

use crate::api::bodies::{Cluster, ClusterTasksBody, MemberHealthBody};
use crate::api::endpoints::GET_CLUSTER;
use crate::cli::client::Client;

/// What the members report; empty if no task has a revision, or if it is not known.
pub(super) fn members(client: &Client, tasks: Option<&ClusterTasksBody>) -> BTreeMap<String, MemberHealthBody> {
    let ask = || Some(client.fetch::<Cluster>(GET_CLUSTER.with("full", true)).ok()?.details?.vitals);
    let has_revision = tasks.is_some_and(|all| all.tasks.iter().any(|task| task.revision.is_some()));
    has_revision.then(ask).flatten().unwrap_or_default()
}

/// For `-json`: the tasks that `of` names, by agent.
pub(super) fn by_agent(
    members: &BTreeMap<String, MemberHealthBody>,
    of: fn(&MemberHealthBody) -> &[String],
) -> BTreeMap<&str, &[String]> {
    members.iter().map(|(id, member)| (id.as_str(), of(member))).filter(|(_, tasks)| !tasks.is_empty()).collect()
}

/// The name and the text of each line.
pub(super) fn warnings(
    members: &BTreeMap<String, MemberHealthBody>,
    leader: Option<&str>,
) -> Vec<(&'static str, String)> {
    let mut lines = Vec::new();
    for (id, member) in members {
        if !member.differing_copies.is_empty() {
            let advice = if leader == Some(id) {
                "an edit counts from the next run on; for files that it had before it led, use `quorate task deploy NAME`"
            } else {
                "runs use the revision"
            };
            let tasks = member.differing_copies.join(", ");
            lines.push(("Copies", format!("the files of {id} differ from the revision of: {tasks}; {advice}")));
        }
        if !member.terraform_too_old_for.is_empty() {
            let (own, tasks) =
                (member.terraform.as_deref().unwrap_or("Terraform"), member.terraform_too_old_for.join(", "));
            lines.push((
                "Too old",
                format!("{own} of {id} is too old for the stored state of: {tasks}; upgrade it there"),
            ));
        }
    }
    lines
}
