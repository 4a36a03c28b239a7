//! The route table, which drives the server, metrics, audit trail and API documentation. It replaces actix's router,
//! because a forwarded request bypasses the HTTP server and must match the same route as on the follower.
//!
//! A row is `METHOD path, NAME => who handler, permission, [columns] => description`:
//!
//! - the *name* is optional, and defines the [`Endpoint`] that the CLI uses to call the route;
//! - *who* handles the request: `agent` (locally), `leader` (followers forward), `state` (the leader's Terraform state
//!   service) or `peer` (calls between agents);
//! - the *permission* is a [`Permission`](route::Permission), and the *columns* are methods of [`Route`];
//! - the *description* exists only in test builds, which generate `openapi.json` and `docs/api.md` from it.
//!
//! The first matching row determines a request's [`Operation`]. `ANY` rows reject the remaining methods where that
//! needs a non-default permission or message. Otherwise, an unsupported method on a known path returns 405.

#[cfg(test)]
mod description;
mod endpoint;
#[cfg(test)]
mod openapi;
mod operation;
#[cfg(test)]
mod reference;
mod route;

use quorate_agent::access::TOKEN_USAGE_PATH;
use quorate_agent::driver::files::DIFFERENCES_PATH;
use quorate_agent::keyring::PATH as KEYRING_PATH;
use quorate_agent::member_health::{PATH as VITALS_PATH, PROGRAM_PATH};
use quorate_run::state::service::PATH as STATE_PATH;

pub use self::endpoint::Endpoint;
pub(crate) use self::operation::Operation;
use self::route::{
    ADMIN, ADMIN_ALL, ADMIN_AUTH, ADMIN_TASK, BY_METHOD, Inspection, OPERATE, OPERATE_ALL, OPERATE_TASK, READ,
    READ_ALL, READ_TASK, Route, handler, routes,
};
pub(crate) use self::route::{Audit, Details, Handler, NoLeaderPolicy, StreamKind};
use super::handlers::{
    agent, approve, attention, cancel, cluster, deploy, events, executors, health, hidden, history, inventories,
    keyring, manual, members, patch, pause, peers, refusal, rollout, runs, snapshot, state, state_move, status, tasks,
    tokens, upgrade,
};
use super::handlers::{explain, instances, ownership, programs, run_list, state_resources, wait};
use super::limits::{DEPLOY_BODY, SNAPSHOT_BODY, STATE_BODY, STATE_CALL_BODY, STATE_CONTENT};
use super::ui;

/// The metrics label shared by all requests for a single Terraform state.
const STATE_LABEL: &str = "/v1/cluster/state/{name}";

routes! {
    // The cluster as each agent sees it.
    GET "/status/cluster" => agent async cluster::status, READ, [label("/v1/status/cluster")] =>
        describe("getClusterStatusShort", "Alias for /v1/status/cluster")
            .long_poll()
            .enum_param("require", &["healthy"], "Respond with 503 unless the cluster is healthy.")
            .ok::<Cluster>()
            .responds::<Cluster>(503, "With require=healthy: the cluster is not healthy.")
            .errors(&[400, 405]);
    GET "/v1/status/cluster" => agent async cluster::status, READ =>
        describe("getClusterStatus", "Read this agent's view of the cluster")
            .long_poll()
            .enum_param("require", &["healthy"], "Respond with 503 unless the cluster is healthy.")
            .ok::<Cluster>()
            .responds::<Cluster>(503, "With require=healthy: the cluster is not healthy.")
            .errors(&[400, 405]);
    GET "/v1/cluster", GET_CLUSTER => agent async cluster::overview, READ =>
        describe("getClusterDetails", "Read detailed cluster status, including on a standalone agent")
            .long_poll()
            .enum_param("full", &["true"],
                "Also query member health (vitals), and return the stored leadership history (leaderships).")
            .ok::<Cluster>()
            .errors(&[400]);
    GET "/v1/attention", GET_ATTENTION => agent async attention::list, READ =>
        describe("getAttention", "List problems that need attention, with suggested commands (not in CTS)")
            .about("The list shown by quorate status and the UI. Available even without a leader.")
            .text("task", "Only the problems of this task, of its state, and of the whole cluster.")
            .flag("local", "Only cluster and agent problems that can be detected without querying the leader.")
            .ok::<AttentionBody>()
            .errors(&[400]);

    // This agent.
    GET "/livez", GET_LIVE => agent fn health::live, READ =>
        describe("getLive", "Check whether the process is alive")
            .flag("verbose", "List every check, passed or not.")
            .responds::<Liveness>(200, "The process is alive.").or_text("text/plain");
    GET "/readyz", GET_READY => agent fn health::ready, READ =>
        describe("getReady", "Check whether this agent can process changes")
            .flag("verbose", "List every check, passed or not.")
            .text("exclude", "Skip the check with this name. Can be repeated.")
            .responds::<Readiness>(200, "The agent is ready, as leader or follower.")
            .responds::<Readiness>(503, "The agent is not ready. The body lists the reasons.");
    GET "/leader" => agent fn health::leader, READ =>
        describe("getLeader", "Check whether this agent is the leader (200 only on the leader)")
            .responds_with_text(200, "This agent is the leader.")
            .responds_with_text(503, "This agent is not the leader. The body gives the reason.");
    GET "/v1/health" => agent fn health::healthy, READ =>
        describe("getHealth", "Check this agent's health, as in CTS").responds::<Health>(200, "Healthy.").errors(&[503]);
    // The metrics include every task name.
    GET "/metrics" => agent fn agent::metrics, READ_ALL =>
        describe("getMetrics", "Read Prometheus metrics")
            .about("Returns OpenMetrics if the Accept header requests it, otherwise the Prometheus text format (0.0.4).")
            .responds_with_text(200, "The metrics.").or_text("application/openmetrics-text");
    GET "/openapi.json" => agent fn agent::openapi, READ =>
        describe("getOpenapi", "Read the OpenAPI document").responds::<Object>(200, "This document.");
    POST "/v1/cluster/leave", LEAVE => agent async members::leave, ADMIN_ALL, [audit("cluster.leave", Details::None)] =>
        describe("leave", "Remove this agent from the cluster and stop it").ok::<Left>().errors(&[409, 503, 504]);
    POST "/v1/cluster/reload", RELOAD => agent async agent::reload, ADMIN_ALL,
        [audit("cluster.reload", Details::None)] =>
        describe("reload", "Reload the configuration files of this agent").ok::<Reloaded>().errors(&[400, 503, 504]);

    // The status of tasks.
    GET "/v1/status" => leader fn status::overall, READ, [stale, plain_errors] =>
        describe("getOverallStatus", "Count tasks by status").ok::<Overall>().errors(&[405]);
    ANY "/v1/status" => leader fn refusal::unsupported_overall, BY_METHOD;
    GET "/v1/status/tasks" => leader fn status::statuses, READ, [stale, plain_errors] =>
        describe("getAllTaskStatuses", "List task statuses").status_filter().ok::<StatusByTask>().errors(&[405]);
    ANY "/v1/status/tasks" => leader fn refusal::unsupported_status, BY_METHOD;
    GET "/v1/status/tasks/{name}" => leader fn status::statuses, READ_TASK, [slashes, stale, plain_errors] =>
        describe("getTaskStatus", "Read a task's status").status_filter().ok::<StatusByTask>().errors(&[404, 405]);
    ANY "/v1/status/tasks/{name}" => leader fn refusal::unsupported_status, ADMIN_TASK, [slashes];
    // `quorate status` needs this on every agent, and CTS does not have it.
    GET "/v1/cluster/tasks", GET_CLUSTER_TASKS => leader async status::cluster_tasks, READ, [stale, never_redirected] =>
        describe("getClusterTasks", "List tasks with their current activity")
            .text("task", "Only this task; can be repeated.")
            .ok::<ClusterTasksBody>();

    // Tasks.
    GET "/v1/tasks", GET_TASKS => leader fn tasks::list, READ, [stale] =>
        describe("getAllTasks", "List task definitions").ok::<TasksResponse>();
    // The task is named in the body, so the handler checks the permission again.
    POST "/v1/tasks", CREATE_TASK => leader async tasks::create, ADMIN,
        [audit("task.create", Details::NewTask), inspects(Inspection::OnRequest), json_only] =>
        describe("createTask", "Create a task")
            .flag("force", "Run even if the cluster is paused or the task's window is closed.")
            .run_mode()
            .body_schema("TaskRequest")
            .responds::<TaskResponse>(200, "The plan; nothing was created.")
            .responds::<TaskResponse>(201, "Created.")
            .errors(&[409, 500]);
    PATCH "/v1/tasks" => leader async patch::patch, OPERATE_ALL;
    DELETE "/v1/tasks" => leader async tasks::delete, ADMIN_ALL;
    ANY "/v1/tasks" => leader fn refusal::unsupported_task, BY_METHOD;
    POST "/v1/tasks/{name}/run", RUN_TASK => leader async tasks::run, OPERATE_TASK,
        [slashes, audit("task.run", Details::None)] =>
        describe("runTask", "Run a task now (not in CTS)")
            .about(
                "Returns 409 while a guard blocks the task, unless the request overrides it. With \
                 `guard_mode = \"keep\"`, the run also has the missing instances.")
            .flag("override_guard", "Apply the loss for which the task's guard trips, and end a wait for entries that Consul lost.")
            .text("removal", "With override_guard: the ID from `GET /v1/tasks/{name}/removal`. Returns 409 if the removal has changed.")
            .flag("force", "Run even if the cluster is paused or the task's window is closed.")
            .responds::<crate::bodies::RunRequested>(202, "The run has started or is queued.")
            .errors(&[404, 409, 500]);
    POST "/v1/tasks/{name}/retry", RETRY_TASK => leader async tasks::retry, OPERATE_TASK,
        [slashes, audit("task.retry", Details::None)] =>
        describe("retryTask", "Run a task now, without overriding its guard (not in CTS)")
            .about("The same as `POST /v1/tasks/{name}/run` without `override_guard`.")
            .flag("force", "Run even if the cluster is paused or the task's window is closed.")
            .responds::<crate::bodies::RunRequested>(202, "The run has started or is queued.")
            .errors(&[404, 409, 500]);
    POST "/v1/tasks/{name}/cancel", CANCEL_TASK => leader async cancel::cancel, OPERATE_TASK,
        [slashes, audit("task.cancel", Details::None)] =>
        describe("cancelTask", "Cancel the current run of a task (not in CTS)")
            .about(
                "The run receives SIGINT, then SIGKILL after its grace period. Its event has the outcome \
                 `cancelled`. The run is not retried, even by a later leader. Triggers that arrived during \
                 the run start a new one. Returns once a majority has stored the request, without waiting for \
                 the run to exit.")
            .flag("force", "Send SIGKILL immediately.")
            .query("run_id", json!({"type": "string", "format": "uuid"}), "Cancel only this run. Returns 409 if it is not running.")
            .responds::<Cancelled>(202, "The request was committed; the run is stopping.")
            .errors(&[404, 409, 500]);
    POST "/v1/tasks/{name}/accept-hidden", ACCEPT_HIDDEN => leader async hidden::accept, ADMIN_ALL,
        [slashes, audit("task.accept-hidden", Details::None)] =>
        describe("acceptHidden", "Continue without the data that Consul ACLs hide (not in CTS)")
            .about(
                "Use this after intentionally removing permissions from the Consul token. The task's failing \
                 queries are no longer compared with the results of earlier runs. All tasks that share these \
                 queries then run with the data that the leader's token can read. Returns 409 if no result is \
                 being withheld because of missing permissions.")
            .responds::<RequestId>(202, "The change was committed.")
            .errors(&[404, 409, 500]);
    POST "/v1/tasks/{name}/approve", APPROVE_PLAN => leader async approve::approve, OPERATE_TASK,
        [slashes, audit("task.approve", Details::None)] =>
        describe("approvePlan", "Approve and apply the pending plan (not in CTS)")
            .flag("force", "Run even if the cluster is paused or the task's window is closed.")
            .about(
                "Applies exactly this plan. If its inputs changed or Terraform rejects it as stale, a new \
                 plan is created and needs approval. Returns once a majority has stored the approval. If this \
                 leader does not apply the plan, the next one does.")
            .query("plan", json!({"type": "string", "format": "uuid"}), "The plan ID. Returns 409 if a different plan is pending.")
            .required()
            .responds::<PlanDecided>(202, "The approval was committed; the plan is being applied.")
            .errors(&[404, 409, 500]);
    POST "/v1/tasks/{name}/reject", REJECT_PLAN => leader async approve::reject, OPERATE_TASK,
        [slashes, audit("task.reject", Details::None)] =>
        describe("rejectPlan", "Reject the pending plan (not in CTS)")
            .about("Nothing is changed. The task's next trigger creates a new plan, but a failover does not.")
            .query("plan", json!({"type": "string", "format": "uuid"}), "The plan ID. Returns 409 if a different plan is pending.")
            .required()
            .responds::<PlanDecided>(200, "The decision was committed.")
            .errors(&[404, 409, 500]);
    // Like creating a task, this introduces new code.
    POST "/v1/tasks/{name}/deploy", DEPLOY_TASK => leader async deploy::deploy, ADMIN_TASK,
        [slashes, body(DEPLOY_BODY), audit("task.deploy", Details::Revisions), inspects(Inspection::OnRequest)] =>
        describe("deployTask", "Create a task, or change it in place (not in CTS)")
            .about(
                "With run=inspect, returns the differences and the plan without changing anything. With \
                 plan, deploys exactly that revision and returns when the run finishes. With neither, does \
                 both. If the revision is stored but its run is waiting (409) or fails (500), the error \
                 includes the normal response in `change`.")
            .flag("force", "Run even if the cluster is paused or the task's window is closed.")
            .enum_param("run", &["inspect"], "Only create the plan.")
            .text("plan", "The plan ID. Returns 409 if the task, its inputs, its state or the leader has changed since.")
            .flag("speculative", "With run=inspect, plan concurrently with the task's runs, using a copy of its state.")
            .text("change_id", "A unique string, sent with the planning request. The history shows it on the new revision.")
            .body::<DeployRequest>()
            .responds::<DeploymentBody>(200, "The plan, or what was deployed.")
            .errors(&[404, 409, 500]);
    POST "/v1/cluster/commits", RECORD_COMMIT => leader async ownership::record_commit, ADMIN,
        [audit("cluster.record-commit", Details::None)] =>
        describe("recordCommit", "Record the latest commit of a task directory (not in CTS)")
            .about(
                "`quorate task deploy -task-dir` sends this before it changes anything. Returns 409 if the \
                 directory has a newer commit, or the cluster version is below 14. Needs the admin role for every \
                 task that was deployed from the directory.")
            .body::<RecordCommitRequest>()
            .responds::<LatestCommit>(200, "The commit is the directory's latest.")
            .errors(&[409]);
    POST "/v1/tasks/{name}/rollback", ROLL_BACK_TASK => leader async deploy::rollback, ADMIN_TASK,
        [slashes, audit("task.rollback", Details::Revisions), inspects(Inspection::OnRequest)] =>
        describe("rollBackTask", "Roll back a task to an earlier revision (not in CTS)")
            .query("revision", json!({"type": "integer", "minimum": 1}), "The revision number. Defaults to the last working revision.")
            .flag("force", "Run even if the cluster is paused or the task's window is closed.")
            .enum_param("run", &["inspect"], "Only create the plan.")
            .text("plan", "The plan ID. Returns 409 if the task, its inputs, its state or the leader has changed since.")
            .flag("speculative", "With run=inspect, plan concurrently with the task's runs, using a copy of its state.")
            .text("change_id", "A unique string, sent with the planning request. The history shows it on the new revision.")
            .optional_body::<super::bodies::RevisionNote>()
            .responds::<DeploymentBody>(200, "The plan, or what was deployed.")
            .errors(&[404, 409, 500]);
    POST "/v1/tasks/{name}/upgrade", UPGRADE_TASK => leader async upgrade::upgrade, ADMIN_TASK,
        [slashes, audit("task.upgrade", Details::None), inspects(Inspection::OnRequestWithOwnAction)] =>
        describe("upgradeTask", "Upgrade a task to the latest allowed module and provider versions (not in CTS)")
            .flag("force", "Run even if the cluster is paused or the task's window is closed.")
            .about(
                "With run=inspect, returns the new revision and its plan without changing anything. With \
                 revision, deploys exactly that revision and returns when the run finishes. With neither, \
                 does both.")
            .query("run", json!({"type": "string", "enum": ["inspect"]}), "Only create the plan.")
            .text("revision", "The plan ID or revision ID. Returns 409 if the task, the plan or the leader has changed since.")
            .flag("speculative", "With run=inspect, plan concurrently with the task's runs, using a copy of its state.")
            .text("change_id", "A unique string, sent with the planning request. The history shows it on the new revision.")
            .optional_body::<super::bodies::RevisionNote>()
            .responds::<Upgrade>(200, "The revisions before and after.")
            .errors(&[404, 409, 500]);
    POST "/v1/tasks/{name}/inspect", INSPECT_TASK => leader async manual::inspect, OPERATE_TASK,
        [slashes, audit("task.inspect", Details::None), inspects(Inspection::Always)] =>
        describe("inspectTask", "Plan a task without applying (not in CTS)")
            .responds::<InspectResult>(200, "The plan.")
            .errors(&[404, 409]);
    POST "/v1/tasks/{name}/terraform", RUN_TERRAFORM => leader async manual::terraform, ADMIN_TASK,
        [slashes, audit("task.terraform", Details::Command)] =>
        describe("runTerraform", "Run a Terraform command on a task (not in CTS)")
            .about(
                "For commands such as import, state list, state show, state mv, state rm, output and taint. \
                 Returns when the run finishes. The run is never retried, and does not affect the task's \
                 status.")
            .body::<TerraformWanted>()
            .responds::<TerraformResult>(200, "The command finished, with any exit code.")
            .errors(&[404, 409, 500]);
    POST "/v1/tasks/{name}/destroy", DESTROY_TASK => leader async manual::destroy, ADMIN_TASK,
        [slashes, audit("task.destroy", Details::None), inspects(Inspection::OnRequest)] =>
        describe("destroyTask", "Destroy the resources of a task and disable it (not in CTS)")
            .flag("force", "Run even if the cluster is paused or the task's window is closed.")
            .about(
                "Send the request with run=inspect first, then again with the plan ID. Nothing changes if \
                 the task's resources differ by then, or its policy rejects the plan. Returns when the run \
                 finishes.")
            .enum_param("run", &["inspect"], "Only create the plan.")
            .text("plan", "The plan ID. Required without run=inspect.")
            .flag("delete", "Delete the task afterward.")
            .responds::<DestroyResult>(200, "The plan, and whether it was applied.")
            .errors(&[404, 409, 500]);
    // A plan shows values of the task's variables and resources.
    GET "/v1/tasks/{name}/history", GET_TASK_HISTORY => leader async history::list, READ_TASK,
        [stale, audit("task.history", Details::Read)] =>
        describe("getTaskHistory", "List a task's recent revisions (not in CTS)")
            .flag("diff", "Add the changed lines of Terraform files, if the caller has the admin role.")
            .ok::<TaskHistory>()
            .errors(&[404]);
    GET "/v1/tasks/{name}/plan", GET_PLAN => leader async approve::show, OPERATE_TASK, [slashes, read_timeout] =>
        describe("showPlan", "Read the plan awaiting approval (not in CTS)")
            .about(
                "Returns Terraform's plan output and the changes in terraform show -json format, without \
                 sensitive values. Returns 404 if there is no plan.")
            .responds::<PlanText>(200, "The plan.")
            .errors(&[404, 500]);
    // The handlers check the role for an address.
    GET "/v1/wait", WAIT => leader async wait::status, READ, [read_timeout, never_redirected, stream(StreamKind::Wait)] =>
        describe("waitForTasks", "Wait until tasks have applied a change (not in CTS)")
            .about(
                "Without added or removed, waits until the tasks have applied the current data from their \
                 sources. The wait starts no run, and continues after a leader change. Specifying an address \
                 requires the operate role. Returns 400 if the ID is ambiguous or the argument cannot \
                 identify an instance, and 404 if there is no task to wait for.")
            .text("added", "Wait until this instance is passing and the tasks have applied it: an ID, pod name, allocation \
                 ID or ADDRESS[:PORT].")
            .text("removed", "Wait until this instance is guaranteed to be removed from every task.")
            .text("task", "A name or pattern; can be repeated. Default: the tasks that instances trigger.")
            .text("timeout", "Default 5m, at least 1s.")
            .text("resume", "The ID of a wait that just timed out, to resume it.")
            .responds::<WaitBody>(200, "The wait is complete.")
            .responds::<WaitBody>(503, "The wait timed out. The body lists the obstacles.")
            .errors(&[400, 404]);
    GET "/v1/instances/{instance}", GET_INSTANCE => leader async explain::show, READ,
        [slashes, read_timeout, slow_with("explain"), never_redirected] =>
        describe("locateInstance", "List the tasks that have an instance (not in CTS)")
            .about("Based on the sources' latest responses. Specifying an address requires the operate role. \
                 Returns 400 if the ID is ambiguous, unless explain is set.")
            .flag("explain", "Explain each match. For tasks with the operate role, the leader reads each watched service \
                 again, for up to 10 s. Do not poll with this parameter.").may_be_empty()
            .text("task", "With explain: only tasks that match this name or pattern; can be repeated.")
            .ok::<InstanceBody>()
            .errors(&[400, 404, 500]);
    // Inputs contain KV values and service metadata.
    GET "/v1/tasks/{name}/outputs", GET_OUTPUTS => leader async rollout::outputs, OPERATE_TASK, [slashes, read_timeout] =>
        describe("showOutputs", "Read the outputs of a task's last successful run (not in CTS)")
            .about("Sensitive values are omitted. Returns 409 with the reason if the task has no stored outputs.")
            .responds::<OutputsBody>(200, "The outputs.")
            .errors(&[404, 409, 500]);
    GET "/v1/tasks/{name}/inputs", GET_INPUTS => leader async approve::inputs, OPERATE_TASK, [slashes, read_timeout] =>
        describe("showInputs", "Read a task's current inputs (not in CTS)")
            .about(
                "Returns the inputs that a run would get now, by module variable: services, \
                 catalog_services, consul_kv, members. `missing` lists queries that have no response yet.")
            .responds::<InputsBody>(200, "The inputs.")
            .errors(&[404, 500]);
    GET "/v1/tasks/{name}/instances" => leader async instances::list, OPERATE_TASK, [slashes, read_timeout] =>
        describe("listTaskInstances", "List a task's instances, applied or pending (not in CTS)")
            .about("Based on the sources' latest responses, and on the same rule as /v1/wait.")
            .query("limit", json!({"type": "integer", "minimum": 0, "maximum": 10000, "default": 1000}),
                "The maximum number of instances to return.")
            .ok::<TaskInstances>()
            .errors(&[404, 500]);
    GET "/v1/tasks/{name}/removal", GET_REMOVAL => leader async instances::removal, OPERATE_TASK, [slashes, read_timeout] =>
        describe("showRemoval", "List what overriding a task's guard would remove (not in CTS)")
            .ok::<crate::bodies::RemovalBody>()
            .errors(&[404, 500]);
    GET "/v1/service-tasks" => leader async instances::service_tasks, READ, [read_timeout, never_redirected] =>
        describe("listServiceTasks", "List the tasks that have a service (not in CTS)")
            .about("A task has a service if it names it, or if its regexp and filter found it, now or for its latest run.")
            .text("service", "The service name.").required()
            .ok::<crate::bodies::ServiceTasks>()
            .errors(&[400, 500]);
    GET "/v1/tasks/{name}", GET_TASK => leader fn tasks::get, READ_TASK, [slashes, stale] =>
        describe("getTask", "Read a task definition")
            .flag("hcl", "Also return the definition as HCL (not in CTS).")
            .ok::<TaskResponse>()
            .errors(&[404]);
    PATCH "/v1/tasks/{name}", UPDATE_TASK => leader async patch::patch, OPERATE_TASK,
        [slashes, audit("task.update", Details::Enabled), inspects(Inspection::OnRequest), retryable] =>
        describe("updateTask", "Enable or disable a task")
            .flag("force", "Run even if the cluster is paused or the task's window is closed.")
            .run_mode()
            .flag("cancel", "When disabling the task, cancel the current run and wait up to 40 s for it to exit.")
            .body_schema("TaskPatch")
            .ok::<PatchResponse>()
            .errors(&[404, 409, 500]);
    DELETE "/v1/tasks/{name}", DELETE_TASK => leader async tasks::delete, ADMIN_TASK,
        [slashes, audit("task.delete", Details::None)] =>
        describe("deleteTask", "Delete a task once it is no longer running")
            .flag("cancel", "Cancel the current run and wait up to 40 s for it to exit.")
            .responds::<Deleted>(202, "Marked for deletion.")
            .errors(&[404, 409, 500]);
    ANY "/v1/tasks/{name}/run" => leader fn refusal::unsupported_task, OPERATE_TASK;
    ANY "/v1/tasks/{name}/retry" => leader fn refusal::unsupported_task, OPERATE_TASK;
    ANY "/v1/tasks/{name}/cancel" => leader fn refusal::unsupported_task, OPERATE_TASK;
    ANY "/v1/tasks/{name}/approve" => leader fn refusal::unsupported_task, OPERATE_TASK;
    ANY "/v1/tasks/{name}/deploy" => leader fn refusal::unsupported_task, ADMIN_TASK;
    ANY "/v1/tasks/{name}/rollback" => leader fn refusal::unsupported_task, ADMIN_TASK;
    ANY "/v1/tasks/{name}/upgrade" => leader fn refusal::unsupported_task, ADMIN_TASK;
    ANY "/v1/tasks/{name}/reject" => leader fn refusal::unsupported_task, OPERATE_TASK;
    ANY "/v1/tasks/{name}" => leader fn refusal::unsupported_task, ADMIN_TASK, [slashes];

    // Runs and events. The task of a run is not known yet, so the handler checks the permission again.
    GET "/v1/runs", GET_RUNS => leader async run_list::list, READ, [stale_if_found] =>
        describe("getRuns", "List runs of all tasks, latest first (not in CTS)")
            .about(
                "Returns runs in progress, the last 100 runs of each task, and its last 100 runs that are not \
                 repetitions of a failure, or of a success that changed nothing. \
                 Filters apply before the limit. Run errors are only shown to callers with the operate role for the task.")
            .text("task", "Only runs of this task.")
            .text("request", "With task: only the runs that fulfill the request with this handle.")
            .enum_param("outcome", &["running", "success", "failure", "cancelled", "timed-out", "planned", "interrupted"],
                "With this outcome only; can be repeated.")
            .text("trigger", "With this trigger only; can be repeated.")
            .text("since", "Only runs that finished at or after this time, RFC 3339.")
            .text("until", "Only runs that started at or before this time, RFC 3339.")
            .text("instance", "Only runs that name this instance ID, and the successful retries of those that failed. \
                 With the operate role, also ADDRESS[:PORT].")
            .flag("changes", "Only runs that changed resources, or whose plan would.")
            .query("limit", json!({"type": "integer", "minimum": 0, "maximum": 1000, "default": 100}),
                "The maximum number of runs to return.")
            .ok::<Runs>()
            .errors(&[400, 500]);
    ANY "/v1/runs" => leader fn refusal::reject_on_leader, ADMIN;
    GET "/v1/runs/{run}/log", GET_RUN_LOG => leader async runs::log, OPERATE,
        [slashes, stale_if_found, stream(StreamKind::Log)] =>
        describe("getRunLog", "Read a run's log (not in CTS)")
            .about(
                "Returns plain text by default, or a single chunk with format=json. With Accept: \
                 text/event-stream, returns server-sent events (log, left-out, lost, end) with JSON data; use \
                 Last-Event-ID to resume. Secrets known to the agent are redacted. Requires the operate role \
                 for the run's task.")
            .flag("follow", "Stream until the run finishes, even across leader changes.").may_be_empty()
            .query("offset", json!({"type": "integer", "minimum": 0, "default": 0}), "Start at this byte offset.")
            .enum_param("format", &["json"], "Return one JSON chunk of up to about 256 KiB. The next chunk starts at `next`.")
            .responds::<LogPiece>(200, "The log.").or_text("text/plain").or_text("text/event-stream")
            .errors(&[404, 500]);
    GET "/v1/runs/{run}", GET_RUN => leader async runs::show, READ, [slashes, stale_if_found] =>
        describe("getRun", "Read a run (not in CTS)").ok::<RunText>().errors(&[404, 500]);
    ANY "/v1/runs/{run}" => leader fn refusal::reject_on_leader, ADMIN, [slashes];
    GET "/v1/events" => leader fn events::respond, READ, [read_timeout, stream(StreamKind::Events)] =>
        describe("getEvents", "Stream cluster events as server-sent events (not in CTS)")
            .about(
                "The events are run (started, cancelled, ended), member (alive, suspect, down, left, \
                 removed), leadership (gained, lost), approval, drift, hold and sync, each with an Event as \
                 JSON data. With Last-Event-ID (or after), the stream resumes after that event on any agent. \
                 Otherwise it only contains new events. A new leader resends the latest results, so \
                 deduplicate by run ID. A gap event means that earlier events are missing. Callers only \
                 receive events for tasks that they may see.")
            .text("task", "Only events of this task; can be repeated.")
            .text("kind", "Only events of these kinds, separated by commas: run, member, leadership, approval, drift, hold, sync.")
            .query("after", json!({"type": "string", "pattern": "^[0-9]+-[0-9]+$"}),
                "Equivalent to the Last-Event-ID header.")
            .enum_param("format", &["json"], "Return the existing events, at most 500, instead of a stream.")
            .responds::<EventsBody>(200, "Events.").or_text("text/event-stream")
            .errors(&[500]);

    // The leadership and the executors.
    POST "/v1/cluster/step-down", STEP_DOWN => leader async cluster::step_down, OPERATE_ALL,
        [audit("cluster.step-down", Details::None)] =>
        describe("stepDown", "Transfer leadership")
            .text("leader", "The ID of the expected leader. Returns 409 if another agent is the leader.")
            .ok::<SteppedDown>()
            .errors(&[409]);
    ANY "/v1/cluster/step-down" => leader fn refusal::reject_on_leader, OPERATE_ALL;
    POST "/v1/cluster/transfer-leadership", TRANSFER_LEADERSHIP => leader async cluster::transfer_leadership, OPERATE_ALL,
        [audit("cluster.step-down", Details::Member)] =>
        describe("transferLeadership", "Transfer leadership to a specific voter (not in CTS)")
            .about(
                "The leader first waits for its runs, as for step-down. Another voter takes over if this one \
                 fails meanwhile, so check the leader in GET /v1/cluster. No lower ID takes leadership back \
                 for ten minutes.")
            .body::<TransferWanted>()
            .responds::<TransferAccepted>(200, "The transfer has begun, or the voter is already the leader.")
            .errors(&[409]);
    POST "/v1/cluster/force-leave", FORCE_LEAVE => leader async members::force_leave, ADMIN_ALL,
        [audit("cluster.force-leave", Details::Member)] =>
        describe("forceLeave", "Remove a member that is down, and its vote")
            .body::<ForceLeaveWanted>()
            .responds::<Left>(200, "The new voter set was committed.")
            .errors(&[409]);
    GET "/v1/cluster/executors", GET_EXECUTORS => leader fn executors::list, READ =>
        describe("getExecutors", "List executors and their load (not in CTS)")
            .about("Only with delegation (executors = \"members\").")
            .ok::<Executors>();
    PUT "/v1/cluster/drain", DRAIN => leader async executors::drain, OPERATE_ALL,
        [audit("cluster.drain", Details::Drain)] =>
        describe("drainMember", "Drain a member so that it gets no new runs, or undo the drain (not in CTS)")
            .about(
                "Runs in progress on the member finish. The drain is replicated, so it survives member \
                 restarts and leader changes.")
            .body::<DrainWanted>()
            .responds::<Drained>(200, "The decision was committed.")
            .errors(&[404, 409, 500]);
    ANY "/v1/cluster/drain" => leader fn refusal::reject_on_leader, OPERATE_ALL;

    // Inventories. They have the addresses and metadata of the instances of all tasks.
    GET "/v1/inventories/{inventory}", GET_INVENTORY => leader async inventories::show, OPERATE_ALL =>
        describe("getInventory", "List an inventory's instances and the time of its last response (not in CTS)")
            .about("An inventory that no task uses is polled for this request, at most once in its interval.")
            .text("after", "The value of next from the previous page.")
            .ok::<InventoryBody>()
            .errors(&[400, 404]);
    POST "/v1/inventories/{inventory}/refresh", REFRESH_INVENTORY => leader async inventories::refresh, OPERATE_ALL,
        [audit("inventory.refresh", Details::None)] =>
        describe("refreshInventory", "Poll an inventory now (not in CTS)")
            .about("The request body is ignored. Concurrent requests share one poll. Returns 500 if the poll fails.")
            .responds::<InventoryBody>(200, "The poll succeeded.")
            .errors(&[404, 500]);

    // The pause.
    GET "/v1/cluster/pause", GET_PAUSE => leader fn pause::show, READ, [stale, never_redirected] =>
        describe("getPause", "Check whether the cluster is paused (not in CTS)").ok::<PauseStatus>();
    POST "/v1/cluster/pause", PAUSE => leader async pause::pause, OPERATE_ALL,
        [audit("cluster.pause", Details::Pause), never_redirected] =>
        describe("pause", "Pause the cluster, or replace the current pause's reason and expiry (not in CTS)")
            .about(
                "No runs start automatically, and runs in progress finish. Run requests return 409 unless \
                 force=true is set. Inspections still work.")
            .text("paused_since", "The `since` of the expected pause, or empty for none. Returns 409 if it differs.")
            .body::<PauseWanted>()
            .responds::<PauseStatus>(200, "The pause was committed.")
            .errors(&[409]);
    POST "/v1/cluster/resume", RESUME => leader async pause::resume, OPERATE_ALL,
        [audit("cluster.resume", Details::None)] =>
        describe("resume", "Resume the cluster and run each triggered task once (not in CTS)")
            .text("paused_since", "The `since` of the expected pause, or empty for none. Returns 409 if it differs.")
            .responds::<PauseStatus>(200, "The cluster is not paused.")
            .errors(&[409]);

    // Gossip encryption keys.
    GET "/v1/keyring", GET_KEYRING => agent async keyring::list, READ =>
        describe("getKeyring", "List gossip encryption keys by fingerprint, with the members that have them")
            .responds::<Keyring>(200, "The keys.")
            .responds::<Failure>(409, "Cluster traffic is not encrypted.")
            .errors(&[501]);
    POST "/v1/keyring/install", INSTALL_KEY => leader async keyring::install, ADMIN_ALL,
        [audit("keyring.install", Details::Key)] =>
        describe("installKey", "Install a new key on every member for decryption")
            .body_schema("NewKey")
            .ok::<KeyringChanged>()
            .responds::<Failure>(409,
                "The change would not be safe, or cluster traffic is not encrypted. Nothing changed.")
            .errors(&[501]);
    POST "/v1/keyring/use", USE_KEY => leader async keyring::make_primary, ADMIN_ALL,
        [audit("keyring.use", Details::Key)] =>
        describe("useKey", "Change the primary key that all members encrypt with")
            .flag("force", "Continue even if some connected members are not ready.")
            .body::<NamedKey>()
            .ok::<KeyringChanged>()
            .responds::<Failure>(404, "There is no key with that fingerprint.")
            .responds::<Failure>(409,
                "The change would not be safe, or cluster traffic is not encrypted. Nothing changed.")
            .errors(&[501]);
    POST "/v1/keyring/remove", REMOVE_KEY => leader async keyring::remove, ADMIN_ALL,
        [audit("keyring.remove", Details::Key)] =>
        describe("removeKey", "Remove a key")
            .flag("force", "Continue even if some connected members are not ready.")
            .body::<NamedKey>()
            .ok::<KeyringChanged>()
            .responds::<Failure>(404, "There is no key with that fingerprint.")
            .responds::<Failure>(409,
                "The change would not be safe, or cluster traffic is not encrypted. Nothing changed.")
            .errors(&[501]);

    // Terraform state. Its content has secrets in plain text.
    GET "/v1/cluster/state", GET_STATES => state fn state::list, READ, [body(STATE_BODY)] =>
        describe("getStates", "List the Terraform states stored in the cluster, without their contents")
            .ok::<States>()
            .errors(&[500, 501]);
    GET "/v1/cluster/state/{name}", GET_STATE => state fn state::get, ADMIN_TASK, [body(STATE_CONTENT)] =>
        describe("getState", "Read a raw Terraform state")
            .query("version", json!({"type": "integer", "minimum": 0}), "A version number from the state history.")
            .responds::<Object>(200, "The content.")
            .errors(&[404, 500, 501]);
    PUT "/v1/cluster/state/{name}", PUSH_STATE => state fn state::push, ADMIN_TASK,
        [body(STATE_CONTENT), audit("state.push", Details::None)] =>
        describe("putState", "Replace a Terraform state")
            .query("force", json!({"type": "boolean"}), "Accept another lineage, an older serial, or a state that is missing resources of the current one.")
            .body::<Object>()
            .responds::<StatePushed>(200, "The change was committed.")
            .errors(&[404, 409, 423, 500, 501]);
    GET "/v1/cluster/state/{name}/history", GET_STATE_HISTORY => state fn state::history, READ_TASK,
        [body(STATE_BODY), label(STATE_LABEL)] =>
        describe("getStateHistory", "List the versions of a Terraform state").ok::<TaskState>().errors(&[404, 500, 501]);
    // Addresses have keys from the inputs of the task.
    GET "/v1/cluster/state/{name}/resources" => leader async state_resources::list, OPERATE_TASK, [label(STATE_LABEL)] =>
        describe("getStateResources", "List the resources and outputs of a Terraform state")
            .about(
                "Omits resource attributes and sensitive output values. Other values require the admin role. \
                 Returns 409 if the state is encrypted or has an unknown format.")
            .query("version", json!({"type": "integer", "minimum": 0}), "A version number from the state history.")
            .text("search", "Only resources whose address contains this string (case-insensitive).")
            .query("limit", json!({"type": "integer", "minimum": 0, "maximum": 10000, "default": 1000}),
                "The maximum number of resources to return.")
            .ok::<StateResources>()
            .errors(&[404, 409, 500, 501]);
    POST "/v1/cluster/state/{name}/restore", RESTORE_STATE => state fn state::restore, ADMIN_TASK,
        [body(STATE_BODY), label(STATE_LABEL), audit("state.restore", Details::None)] =>
        describe("restoreState", "Restore an earlier state version")
            .query("version", json!({"type": "integer", "minimum": 0}), "A version number from the state history.").required()
            .query("force", json!({"type": "boolean"}), "Accept a version that is missing resources of the current one.")
            .responds::<RequestId>(200, "The change was committed.")
            .errors(&[404, 409, 423, 500, 501]);
    POST "/v1/cluster/state/{name}/dismiss", DISMISS_STATE => state fn state::dismiss, ADMIN_TASK,
        [body(STATE_BODY), label(STATE_LABEL), audit("state.dismiss", Details::None)] =>
        describe("dismissState", "Clear a task's holds and warnings, and dismiss its unsaved states")
            .about("Returns 409 and changes nothing while the leader is still trying to push an unsaved state.")
            .query("force", json!({"type": "boolean"}), "Give up that state, because the machine that has it never returns.")
            .responds::<RequestId>(200, "The change was committed.")
            .errors(&[404, 409, 500, 501]);
    POST "/v1/cluster/state/{name}/move", MOVE_STATE => leader async state_move::move_to, ADMIN_TASK,
        [body(STATE_BODY), label(STATE_LABEL), audit("state.move", Details::Destination)] =>
        describe("moveState", "Move a Terraform state to another task name")
            .about(
                "Resource addresses are updated to the new name, and older versions are deleted. Rejected \
                 while the old task is enabled or running, or if the new task has resources. Requires the \
                 admin role for both tasks.")
            .text("to", "The new name.").required()
            .responds::<StatePushed>(200, "The change was committed.")
            .errors(&[404, 409, 500]);
    DELETE "/v1/cluster/state/{name}", DELETE_STATE => leader async state_move::delete, ADMIN_TASK,
        [body(STATE_CONTENT), audit("state.delete", Details::None)] =>
        describe("deleteState", "Delete a Terraform state with all its versions")
            .about("The resources are not destroyed. Rejected while the task is enabled or running.")
            .responds::<RequestId>(200, "The change was committed.")
            .errors(&[404, 409, 500]);
    ANY "/v1/cluster/state/{name}" => leader fn state::reject, ADMIN_TASK, [slashes, body(STATE_CONTENT)];

    // Snapshots. They have all states, and the hashes of the tokens.
    GET "/v1/snapshot", SAVE_SNAPSHOT => leader async snapshot::step, ADMIN_AUTH,
        [body(SNAPSHOT_BODY), never_redirected, audit("snapshot.save", Details::None), stream(StreamKind::Save)] =>
        describe("saveSnapshot", "Save a snapshot of all cluster data")
            .about("A failed transfer ends short of its Content-Length. Encrypted values stay encrypted.")
            .flag("stale", "Use this agent's replica, even without a leader. It may be missing the latest writes.")
            .responds_with_bytes(200, "The file.")
            .errors(&[409, 500, 501]);
    PUT "/v1/snapshot", RESTORE_SNAPSHOT => leader async snapshot::step, ADMIN_AUTH,
        [body(SNAPSHOT_BODY), never_redirected, audit("snapshot.restore", Details::None), stream(StreamKind::Restore)] =>
        describe("restoreSnapshot", "Replace the cluster's data with a snapshot, and pause the cluster")
            .about("The restore is atomic. After a 504, it is unknown whether it took effect.")
            .restore_options()
            .binary_body()
            .ok::<SnapshotRestored>()
            .errors(&[409, 500, 501]);
    POST "/v1/snapshot/check", CHECK_SNAPSHOT => leader async snapshot::check, ADMIN_AUTH,
        [never_redirected, audit("snapshot.check", Details::None)] =>
        describe("checkSnapshot", "Check whether a snapshot with this header can be restored, without changing anything")
            .restore_options()
            .body::<SnapshotHeader>()
            .ok::<SnapshotChecked>()
            .errors(&[409, 500, 501]);

    // Tokens.
    GET "/v1/tokens", GET_TOKENS => leader fn tokens::list, ADMIN_AUTH =>
        describe("getTokens", "List tokens, without their secrets").ok::<Tokens>().errors(&[409]);
    POST "/v1/tokens", CREATE_TOKEN => leader async tokens::create, ADMIN_AUTH,
        [audit("token.create", Details::NewToken)] =>
        describe("createToken", "Create a token; its secret is only returned once")
            .body::<TokenWanted>()
            .responds::<TokenMade>(201, "Done.")
            .errors(&[409]);
    ANY "/v1/tokens" => leader fn refusal::reject_on_leader, ADMIN_AUTH;
    GET "/v1/tokens/self", GET_OWN_TOKEN => leader fn tokens::show_self, READ =>
        describe("getTokenSelf", "Read the caller's identity and permissions").ok::<TokenSelf>().errors(&[409]);
    ANY "/v1/tokens/self" => leader fn refusal::reject_on_leader, ADMIN_AUTH;
    POST "/v1/tokens/bootstrap", BOOTSTRAP_TOKEN => leader async tokens::bootstrap, ADMIN_AUTH,
        [audit("token.bootstrap", Details::NewToken)] =>
        describe("bootstrapToken", "Create the first token, once, over admin.sock in an agent's data directory")
            .responds::<TokenMade>(201, "Done.")
            .errors(&[409]);
    ANY "/v1/tokens/bootstrap" => leader fn refusal::reject_on_leader, ADMIN_AUTH;
    GET "/v1/tokens/{accessor}", GET_TOKEN => leader fn tokens::show, ADMIN_AUTH =>
        describe("getToken", "Read a token").ok::<TokenText>().errors(&[404, 409]);
    DELETE "/v1/tokens/{accessor}", REVOKE_TOKEN => leader async tokens::revoke, ADMIN_AUTH,
        [audit("token.revoke", Details::None)] =>
        describe("revokeToken", "Revoke a token").ok::<TokenRevoked>().errors(&[404, 409]);
    POST "/v1/tokens/{accessor}/rotate", ROTATE_TOKEN => leader async tokens::rotate, ADMIN_AUTH,
        [audit("token.rotate", Details::None)] =>
        describe("rotateToken", "Rotate a token's secret").ok::<TokenMade>().errors(&[404, 409]);
    ANY "/v1/tokens/{accessor}" => leader fn refusal::reject_on_leader, ADMIN_AUTH, [slashes];

    // The UI. Its files are served before a request is routed.
    ANY "/" => agent fn refusal::reject_on_agent, BY_METHOD, [label(ui::PATH)];
    ANY ui::PATH => agent fn refusal::reject_on_agent, BY_METHOD;
    ANY "/ui/{file}" => agent fn refusal::reject_on_agent, BY_METHOD, [slashes, label(ui::PATH)];

    // Calls between agents. They only arrive over control connections, which the encryption key authorizes.
    ANY STATE_PATH => peer async peers::state, ADMIN_ALL, [body(STATE_CALL_BODY)];
    PUT DIFFERENCES_PATH => peer async peers::differences, ADMIN_ALL;
    ANY KEYRING_PATH => peer fn peers::keyring, ADMIN_ALL;
    ANY VITALS_PATH => peer fn peers::health, ADMIN_ALL;
    POST PROGRAM_PATH => peer async programs::respond, ADMIN_ALL;
    PUT TOKEN_USAGE_PATH => peer fn peers::tokens_used, ADMIN_ALL;
}
