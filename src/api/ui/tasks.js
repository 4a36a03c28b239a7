// The task list, with filters that stay fast with a thousand tasks.

import { badge, shortId, h, formatTime, subline, linkTo, relativeTime, withCallers, withCode } from "./dom.js";
import { get } from "./api.js";
import { fetchProblems, grouped, problemList, worstOf } from "./attention.js";
import { instant, Listing } from "./listing.js";
import { suggestedRollback } from "./rollback.js";
import { countStatuses, failedRun, isBehind, STATUSES, statusBadge, statusDetails, statusOf } from "./status.js";

const names = (of) => (of.names ? of.names.join(", ") : `~ ${of.regexp}`);

/** Describes a task's conditions in one line. */
export const conditionText = (task) => (task?.conditions ?? [task?.condition]).map(blockText).join("; ");

function blockText(condition) {
  const [[kind, of] = ["", {}]] = Object.entries(condition || {});
  const where = of.datacenter ? ` in ${of.datacenter}` : "";
  switch (kind) {
    case "": return "none";
    case "schedule": return `schedule ${of.cron}`;
    case "services": return `services ${names(of)}${of.inventory ? ` from inventory ${of.inventory}` : where}`;
    case "catalog_services": return `catalog ~ ${of.regexp}${where}`;
    case "consul_kv": return `key ${of.path}${of.recurse ? " (recursive)" : ""}${where}`;
    default: return kind.replaceAll("_", " ");
  }
}

/** The current activity of a task. */
export function activity(task) {
  const { state, since, until, progress, why } = task.activity;
  if (state === "idle") return "idle";
  const step = progress ? `: ${progress.step}${progress.total ? ` ${progress.done} of ${progress.total}` : ""}` : "";
  // The task status already shows why an out-of-sync task is waiting.
  if (state === "waiting" && isBehind(task)) return state;
  return [state, step, since ? [" for ", relativeTime(since, "for")] : null, until ? [" until ", formatTime(until)] : null, why ? withCallers(` ${why}`) : null];
}

/** Renders the outcome of a task's latest run. */
function lastRun(task) {
  const [latest] = task.events;
  if (!latest) return h("span", { class: "none" }, "never run");
  const outcome = latest.outcome;
  const word = latest.trigger === "destroy" && outcome === "success" ? "destroyed" : outcome;
  return [badge(word), " ", relativeTime(latest.end_time), " ", h("a", { href: `#/runs/${latest.id}`, class: "hint" }, shortId(latest.id))];
}

const hasPendingPlan = (task) => Boolean(task.plan && !task.plan.decision);
const hasDrift = (task) => Boolean(task.drift?.found);

const needsAttention = (task) => Boolean(statusOf(task).needsAttention || task.problem);
const urgency = (task) => statusOf(task).rank + (needsAttention(task) ? 0 : STATUSES.length);

/** Renders badges for conditions that the status does not convey. */
function notes(task) {
  return [...(task.holds || []).map(({ held }) => (held ? "held" : "warning")), hasDrift(task) && "drift"].map((text) => text && [" ", badge(text, "waiting")]);
}

function details(task) {
  if (statusOf(task).id === "in-sync" && task.activity.state === "idle") return withCode(task.problem?.text);
  return [statusDetails(task), suggestedRollback(task.name, task.obstacles), task.activity.state === "running" ? subline(activity(task)) : null];
}

/** The `show` parameter, label and predicate of each filter. */
const FILTERS = [
  ["all", "all tasks", () => true],
  ["attention", "needs attention", needsAttention],
  ...STATUSES.map((status) => [status.id, status.label, (task) => statusOf(task) === status]),
  ["behind", "out of sync", isBehind],
  ["failed", "last run failed", failedRun],
  ["plan", "pending plan", hasPendingPlan],
  ["held", "hold or warning", (task) => task.holds?.length],
  ["drift", "drift detected", hasDrift],
  ["unplaced", "no eligible executor", (task) => Boolean(task.unplaced)],
  ["enabled", "enabled", (task) => task.enabled],
  ["new", "never run", (task) => task.events.length === 0],
];

const ORDERS = {
  Task: (task) => task.name,
  Status: urgency,
  Condition: (task) => task.condition,
  "Last run": (task) => instant(task.events[0]?.end_time),
  Executor: (task) => task.agent || "",
  "Next run": (task) => instant(task.next_retry || task.next_run) || Number.MAX_SAFE_INTEGER,
  // These have no column, but bookmarked links may sort by them.
  Sync: (task) => instant(task.sync?.since) || Number.MAX_SAFE_INTEGER,
  Enabled: (task) => Number(task.enabled),
  Now: (task) => task.activity.state,
};

const texts = (task) => [task.name, task.source, task.condition, statusOf(task).label, task.summary.reason, task.status, task.agent, task.sync?.reason?.name, task.summary.error];

/** Returns a loader for task definitions by name. Definitions are large and rarely change, so the loader caches them. */
export function definitionCache() {
  let known = {};
  return async (tasks, signal) => {
    const revisions = tasks.map((task) => [task.name, task.revision?.number, task.events[0]?.revision_number]).join();
    if (revisions !== known.revisions || performance.now() - known.at > 60000) {
      const response = await get("v1/tasks", signal);
      known = { revisions, at: performance.now(), byName: new Map(response.tasks.map((task) => [task.name, task])) };
    }
    return known.byName;
  };
}

export function tasksPage(params, context) {
  const listing = new Listing("tasks", params, render);
  let all = [];
  const loadDefinitions = definitionCache();
  let response = null;
  let problems = [];

  function form(only) {
    const options = FILTERS.map(([name, text, predicate]) =>
      h("option", { key: name, value: name, selected: name === only }, `${text} (${all.filter(predicate).length})`));
    return listing.form("name, status, module, condition, error",
      h("span", {}, h("label", { for: "only" }, "Show"), " ",
        h("select", { id: "only", onchange: (event) => listing.setParam("show", event.target.value) }, options)));
  }

  function statusFilter(only) {
    const chip = (status) => h("button", {
      type: "button", "aria-pressed": String(status.id === only), onclick: () => listing.setParam("show", status.id === only ? "" : status.id),
    }, statusBadge(status));
    return h("p", { key: "statuses", class: "chips", role: "group", "aria-label": "Filter by status" }, countStatuses(all).map(chip));
  }

  function render() {
    if (!response) return;
    const [only, , predicate] = FILTERS.find(([name]) => name === listing.param("show")) || FILTERS[0];
    const shown = listing.search(all.filter(predicate), texts);
    // Only clusters that delegate runs need the Executor column.
    const isDelegated = all.some((task) => task.agent || task.unplaced);
    const heads = ["Task", "Status", "Details", "Condition", "Last run", ...(isDelegated ? ["Executor"] : []), "Next run"];
    const row = (task) => ({
      key: task.name,
      class: "task-row",
      cells: [
        [linkTo(task.name, "tasks", task.name), h("span", { class: "hint source", title: task.source }, task.source)],
        [statusBadge(statusOf(task)), notes(task)],
        details(task),
        task.condition,
        lastRun(task),
        ...(isDelegated ? [task.agent || ""] : []),
        task.next_retry ? ["retry ", relativeTime(task.next_retry)] : relativeTime(task.next_run),
      ],
    });
    const empty = all.length ? "No matching tasks." : "No tasks exist, or you do not have permission to view them.";
    context.show(problemList(grouped(problems.filter(({ subject }) => subject.kind === "source"))), statusFilter(only), form(only),
      h("p", { class: "hint", role: "status" }, `${shown.length} of ${all.length} tasks, reported by ${response.answered_by}`),
      listing.table({ caption: "Tasks", heads, items: shown, row, orders: ORDERS, empty }));
    // Once the user has picked an option, the browser ignores changes to the `selected` attribute.
    const select = document.getElementById("only");
    if (select && select !== document.activeElement) select.value = only;
  }

  return {
    interval: 5000,
    isRelevant: (event) => event.kind !== "member",
    async refresh(signal) {
      [response, problems] = await Promise.all([get("v1/cluster/tasks", signal), fetchProblems("", signal)]);
      const troubled = worstOf("task", problems);
      const byName = await loadDefinitions(response.tasks, signal);
      all = response.tasks.map((task) => {
        const condition = conditionText(byName.get(task.name));
        return { ...task, condition, problem: troubled.get(task.name) };
      }).sort((one, other) => urgency(one) - urgency(other));
      render();
    },
  };
}
