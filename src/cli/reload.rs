//! `quorate reload`: reloads an agent's configuration and reports the changes.

use clap::Args;
use quorate_api::bodies::Reloaded as Body;
use quorate_api::endpoints::RELOAD;
use quorate_core::registry::MISSING_BLOCK_ADVICE;

use super::address::Address;
use super::client::Client;
use super::color::clean;
use super::output::{Failure, pretty, print_stdout};

/// Flags of `reload`.
#[derive(Debug, Args)]
pub(super) struct ReloadArgs {
    #[command(flatten)]
    address: Address,
    /// Output in JSON format
    #[arg(long)]
    json: bool,
}

pub(super) fn run(args: &ReloadArgs) -> Result<(), Failure> {
    let client = Client::new(&args.address.pinned())?;
    let value = client.call(RELOAD);
    let value = value.map_err(|error| Failure::new(format!("unable to reload\n{error}")))?;
    let body: Body = client.deserialize(&value)?;
    print_stdout(&if args.json { pretty(&value) } else { render(&body) })?;
    if body.unapplied.is_empty() {
        return Ok(());
    }
    let commands: Vec<String> = body.unapplied.iter().map(|task| format!("quorate task deploy {task}")).collect();
    Err(Failure::new(format!(
        "the edit of {} was not applied, because a deployment, rollback or deletion lasts until every voter's files match \
         it\nEverything else was reloaded. To use the leader's files instead, run:\n{}",
        body.unapplied.join(", "),
        commands.join("\n")
    )))
}

fn render(body: &Body) -> String {
    let agent = clean(&body.agent);
    let mut lines = vec![format!("==> {agent} has reloaded its configuration")];
    let mut push_list = |label: &str, tasks: &[String]| {
        if !tasks.is_empty() {
            lines.push(format!("    {label}: {}", clean(&tasks.join(", "))));
        }
    };
    push_list("added", &body.added);
    push_list("changed", &body.changed);
    push_list("removed", &body.removed);
    let revisions: Vec<String> =
        body.revisions.iter().map(|(task, number)| format!("{task} has revision {number}")).collect();
    push_list("now", &revisions);
    push_list("in the files, but deleted at run time (they stay deleted)", &body.still_deleted);
    push_list("changed, but needs a restart", &body.needs_restart);
    let differences: Vec<String> =
        body.differs.iter().map(|(task, difference)| format!("{task} ({})", difference.label())).collect();
    push_list("different from the leader's files", &differences);
    let exists = |task: &String| !body.still_deleted.contains(task);
    for (task, reason) in body.needs_version.iter().filter(|(task, _)| exists(task)) {
        let note =
            format!("An edit that also restricts runs stops the task until then: see `quorate task show {task}`");
        lines.push(format!("    waits: {}", clean(&format!("the new definition of task {task}: {reason}. {note}"))));
    }
    for (task, blocks) in body.needs_provider.iter().filter(|(task, _)| exists(task)) {
        let reason =
            format!("there is no `terraform_provider` block for {}. {MISSING_BLOCK_ADVICE}", blocks.join(", "));
        lines.push(format!("    waits: {}", clean(&format!("the new definition of task {task}: {reason}"))));
    }
    let is_explained = |task: &String| {
        body.unapplied.contains(task) || body.needs_version.contains_key(task) || body.needs_provider.contains_key(task)
    };
    for (task, agents) in body.waiting.iter().filter(|(task, _)| exists(task) && !is_explained(task)) {
        let missing_note = if agents.is_empty() {
            String::new()
        } else {
            format!(", which are not yet loaded on {}", agents.join(", "))
        };
        let hint = format!("`quorate task deploy {task}` deploys the leader's files over the current revision");
        let reason = format!("task {task} does not use this agent's configuration files{missing_note}; {hint}");
        lines.push(format!("    waits: {}", clean(&reason)));
    }
    if !body.leading {
        let outlook = if body.waiting.values().any(Vec::is_empty) {
            "`quorate status` says why its files have no effect"
        } else if body.differs.is_empty() {
            "changes take effect once the leader has loaded them too"
        } else {
            "to apply its changes, copy them to the leader and reload the leader"
        };
        lines.push(format!("    {agent} is not the leader: {outlook}"));
    } else if body.added.is_empty() && body.changed.is_empty() && body.removed.is_empty() {
        lines.push("    no task changed".to_owned());
    }
    lines.join("\n") + "\n"
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use quorate_api::bodies::DefinitionDiff;

    use super::*;

    #[test]
    fn a_deleted_task_is_not_reported_as_a_pending_change() {
        let waiting = BTreeMap::from([("x".to_owned(), vec![]), ("y".to_owned(), vec!["a2".to_owned()])]);
        let shown = render(&Body { still_deleted: vec!["x".to_owned()], waiting, ..Body::default() });
        assert!(shown.contains("(they stay deleted): x\n") && !shown.contains("task deploy x"), "{shown}");
        assert!(
            shown.contains("task y does not use this agent's configuration files, which are not yet loaded on a2;"),
            "{shown}"
        );
    }

    #[test]
    fn reload_output_shows_changes_on_a_leader_and_differences_on_a_follower() {
        let quiet = Body { agent: "a1".to_owned(), leading: true, ..Body::default() };
        assert_eq!(render(&quiet), "==> a1 has reloaded its configuration\n    no task changed\n");
        let body = Body { added: vec!["x".to_owned(), "y".to_owned()], ..quiet.clone() };
        assert_eq!(render(&body), "==> a1 has reloaded its configuration\n    added: x, y\n");
        let same_files = render(&Body { leading: false, ..quiet.clone() });
        assert!(same_files.contains("a1 is not the leader") && !same_files.contains("copy"), "{same_files}");
        let differences = BTreeMap::from([("x".to_owned(), DefinitionDiff::OnlyHere.into())]);
        let body = Body { leading: false, differs: differences, ..quiet };
        assert!(
            render(&body).contains(
                "different from the leader's files: x (only in this agent's files)\n    a1 is not the leader"
            )
        );
    }
}
