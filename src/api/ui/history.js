// A task's revision history.

import { badge, h, formatTime, placeholder, subline, table, withCallers, errorText } from "./dom.js";
import { encode, tryGet } from "./api.js";
import { changeList, rollbackButton } from "./rollback.js";

const HEADS = ["Revision", "Created", "Changes", "Action"];
export const CAUSES = { first: "created", definition: "redefined", edit: "edited", upgrade: "upgraded", deploy: "deployed", rollback: "created as a rollback" };

/** Renders a revision's status and outcome. Only a successfully applied revision is green. */
export function revisionBadge({ status, outcome }) {
  if (status === "rejected") return badge(status, "failed");
  return [status === "replaced" ? null : [badge(status), " "], outcome === "unknown" ? null : badge(outcome.replace("-", " "), outcome === "succeeded" ? "success" : outcome)];
}

/** Describes how a revision was created, and by whom or from which files. */
export const revisionOrigin = ({ cause, by }) => [CAUSES[cause] || cause, " by ", withCallers(by)];

/** Creates the revision list of the task page. History requests are audited, so the list reloads only when it is outdated. */
export function historySection(name) {
  let [loadedFor, revisions, error] = [null, null, ""];

  function row({ number, status, outcome, at, by, cause, message, commit, changes, diffs, error: rejection }) {
    const cells = [
      [`${number} `, revisionBadge({ status, outcome })],
      [formatTime(at), subline(revisionOrigin({ cause, by }), commit && `, commit ${commit.replace(/^(.{8})\w+/, "$1")}`)],
      [message, changeList({ changes, diffs }), rejection ? h("div", { class: "error long" }, rejection) : null],
      status === "replaced" ? rollbackButton(name, number) : "",
    ];
    return { key: String(number), cells };
  }

  return {
    all: () => revisions || [],
    /** Loads the history. `definition` is a cache key that changes with the task's revision or its outcome. */
    async load(definition, signal) {
      if (loadedFor === definition) return;
      const response = await tryGet(`v1/tasks/${encode(name)}/history?diff=true`, signal);
      error = response.error?.message;
      revisions = response.body?.revisions;
      loadedFor = error ? null : definition;
    },
    view() {
      const list = revisions ? table(`Revisions of ${name}`, HEADS, revisions.map(row), "") : placeholder("Loading…");
      return h("div", { class: "history" }, error ? errorText(error) : list);
    },
  };
}
