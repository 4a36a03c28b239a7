//! `quorate leaders`: shows the leadership history.

use clap::Args;
use quorate_api::bodies::{Cluster, LeadershipBody};
use quorate_api::endpoints::GET_CLUSTER;
use serde_json::json;

use super::address::Address;
use super::client::Client;
use super::color::Style;
use super::output::{Failure, pretty, print_stdout};
use super::table::{Table, cell, plain};
use super::time;
use super::view::{View, ViewArgs};
use crate::cli::time::LocalTime;

/// The maximum number of lines per reason.
const REASON_LINES: usize = 3;

/// Flags of `leaders`.
#[derive(Debug, Args)]
pub(super) struct LeadersArgs {
    #[command(flatten)]
    address: Address,
    /// Output in JSON format
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    view: ViewArgs,
}

pub(super) fn run(args: &LeadersArgs) -> Result<(), Failure> {
    let client = Client::without_leader_wait(&args.address)?;
    let cluster: Cluster =
        client.with_cluster_view(GET_CLUSTER.with("full", true), |view| client.deserialize(&view))?;
    let (mut leaders, is_persisted) =
        cluster.details.map_or_else(Default::default, |details| (details.leaderships, details.leaderships_kept));
    leaders.reverse();
    if args.json {
        return print_stdout(&pretty(&json!({"leaderships": leaders, "leaderships_kept": is_persisted})));
    }
    let caveat =
        if is_persisted { "" } else { "Showing only the history that this agent has observed since it started:\n\n" };
    print_stdout(&format!("{caveat}{}", render(&leaders, LocalTime::now(), args.view.detect())))
}

/// Renders the table of leadership terms, which `leaders` lists latest first.
fn render(leaders: &[LeadershipBody], now: LocalTime, view: View) -> String {
    if leaders.is_empty() {
        return "No leader has been elected yet\n".to_owned();
    }
    let time_cell =
        |text: &str| plain(time::parse(text).map_or_else(|| "?".to_owned(), |at| time::format_time(at, now)));
    let mut table = Table::new(&["EPOCH", "LEADER", "FROM", "UNTIL", "LED FOR"]);
    for term in leaders {
        let end = term.until.as_deref().map_or(Some(now.timestamp), time::parse);
        let duration = time::parse(&term.from)
            .zip(end)
            .map_or_else(|| "?".to_owned(), |(from, end)| time::format_duration(end - from));
        table.row(vec![
            plain(term.epoch.to_string()),
            plain(&term.leader),
            time_cell(&term.from),
            term.until.as_deref().map_or_else(|| cell(Style::Good, "leads now"), time_cell),
            plain(duration),
        ]);
        for (label, reason) in [("began", &term.why), ("ended", &term.end)] {
            if !reason.is_empty() {
                table.note(Style::Dim, &format!("{label}: {reason}"), REASON_LINES);
            }
        }
    }
    table.hide_details(view, &["EPOCH"]);
    table.render(view)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn terms_are_listed_newest_first_with_start_and_end_reasons() {
        let duration = |epoch, leader: &str, from: &str, until: Option<&str>, reason: &str, end: &str| LeadershipBody {
            leader: leader.to_owned(),
            epoch,
            from: from.to_owned(),
            until: until.map(str::to_owned),
            why: reason.to_owned(),
            end: end.to_owned(),
        };
        let (now, at) = (LocalTime::sample("2026-11-23T04:03:13Z"), "2026-11-23T04:00:01Z");
        let leaders = [
            duration(7, "cts-02", at, None, "lowest id alive, after cts-01 went down", ""),
            duration(5, "cts-01", "2026-11-22T21:13:00Z", Some(at), "lowest id alive", "it went down"),
        ];
        let expected = "\
EPOCH  LEADER  FROM            UNTIL      LED FOR
7      cts-02  04:00:01        leads now  3m12s
    began: lowest id alive, after cts-01 went down
5      cts-01  11-22 21:13:00  04:00:01   6h47m
    began: lowest id alive
    ended: it went down
";
        assert_eq!(render(&leaders, now, View::PIPED), expected);
        assert_eq!(render(&[], now, View::PIPED), "No leader has been elected yet\n");
    }
}
