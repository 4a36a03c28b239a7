// The rollback button, which shows the plan before it changes anything.

import { h, showError, announce } from "./dom.js";
import { send, encode } from "./api.js";
import { confirmDialog } from "./dialogs.js";
import { refreshPage } from "./live.js";
import { planText, planView } from "./resources.js";
import { actionButton, cachedDenial } from "./permissions.js";

// The tasks with a rollback in progress.
const busy = new Set();

export function changeList(changes) {
  const values = ({ from, to }) => (from === undefined && to === undefined ? "" : ` ${from ?? "(not set)"} → ${to ?? "(not set)"}`);
  return changes.map((one) => h("div", { class: "clamp" }, h("code", {}, one.name), values(one)));
}

async function rollBack(name, number) {
  if (busy.has(name)) return;
  const path = `v1/tasks/${encode(name)}/rollback`;
  showError("");
  announce(`Planning the rollback of ${name}`);
  busy.add(name);
  refreshPage();
  try {
    const { id, changes, diffs = [], plan } = await send("POST", `${path}?run=inspect${number ? `&revision=${number}` : ""}`);
    const shown = [changeList(changes), diffs.map(({ file, lines }) => planText([file, ...lines].join("\n").replace(/^[-+ ]/gm, "$& "))), planView(plan)];
    if (await confirmDialog(`Roll back ${name}${number ? ` to revision ${number}` : ""}?`, shown, "Roll back")) {
      const { to, reason } = await send("POST", `${path}?plan=${encode(id)}`);
      announce(`${name} is now at revision ${to}`);
      showError(reason && `Revision ${to} is not applied yet: ${reason}`);
    }
  } catch (failure) {
    showError(failure.message);
  }
  busy.delete(name);
  refreshPage();
}

/** Without a revision `number`, the leader chooses the last working revision. */
export const rollbackButton = (name, number) => actionButton(cachedDenial("admin", name), { disabled: busy.has(name), onclick: () => rollBack(name, number) },
  number ? `Roll back to ${number}` : busy.has(name) ? "Working…" : `Roll back ${name}`);

/** Renders the button if an obstacle suggests it. */
export const suggestedRollback = (name, obstacles) => obstacles?.some((one) => one.suggests_rollback) && rollbackButton(name);
