// The last revisions of a task, and the way back to one of them.

import { badge, h, moment, nothing, notice, say, subline, table, who } from "./dom.js";
import { change, get, part } from "./api.js";
import { sureAfter } from "./ask.js";
import { planText, resourceList, resourcesIn } from "./resources.js";
import { guarded } from "./rights.js";

const HEADS = ["Revision", "Made", "Changes", "Action"];
export const CAUSES = { first: "made", definition: "redefined", edit: "edited", upgrade: "upgraded", deploy: "deployed", rollback: "rolled back" };

/** Only a revision that was applied with success is green. */
export function revisionBadge({ status, outcome = "unknown" }) {
  if (status === "rejected") return badge(status, "failed");
  return [status === "replaced" ? null : [badge(status), " "], outcome === "unknown" ? null : badge(outcome.replace("-", " "), outcome === "succeeded" ? "success" : outcome)];
}

function changeList(changes) {
  const values = ({ from, to }) => (from === undefined && to === undefined ? "" : ` ${from ?? "(not set)"} → ${to ?? "(not set)"}`);
  return changes.map((one) => h("div", { class: "why" }, h("code", {}, one.name), values(one)));
}

/** The section of a task's page. Each request for the history is audited, so it loads only when it is outdated. */
export function historySection(name, again) {
  const path = `v1/tasks/${part(name)}`;
  let [busy, loadedFor, revisions, error] = [false, null, null, ""];

  async function rollBack(number) {
    notice("");
    say(`Planning revision ${number} of ${name}`);
    busy = true;
    again();
    try {
      const { id, changes, diffs = [], plan } = await change("POST", `${path}/rollback?revision=${number}&run=inspect`);
      const shown = [changeList(changes), diffs.map(({ file, lines }) => planText([file, ...lines].join("\n").replace(/^[-+ ]/gm, "$& "))), resourceList(resourcesIn(plan || "")), planText(plan || "No changes.")];
      if (await sureAfter(`Roll ${name} back to revision ${number}?`, shown, "Roll it back")) {
        const { to, reason } = await change("POST", `${path}/rollback?plan=${part(id)}`);
        say(`${name} has revision ${to}`);
        notice(reason && `Revision ${to} is not applied yet: ${reason}`);
      }
    } catch (failure) {
      notice(failure.message);
    }
    [busy, loadedFor] = [false, null];
    again();
  }

  function row({ number, status, outcome, at, by, cause, message, commit, changes, error: rejection }, why) {
    const cells = [
      [`${number} `, revisionBadge({ status, outcome })],
      [moment(at), subline(`${cause}, by `, who(by), commit && `, commit ${commit.replace(/^(.{8})\w+/, "$1")}`)],
      [message, changeList(changes), rejection ? h("div", { class: "error why" }, rejection) : null],
      status === "replaced" ? guarded(why, { disabled: busy, onclick: () => rollBack(number) }, `Roll back to ${number}`) : "",
    ];
    return { key: String(number), cells };
  }

  return {
    all: () => revisions || [],
    /** `definition`: a text that differs when the task has another revision, or that has another outcome. */
    async load(definition, signal) {
      if (loadedFor === definition) return;
      try {
        [revisions, error, loadedFor] = [(await get(`${path}/history`, signal)).body.revisions, "", definition];
      } catch (failure) {
        if (failure.name === "AbortError") throw failure;
        error = failure.message;
      }
    },
    /** `why`: the reason why the user may not roll back, or nothing. */
    view(why) {
      const list = revisions ? table(`Revisions of ${name}`, HEADS, revisions.map((one) => row(one, why)), "") : nothing("Loading…");
      return h("details", { key: "history", class: "history" }, h("summary", {}, "History of revisions"), error ? h("p", { class: "error" }, error) : list);
    },
  };
}
