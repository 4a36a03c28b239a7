// The last revisions of a task, and the way back to one of them.

import { badge, h, moment, notice, say, table } from "./dom.js";
import { change, get, part } from "./api.js";
import { sureAfter } from "./ask.js";
import { planText, resourceList, resourcesIn } from "./resources.js";
import { guarded } from "./rights.js";

const HEADS = ["Revision", "Made", "Changes", "Action"];
const KINDS = { current: "success", candidate: "running", rejected: "failed" };

function changeList(changes) {
  const values = ({ from, to }) => (from === undefined && to === undefined ? "" : ` ${from ?? "(not set)"} → ${to ?? "(not set)"}`);
  return changes.map((one) => h("div", { class: "why" }, h("code", {}, one.name), values(one)));
}

/** The section of a task's page. Each request for the history is audited, so it loads only when it is opened or outdated. */
export function historySection(name, again) {
  const path = `v1/tasks/${part(name)}`;
  let [open, busy, loadedFor, revisions, error] = [false, false, null, null, ""];

  async function rollBack(number) {
    notice("");
    say(`Planning revision ${number} of ${name}`);
    busy = true;
    again();
    try {
      const { id, changes, plan } = await change("POST", `${path}/rollback?revision=${number}&run=inspect`);
      const shown = [changeList(changes), resourceList(resourcesIn(plan || "")), planText(plan || "No changes.")];
      if (await sureAfter(`Roll ${name} back to revision ${number}?`, shown, "Roll it back")) {
        const { to } = await change("POST", `${path}/rollback?plan=${part(id)}`);
        say(`${name} has revision ${to}`);
      }
    } catch (failure) {
      notice(failure.message);
    }
    [busy, loadedFor] = [false, null];
    again();
  }

  function row({ number, status, at, by, cause, changes, error: rejection }, why) {
    const cells = [
      [`${number} `, KINDS[status] ? badge(status, KINDS[status]) : null],
      [moment(at), h("span", { class: "hint under" }, `${cause}, by ${by}`)],
      [changeList(changes), rejection ? h("div", { class: "error why" }, rejection) : null],
      status === "replaced" ? guarded(why, { disabled: busy, onclick: () => rollBack(number) }, `Roll back to ${number}`) : "",
    ];
    return { key: String(number), cells };
  }

  return {
    /** `definition`: a text that differs when the task has another revision. */
    async load(definition, signal) {
      if (!open || loadedFor === definition) return;
      try {
        [revisions, error, loadedFor] = [(await get(`${path}/history`, signal)).body.revisions, "", definition];
      } catch (failure) {
        if (failure.name === "AbortError") throw failure;
        error = failure.message;
      }
    },
    /** `why`: the reason why the user may not roll back, or nothing. */
    view(why) {
      const toggled = (event) => {
        [open, loadedFor] = [event.target.open, null];
        if (open) again();
      };
      const list = revisions ? table(`Revisions of ${name}`, HEADS, revisions.map((one) => row(one, why)), "") : h("p", { class: "none" }, "Loading…");
      return h("details", { ontoggle: toggled, key: "history", class: "history" }, h("summary", {}, "History of revisions"), error ? h("p", { class: "error" }, error) : list);
    },
  };
}
