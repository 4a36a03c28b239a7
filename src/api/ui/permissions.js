// The user's permissions as the agent reports them, so that the UI can disable buttons.
// The agent still checks every request.

import { h } from "./dom.js";
import { token, tryGet } from "./api.js";

const ROLES = ["read", "operate", "admin"];
/** Cache lifetime in milliseconds. Short, because tokens can be revoked. */
const CACHE_TTL = 30000;
let cached = null;

/** Returns a function from role and task to a denial reason. Cached briefly, or until the token changes. */
export async function permissions(signal) {
  const shown = token();
  if (cached && cached.shown === shown && Date.now() - cached.at < CACHE_TTL) return cached.may;
  // If the agent has no leader, all buttons stay enabled.
  const { body: self } = await tryGet("v1/tokens/self", signal);
  const may = (role, task) => denialReason(self, role, task);
  cached = { shown, at: self ? Date.now() : 0, may };
  return may;
}

/** Returns a denial reason from the last call to `permissions`. */
export const cachedDenial = (role, task) => cached?.may(role, task);

/** Matches a glob pattern as the agent does: `*` is any string, and `?` is one character. */
const matches = (pattern, task) => new RegExp(`^${pattern.replace(/[^\w*?-]/g, "\\$&").replaceAll("*", ".*").replaceAll("?", ".")}$`).test(task);

/** Returns why the user is denied `role` for `task` (for all tasks if omitted), or an empty string if allowed. */
function denialReason(self, role, task) {
  if (!self || self.anonymous === "write") return "";
  const enough = (scoped) => ROLES.indexOf(scoped.role) >= ROLES.indexOf(role)
    && (scoped.tasks.length === 0 || (task !== undefined && scoped.tasks.some((pattern) => matches(pattern, task))));
  if (self.roles.some(enough)) return "";
  return `requires the ${role} role; you (${self.name}) have ${roleNames(self).join(" and ")}`;
}

/** Describes each role of a response from `v1/tokens/self`. */
export function roleNames({ roles, anonymous }) {
  if (roles.length === 0) return [{ write: "admin", read: "read" }[anonymous] ?? "no role"];
  return roles.map(({ role, tasks }) => (tasks.length ? `${role} for ${tasks.join(", ")}` : role));
}

/** Renders a button. A non-empty `denial` disables the button and becomes its tooltip. */
export function actionButton(denial, props, ...children) {
  return h("button", { type: "button", ...props, disabled: Boolean(denial) || props.disabled, title: denial || null }, ...children);
}

/** Shows the reason below a group of buttons, because phones have no tooltips. */
export const denialHint = (denial) => (denial ? h("p", { class: "hint denied" }, `Making changes ${denial}.`) : null);
