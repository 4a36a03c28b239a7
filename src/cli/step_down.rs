//! `quorate step-down`.

use std::time::Duration;

use clap::Args;
use quorate_api::bodies::{Cluster, SteppedDown, TransferAccepted, TransferWanted};
use quorate_api::endpoints::{GET_CLUSTER, STEP_DOWN, TRANSFER_LEADERSHIP};
use quorate_base::clock;
use serde_json::json;

use super::address::Address;
use super::client::Client;
use super::color::clean;
use super::leave::with_context;
use super::output::{Failure, pretty, print_stdout};

const CONTEXT: &str = "unable to step down";
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long the cluster may be without a leader. The wait for the previous leader's runs has no limit here.
const ELECTION_TIMEOUT: Duration = Duration::from_mins(1);

/// Flags of `step-down`.
#[derive(Debug, Args)]
pub(super) struct StepDownArgs {
    #[command(flatten)]
    address: Address,
    /// Transfer leadership to this voter, and wait until it is the leader. No lower ID takes over for 10 minutes
    #[arg(long, value_name = "ID")]
    to: Option<String>,
    /// Output in JSON format
    #[arg(long)]
    json: bool,
}

pub(super) fn run(args: &StepDownArgs) -> Result<(), Failure> {
    let client = Client::new(&args.address)?;
    if let Some(successor) = &args.to {
        return transfer(&client, successor, args);
    }
    let value = with_context(client.call(STEP_DOWN), CONTEXT)?;
    let response: SteppedDown = client.deserialize(&value)?;
    let previous = clean(&response.former);
    print_stdout(&match response.successor {
        _ if args.json => pretty(&value),
        Some(successor) => format!(
            "==> {previous} has stepped down, transferring leadership to {}\n{}",
            clean(&successor),
            failback_note(&response.former, &successor)
        ),
        None => format!("==> {previous} has stepped down; there is no new leader yet\n"),
    })
}

fn transfer(client: &Client, successor: &str, args: &StepDownArgs) -> Result<(), Failure> {
    let request = json!(TransferWanted { member: successor.to_owned() });
    let value = with_context(client.send(TRANSFER_LEADERSHIP, &request), CONTEXT)?;
    let accepted: TransferAccepted = client.deserialize(&value)?;
    let (previous, next) = (clean(&accepted.former), clean(successor));
    let text = if accepted.former == successor {
        format!("==> {next} is already the leader\n")
    } else {
        let leader = next_leader(client, &accepted)?;
        if leader.id != successor {
            let leader = clean(&leader.id);
            return Err(Failure::new(format!(
                "{next} did not take over, and {leader} is the leader\nto check {next}, run `quorate status`"
            )));
        }
        let note = leader.lowest_voter.map_or_default(|lowest| failback_note(&lowest, successor));
        format!("==> {previous} has stepped down, and {next} is the leader\n{note}")
    };
    print_stdout(&if args.json { pretty(&value) } else { text })
}

/// The winner of an election.
struct Leader {
    id: String,
    /// The live voter that would be the leader without the request.
    lowest_voter: Option<String>,
}

/// Waits for the leader of a later epoch. Voters name a candidate as soon as they grant its claim, so only that agent's own
/// report shows that it has won.
fn next_leader(client: &Client, accepted: &TransferAccepted) -> Result<Leader, Failure> {
    let mut deadline = clock::now().mono + ELECTION_TIMEOUT;
    loop {
        let reason = match client.fetch::<Cluster>(GET_CLUSTER) {
            Ok(Cluster { leader: Some(_), epoch, .. }) if epoch <= accepted.epoch => {
                deadline = clock::now().mono + ELECTION_TIMEOUT;
                String::new()
            }
            Ok(Cluster { leader: Some(id), members, .. }) if holds_lease(client, &id) => {
                let voters =
                    members.into_iter().filter(|member| member.voter && member.healthy && member.role.is_empty());
                return Ok(Leader { id, lowest_voter: voters.map(|member| member.id).min() });
            }
            Ok(cluster) => clean(&cluster.reason),
            Err(error) if error.is_transient() => error.to_string(),
            Err(error) => return Err(error.into()),
        };
        if clock::now().mono >= deadline {
            let previous = clean(&accepted.former);
            return Err(Failure::new(format!(
                "{previous} accepted the transfer, but no new leader is known\n{reason}"
            )));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

fn holds_lease(client: &Client, id: &str) -> bool {
    let details = client.fetch::<Cluster>(GET_CLUSTER.with("full", true)).ok().and_then(|it| it.details);
    details.is_some_and(|details| details.vitals.get(id).is_some_and(|vitals| vitals.lease_left_ms.is_some()))
}

/// Says when a member takes leadership back, if it has a lower ID than the new leader.
fn failback_note(member: &str, leader: &str) -> String {
    if member >= leader {
        return String::new();
    }
    let (member, leader) = (clean(member), clean(leader));
    format!(
        "    {member} has the lower ID: it becomes the leader again after 10 minutes, or sooner if {leader} fails\n"
    )
}
