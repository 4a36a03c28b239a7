// The user's rights as the agent reports them, so that the page can disable forbidden buttons.
// The agent still checks every request.

import { h } from "./dom.js";
import { get, token } from "./api.js";

const ROLES = ["read", "operate", "admin"];
/** How long an answer counts: tokens are revoked now and then. */
const FRESH = 30000;
let known = null;

/** Fetches the rights. They are cached for a while, or until the token changes. */
export async function rights(signal) {
  const shown = token();
  if (known && known.shown === shown && Date.now() - known.at < FRESH) return known.may;
  let self = null;
  try {
    self = (await get("v1/tokens/self", signal)).body;
  } catch (error) {
    if (error.name === "AbortError") throw error;
    // The agent is older or knows no leader, so all buttons stay enabled.
  }
  const may = (role, task) => refusal(self, role, task);
  known = { shown, at: Date.now(), may };
  return may;
}

/** As the agent reads patterns: `*` is any text, `?` one character. */
const matches = (pattern, task) => new RegExp(`^${pattern.replace(/[^\w*?-]/g, "\\$&").replaceAll("*", ".*").replaceAll("?", ".")}$`).test(task);

/** Explains why the user lacks this role for the task (for all tasks if none is given). Empty if the user has it. */
function refusal(self, role, task) {
  if (!self?.access || self.anonymous === "write") return "";
  const enough = (scoped) => ROLES.indexOf(scoped.role) >= ROLES.indexOf(role)
    && (scoped.tasks.length === 0 || (task !== undefined && scoped.tasks.some((pattern) => matches(pattern, task))));
  if (self.roles.some(enough)) return "";
  const has = self.roles.map((scoped) => (scoped.tasks.length ? `${scoped.role} for ${scoped.tasks.join(", ")}` : scoped.role));
  if (has.length === 0) has.push(self.anonymous === "read" ? "read" : "no role");
  return `needs the role ${role}; you (${self.name}) have ${has.join(" and ")}`;
}

/** A button that is disabled, and says why, where `why` is not empty. */
export function guarded(why, props, ...children) {
  return h("button", { type: "button", ...props, disabled: Boolean(why) || props.disabled, title: why || null }, ...children);
}

/** Shows the reason below a group of buttons, because phones have no tooltips. */
export const because = (why) => (why ? h("p", { class: "hint denied" }, `Changing anything here ${why}.`) : null);
