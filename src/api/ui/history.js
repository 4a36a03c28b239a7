// A task's revision history, and rollback.

import { badge, h, formatTime, placeholder, showError, announce, subline, table, withCallers } from "./dom.js";
import { send, get, encode } from "./api.js";
import { confirmPlan } from "./dialogs.js";
import { planText, resourceList, resourcesIn } from "./resources.js";
import { actionButton } from "./permissions.js";

const HEADS = ["Revision", "Created", "Changes", "Action"];
export const CAUSES = { first: "created", definition: "redefined", edit: "edited", upgrade: "upgraded", deploy: "deployed", rollback: "created as a rollback" };

/** Renders a revision's status and outcome. Only a successfully applied revision is green. */
export function revisionBadge({ status, outcome = "unknown" }) {
  if (status === "rejected") return badge(status, "failed");
  return [status === "replaced" ? null : [badge(status), " "], outcome === "unknown" ? null : badge(outcome.replace("-", " "), outcome === "succeeded" ? "success" : outcome)];
}

/** Describes how a revision was created: by a caller, or from an agent's configuration files. */
export function revisionOrigin({ cause, by }) {
  const agent = by?.match(/^files of (.+)/)?.[1];
  return [CAUSES[cause] || cause, agent ? ` in the configuration files on ${agent}` : [" by ", withCallers(by)]];
}

function changeList(changes) {
  const values = ({ from, to }) => (from === undefined && to === undefined ? "" : ` ${from ?? "(not set)"} → ${to ?? "(not set)"}`);
  return changes.map((one) => h("div", { class: "clamp" }, h("code", {}, one.name), values(one)));
}

/** Creates the revision list of the task page. History requests are audited, so the list reloads only when it is outdated. */
export function historySection(name, refresh) {
  const path = `v1/tasks/${encode(name)}`;
  let [busy, loadedFor, revisions, error] = [false, null, null, ""];

  async function rollBack(number) {
    showError("");
    announce(`Planning revision ${number} of ${name}`);
    busy = true;
    refresh();
    try {
      const { id, changes, diffs = [], plan } = await send("POST", `${path}/rollback?revision=${number}&run=inspect`);
      const shown = [changeList(changes), diffs.map(({ file, lines }) => planText([file, ...lines].join("\n").replace(/^[-+ ]/gm, "$& "))), resourceList(resourcesIn(plan || "")), planText(plan || "No changes.")];
      if (await confirmPlan(`Roll back ${name} to revision ${number}?`, shown, "Roll back")) {
        const { to, reason } = await send("POST", `${path}/rollback?plan=${encode(id)}`);
        announce(`${name} is now at revision ${to}`);
        showError(reason && `Revision ${to} is not applied yet: ${reason}`);
      }
    } catch (failure) {
      showError(failure.message);
    }
    [busy, loadedFor] = [false, null];
    refresh();
  }

  function row({ number, status, outcome, at, by, cause, message, commit, changes, error: rejection }, denial) {
    const cells = [
      [`${number} `, revisionBadge({ status, outcome })],
      [formatTime(at), subline(revisionOrigin({ cause, by }), commit && `, commit ${commit.replace(/^(.{8})\w+/, "$1")}`)],
      [message, changeList(changes), rejection ? h("div", { class: "error clamp" }, rejection) : null],
      status === "replaced" ? actionButton(denial, { disabled: busy, onclick: () => rollBack(number) }, `Roll back to ${number}`) : "",
    ];
    return { key: String(number), cells };
  }

  return {
    all: () => revisions || [],
    /** Loads the history. `definition` is a cache key that changes with the task's revision or its outcome. */
    async load(definition, signal) {
      if (loadedFor === definition) return;
      try {
        [revisions, error, loadedFor] = [(await get(`${path}/history`, signal)).body.revisions, "", definition];
      } catch (failure) {
        if (failure.name === "AbortError") throw failure;
        error = failure.message;
      }
    },
    /** Renders the list. `denial` is the reason why the user cannot roll back, if any. */
    view(denial) {
      const list = revisions ? table(`Revisions of ${name}`, HEADS, revisions.map((one) => row(one, denial)), "") : placeholder("Loading…");
      return h("div", { class: "history" }, error ? h("p", { class: "error" }, error) : list);
    },
  };
}
