//! `quorate task plan`, `approve` and `reject`: shows, approves or rejects a pending plan.

use clap::Args;
use quorate_api::bodies::{PlanBody, PlanText};
use quorate_api::endpoints::{APPROVE_PLAN, GET_PLAN, REJECT_PLAN};
use quorate_core::task::report::RunResult;

use super::super::address::Address;
use super::super::client::Client;
use super::super::color::{Style, clean};
use super::super::confirm::{Approval, indented};
use super::super::output::{Failure, pretty, print_stdout};
use super::super::pause::Force;
use super::super::view::View;
use super::follow::{RequestedRun, follow};
use super::names::single_task_name;
use super::{logs, resources};

/// Flags of `task plan`.
#[derive(Debug, Args)]
pub(in super::super) struct PlanArgs {
    #[command(flatten)]
    address: Address,
    /// Output in JSON format, with changes in the format of `terraform show -json`
    #[arg(long)]
    json: bool,
    /// Name of the task
    #[arg(value_name = "TASK NAME")]
    names: Vec<String>,
}

/// Flags of `task approve` and `task reject`.
#[derive(Debug, Args)]
pub(in super::super) struct DecideArgs {
    #[command(flatten)]
    force: Force,
    #[command(flatten)]
    address: Address,
    #[command(flatten)]
    approval: Approval,
    /// Fail unless the pending plan has this ID
    #[arg(long, value_name = "ID")]
    plan: Option<String>,
    /// Name of the task
    #[arg(value_name = "TASK NAME")]
    names: Vec<String>,
}

pub(super) fn plan(args: &PlanArgs) -> Result<(), Failure> {
    let name = single_task_name(&args.names, "plan")?;
    let client = Client::new(&args.address)?;
    let value = client.call(GET_PLAN.with_path_param(name))?;
    if args.json {
        return print_stdout(&pretty(&value));
    }
    print_stdout(&render_plan(&client.deserialize(&value)?, View::detect()))
}

/// Flags of `task approve`.
#[derive(Debug, Args)]
pub(in super::super) struct ApproveArgs {
    #[command(flatten)]
    decide: DecideArgs,
    /// Stream the run's log until it finishes. Exits with 0 if the plan was applied, or 11 if it was not or needs an operator
    #[arg(long)]
    wait: bool,
}

pub(super) fn approve(ApproveArgs { decide: args, wait }: &ApproveArgs) -> Result<(), Failure> {
    let name = single_task_name(&args.names, "approve")?;
    let client = Client::new(&args.address)?;
    let display_name = clean(name);
    let Some(plan) = review_plan(&client, args, name, "approve", "approving")? else { return Ok(()) };
    let requested_run =
        RequestedRun::send(&client, name, args.force.apply_to(APPROVE_PLAN.with_path_param(name).with("plan", plan)))
            .map_err(|error| Failure::new(format!("unable to approve the plan for '{display_name}'\n{error}")))?;
    print_stdout(&format!(
        "==> The plan for '{display_name}' was approved\n{}",
        args.force.window_note(&client, name)
    ))?;
    if !wait {
        return print_stdout(&format!("    To follow its run: quorate task logs {display_name}\n"));
    }
    let run = follow(&client, name, &requested_run, true)?;
    logs::require_success(&run)
        .map_err(|reason| Failure::new(format!("the plan for '{display_name}' was approved, but {reason}")))?;
    if run.has_outcome(RunResult::Planned) {
        return Err(Failure::new(format!(
            "the approved plan for '{display_name}' was out of date, so nothing was applied\nA new plan needs \
             approval: quorate task approve {display_name}"
        )));
    }
    print_stdout(&format!("==> The plan for '{display_name}' was applied\n"))
}

pub(super) fn reject(args: &DecideArgs) -> Result<(), Failure> {
    let name = single_task_name(&args.names, "reject")?;
    let client = Client::new(&args.address)?;
    let display_name = clean(name);
    let Some(plan) = review_plan(&client, args, name, "reject", "rejecting")? else { return Ok(()) };
    client
        .call(args.force.apply_to(REJECT_PLAN.with_path_param(name).with("plan", plan)))
        .map_err(|error| Failure::new(format!("unable to reject the plan for '{display_name}'\n{error}")))?;
    print_stdout(&format!("==> The plan for '{display_name}' was rejected: nothing was changed\n"))
}

/// Shows the pending plan and prompts to confirm the action. Returns the plan ID if confirmed.
fn review_plan(
    client: &Client,
    args: &DecideArgs,
    name: &str,
    verb: &str,
    gerund: &str,
) -> Result<Option<String>, Failure> {
    let display_name = clean(name);
    let to_failure = |error: String| Failure::new(format!("unable to {verb} the plan for '{display_name}'\n{error}"));
    let value = client.call(GET_PLAN.with_path_param(name)).map_err(|error| to_failure(error.to_string()))?;
    let plan: PlanText = client.deserialize(&value)?;
    let id = &plan.plan.id;
    if let Some(requested) = args.plan.as_ref().filter(|requested| *requested != id) {
        return Err(to_failure(format!("the pending plan is {}, not {}", clean(id), clean(requested))));
    }
    if verb == "approve" && super::fetch_task(client, name)?.is_some_and(|task| !task.enabled) {
        return Err(to_failure(format!(
            "task '{display_name}' is disabled, enable it to run it: quorate task enable {display_name}"
        )));
    }
    print_stdout(&render_plan(&plan, View::detect()))?;
    let question = format!("\n==> Do you want to {verb} this plan for '{display_name}'?");
    Ok(args.approval.confirm_task(&question, gerund, name)?.then(|| id.clone()))
}

/// Renders a plan, starting with its resource list.
fn render_plan(plan: &PlanText, view: View) -> String {
    let resource_list = resources::render(&plan.resources, 0, 2, view);
    let resource_list = if resource_list.is_empty() { resource_list } else { format!("Resources\n{resource_list}\n") };
    let PlanBody { id, made: created_at, agent, epoch, trigger, summary, .. } = &plan.plan;
    format!(
        "{resource_list}{}\n\nTask     {}\nPlan     {}\nChanges  {}\nMade     {} by {}, epoch {epoch}, trigger {}\nNow      {}\n",
        colorize(indented(&plan.text).trim_end(), view),
        clean(&plan.task),
        clean(id),
        clean(&summary.text),
        clean(created_at),
        clean(agent),
        clean(trigger),
        clean(&decision_text(&plan.plan)),
    )
}

/// Colors each plan line by its change symbol.
fn colorize(text: &str, view: View) -> String {
    let style = |line: &str| match line.split_whitespace().next() {
        Some("+") => Style::Good,
        Some("~") => Style::Warn,
        Some("-" | "-/+" | "+/-") => Style::Bad,
        Some("Plan:") => Style::Heading,
        _ => Style::Plain,
    };
    text.lines().map(|line| view.paint(style(line), line)).collect::<Vec<_>>().join("\n")
}

/// Describes a plan's approval status.
pub(super) fn decision_text(plan: &PlanBody) -> String {
    match &plan.decision {
        None => "awaiting approval".to_owned(),
        Some(decision) if decision.approved => format!("approved by {}", decision.by),
        Some(decision) => format!("rejected by {}", decision.by),
    }
}

#[cfg(test)]
mod tests {
    use quorate_api::bodies::PlanDecision;
    use quorate_core::resource_changes::{ChangeSummary, ResourceChange};

    use super::*;

    #[test]
    fn a_plan_is_shown_with_its_id() {
        let summary = ChangeSummary { add: 3, change: 1, ..ChangeSummary::default() }.into();
        let text = |plan: &PlanText| render_plan(plan, View::PIPED);
        let mut now = PlanBody {
            id: "8f0c".to_owned(),
            made: "2026-11-23T04:02:00.000Z".to_owned(),
            agent: "a1".to_owned(),
            epoch: 7,
            trigger: "services".to_owned(),
            summary,
            decision: None,
        };
        let plan = |plan: &PlanBody| PlanText {
            task: "web".to_owned(),
            plan: plan.clone(),
            text: "  # a.b will be created\n\u{1b}[31mPlan: 3 to add".to_owned(),
            resources: vec![(&ResourceChange::moved("a.a", "a.\u{1b}c")).into()],
            changes: serde_json::Value::Null,
            request_id: "r".to_owned(),
        };
        let expected = "Resources\n   -> move     a. c (from a.a)\n\n      # a.b will be created\n     [31mPlan: 3 to add\n\nTask     web\nPlan     8f0c\nChanges  +3 ~1 -0\n\
                        Made     2026-11-23T04:02:00.000Z by a1, epoch 7, trigger services\nNow      awaiting approval\n";
        assert_eq!(text(&plan(&now)), expected);
        let (by, at) = ("token 1f2e".to_owned(), "2026-11-23T04:03:00.000Z".to_owned());
        now.decision = Some(PlanDecision { approved: false, by, at });
        assert!(text(&plan(&now)).ends_with("Now      rejected by token 1f2e\n"));
    }
}
