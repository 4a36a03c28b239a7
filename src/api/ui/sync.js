// Whether a task is in sync. If it is behind: since when, why, and what ends that. The words are those of `quorate status`.

import { badge, h, moment, when, withCode } from "./dom.js";

export const isBehind = (task) => task.sync?.state === "behind";

/** Name, end and text of an obstacle. */
export function obstacleText({ name, text, until, command }) {
  const end = command ? null : until ? [`; goes on at ${moment(until)} (`, when(until), ")"] : "; goes on when that ends";
  return [h("b", {}, name), end, h("span", { class: "under" }, withCode(text))];
}

/** What follows the word "behind". */
export function behindText({ since, reason }) {
  return [since ? [`since ${moment(since)} (`, when(since, "for"), ")"] : null, reason ? [", reason: ", obstacleText(reason)] : null];
}

export function syncBadge(task) {
  if (!task.sync) return badge("unknown");
  if (!isBehind(task)) return badge("in sync", "success");
  return badge("behind", task.sync.needs_person || task.sync.overdue ? "failed" : "waiting");
}

/** The whole answer, for a cell of a table. */
export function syncView(task) {
  if (!isBehind(task)) return syncBadge(task);
  const command = task.sync.reason?.command;
  return [syncBadge(task), " ", behindText(task.sync), command ? h("code", { class: "command" }, command) : null];
}
