//! `quorate members`: a table of the members.

use clap::Args;
use quorate_api::bodies::{Cluster, ExecutorBody, Executors, Member};
use quorate_api::endpoints::{GET_CLUSTER, GET_EXECUTORS};

use super::address::Address;
use super::client::Client;
use super::client_error::ClientError;
use super::color::{Style, state_style};
use super::output::{Failure, pretty, print_stdout};
use super::table::{Table, cell, plain, yes_no};
use super::view::{View, ViewArgs};
use super::watch::{RenderedReport, watch};
use super::{status, time};
use crate::cli::time::LocalTime;

/// Flags of `members`.
#[derive(Debug, Args)]
pub(super) struct MembersArgs {
    #[command(flatten)]
    address: Address,
    /// Output in JSON format
    #[arg(long)]
    json: bool,
    /// Watch for changes and update the output
    #[arg(long)]
    watch: bool,
    #[command(flatten)]
    view: ViewArgs,
}

pub(super) fn run(args: &MembersArgs) -> Result<(), Failure> {
    let client = Client::without_leader_wait(&args.address)?;
    if args.watch {
        return watch(!args.json, |index| fetch(&client, args, index));
    }
    print_stdout(&fetch(&client, args, None)?.text)
}

fn fetch(client: &Client, args: &MembersArgs, index: Option<u64>) -> Result<RenderedReport, ClientError> {
    // The long poll of an agent that is cut off does not return when the others elect a leader.
    let wait = if client.can_fail_over() { "5s" } else { "30s" };
    let endpoint = GET_CLUSTER.with_optional("index", index).with_optional("wait", index.and(Some(wait)));
    client.with_cluster_view(endpoint, |value| build_report(client, args, value))
}

fn build_report(
    client: &Client,
    args: &MembersArgs,
    mut value: serde_json::Value,
) -> Result<RenderedReport, ClientError> {
    let mut cluster: Cluster = client.deserialize(&value)?;
    // Gossip does not carry build commits, so the agent queries the members.
    let full_cluster = client.fetch::<Cluster>(GET_CLUSTER.with("full", true));
    if let (Some(details), Ok(Cluster { details: Some(full_details), .. })) = (&mut cluster.details, full_cluster) {
        details.vitals = full_details.vitals;
    }
    for (position, member) in cluster.members.iter().enumerate() {
        if let Some(commit) = commit(&cluster, member) {
            value["members"][position]["commit"] = commit.into();
        }
    }
    // Only the leader knows which members execute runs. Without a leader, that column is missing.
    let executors = client.fetch::<Executors>(GET_EXECUTORS);
    let executors = executors.map_or_else(|_| Vec::new(), |response| response.executors);
    if !executors.is_empty() {
        value["executors"] = serde_json::json!(executors);
    }
    let key = status::to_json_line(value.clone());
    let view = args.view.detect();
    let text = match (args.json, args.watch) {
        (true, true) => key.clone(),
        (true, false) => pretty(&value),
        (false, _) => render(&cluster, &executors, LocalTime::now(), view),
    };
    Ok(RenderedReport { text, key, index: cluster.index })
}

/// Returns the commit that a member's binary was built from, if the member reported it.
fn commit<'a>(cluster: &'a Cluster, member: &Member) -> Option<&'a str> {
    cluster.details.as_ref()?.vitals.get(&member.id)?.commit.as_deref()
}

/// Whether the member votes, and whether it is a witness.
fn voter_label(member: &Member) -> &'static str {
    match (member.is_witness(), member.voter) {
        (false, voter) => yes_no(voter),
        (true, true) => "witness",
        (true, false) => "no, witness",
    }
}

/// Renders the member table, including each member's load if runs are delegated.
fn render(cluster: &Cluster, executors: &[ExecutorBody], now: LocalTime, view: View) -> String {
    let mut headers = vec!["ID", "STATE", "VOTER", "LEADER", "GOSSIP ADDRESS", "API ADDRESS", "VERSION", "SINCE"];
    if !executors.is_empty() {
        headers.insert(4, "RUNS");
    }
    let has_commits = cluster.members.iter().any(|member| commit(cluster, member).is_some());
    headers.extend(has_commits.then_some("COMMIT"));
    let mut table = Table::new(&headers);
    for member in &cluster.members {
        let since = member.state_since.as_deref().and_then(time::parse);
        let mut row = vec![
            plain(&member.id),
            cell(state_style(&member.state), &member.state),
            plain(voter_label(member)),
            cell(if member.leader { Style::Good } else { Style::Plain }, yes_no(member.leader)),
            plain(&member.gossip_address),
            plain(&member.api_address),
            plain(&member.version),
            plain(since.map_or_else(|| "-".to_owned(), |at| time::format_time(at, now))),
        ];
        row.extend(has_commits.then(|| plain(commit(cluster, member).unwrap_or("-"))));
        let executor = executors.iter().find(|it| it.id == member.id);
        if !executors.is_empty() {
            row.insert(4, status::load_cell(executor));
        }
        table.row(row);
        if let Some(executor) = executor.filter(|executor| !executor.labels.is_empty()) {
            table.note(Style::Dim, &format!("labels {}", executor.format_labels()), 3);
        }
    }
    // Commits matter only if they are what tells the members' builds apart.
    let builds: Vec<_> = cluster.members.iter().filter_map(|it| Some((&it.version, commit(cluster, it)?))).collect();
    if !builds.iter().any(|build| builds.iter().any(|other| build.0 == other.0 && build.1 != other.1)) {
        table.hide_details(view, &["COMMIT"]);
    }
    table.hide_details(view, &["GOSSIP ADDRESS"]);
    let version = status::version_line(cluster, view);
    let separator = if version.is_empty() { "" } else { "\n" };
    format!("{}{separator}{version}", table.render(view))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_has_the_expected_text() {
        let (cluster, now) = status::samples::sample();
        let expected = "\
ID      STATE  VOTER  LEADER  GOSSIP ADDRESS  API ADDRESS    VERSION  SINCE
cts-01  alive  yes    yes     10.0.0.1:8559   10.0.0.1:8558  0.1.0    04:00:00
cts-02  alive  yes    no      10.0.0.2:8559   10.0.0.2:8558  0.1.0    11-22 21:13:00
cts-03  down   yes    no      10.0.0.3:8559   10.0.0.3:8558  0.1.0    -
";
        assert_eq!(render(&cluster, &[], now, View::PIPED), expected);
    }

    #[test]
    fn load_and_labels_are_shown_when_members_execute_runs() {
        let (cluster, now) = status::samples::sample();
        let expected = "\
ID      STATE  VOTER  LEADER  RUNS         GOSSIP ADDRESS  API ADDRESS    VERSION  SINCE
cts-01  alive  yes    yes     3/8          10.0.0.1:8559   10.0.0.1:8558  0.1.0    04:00:00
    labels rack=7 site=fra
cts-02  alive  yes    no      0/4 drained  10.0.0.2:8559   10.0.0.2:8558  0.1.0    11-22 21:13:00
cts-03  down   yes    no      -            10.0.0.3:8559   10.0.0.3:8558  0.1.0    -
";
        assert_eq!(render(&cluster, &status::samples::executors(), now, View::PIPED), expected);
    }

    #[test]
    fn the_cluster_version_is_shown_with_the_agents_that_block_raising_it() {
        let (mut cluster, now) = status::samples::sample();
        let held_by = vec!["cts-02".to_owned(), "cts-03".to_owned()];
        let version = quorate_api::bodies::ClusterVersionBody { version: 1, newest: 6, held_by, too_old: Vec::new() };
        cluster.details.as_mut().unwrap().cluster_version = Some(version);
        let text = render(&cluster, &[], now, View::PIPED);
        assert!(text.ends_with("\n\nVersion  cluster version 1; held below 6 by cts-02, cts-03\n"), "{text}");
    }

    #[test]
    fn commits_are_the_last_column() {
        let (mut cluster, now) = status::samples::sample();
        let vitals = serde_json::json!({"cts-01": {"health_score": 0, "commit": "1a2b3c4d"}});
        cluster.details.as_mut().unwrap().vitals = serde_json::from_value(vitals).unwrap();
        let text = render(&cluster, &[], now, View::PIPED);
        let last: Vec<_> = text.lines().take(3).filter_map(|line| line.split(' ').next_back()).collect();
        assert_eq!(last, ["COMMIT", "1a2b3c4d", "-"], "{text}");
    }

    #[test]
    fn witnesses_are_labeled_in_the_member_list() {
        let (mut cluster, now) = status::samples::sample();
        for (member, voter) in [(1, true), (2, false)] {
            cluster.members[member].role = "witness".to_owned();
            cluster.members[member].voter = voter;
        }
        let text = render(&cluster, &[], now, View::PIPED);
        assert!(text.contains("cts-02  alive  witness      no  "), "{text}");
        assert!(text.contains("cts-03  down   no, witness  no  "), "{text}");
    }

    #[test]
    fn the_longest_names_and_addresses_fit() {
        let (mut cluster, now) = status::samples::sample();
        for member in &mut cluster.members {
            member.id = "x".repeat(63);
            member.gossip_address = "[2001:db8:1111:2222:3333:4444:5555:6666]:65535".to_owned();
            member.api_address = member.gossip_address.clone();
        }
        let mut executors = status::samples::executors();
        executors[0].id.clone_from(&cluster.members[0].id);
        executors[0].labels.insert("l".repeat(63), "v".repeat(63));
        let text = render(&cluster, &executors, now, View::PIPED);
        assert!(text.lines().all(|line| line.chars().count() <= 100), "{text}");
    }
}
