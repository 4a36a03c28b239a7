// The rollback button, which shows the plan before it changes anything.

import { h, announce } from "./dom.js";
import { send, encode } from "./api.js";
import { withDialog } from "./dialogs.js";
import { planText, planView } from "./resources.js";
import { actionButton, cachedDenial } from "./permissions.js";

/** Renders a revision's changed settings, and the changed lines of its files. */
export function changeList({ changes, diffs = [] }) {
  const values = ({ from, to }) => (from === undefined && to === undefined ? "" : ` ${from ?? "(not set)"} → ${to ?? "(not set)"}`);
  const fileDiff = ({ file, lines }) => planText([file, ...lines].join("\n").replace(/^[-+ ]/gm, "$& "), file);
  return [changes.map((one) => h("div", { class: "long" }, h("code", {}, one.name), values(one))), diffs.map(fileDiff)];
}

const rollBack = (name, number) => withDialog(`Roll back ${name}${number ? ` to revision ${number}` : ""}?`, async (dialog) => {
  const path = `v1/tasks/${encode(name)}/rollback`;
  const planned = await dialog.wait(send("POST", `${path}?run=inspect${number ? `&revision=${number}` : ""}`), "Creating the plan…");
  await dialog.ask([changeList(planned), planView(planned.plan)], "Roll back");
  const { to, reason } = await dialog.send("POST", `${path}?plan=${encode(planned.id)}`);
  announce(`${name} is now at revision ${to}`);
  return reason && `Revision ${to} is not applied yet: ${reason}`;
});

/** Without a revision `number`, the leader chooses the last working revision. */
export const rollbackButton = (name, number) =>
  actionButton(cachedDenial("admin", name), { onclick: () => rollBack(name, number) }, number ? `Roll back to ${number}` : `Roll back ${name}`);

/** Renders the button if an obstacle suggests it. */
export const suggestedRollback = (name, obstacles) => obstacles?.some((one) => one.suggests_rollback) && rollbackButton(name);
