//! `quorate task plan`, `approve` and `reject`: shows a waiting plan and decides about it.

use clap::Args;
use quorate_api::bodies::{PlanBody, PlanText};
use quorate_api::endpoints::{APPROVE_PLAN, GET_PLAN, REJECT_PLAN};

use super::super::address::Address;
use super::super::client::Client;
use super::super::color::{Color, Style, clean};
use super::super::confirm::{Approval, indented};
use super::super::output::{Failure, pretty, print_stdout};
use super::super::pause::Force;
use super::follow::{Requested, follow};
use super::names::one_name;
use super::{logs, resources};

/// Flags of `task plan`.
#[derive(Debug, Args)]
pub(in super::super) struct PlanArgs {
    #[command(flatten)]
    address: Address,
    /// Print JSON, with the changes as in `terraform show -json`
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
    /// Fail unless the waiting plan has this id
    #[arg(long, value_name = "ID")]
    plan: Option<String>,
    /// Name of the task
    #[arg(value_name = "TASK NAME")]
    names: Vec<String>,
}

pub(super) fn plan(args: &PlanArgs) -> Result<(), Failure> {
    let name = one_name(&args.names, "plan")?;
    let client = Client::new(&args.address)?;
    let value = client.call(GET_PLAN.of(name))?;
    if args.json {
        return print_stdout(&pretty(&value));
    }
    print_stdout(&text(&client.typed(&value)?, Color::detect()))
}

/// Flags of `task approve`.
#[derive(Debug, Args)]
pub(in super::super) struct ApproveArgs {
    #[command(flatten)]
    decide: DecideArgs,
    /// Print the log of the run until its end; the exit code is 0 if it has applied the plan, else 11
    #[arg(long)]
    wait: bool,
}

pub(super) fn approve(ApproveArgs { decide: args, wait }: &ApproveArgs) -> Result<(), Failure> {
    let name = one_name(&args.names, "approve")?;
    let client = Client::new(&args.address)?;
    let shown = clean(name);
    let Some(plan) = confirmed_plan(&client, args, name, "approve", "approving")? else { return Ok(()) };
    let requested = Requested::send(&client, name, args.force.on(APPROVE_PLAN.of(name).with("plan", plan)))
        .map_err(|error| Failure::new(format!("unable to approve the plan of '{shown}'\n{error}")))?;
    print_stdout(&format!("==> The plan of '{shown}' is approved\n{}", args.force.window_note(&client, name)))?;
    if !wait {
        return print_stdout(&format!("    To follow its run: quorate task logs {shown}\n"));
    }
    let run = follow(&client, name, &requested, true)?;
    logs::verdict(&run).map_err(|why| Failure::new(format!("the plan of '{shown}' is approved, but {why}")))?;
    if run.outcome.as_deref() == Some("planned") {
        return Err(Failure::new(format!(
            "the approved plan of '{shown}' was out of date, so nothing is applied\nA new one waits: quorate task approve {shown}"
        )));
    }
    print_stdout(&format!("==> The plan of '{shown}' is applied\n"))
}

pub(super) fn reject(args: &DecideArgs) -> Result<(), Failure> {
    let name = one_name(&args.names, "reject")?;
    let client = Client::new(&args.address)?;
    let shown = clean(name);
    let Some(plan) = confirmed_plan(&client, args, name, "reject", "rejecting")? else { return Ok(()) };
    client
        .call(args.force.on(REJECT_PLAN.of(name).with("plan", plan)))
        .map_err(|error| Failure::new(format!("unable to reject the plan of '{shown}'\n{error}")))?;
    print_stdout(&format!("==> The plan of '{shown}' is rejected: nothing is changed\n"))
}

/// Shows the waiting plan, and asks whether to do `what` with it. Returns its id if the answer is yes.
fn confirmed_plan(
    client: &Client,
    args: &DecideArgs,
    name: &str,
    what: &str,
    doing: &str,
) -> Result<Option<String>, Failure> {
    let shown = clean(name);
    let failed = |error: String| Failure::new(format!("unable to {what} the plan of '{shown}'\n{error}"));
    let value = client.call(GET_PLAN.of(name)).map_err(|error| failed(error.to_string()))?;
    let plan: PlanText = client.typed(&value)?;
    let id = &plan.plan.id;
    if let Some(wanted) = args.plan.as_ref().filter(|wanted| *wanted != id) {
        return Err(failed(format!("the waiting plan is {}, not {}", clean(id), clean(wanted))));
    }
    if what == "approve" && super::current(client, name)?.is_some_and(|task| !task.enabled) {
        return Err(failed(format!("task '{shown}' is disabled, enable it to run it: quorate task enable {shown}")));
    }
    print_stdout(&text(&plan, Color::detect()))?;
    let question = format!("\n==> Do you want to {what} this plan of '{shown}'?");
    Ok(args.approval.given(&question, doing, name)?.then(|| id.clone()))
}

/// The plan as text, beginning with its resources.
fn text(plan: &PlanText, color: Color) -> String {
    let list = resources::lines(&plan.resources, 0, 2, color);
    let list = if list.is_empty() { list } else { format!("Resources\n{list}\n") };
    let PlanBody { id, made, agent, epoch, trigger, summary, .. } = &plan.plan;
    format!(
        "{list}{}\n\nTask     {}\nPlan     {}\nChanges  {}\nMade     {} by {}, epoch {epoch}, trigger {}\nNow      {}\n",
        coloured(indented(&plan.text).trim_end(), color),
        clean(&plan.task),
        clean(id),
        clean(&summary.text),
        clean(made),
        clean(agent),
        clean(trigger),
        clean(&decision_text(&plan.plan)),
    )
}

/// Colours the lines of a plan by their signs.
fn coloured(text: &str, color: Color) -> String {
    let style = |line: &str| match line.split_whitespace().next() {
        Some("+") => Style::Good,
        Some("~") => Style::Warn,
        Some("-" | "-/+" | "+/-") => Style::Bad,
        Some("Plan:") => Style::Head,
        _ => Style::Plain,
    };
    text.lines().map(|line| color.apply(style(line), line)).collect::<Vec<_>>().join("\n")
}

/// The decision as text.
pub(super) fn decision_text(plan: &PlanBody) -> String {
    match &plan.decision {
        None => "waits for approval".to_owned(),
        Some(decision) if decision.approved => format!("approved by {}", decision.by),
        Some(decision) => format!("rejected by {}", decision.by),
    }
}

#[cfg(test)]
mod tests {
    use quorate_api::bodies::PlanDecision;
    use quorate_core::task::resource_changes::{ChangeSummary, ResourceChange};

    use super::*;

    #[test]
    fn a_plan_is_shown_with_its_id() {
        let summary = ChangeSummary { add: 3, change: 1, ..ChangeSummary::default() }.into();
        let text = |plan: &PlanText| text(plan, Color { enabled: false });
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
                        Made     2026-11-23T04:02:00.000Z by a1, epoch 7, trigger services\nNow      waits for approval\n";
        assert_eq!(text(&plan(&now)), expected);
        let (by, at) = ("token 1f2e".to_owned(), "2026-11-23T04:03:00.000Z".to_owned());
        now.decision = Some(PlanDecision { approved: false, by, at });
        assert!(text(&plan(&now)).ends_with("Now      rejected by token 1f2e\n"));
    }
}
