//! The table of routes: all that the server, the metrics, the audit trail and the documents know of a method and a path.
//!
//! A row is `METHOD path, NAME => who handler, permission, [columns] => description`:
//!
//! - the *name* is optional. It defines the [`Endpoint`] with which the command line calls the route;
//! - *who* answers is `agent` (each one by itself), `leader` (followers forward), `state` (the leader's service for
//!   Terraform state) or `peer` (calls between agents);
//! - the *permission* is a [`Permission`](route::Permission), and the *columns* are methods of [`Route`];
//! - the *description* exists only in test builds, which generate `openapi.json` and `docs/api.md` from it.
//!
//! The first row that fits a request is its [`Operation`]. Rows with `ANY` refuse what the rows before them leave, where
//! that needs another permission or text than usual. Without such a row, another method on a known path gets 405.

#[cfg(test)]
mod description;
mod endpoint;
#[cfg(test)]
mod openapi;
mod operation;
#[cfg(test)]
mod reference;
mod route;

use quorate_agent::access::USED_PATH;
use quorate_agent::driver::files::DIFFERENCES_PATH;
use quorate_agent::keyring::PATH as KEYRING_PATH;
use quorate_agent::member_health::PATH as VITALS_PATH;
use quorate_run::state::service::PATH as STATE_PATH;

pub use self::endpoint::Endpoint;
pub(crate) use self::operation::Operation;
use self::route::{
    ADMIN, ADMIN_NAMED, ADMIN_TASK, ADMIN_WHOLE, BY_METHOD, OPERATE, OPERATE_TASK, OPERATE_WHOLE, READ, READ_TASK,
    READ_WHOLE, Route, handler, routes,
};
pub(crate) use self::route::{Handler, Streamed, WithoutLeader};
use super::handlers::{
    agent, approve, attention, cancel, cluster, deploy, events, executors, health, hidden, history, inventories,
    keyring, manual, members, patch, pause, peers, refusal, rollout, runs, snapshot, state, state_move, status, tasks,
    tokens, upgrade,
};
use super::handlers::{state_resources, wait};
use super::limits::{DEPLOY_BODY, SNAPSHOT_BODY, STATE_BODY, STATE_CALL_BODY, STATE_CONTENT};
use super::ui;

/// The label of all requests about one Terraform state.
const STATE: &str = "/v1/cluster/state/{name}";

routes! {
    // The cluster as each agent sees it.
    GET "/status/cluster" => agent async cluster::status, READ, [label("/v1/status/cluster")] =>
        describe("getClusterStatusShort", "The same as /v1/status/cluster")
            .long_poll()
            .ok::<Cluster>()
            .fails(&[400, 405]);
    GET "/v1/status/cluster" => agent async cluster::status, READ =>
        describe("getClusterStatus", "The cluster as this agent sees it")
            .long_poll()
            .ok::<Cluster>()
            .fails(&[400, 405]);
    GET "/v1/cluster", GET_CLUSTER => agent async cluster::overview, READ =>
        describe("getClusterDetails", "The cluster with details, also of a single agent")
            .long_poll()
            .one_of("full", &["true"],
                "Also ask the members for their health (vitals), and return the stored list of past leaders \
                 (leaderships).")
            .ok::<Cluster>()
            .fails(&[400]);
    GET "/v1/attention", GET_ATTENTION => agent async attention::list, READ =>
        describe("getAttention", "What needs a person, with the commands that help; an addition to CTS")
            .about("The list that quorate status and the web page print. It also comes without a leader.")
            .text("task", "Only the problems of this task, of its state, and of the whole cluster.")
            .flag("local", "true: only the problems of the cluster and its agents that need no answer of the leader.")
            .ok::<AttentionBody>()
            .fails(&[400]);

    // This agent.
    GET "/livez", GET_LIVE => agent fn health::live, READ =>
        describe("getLive", "Whether the process answers")
            .flag("verbose", "List every check, passed or not.")
            .answers::<Liveness>(200, "It answers.").or_text("text/plain");
    GET "/readyz", GET_READY => agent fn health::ready, READ =>
        describe("getReady", "Whether this agent can process changes")
            .flag("verbose", "List every check, passed or not.")
            .answers::<Readiness>(200, "It can; also on a follower.")
            .answers::<Readiness>(503, "It cannot; with the reasons.");
    GET "/leader" => agent fn health::leader, READ =>
        describe("getLeader", "200 only on the agent that leads")
            .answers_text(200, "It leads.")
            .answers_text(503, "It does not lead; with the reason.");
    GET "/v1/health" => agent fn health::healthy, READ =>
        describe("getHealth", "Health of this agent, as CTS").answers::<Health>(200, "Healthy.").fails(&[503]);
    // The metrics name every task.
    GET "/metrics" => agent fn agent::metrics, READ_WHOLE =>
        describe("getMetrics", "Metrics, as text for Prometheus")
            .about("OpenMetrics when the header Accept names it, else the older text format of Prometheus (0.0.4).")
            .answers_text(200, "The metrics.").or_text("application/openmetrics-text");
    GET "/openapi.json" => agent fn agent::openapi, READ =>
        describe("getOpenapi", "This document").answers::<Object>(200, "This document.");
    POST "/v1/cluster/leave", LEAVE => agent async members::leave, ADMIN_WHOLE, [audit("cluster.leave")] =>
        describe("leave", "Remove this agent from the cluster and stop it").ok::<Left>().fails(&[409, 503, 504]);
    POST "/v1/cluster/reload", RELOAD => agent async agent::reload, ADMIN_WHOLE, [audit("cluster.reload")] =>
        describe("reload", "Reload the configuration files of this agent").ok::<Reloaded>().fails(&[400, 503, 504]);

    // The status of tasks.
    GET "/v1/status" => leader fn status::overall, READ, [stale, plain_errors] =>
        describe("getOverallStatus", "Counts of tasks by status").ok::<Overall>().fails(&[405]);
    ANY "/v1/status" => leader fn refusal::unsupported_overall, BY_METHOD;
    GET "/v1/status/tasks" => leader fn status::statuses, READ, [stale, plain_errors] =>
        describe("getAllTaskStatuses", "Status of every task").status_filter().ok::<StatusByTask>().fails(&[405]);
    ANY "/v1/status/tasks" => leader fn refusal::unsupported_status, BY_METHOD;
    GET "/v1/status/tasks/{name}" => leader fn status::statuses, READ_TASK, [slashes, stale, plain_errors] =>
        describe("getTaskStatus", "Status of one task").status_filter().ok::<StatusByTask>().fails(&[404, 405]);
    ANY "/v1/status/tasks/{name}" => leader fn refusal::unsupported_status, ADMIN_TASK, [slashes];
    // `quorate status` needs this on every agent, and CTS does not have it.
    GET "/v1/cluster/tasks", GET_CLUSTER_TASKS => leader fn status::cluster_tasks, READ, [stale, never_redirected] =>
        describe("getClusterTasks", "The tasks with their current activity")
            .text("task", "Only this task; can be repeated.")
            .ok::<ClusterTasksBody>();

    // Tasks.
    GET "/v1/tasks", GET_TASKS => leader fn tasks::list, READ, [stale] =>
        describe("getAllTasks", "The definitions of all tasks").ok::<TasksResponse>();
    // The task is named in the body, so the handler checks the permission again.
    POST "/v1/tasks", CREATE_TASK => leader async tasks::create, ADMIN, [audit("task.create"), json_only] =>
        describe("createTask", "Create a task")
            .flag("force", "true: run although the cluster is paused or the window of the task is closed.")
            .run_mode()
            .takes_written("TaskRequest")
            .answers::<TaskResponse>(200, "The plan; nothing was created.")
            .answers::<TaskResponse>(201, "Created.")
            .fails(&[409, 500]);
    PATCH "/v1/tasks" => leader async patch::patch, OPERATE_WHOLE;
    DELETE "/v1/tasks" => leader async tasks::delete, ADMIN_WHOLE;
    ANY "/v1/tasks" => leader fn refusal::unsupported_task, BY_METHOD;
    POST "/v1/tasks/{name}/run", RUN_TASK => leader async tasks::run, OPERATE_TASK, [slashes, audit("task.run")] =>
        describe("runTask", "Run a task now; an addition to CTS")
            .flag("force", "true: run although the cluster is paused or the window of the task is closed.")
            .answers::<crate::bodies::RunRequested>(202, "It runs, or runs next.")
            .fails(&[404, 409, 500]);
    POST "/v1/tasks/{name}/cancel", CANCEL_TASK => leader async cancel::cancel, OPERATE_TASK,
        [slashes, audit("task.cancel")] =>
        describe("cancelTask", "Cancel the current run of a task; an addition to CTS")
            .about(
                "The run gets SIGINT, and SIGKILL after its grace. Its event has the outcome cancelled. It is not \
                 retried, and later leaders do not start it again. Triggers that came during the run start a new one. \
                 The answer comes when a majority has stored the request, not at the end of the run.")
            .flag("force", "true: SIGKILL at once.")
            .answers::<Cancelled>(202, "A majority has stored the request; the run is ending.")
            .fails(&[404, 409, 500]);
    POST "/v1/tasks/{name}/accept-hidden", ACCEPT_HIDDEN => leader async hidden::accept, ADMIN_WHOLE,
        [slashes, audit("task.accept-hidden")] =>
        describe("acceptHidden", "Go on without the data that Consul hides; an addition to CTS")
            .about(
                "For rights that were taken from Consul's token on purpose. The queries of the task that fail are no \
                 longer compared with what earlier runs have seen. All tasks with these queries then run with what \
                 the leader's token may read. 409 if no answer is held back for lack of rights.")
            .answers::<RequestId>(202, "A majority has stored it.")
            .fails(&[404, 409, 500]);
    POST "/v1/tasks/{name}/approve", APPROVE_PLAN => leader async approve::approve, OPERATE_TASK,
        [slashes, audit("task.approve")] =>
        describe("approvePlan", "Apply the waiting plan; an addition to CTS")
            .flag("force", "true: run although the cluster is paused or the window of the task is closed.")
            .about(
                "Exactly this plan is applied. If its inputs have changed, or Terraform refuses it as stale, a new \
                 plan is made and waits. The answer comes when a majority has stored the approval; if this leader \
                 does not apply the plan, the next one does.")
            .query("plan", json!({"type": "string", "format": "uuid"}), "Id of the plan; 409 if another plan waits.")
            .required()
            .answers::<PlanDecided>(202, "A majority has stored the approval; the plan is being applied.")
            .fails(&[404, 409, 500]);
    POST "/v1/tasks/{name}/reject", REJECT_PLAN => leader async approve::reject, OPERATE_TASK,
        [slashes, audit("task.reject")] =>
        describe("rejectPlan", "Reject the waiting plan; an addition to CTS")
            .about("Nothing is changed. The next trigger of the task makes a new plan; a take-over does not.")
            .query("plan", json!({"type": "string", "format": "uuid"}), "Id of the plan; 409 if another plan waits.")
            .required()
            .answers::<PlanDecided>(200, "A majority has stored the decision.")
            .fails(&[404, 409, 500]);
    // It brings other code into the task, as creating one does.
    POST "/v1/tasks/{name}/deploy", DEPLOY_TASK => leader async deploy::deploy, ADMIN_TASK,
        [slashes, body(DEPLOY_BODY), audit("task.deploy")] =>
        describe("deployTask", "Create a task, or change it in place; an addition to CTS")
            .about(
                "With run=inspect the answer has what differs and the plan, and nothing changes. With plan the task gets \
                 exactly that revision and runs; the answer comes at the end of the run. Without either, both happen. \
                 If the revision is stored and its run waits (409) or fails (500), the error has this answer in `change`.")
            .flag("force", "true: run although the cluster is paused or the window of the task is closed.")
            .one_of("run", &["inspect"], "inspect: only plan.")
            .text("plan", "Id of the plan; 409 if the task, its inputs, its state or the leader has changed since.")
            .flag("speculative", "true, with run=inspect: plan beside the task's runs, with a copy of its state.")
            .text("change_id", "A unique text, sent with the request that plans. The history shows it on the new revision.")
            .takes::<DeployRequest>()
            .answers::<DeploymentBody>(200, "The plan, or what was deployed.")
            .fails(&[404, 409, 500]);
    POST "/v1/tasks/{name}/rollback", ROLL_BACK_TASK => leader async deploy::rollback, ADMIN_TASK,
        [slashes, audit("task.rollback")] =>
        describe("rollBackTask", "Deploy an earlier revision of a task again; an addition to CTS")
            .query("revision", json!({"type": "integer", "minimum": 1}), "Its number; default: the last that worked.")
            .flag("force", "true: run although the cluster is paused or the window of the task is closed.")
            .one_of("run", &["inspect"], "inspect: only plan.")
            .text("plan", "Id of the plan; 409 if the task, its inputs, its state or the leader has changed since.")
            .flag("speculative", "true, with run=inspect: plan beside the task's runs, with a copy of its state.")
            .text("change_id", "A unique text, sent with the request that plans. The history shows it on the new revision.")
            .may_take::<super::bodies::RevisionNote>()
            .answers::<DeploymentBody>(200, "The plan, or what was deployed.")
            .fails(&[404, 409, 500]);
    POST "/v1/tasks/{name}/upgrade", UPGRADE_TASK => leader async upgrade::upgrade, ADMIN_TASK,
        [slashes, audit("task.upgrade")] =>
        describe("upgradeTask", "Give a task the newest module and providers that it allows; an addition to CTS")
            .flag("force", "true: run although the cluster is paused or the window of the task is closed.")
            .about(
                "With run=inspect the answer has the new revision and its plan, and nothing changes. With revision the \
                 task gets exactly that revision and runs; the answer comes at the end of the run. Without a parameter \
                 both happen.")
            .query("run", json!({"type": "string", "enum": ["inspect"]}), "inspect: only plan.")
            .text("revision", "Id of the plan or of its revision; 409 if the task, the plan or the leader has changed since.")
            .flag("speculative", "true, with run=inspect: plan beside the task's runs, with a copy of its state.")
            .text("change_id", "A unique text, sent with the request that plans. The history shows it on the new revision.")
            .may_take::<super::bodies::RevisionNote>()
            .answers::<Upgrade>(200, "The revisions before and after.")
            .fails(&[404, 409, 500]);
    POST "/v1/tasks/{name}/inspect", INSPECT_TASK => leader async manual::inspect, OPERATE_TASK,
        [slashes, audit("task.inspect")] =>
        describe("inspectTask", "Plan a task and apply nothing; an addition to CTS")
            .answers::<InspectResult>(200, "The plan.")
            .fails(&[404, 409]);
    POST "/v1/tasks/{name}/terraform", RUN_TERRAFORM => leader async manual::terraform, ADMIN_TASK,
        [slashes, audit("task.terraform")] =>
        describe("runTerraform", "Run one of Terraform's own commands on a task; an addition to CTS")
            .about(
                "For import, state list, state show, state mv, state rm, output, taint and the like. The answer comes \
                 at the end of the run. No leader repeats the run, and it does not change the status of the task.")
            .takes::<TerraformWanted>()
            .answers::<TerraformResult>(200, "The command has ended, with any exit code.")
            .fails(&[404, 409, 500]);
    POST "/v1/tasks/{name}/destroy", DESTROY_TASK => leader async manual::destroy, ADMIN_TASK,
        [slashes, audit("task.destroy")] =>
        describe("destroyTask", "Destroy the resources of a task and disable it; an addition to CTS")
            .flag("force", "true: run although the cluster is paused or the window of the task is closed.")
            .about(
                "Ask with run=inspect first, then with the id of that plan. If the task has other resources by then, \
                 or its policy refuses, nothing changes. The answer comes at the end of the run.")
            .one_of("run", &["inspect"], "Only make the plan.")
            .text("plan", "The id of the plan; required without run=inspect.")
            .flag("delete", "true: delete the task afterwards.")
            .answers::<DestroyResult>(200, "The plan, and whether it was applied.")
            .fails(&[404, 409, 500]);
    // A plan shows values of the task's variables and resources.
    GET "/v1/tasks/{name}/history", GET_TASK_HISTORY => leader async history::list, READ_TASK,
        [stale, audit("task.history")] =>
        describe("getTaskHistory", "The last revisions of a task; an addition to CTS")
            .flag("diff", "true: add the changed lines of Terraform files, if the caller has the role admin.")
            .ok::<TaskHistory>()
            .fails(&[404]);
    GET "/v1/tasks/{name}/plan", GET_PLAN => leader async approve::show, OPERATE_TASK, [slashes, read_timeout] =>
        describe("showPlan", "The plan that waits for approval; an addition to CTS")
            .about(
                "Terraform's text and the changes as in terraform show -json, without sensitive values. 404: there is \
                 no plan.")
            .answers::<PlanText>(200, "The plan.")
            .fails(&[404, 500]);
    // The handlers check the role for an address.
    GET "/v1/wait", WAIT => leader async wait::status, READ, [read_timeout, never_redirected, stream(Streamed::Wait)] =>
        describe("waitForTasks", "Wait until tasks have applied a change; an addition to CTS")
            .about(
                "Without added and removed: until the tasks have applied what their sources have now. It starts no run, \
                 and goes on under the next leader. An address needs the role operate. 400: the ID is ambiguous, or \
                 the argument cannot identify an instance. 404: there is no task to wait for.")
            .text("added", "Until this instance passes and the tasks have it: an ID, pod name, allocation ID or ADDRESS[:PORT].")
            .text("removed", "Until no task can still have this instance.")
            .text("task", "A name or pattern; can be repeated. Default: the tasks that instances trigger.")
            .text("timeout", "Default 5m, at least 1s.")
            .text("resume", "The id of a wait that has just timed out, to go on with it.")
            .answers::<WaitBody>(200, "It is done.")
            .answers::<WaitBody>(503, "It is not done in time; with the obstacles.")
            .fails(&[400, 404]);
    GET "/v1/instances/{instance}" => leader async wait::locate, READ, [slashes, read_timeout, never_redirected] =>
        describe("locateInstance", "Which tasks have an instance; an addition to CTS")
            .about("By the last answers of the sources. An address needs the role operate. 400: the id is ambiguous.")
            .ok::<InstanceBody>()
            .fails(&[400]);
    // Inputs have values of keys and metadata of services.
    GET "/v1/tasks/{name}/outputs", GET_OUTPUTS => leader async rollout::outputs, OPERATE_TASK, [slashes, read_timeout] =>
        describe("showOutputs", "The outputs of a task's last success; an addition to CTS")
            .about("Sensitive outputs have no value. 409: the task has stored no outputs, and the message says why.")
            .answers::<OutputsBody>(200, "The outputs.")
            .fails(&[404, 409, 500]);
    GET "/v1/tasks/{name}/inputs", GET_INPUTS => leader async approve::inputs, OPERATE_TASK, [slashes, read_timeout] =>
        describe("showInputs", "The current inputs of a task; an addition to CTS")
            .about(
                "The inputs of a run that would start now, by the names of the module's variables: services, \
                 catalog_services, consul_kv, members. missing: queries that have no answer yet.")
            .answers::<InputsBody>(200, "The inputs.")
            .fails(&[404, 500]);
    GET "/v1/tasks/{name}" => leader fn tasks::get, READ_TASK, [slashes, stale] =>
        describe("getTask", "The definition of a task").ok::<TaskResponse>().fails(&[404]);
    PATCH "/v1/tasks/{name}", UPDATE_TASK => leader async patch::patch, OPERATE_TASK,
        [slashes, audit("task.update"), repeatable] =>
        describe("updateTask", "Enable or disable a task")
            .flag("force", "true: run although the cluster is paused or the window of the task is closed.")
            .run_mode()
            .flag("cancel", "true, with enabled false: cancel the current run and wait up to 40 s for its end.")
            .takes_written("TaskPatch")
            .ok::<PatchResponse>()
            .fails(&[404, 409, 500]);
    DELETE "/v1/tasks/{name}", DELETE_TASK => leader async tasks::delete, ADMIN_TASK, [slashes, audit("task.delete")] =>
        describe("deleteTask", "Delete a task when it does not run")
            .flag("cancel", "true: cancel the current run and wait up to 40 s for its end.")
            .answers::<Deleted>(202, "Marked for deletion.")
            .fails(&[404, 409, 500]);
    ANY "/v1/tasks/{name}/run" => leader fn refusal::unsupported_task, OPERATE_TASK;
    ANY "/v1/tasks/{name}/cancel" => leader fn refusal::unsupported_task, OPERATE_TASK;
    ANY "/v1/tasks/{name}/approve" => leader fn refusal::unsupported_task, OPERATE_TASK;
    ANY "/v1/tasks/{name}/deploy" => leader fn refusal::unsupported_task, ADMIN_TASK;
    ANY "/v1/tasks/{name}/rollback" => leader fn refusal::unsupported_task, ADMIN_TASK;
    ANY "/v1/tasks/{name}/upgrade" => leader fn refusal::unsupported_task, ADMIN_TASK;
    ANY "/v1/tasks/{name}/reject" => leader fn refusal::unsupported_task, OPERATE_TASK;
    ANY "/v1/tasks/{name}" => leader fn refusal::unsupported_task, ADMIN_TASK, [slashes];

    // Runs and events. The task of a run is not known yet, so the handler checks the permission again.
    GET "/v1/runs", GET_RUNS => leader async runs::list, READ, [stale_if_found] =>
        describe("getRuns", "Runs of all tasks, newest first; an addition to CTS")
            .about(
                "Current runs, and the last 100 runs of each task. Errors of runs are shown to callers with the role \
                 operate for their task.")
            .text("task", "Of this task only.")
            .text("request", "With task: only the runs that serve the request with this handle.")
            .one_of("outcome", &["running", "success", "failure", "cancelled", "timed-out", "planned", "interrupted"],
                "With this outcome only; can be repeated.")
            .text("trigger", "With this trigger only; can be repeated.")
            .flag("changes", "true: only runs that changed resources, or whose plan would.")
            .query("limit", json!({"type": "integer", "minimum": 0, "maximum": 1000, "default": 100}),
                "The largest number of runs in the answer.")
            .ok::<Runs>()
            .fails(&[500]);
    ANY "/v1/runs" => leader fn refusal::at_leader, ADMIN;
    GET "/v1/runs/{run}/log", GET_RUN_LOG => leader async runs::log, OPERATE,
        [slashes, stale_if_found, stream(Streamed::Log)] =>
        describe("getRunLog", "The log of a run; an addition to CTS")
            .about(
                "Plain text; with Accept: text/event-stream server-sent events (log, left-out, lost, end, each with \
                 JSON data; Last-Event-ID continues after an event); with format=json one piece. Secrets that the \
                 agent knows are removed. Requires the role operate for the task of the run.")
            .flag("follow", "Continue until the end of the run, also when the leader changes.").may_be_empty()
            .query("offset", json!({"type": "integer", "minimum": 0, "default": 0}), "Start at this byte of the text.")
            .one_of("format", &["json"], "One piece of up to about 256 KiB, as JSON; the next piece begins at `next`.")
            .answers::<LogPiece>(200, "The log.").or_text("text/plain").or_text("text/event-stream")
            .fails(&[404, 500]);
    GET "/v1/runs/{run}", GET_RUN => leader async runs::one, READ, [slashes, stale_if_found] =>
        describe("getRun", "One run; an addition to CTS").ok::<RunText>().fails(&[404, 500]);
    ANY "/v1/runs/{run}" => leader fn refusal::at_leader, ADMIN, [slashes];
    GET "/v1/events" => leader fn events::answer, READ, [read_timeout, stream(Streamed::Events)] =>
        describe("getEvents", "Events of the cluster, as server-sent events; an addition to CTS")
            .about(
                "The events are run (started, cancelled, ended), member (alive, suspect, down, left, removed), \
                 leadership (gained, lost), approval, drift, hold and sync, each with an Event as JSON data. With Last-Event-ID \
                 (or after) the stream continues after that event, on any agent; otherwise it has only new events. A \
                 new leader repeats the newest results, so compare the ids of runs. The event gap means that earlier \
                 events are missing. Callers get only events of tasks that they may see.")
            .text("task", "Only events of this task; can be repeated.")
            .text("kind", "Only events of these kinds, separated by commas: run, member, leadership, approval, drift, hold, sync.")
            .query("after", json!({"type": "string", "pattern": "^[0-9]+-[0-9]+$"}),
                "Same as the header Last-Event-ID.")
            .one_of("format", &["json"], "Return the existing events, at most 500, instead of a stream.")
            .answers::<EventsBody>(200, "Events.").or_text("text/event-stream")
            .fails(&[500]);

    // The leadership and the executors.
    POST "/v1/cluster/step-down", STEP_DOWN => leader async cluster::step_down, OPERATE_WHOLE,
        [audit("cluster.step-down")] =>
        describe("stepDown", "Hand over the leadership").ok::<SteppedDown>().fails(&[409]);
    ANY "/v1/cluster/step-down" => leader fn refusal::at_leader, OPERATE_WHOLE;
    POST "/v1/cluster/force-leave", FORCE_LEAVE => leader async members::force_leave, ADMIN_WHOLE,
        [audit("cluster.force-leave")] =>
        describe("forceLeave", "Remove a member that is down, and its vote")
            .takes::<ForceLeaveWanted>()
            .answers::<Left>(200, "A majority has stored the new voters.")
            .fails(&[409]);
    GET "/v1/cluster/executors", GET_EXECUTORS => leader fn executors::list, READ =>
        describe("getExecutors", "The executors with their load; an addition to CTS")
            .about("Only with delegation (executors = \"members\").")
            .ok::<Executors>();
    PUT "/v1/cluster/drain", DRAIN => leader async executors::drain, OPERATE_WHOLE, [audit("cluster.drain")] =>
        describe("drainMember", "Drain a member (give it no new runs), or end the drain; an addition to CTS")
            .about(
                "Current runs there finish. A majority stores the drain, so it survives restarts of the member and a \
                 new leader.")
            .takes::<DrainWanted>()
            .answers::<Drained>(200, "A majority has stored the decision.")
            .fails(&[404, 409, 500]);
    ANY "/v1/cluster/drain" => leader fn refusal::at_leader, OPERATE_WHOLE;

    // Inventories. They have the addresses and metadata of the instances of all tasks.
    GET "/v1/inventories/{inventory}", GET_INVENTORY => leader async inventories::show, OPERATE_WHOLE =>
        describe("getInventory", "The instances of an inventory, and the time of its last answer; an addition to CTS")
            .about("An inventory that no task uses is polled for this request, at most once in its interval.")
            .text("after", "The value of next in the page before.")
            .ok::<InventoryBody>()
            .fails(&[400, 404]);
    POST "/v1/inventories/{inventory}/refresh", REFRESH_INVENTORY => leader async inventories::refresh, OPERATE_WHOLE,
        [audit("inventory.refresh")] =>
        describe("refreshInventory", "Poll an inventory now; an addition to CTS")
            .about("The body of the request is ignored. Requests at the same time share one poll. 500 if it fails.")
            .answers::<InventoryBody>(200, "The poll has succeeded.")
            .fails(&[404, 500]);

    // The pause.
    GET "/v1/cluster/pause", GET_PAUSE => leader fn pause::show, READ, [stale, never_redirected] =>
        describe("getPause", "Whether the cluster is paused; an addition to CTS").ok::<PauseStatus>();
    POST "/v1/cluster/pause", PAUSE => leader async pause::pause, OPERATE_WHOLE,
        [audit("cluster.pause"), never_redirected] =>
        describe("pause", "Pause the cluster, or replace the reason and end of its pause; an addition to CTS")
            .about(
                "No run starts by itself, and active runs finish. Requests for runs get 409 unless they have \
                 force=true; inspections work.")
            .takes::<PauseWanted>()
            .answers::<PauseStatus>(200, "A majority has stored the pause.")
            .fails(&[409]);
    POST "/v1/cluster/resume", RESUME => leader async pause::resume, OPERATE_WHOLE, [audit("cluster.resume")] =>
        describe("resume", "End the pause, so that each triggered task runs once; an addition to CTS")
            .answers::<PauseStatus>(200, "The cluster is not paused.");

    // The keys of the cluster's traffic.
    GET "/v1/keyring", GET_KEYRING => agent async keyring::list, READ =>
        describe("getKeyring", "The keys of the cluster's traffic by fingerprint, with the members that have them")
            .answers::<Keyring>(200, "The keys.")
            .answers::<Failure>(409, "The traffic of the cluster is not encrypted.")
            .fails(&[501]);
    POST "/v1/keyring/install", INSTALL_KEY => leader async keyring::install, ADMIN_WHOLE, [audit("keyring.install")] =>
        describe("installKey", "Add a new key, with which every member can decrypt")
            .takes_written("NewKey")
            .ok::<KeyringChanged>()
            .answers::<Failure>(409,
                "The change would not be safe, or the traffic of the cluster is not encrypted. Nothing changed.")
            .fails(&[501]);
    POST "/v1/keyring/use", USE_KEY => leader async keyring::make_primary, ADMIN_WHOLE, [audit("keyring.use")] =>
        describe("useKey", "Make a key the primary one, with which every member encrypts")
            .flag("force", "Continue although some connected members are not ready.")
            .takes::<NamedKey>()
            .ok::<KeyringChanged>()
            .answers::<Failure>(404, "There is no key with that fingerprint.")
            .answers::<Failure>(409,
                "The change would not be safe, or the traffic of the cluster is not encrypted. Nothing changed.")
            .fails(&[501]);
    POST "/v1/keyring/remove", REMOVE_KEY => leader async keyring::remove, ADMIN_WHOLE, [audit("keyring.remove")] =>
        describe("removeKey", "Remove a key")
            .flag("force", "Continue although some connected members are not ready.")
            .takes::<NamedKey>()
            .ok::<KeyringChanged>()
            .answers::<Failure>(404, "There is no key with that fingerprint.")
            .answers::<Failure>(409,
                "The change would not be safe, or the traffic of the cluster is not encrypted. Nothing changed.")
            .fails(&[501]);

    // Terraform state. Its content has secrets in plain text.
    GET "/v1/cluster/state", GET_STATES => state fn state::list, READ, [body(STATE_BODY)] =>
        describe("getStates", "All Terraform states that the cluster stores, without their contents")
            .about("The same path with a slash at its end works too, and is deprecated.")
            .ok::<States>()
            .fails(&[500, 501]);
    GET "/v1/cluster/state/{name}", GET_STATE => state fn state::get, ADMIN_TASK, [body(STATE_CONTENT)] =>
        describe("getState", "The exact content of a Terraform state")
            .query("version", json!({"type": "integer", "minimum": 0}), "As the history counts them.")
            .answers::<Object>(200, "The content.")
            .fails(&[404, 500, 501]);
    PUT "/v1/cluster/state/{name}", PUSH_STATE => state fn state::push, ADMIN_TASK,
        [body(STATE_CONTENT), audit("state.push")] =>
        describe("putState", "Replace a Terraform state")
            .query("force", json!({"type": "boolean"}), "Skip the checks of lineage and serial.")
            .takes::<Object>()
            .answers::<StatePushed>(200, "A majority has stored it.")
            .fails(&[404, 409, 423, 500, 501]);
    GET "/v1/cluster/state/{name}/history", GET_STATE_HISTORY => state fn state::history, READ_TASK,
        [body(STATE_BODY), label(STATE)] =>
        describe("getStateHistory", "The versions of one Terraform state").ok::<TaskState>().fails(&[404, 500, 501]);
    // Addresses have keys from the inputs of the task.
    GET "/v1/cluster/state/{name}/resources" => leader async state_resources::list, OPERATE_TASK, [label(STATE)] =>
        describe("getStateResources", "The resources and outputs of a Terraform state")
            .about(
                "Without the attributes of resources and the values of sensitive outputs. Other values need the role \
                 admin. 409: the state is encrypted, or has an unknown format.")
            .query("version", json!({"type": "integer", "minimum": 0}), "As the history counts them.")
            .text("search", "Only resources whose address contains this text, in any case.")
            .query("limit", json!({"type": "integer", "minimum": 0, "maximum": 10000, "default": 1000}),
                "The largest number of resources in the answer.")
            .ok::<StateResources>()
            .fails(&[404, 409, 500, 501]);
    POST "/v1/cluster/state/{name}/restore", RESTORE_STATE => state fn state::restore, ADMIN_TASK,
        [body(STATE_BODY), label(STATE), audit("state.restore")] =>
        describe("restoreState", "Make an old version the current one")
            .query("version", json!({"type": "integer", "minimum": 0}), "As the history counts them.").required()
            .answers::<RequestId>(200, "A majority has stored it.")
            .fails(&[404, 409, 423, 500, 501]);
    POST "/v1/cluster/state/{name}/dismiss", DISMISS_STATE => state fn state::dismiss, ADMIN_TASK,
        [body(STATE_BODY), label(STATE), audit("state.dismiss")] =>
        describe("dismissState", "Release the holds and marks of a task, and forget its unsaved states")
            .answers::<RequestId>(200, "A majority has stored it.")
            .fails(&[404, 409, 500, 501]);
    POST "/v1/cluster/state/{name}/move", MOVE_STATE => leader async state_move::move_to, ADMIN_TASK,
        [body(STATE_BODY), label(STATE), audit("state.move")] =>
        describe("moveState", "Give a Terraform state to a task with another name")
            .about(
                "The addresses of its resources follow the name, and its older versions are deleted. Refused while the \
                 old task is enabled or runs, or if the new one has resources. Requires the role admin for both.")
            .text("to", "The new name.").required()
            .answers::<StatePushed>(200, "A majority has stored it.")
            .fails(&[404, 409, 500]);
    DELETE "/v1/cluster/state/{name}", DELETE_STATE => leader async state_move::delete, ADMIN_TASK,
        [body(STATE_CONTENT), audit("state.delete")] =>
        describe("deleteState", "Delete a Terraform state with all its versions")
            .about("The resources stay. Refused while the task is enabled or runs.")
            .answers::<RequestId>(200, "A majority has stored it.")
            .fails(&[404, 409, 500]);
    ANY "/v1/cluster/state/{name}" => leader fn state::refuse, ADMIN_TASK, [slashes, body(STATE_CONTENT)];

    // Snapshots. They have all states, and the hashes of the tokens.
    GET "/v1/snapshot", SAVE_SNAPSHOT => leader async snapshot::step, ADMIN_NAMED,
        [body(SNAPSHOT_BODY), never_redirected, audit("snapshot.save"), stream(Streamed::Save)] =>
        describe("saveSnapshot", "A snapshot of all that the cluster stores")
            .about("A transfer that fails ends before the announced length. Encrypted values stay encrypted.")
            .flag("stale", "The copy of this agent, also without a leader. It may lack the newest writes.")
            .answers_bytes(200, "The file.")
            .fails(&[409, 500, 501]);
    PUT "/v1/snapshot", RESTORE_SNAPSHOT => leader async snapshot::step, ADMIN_NAMED,
        [body(SNAPSHOT_BODY), never_redirected, audit("snapshot.restore"), stream(Streamed::Restore)] =>
        describe("restoreSnapshot", "Replace the data of the cluster by a snapshot, and pause the cluster")
            .about("All of it is restored, or nothing. After the status 504 it is unknown which.")
            .restore_options()
            .takes_bytes()
            .ok::<SnapshotRestored>()
            .fails(&[409, 500, 501]);
    POST "/v1/snapshot/check", CHECK_SNAPSHOT => leader async snapshot::check, ADMIN_NAMED,
        [never_redirected, audit("snapshot.check")] =>
        describe("checkSnapshot", "Whether the cluster would restore a snapshot with this header; changes nothing")
            .restore_options()
            .takes::<SnapshotHeader>()
            .ok::<SnapshotChecked>()
            .fails(&[409, 500, 501]);

    // Tokens.
    GET "/v1/tokens", GET_TOKENS => leader fn tokens::list, ADMIN_NAMED =>
        describe("getTokens", "All tokens, without their secrets").ok::<Tokens>().fails(&[409]);
    POST "/v1/tokens", CREATE_TOKEN => leader async tokens::create, ADMIN_NAMED, [audit("token.create")] =>
        describe("createToken", "Create a token; only this answer has its secret")
            .takes::<TokenWanted>()
            .answers::<TokenMade>(201, "Done.")
            .fails(&[409]);
    ANY "/v1/tokens" => leader fn refusal::at_leader, ADMIN_NAMED;
    GET "/v1/tokens/self", GET_OWN_TOKEN => leader fn tokens::who, READ =>
        describe("getTokenSelf", "The identity and rights of the caller").ok::<TokenSelf>().fails(&[409]);
    ANY "/v1/tokens/self" => leader fn refusal::at_leader, ADMIN_NAMED;
    POST "/v1/tokens/bootstrap", BOOTSTRAP_TOKEN => leader async tokens::bootstrap, ADMIN_NAMED,
        [audit("token.bootstrap")] =>
        describe("bootstrapToken", "Create the first token, once, over admin.sock in an agent's data directory")
            .answers::<TokenMade>(201, "Done.")
            .fails(&[409]);
    ANY "/v1/tokens/bootstrap" => leader fn refusal::at_leader, ADMIN_NAMED;
    GET "/v1/tokens/{accessor}", GET_TOKEN => leader fn tokens::show, ADMIN_NAMED =>
        describe("getToken", "One token").ok::<TokenText>().fails(&[404, 409]);
    DELETE "/v1/tokens/{accessor}", REVOKE_TOKEN => leader async tokens::revoke, ADMIN_NAMED, [audit("token.revoke")] =>
        describe("revokeToken", "Revoke a token").ok::<TokenRevoked>().fails(&[404, 409]);
    POST "/v1/tokens/{accessor}/rotate", ROTATE_TOKEN => leader async tokens::rotate, ADMIN_NAMED,
        [audit("token.rotate")] =>
        describe("rotateToken", "Replace the secret of a token").ok::<TokenMade>().fails(&[404, 409]);
    ANY "/v1/tokens/{accessor}" => leader fn refusal::at_leader, ADMIN_NAMED, [slashes];

    // The web page. Its files are served before a request is routed.
    ANY "/" => agent fn refusal::at_agent, BY_METHOD, [label(ui::PATH)];
    ANY ui::PATH => agent fn refusal::at_agent, BY_METHOD;
    ANY "/ui/{file}" => agent fn refusal::at_agent, BY_METHOD, [slashes, label(ui::PATH)];

    // Calls between agents. They arrive only over control connections, whose key is the permission.
    ANY STATE_PATH => peer async peers::state, ADMIN_WHOLE, [body(STATE_CALL_BODY)];
    PUT DIFFERENCES_PATH => peer async peers::differences, ADMIN_WHOLE;
    ANY KEYRING_PATH => peer fn peers::keyring, ADMIN_WHOLE;
    ANY VITALS_PATH => peer fn peers::health, ADMIN_WHOLE;
    PUT USED_PATH => peer fn peers::tokens_used, ADMIN_WHOLE;
}
