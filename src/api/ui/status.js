// Displays the task status and error summary that the server derives.

import { h, relativeTime, subline, withCallers, withCode, commandLine } from "./dom.js";
import { stripAnsi } from "./ansi.js";

/** All statuses, most urgent first. Each has its own icon, so that none depends on color. "unknown" stands for a status of a later release. */
export const STATUSES = [
  { id: "failing", label: "failing", icon: "✕", tone: "bad", needsAttention: true },
  { id: "blocked", label: "blocked", icon: "■", tone: "blocked", needsAttention: true },
  { id: "needs-approval", label: "needs approval", icon: "◆", tone: "review", needsAttention: true },
  { id: "waiting", label: "waiting", icon: "…", tone: "busy" },
  { id: "running", label: "running", icon: "►", tone: "active" },
  { id: "unknown", label: "unknown", icon: "?", tone: "neutral" },
  { id: "in-sync", label: "in sync", icon: "✓", tone: "good" },
  { id: "disabled", label: "disabled", icon: "○", tone: "neutral" },
].map((status, rank) => ({ ...status, rank }));

const BY_ID = new Map(STATUSES.map((status) => [status.id, status]));

/** Returns a task's entry in `STATUSES`. */
export const statusOf = ({ summary }) => BY_ID.get(summary.status) ?? BY_ID.get("unknown");

/** Returns the statuses that occur in `tasks`, each with its `count`. */
export const countStatuses = (tasks) => STATUSES.map((status) => ({ ...status, count: tasks.filter((task) => statusOf(task) === status).length })).filter(({ count }) => count);

export const statusBadge = ({ label, icon, tone, count }) => h("span", { class: `badge status ${tone}`, "data-icon": icon }, count ? `${count} ${label}` : label);

const TRIGGER_NOTES = new Map([["take-over", "new leader"], ["after", "dependency"]]);

/** Returns a trigger's API name, with an explanation if it needs one. */
export const triggerText = (trigger) => (TRIGGER_NOTES.has(trigger) ? `${trigger} (${TRIGGER_NOTES.get(trigger)})` : trigger);

export const isBehind = (task) => task.sync?.state === "behind";

/** The causes whose step replaces the advice to override a guard. */
const BEFORE_OVERRIDE = ["parked", "state-locked", "retry", "cancelled", "failed", "stale-run", "order"];

/** Returns an obstacle with the text, time and command of the task's next step, if that step is about it. */
export function advised(obstacle, next) {
  const isCause = obstacle && next?.cause === obstacle.name;
  if (!isCause && !(obstacle?.name === "guard" && BEFORE_OVERRIDE.includes(next?.cause))) return obstacle;
  const text = isCause ? next.text : `${obstacle.text}. Apart from that, ${next.text}`;
  return { ...obstacle, text, until: next.at, command: next.command, action: next.action };
}

/** Renders an obstacle's description, followed by its name and times. `since` is when the task went out of sync. */
export function obstacleText({ name, text, until, action }, since) {
  const verb = ["failed", "retry", "parked"].includes(name) || ["retry", "push-state"].includes(action) ? "Next retry" : "Resumes";
  // The time already says that there is a retry.
  return [withCode(until ? text.replace(". It is retried automatically", "") : text), subline(
    since ? ["Out of sync for ", relativeTime(since, "for"), ` (${name})`] : `Obstacle: ${name}`,
    until && [` · ${verb} `, relativeTime(until)])];
}

export const errorLine = (error) => (error ? h("p", { class: "quote" }, withCallers(stripAnsi(error))) : null);

/** Explains a task's status: the reason, the error summary, and the command that resolves it. */
export function statusDetails(task) {
  const obstacle = advised(task.sync?.reason, task.next);
  return [
    obstacle?.text.startsWith(task.summary.reason) ? obstacleText(obstacle, task.sync.since) : withCode(task.summary.reason),
    errorLine(task.summary.error),
    obstacle?.command && h("div", {}, commandLine(obstacle.command)),
  ];
}

/** Returns a task's latest run if it failed. Interrupted runs are ignored because they are repeated. */
export function failedRun(task) {
  const latest = task.events?.find((run) => run.outcome !== "interrupted");
  return latest && !latest.success ? latest : null;
}
