// The chain of a task with the place where it is stuck, and the outputs of the task.

import { badge, h, hint, nothing, table, to } from "./dom.js";
import { get } from "./api.js";
import { syncView } from "./sync.js";

/** One row for each task, with one arrow for each step from the start of the chain. */
export function chainView(name, chain) {
  if (!chain?.length) return null;
  const depths = new Map();
  const rows = chain.map((link) => {
    const depth = Math.max(0, ...[...link.after, ...link.outputs_of].map((other) => (depths.get(other) ?? -1) + 1));
    depths.set(link.name, depth);
    const task = link.name === name ? name : to(link.name, "tasks", link.name);
    const cells = [["→ ".repeat(depth), task], link.after.join(", "), link.outputs_of.join(", "), syncView(link)];
    return { key: link.name, cells };
  });
  return [h("h2", {}, "Chain"), table(`Chain of ${name}`, ["Task", "After", "Takes outputs of", "Sync"], rows, "")];
}

/** `path` is that of the task. `why`: why the user may not read its outputs. */
export async function outputsView(path, why, signal) {
  const section = (content) => [h("h2", {}, "Outputs"), content];
  if (why) return section(hint(`Reading them ${why}.`));
  try {
    const { outputs } = (await get(`${path}/outputs`, signal)).body;
    const shown = ({ value, sensitive }) => (sensitive ? badge("sensitive") : h("span", { class: "why" }, JSON.stringify(value)));
    const rows = Object.entries(outputs).map(([key, output]) => ({ key, cells: [key, shown(output)] }));
    return section(table("Outputs", ["Name", "Value"], rows, "The module has no outputs."));
  } catch (error) {
    if (error.name === "AbortError") throw error;
    return section(nothing(error.message));
  }
}
