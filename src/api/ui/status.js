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

/** Renders an obstacle's reason, followed by its name and times. `since` is when the task went out of sync. */
export function obstacleText(obstacle, since) {
  const { reason, when } = obstacle.advice;
  return [withCode(reason), subline(
    since ? ["Out of sync for ", relativeTime(since, "for"), ` (${obstacle.name})`] : `Obstacle: ${obstacle.name}`,
    when && [` · ${when.label} `, relativeTime(when.at)])];
}

/** Renders the steps for an obstacle or a problem. */
export const stepList = ({ advice }) => advice.steps.map(({ label, command }) => h("div", {}, h("span", { class: "hint" }, withCode(`${label}: `)), commandLine(command)));

export const errorLine = (error) => (error ? h("p", { class: "quote" }, withCallers(stripAnsi(error))) : null);

/** Explains a task's status: the reason, the error summary, and the steps that resolve it. */
export function statusDetails(task) {
  const obstacle = task.sync?.reason;
  return [
    obstacle && obstacle.name === task.summary.obstacle ? obstacleText(obstacle, task.sync.since) : withCode(task.summary.reason),
    errorLine(task.summary.error),
    obstacle && stepList(obstacle),
  ];
}

/** Returns a task's latest run if it failed. Interrupted runs are ignored because they are repeated. */
export function failedRun(task) {
  const latest = task.events?.find((run) => run.outcome !== "interrupted");
  return latest && !latest.success ? latest : null;
}
