// A task's dependency chain and outputs.

import { badge, h, placeholder, table, linkTo, withCode } from "./dom.js";
import { tryGet } from "./api.js";
import { statusBadge, statusOf } from "./status.js";

/** Renders one row per task, indented by its depth in the chain. */
export function chainView(name, chain) {
  if (!chain?.length) return null;
  const depths = new Map();
  const rows = chain.map((link) => {
    const depth = Math.max(0, ...[...link.after, ...link.outputs_of].map((other) => (depths.get(other) ?? -1) + 1));
    depths.set(link.name, depth);
    const task = link.name === name ? name : linkTo(link.name, "tasks", link.name);
    const cells = [["→ ".repeat(depth), task], link.after.join(", "), link.outputs_of.join(", "), statusBadge(statusOf(link)), link.name !== name && withCode(link.summary.reason)];
    return { key: link.name, cells };
  });
  return [h("h2", {}, "Dependency chain"), table(`Chain of ${name}`, ["Task", "Runs after", "Uses outputs of", "Status", "Details"], rows, "")];
}

/** Fetches the outputs of the task at API `path`, and returns a function that renders them. `denial` is set if the user cannot read them. */
export async function loadOutputs(path, denial, signal) {
  const { body, error } = denial ? {} : await tryGet(`${path}/outputs`, signal);
  const row = ([key, { value, sensitive }]) => ({ key, cells: [key, sensitive ? badge("sensitive") : h("span", { class: "long" }, JSON.stringify(value))] });
  return () => [h("h2", {}, "Outputs"),
    body ? table("Outputs", ["Name", "Value"], Object.entries(body.outputs).map(row), "The module has no outputs.") : placeholder(error?.message ?? `Viewing outputs ${denial}.`)];
}
