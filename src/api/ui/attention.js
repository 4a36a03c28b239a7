// Prints the agent's list of what needs a person.

import { badge, h, moment, to, who, withCode } from "./dom.js";
import { plain } from "./ansi.js";
import { get } from "./api.js";
import { resourceList } from "./resources.js";
import { behindText, obstacleText } from "./sync.js";

const PAGES = { task: "tasks", state: "state" };

/** The problems of `/v1/attention`. A list that cannot be read must not look as if all were well. */
export async function fetchProblems(query, signal) {
  try {
    return (await get(`v1/attention${query}`, signal)).body.problems;
  } catch (error) {
    if (error.name === "AbortError" || error.status === 0 || error.status === 401) throw error;
    return [{ kind: "problems", subject: { kind: "cluster" }, text: `not known: ${error.message}` }];
  }
}

/** The most urgent problem of each subject of this kind, by name. */
export const worstOf = (kind, problems) => new Map(problems.filter(({ subject }) => subject.kind === kind).map((one) => [one.subject.name, one]).reverse());

/** One problem for each group, with the subjects of the others and the times at which they go on. */
export function grouped(problems) {
  const groups = [];
  for (const problem of problems) {
    if (groups.length && groups.at(-1).group === problem.group) groups.at(-1).others.push({ ...problem.subject, until: problem.obstacle?.until });
    else groups.push({ ...problem, others: [] });
  }
  return groups;
}

const subjectLink = ({ kind, name }) => (PAGES[kind] ? to(name, PAGES[kind], name) : name);

function description({ kind, obstacle, since, text }) {
  if (kind === "behind") return behindText({ since, reason: obstacle });
  return obstacle ? obstacleText(obstacle) : [since ? `Since ${moment(since)}: ` : null, withCode(text)];
}

function item(problem, pageOf) {
  const { kind, severity, subject, obstacle, error, run, resources, command, others = [] } = problem;
  const isCritical = severity === "critical";
  const isLinked = PAGES[subject.kind] && subject.name !== pageOf;
  const next = [
    command && h("code", { class: "command" }, command),
    isLinked && obstacle?.name === "approval" && to("Review the plan", "tasks", subject.name),
    run && to("Show the run", "runs", run),
  ].filter(Boolean);
  return h("li", { class: isCritical ? "bad" : "busy" },
    h("p", {}, badge(kind.replaceAll("-", " "), isCritical ? "failed" : "waiting"), " ", isLinked ? [h("b", {}, subjectLink(subject)), " "] : null, description(problem)),
    error ? h("p", { class: "quote" }, who(plain(error))) : null,
    resources ? resourceList(resources) : null,
    next.length ? h("p", { class: "buttons" }, next) : null,
    others.length ? h("details", {}, h("summary", {}, `The same for ${others.length} more`), h("p", {}, others.map((one) => [subjectLink(one), one.until ? ` (goes on at ${moment(one.until)}) ` : " "]))) : null);
}

/** `pageOf`: the task or state whose page this is. */
export function problemList(problems, pageOf) {
  return problems.length ? h("ul", { class: "problems" }, problems.map((problem) => item(problem, pageOf))) : null;
}
