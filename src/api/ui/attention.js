// Renders the problems that the agent reports as needing attention.

import { badge, h, formatTime, linkTo, subline, withCode } from "./dom.js";
import { tryGet } from "./api.js";
import { resourceList } from "./resources.js";
import { permissions } from "./permissions.js";
import { suggestedRollback } from "./rollback.js";
import { errorLine, obstacleText, statusBadge, statusOf, stepList } from "./status.js";

const PAGES = { task: "tasks", state: "state" };
/** Problem kinds that the task's status badge already conveys. */
const STATUS_KINDS = ["behind", "obstacle", "failed", "status"];
const KIND_LABELS = { behind: "out of sync", marked: "warning", "cannot-work": "check failed", "files-differ": "configuration differs" };

/** Fetches `/v1/attention`. A failed request becomes a problem itself, so that it is not mistaken for a healthy cluster. */
export async function fetchProblems(query, signal) {
  const { body, error } = await tryGet(`v1/attention${query}`, signal);
  // A problem's buttons depend on the permissions.
  if (body?.problems.some(({ subject }) => subject.kind === "task")) await permissions(signal);
  if (error?.status === 0 || error?.status === 401) throw error;
  return body?.problems ?? [{ kind: "problems", subject: { kind: "cluster" }, text: `failed to load: ${error.message}`, advice: { steps: [] } }];
}

/** The most urgent problem of each subject of this kind, by name. */
export const worstOf = (kind, problems) => new Map(problems.filter(({ subject }) => subject.kind === kind).map((one) => [one.subject.name, one]).reverse());

/** Collapses each group to its first problem. `others` lists the remaining subjects and when their obstacles clear. */
export function grouped(problems) {
  const groups = [];
  for (const problem of problems) {
    if (groups.length && groups.at(-1).group === problem.group) groups.at(-1).others.push({ ...problem.subject, until: problem.obstacle?.until });
    else groups.push({ ...problem, others: [] });
  }
  return groups;
}

const subjectLink = ({ kind, name }) => (PAGES[kind] ? linkTo(name, PAGES[kind], name) : name);

function description({ kind, obstacle, since, text }) {
  return obstacle ? obstacleText(obstacle, kind === "behind" && since) : [withCode(text), since ? subline(`Since ${formatTime(since)}`) : null];
}

function item(problem, pageOf, tasks) {
  const { kind, severity, subject, obstacle, error, run, resources, others = [] } = problem;
  const isCritical = severity === "critical";
  const task = subject.kind === "task" && tasks.find(({ name }) => name === subject.name);
  const status = task && statusOf(task);
  const isStatus = status && STATUS_KINDS.includes(kind);
  const isLinked = PAGES[subject.kind] && subject.name !== pageOf;
  const next = [
    isLinked && obstacle?.name === "approval" && linkTo("Review plan", "tasks", subject.name),
    run && linkTo("View run", "runs", run),
    suggestedRollback(subject.name, obstacle ? [obstacle] : isStatus ? task.obstacles : []),
  ].filter(Boolean);
  return h("li", { class: isStatus && status.id !== "in-sync" ? status.tone : isCritical ? "bad" : "busy" },
    h("p", {},
      isLinked ? [status && statusBadge(status), " ", h("b", {}, subjectLink(subject)), " "] : null,
      isStatus ? null : [badge(KIND_LABELS[kind] ?? kind.replaceAll("-", " "), isCritical ? "failed" : "waiting"), " "],
      // A failed run does not explain why a task is blocked, for example while there is no leader.
      isLinked && kind === "failed" && status?.id === "blocked" ? [withCode(task.summary.reason), "; "] : null,
      description(problem)),
    errorLine(error),
    resources ? resourceList(resources) : null,
    stepList(obstacle ?? problem),
    next.length ? h("p", { class: "buttons" }, next) : null,
    others.length ? h("details", {}, h("summary", {}, `${others.length} more with this problem`), h("p", {}, others.map((one) => [subjectLink(one), one.until ? ` (until ${formatTime(one.until)}) ` : " "]))) : null);
}

/** Renders a list of problems. `pageOf` is the task or state that the current page shows, which needs no link. `tasks` provides the statuses. */
export function problemList(problems, pageOf, tasks = []) {
  return problems.length ? h("ul", { class: "problems" }, problems.map((problem) => item(problem, pageOf, tasks))) : null;
}
