// The first page: what needs a person, and the rest in a few lines.

import { badge, brief, h, table, to, when } from "./dom.js";
import { failedRun, grouped, ofAllTasks, ofCluster, ofState, ofTask, problemList } from "./attention.js";
import { changeCounts } from "./resources.js";
import { isBehind } from "./sync.js";

/** Problems of tasks on this page. With a thousand failing tasks, the list of tasks has the others. */
const PROBLEMS = 12;
const RUNS = 8;

const count = (number, word) => `${number} ${word}${number === 1 ? "" : "s"}`;
const line = (parts) => h("p", { class: "summary" }, parts.filter(Boolean).map((part) => h("span", {}, part)));

function clusterLine({ leader, members, details, observed_by: me }) {
  if (!details.high_availability) return line([[h("b", {}, me), " runs alone, without a cluster"], to("Details", "cluster")]);
  const present = members.filter((member) => member.state !== "left");
  const alive = present.filter((member) => member.state === "alive").length;
  const losses = leader ? details.losses_survived : undefined;
  return line([
    leader ? [h("b", {}, leader), " leads"] : badge("no leader", "failed"),
    `${alive} of ${count(present.length, "member")} alive`,
    losses === 0 ? badge("survives no further loss", "waiting") : losses > 0 && `survives the loss of ${count(losses, "voter")}`,
    to("Details", "cluster"),
  ]);
}

function tasksLine(tasks) {
  const some = (show, word, keeps) => {
    const number = tasks.filter(keeps).length;
    return number > 0 && h("a", { href: `#/tasks?show=${show}` }, `${number} ${word}`);
  };
  return line([
    to(count(tasks.length, "task"), "tasks"),
    some("in-sync", "in sync", (task) => task.sync && !isBehind(task)),
    some("behind", "behind", isBehind),
    some("running", "running", (task) => task.activity.state === "running"),
    some("waiting", "waiting", (task) => ["waiting", "retrying", "buffering"].includes(task.activity.state)),
    some("failed", "failed last", failedRun),
    some("disabled", "disabled", (task) => !task.enabled),
  ]);
}

function newestRuns(tasks) {
  const runs = tasks.flatMap((task) => task.events.map((run) => ({ task: task.name, run, ended: Date.parse(run.end_time) })));
  const rows = runs.sort((one, other) => other.ended - one.ended).slice(0, RUNS).map(({ task, run }) => ({
    key: run.id,
    cells: [to(task, "tasks", task), badge(run.outcome), changeCounts(run.changes), when(run.end_time), run.trigger, to(brief(run.id), "runs", run.id)],
  }));
  return [h("h2", {}, "Newest runs"), table("Newest runs", ["Task", "Outcome", "Changes", "Ended", "Trigger", "Run"], rows, "Nothing has run yet.")];
}

/** What could not be read must not look as if all were well. */
function unknown(what, { error }) {
  return error ? [{ severity: "busy", word: "not known", text: `The ${what} cannot be read: ${error.message}` }] : [];
}

export function overviewPage(context) {
  // `body` or `error` of the two answers that need the leader; neither until the first one comes.
  let tasks = {};
  let states = {};

  async function read(path, signal) {
    try {
      return { body: await context.get(path, signal) };
    } catch (error) {
      if (error.name === "AbortError" || error.status === 0 || error.status === 401) throw error;
      return { error };
    }
  }

  function render(cluster) {
    const all = tasks.body?.tasks || [];
    const names = new Set(all.map((task) => task.name));
    const isComplete = tasks.body && !tasks.body.stale_since;
    const troubled = all.map((task) => ofTask(task)).filter((problems) => problems.length > 0);
    const isSevere = (problem) => Number(problem.severity === "bad");
    const groups = grouped(troubled.flat()).sort((one, other) => isSevere(other) - isSevere(one) || other.others.length - one.others.length);
    const problems = [
      ...ofCluster(cluster),
      ...unknown("tasks", tasks),
      // 501: the cluster stores no states. Without a leader, that problem says it all.
      ...(cluster.leader && states.error?.status !== 501 ? unknown("Terraform states", states) : []),
      ...(tasks.body ? ofAllTasks(tasks.body) : []),
      ...(states.body?.states || []).flatMap((state) => ofState(state, !isComplete || names.has(state.task))),
      ...groups.slice(0, PROBLEMS),
    ];
    const calm = tasks.body && (states.body || states.error)
      ? h("p", { class: "calm" }, "Nothing needs attention.")
      : h("p", { class: "none" }, "Asking the leader about the tasks.");
    document.title = `${problems.length ? `(${problems.length}) ` : ""}Overview – Quorate`;
    context.show(
      clusterLine(cluster),
      tasks.body ? tasksLine(all) : null,
      problems.length ? [h("h2", {}, "Needs attention"), problemList(problems)] : calm,
      troubled.length > Math.min(groups.length, PROBLEMS) ? h("p", {}, h("a", { href: "#/tasks?show=attention" }, `All ${troubled.length} tasks that need attention`)) : null,
      tasks.body ? newestRuns(all) : null);
  }

  return {
    every: 4000,
    async look(signal) {
      const cluster = await context.get("v1/cluster?full=true", signal);
      // This agent's own view must not wait for a leader that hangs.
      const slow = setTimeout(() => render(cluster), 500);
      try {
        [tasks, states] = await Promise.all([read("v1/cluster/tasks", signal), read("v1/cluster/state", signal)]);
      } finally {
        clearTimeout(slow);
      }
      render(cluster);
    },
  };
}
