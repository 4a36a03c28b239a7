// The overview page: a cluster summary, the problems that need attention, and the latest runs.

import { badge, h, linkTo, placeholder, relativeTime, subline, table, plural, runLink } from "./dom.js";
import { get, tryGet } from "./api.js";
import { fetchProblems, grouped, problemList, worstOf } from "./attention.js";
import { changeCounts } from "./resources.js";
import { countStatuses, statusBadge, statusOf, triggerText } from "./status.js";

/** Maximum number of task problems. A link leads to the rest. */
const MAX_PROBLEMS = 12;
const MAX_MEMBERS = 7;
const MAX_RUNS = 8;

function tile(title, page, tone, value, ...details) {
  return h("section", { id: `summary-${title.toLowerCase()}`, class: `tile ${tone}` }, h("h2", {}, linkTo(title, page)), h("p", { class: "figure" }, value), details);
}

const VERDICTS = { healthy: ["good", "Healthy"], degraded: ["busy", "Degraded"], unavailable: ["bad", "Unavailable"] };

function healthTile({ health, quorum, details }) {
  const [tone, label] = VERDICTS[health.status] ?? ["neutral", "Unknown"];
  let voters = `${quorum.alive} of ${plural(quorum.voters, "voter")}, ${quorum.needed} required`;
  if (quorum.mode === "alive") voters = 'Leadership mode is "alive"';
  else if (!details.formed) voters = "The cluster has not bootstrapped yet";
  return tile("Health", "cluster", tone, label, subline(voters), subline(`Failure tolerance: ${health.failure_tolerance}`));
}

function membersTile({ members, health }) {
  const hasProblem = ({ id }) => health.problems.some(({ member }) => member === id);
  const alive = members.filter(({ state }) => state === "alive");
  const unhealthy = members.filter((member) => member.state === "suspect" || hasProblem(member));
  const all = [...new Set([...unhealthy, ...alive])];
  const chip = (member) => badge(member.state === "alive" ? member.id : `${member.id} ${member.state}`, member.state !== "down" && hasProblem(member) ? "suspect" : member.state);
  return tile("Members", "cluster", unhealthy.length ? "busy" : "good", `${alive.length} of ${all.length} alive`,
    h("p", { class: "chips" }, all.slice(0, MAX_MEMBERS).map(chip),
      all.length > MAX_MEMBERS && linkTo(`${all.length - MAX_MEMBERS} more`, "cluster")));
}

function clusterTiles(cluster) {
  const { leader, epoch, details } = cluster;
  if (!details.high_availability) return tile("Agent", "cluster", "neutral", cluster.observed_by, subline("Standalone, without high availability"));
  const term = [details.leader_since && subline("Elected ", relativeTime(details.leader_since)), subline(`Epoch ${epoch}`)];
  return [tile("Leader", "cluster", leader ? "good" : "bad", leader || "None", leader ? term : subline("No tasks can run")), healthTile(cluster), membersTile(cluster)];
}

function tasksTile(tasks) {
  if (!tasks?.length) return tile("Tasks", "tasks", "neutral", tasks ? "None" : "Unknown");
  const counts = countStatuses(tasks);
  let end = 0;
  const segments = counts.map(({ tone, count }) => {
    end += count;
    return h("rect", { class: tone, x: end - count, width: count, height: 1 });
  });
  return tile("Tasks", "tasks", counts[0].tone, `${counts.find(({ id }) => id === "in-sync")?.count ?? 0} of ${tasks.length} in sync`,
    h("svg", { class: "meter", viewBox: `0 0 ${tasks.length} 1`, preserveAspectRatio: "none", "aria-hidden": "true" }, segments),
    h("p", { class: "chips" }, counts.map((status) => h("a", { href: `#/tasks?show=${status.id}` }, statusBadge(status)))));
}

function latestRuns(tasks) {
  const runs = tasks.flatMap((task) => task.events.map((run) => ({ task: task.name, run, finished: Date.parse(run.end_time) })));
  const rows = runs.sort((one, other) => other.finished - one.finished).slice(0, MAX_RUNS).map(({ task, run }) => ({
    key: run.id,
    cells: [linkTo(task, "tasks", task), badge(run.outcome), changeCounts(run.changes), relativeTime(run.end_time), triggerText(run.trigger), runLink(run.id)],
  }));
  return [h("h2", {}, "Latest runs"), table("Latest runs", ["Task", "Outcome", "Changes", "Finished", "Trigger", "Run"], rows, "No runs yet.")];
}

/** Returns a problem for each task whose status needs attention but that `problems` omits, such as a task that is retrying. */
function unlistedProblems(problems, tasks) {
  const listed = worstOf("task", problems);
  return tasks.filter((task) => statusOf(task).needsAttention && !listed.has(task.name))
    .map(({ name, summary: { status, reason, error } }) => ({ kind: "status", subject: { kind: "task", name }, text: reason, advice: { reason, steps: [] }, error, group: `${status} ${reason} ${error}` }))
    .sort((one, other) => one.group.localeCompare(other.group));
}

/** Leaves a source's error on that source's card only. Every agent and task that reads the source reports it too. */
function withErrorsOnce(problems, sources = []) {
  const isSource = ({ subject }) => subject.kind === "source";
  const errors = sources.flatMap(({ faults }) => faults.map(({ error }) => `: ${error}`)).filter((error) => problems.some((one) => isSource(one) && one.text.includes(error)));
  const shorten = (text) => errors.reduce((rest, error) => rest.replace(error, " (see the source's error)"), text);
  const shortenObstacle = (obstacle) => obstacle && { ...obstacle, advice: { ...obstacle.advice, reason: shorten(obstacle.advice.reason) } };
  return problems.map((one) => (isSource(one) ? one : { ...one, text: shorten(one.text), obstacle: shortenObstacle(one.obstacle) }));
}

function attention(problems, tasks) {
  const groups = grouped(problems);
  const omitted = new Set(groups.filter(({ subject }) => subject.kind === "task").slice(MAX_PROBLEMS));
  const all = h("a", { href: "#/tasks?show=attention" }, `View all ${worstOf("task", problems).size} tasks that need attention`);
  return [h("h2", {}, "Needs attention"), problemList(groups.filter((one) => !omitted.has(one)), null, tasks), omitted.size ? h("p", {}, all) : null];
}

export function overviewPage(context) {
  // The latest responses that depend on the leader.
  let response = null;
  let problems = null;

  function render(cluster, reported) {
    const tasks = response?.tasks;
    // Without a leader every task is blocked, and the cluster's own problem explains why.
    const shown = tasks && !response.stale_since ? [...reported, ...unlistedProblems(reported, tasks)] : reported;
    const empty = problems ? h("p", { class: "all-clear" }, "Nothing needs attention.") : placeholder("Loading tasks from the leader…");
    document.title = `${shown.length ? `(${grouped(shown).length}) ` : ""}Overview – Quorate`;
    context.show(
      h("div", { class: "dashboard" },
        h("div", { class: "tiles" }, clusterTiles(cluster), tasksTile(tasks)),
        h("section", { class: "attention" }, shown.length ? attention(withErrorsOnce(shown, response?.sources), tasks) : empty)),
      tasks && latestRuns(tasks));
  }

  return {
    interval: 4000,
    async refresh(signal) {
      const [cluster, local] = await Promise.all([get("v1/cluster?full=false", signal), fetchProblems("?local=true", signal)]);
      // Render local data early if the leader is unresponsive.
      const slow = setTimeout(() => render(cluster, cluster.leader && problems?.length ? problems : local), 500);
      try {
        // If the tasks cannot be read, one of the problems explains why.
        [{ body: response }, problems] = await Promise.all([tryGet("v1/cluster/tasks", signal), fetchProblems("", signal)]);
      } finally {
        clearTimeout(slow);
      }
      render(cluster, problems);
    },
  };
}
