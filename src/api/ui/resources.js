// Renders resource changes and Terraform plans. Symbols and labels carry the meaning, so color is optional.

import { h, plural } from "./dom.js";

/** The symbol, label and color of each action. */
const ACTIONS = {
  create: ["+", "create", "green"],
  update: ["~", "update", "yellow"],
  replace: ["-/+", "replace", "red"],
  delete: ["-", "destroy", "red"],
  move: ["→", "move", "blue"],
  import: ["←", "import", "cyan"],
  forget: [".", "forget", "magenta"],
  changed: ["!", "changed", "yellow"],
  gone: ["!", "gone", "red"],
};
const SIGNS = { "+": "f-green", "~": "f-yellow", "-": "f-red", "-/+": "f-red", "+/-": "f-red", "<=": "f-cyan", ".": "f-magenta" };
/** Longer plans are not highlighted, because one element per line would freeze the browser. */
const COLORED_MAX = 20000;

/** Resource headings in plan output, for plans that the API returns only as text. */
const HEADINGS = [
  [/^(.+) will be created$/, "create"],
  [/^(.+) will be updated in-place$/, "update"],
  [/^(.+?) (?:is tainted, so (?:it )?)?(?:must|will) be replaced/, "replace"],
  [/^(.+) will be destroyed$/, "delete"],
  [/^(.+) will be imported$/, "import"],
  [/^(.+) will (?:no longer be managed|be removed from the OpenTofu state)/, "forget"],
];

/** Extracts the resource changes from plan output. */
function resourcesIn(text) {
  return [...text.matchAll(/^ {1,2}# (.+)$/gm)].flatMap(([, heading]) => {
    const moved = heading.match(/^(.+) has moved to (.+)$/);
    if (moved) return [{ action: "move", address: moved[2], previous_address: moved[1] }];
    const [pattern, action] = HEADINGS.find(([known]) => known.test(heading)) || [];
    return action ? [{ action, address: heading.match(pattern)[1] }] : [];
  });
}

/** Renders resources with their actions. `more` is the number of omitted resources. */
export function resourceList(resources, more = 0) {
  if (resources.length === 0) return null;
  const item = ({ action, address, previous_address: from }) => {
    const [sign, word, color] = ACTIONS[action] || ["", action, "black"];
    return h("li", {},
      h("b", { class: `f-${color}` }, h("span", { class: "sign", "aria-hidden": "true" }, sign), word), " ",
      h("span", {}, h("code", {}, address), from ? h("span", { class: "hint" }, " from ", h("code", {}, from)) : null));
  };
  return h("ul", { class: "resources" }, resources.map(item), more > 0 ? h("li", { class: "hint" }, `and ${more} more`) : null);
}

const stateOnlyChanges = ({ moved, imported, forgotten }) =>
  [[moved, "moved", "move"], [imported, "imported", "import"], [forgotten, "forgotten", "forget"]].filter(([number]) => number > 0);

/** Renders change counts such as `+3 ~1 -0, 1 moved`. Omits the first three if they are all zero. */
export function summaryView(summary) {
  const { add, change, destroy, outputs } = summary;
  const others = stateOnlyChanges(summary).map(([number, word, action]) => h("b", { class: `nowrap f-${ACTIONS[action][2]}` }, `${number} ${word}`));
  if (outputs > 0) others.push(plural(outputs, "output"));
  const three = [h("b", { class: "f-green" }, `+${add}`), " ", h("b", { class: "f-yellow" }, `~${change}`), " ", h("b", { class: "f-red" }, `-${destroy}`)];
  const parts = add + change + destroy > 0 ? [h("span", { class: "nowrap" }, three), ...others] : others;
  return parts.length ? parts.map((part, index) => [index ? ", " : "", part]) : h("span", { class: "none" }, "none");
}

/** Formats change counts as Terraform does: `3 to add, 1 to change, 0 to destroy`. */
export function summaryText(summary) {
  const others = stateOnlyChanges(summary).map(([number, , action]) => `${number} to ${action}`);
  const hasThree = summary.add + summary.change + summary.destroy > 0 || others.length === 0;
  return [...(hasThree ? [`${summary.add} to add, ${summary.change} to change, ${summary.destroy} to destroy`] : []), ...others].join(", ");
}

/** Renders a run's change counts, or nothing if they are unknown. */
export const changeCounts = (changes) => (changes ? summaryView(changes.summary) : "");

/** Returns the CSS classes for a line of plan output. */
export function lineClass(line) {
  if (/^ {1,2}# |^Plan: /.test(line)) return "line bold";
  const [, sign] = line.match(/^\s*(\S+) /) || [];
  if (sign === "#") return "line none";
  return `line ${Object.hasOwn(SIGNS, sign) ? SIGNS[sign] : ""}`;
}

/** Renders plan output without Terraform's refresh progress and command-line hints. */
export function planText(text, key) {
  const short = text
    .replace(/^.*: (Refreshing state\.\.\.|Reading\.\.\.|Read complete after |Preparing import\.\.\.).*\n?/gm, "")
    .replace(/\n─{10,}\n\n(Saved the plan to|Note: You didn't use the -out option)[^─]*$/, "")
    .trim();
  const lines = short.split("\n");
  const content = lines.length > COLORED_MAX ? short : lines.map((line) => h("div", { class: lineClass(line) }, line));
  return h("pre", { key, class: "plan", tabindex: "0", "data-own": "" }, content);
}

/** Renders a plan's resources and text. */
export const planView = (text) => [resourceList(resourcesIn(text || "")), planText(text || "No changes.")];
