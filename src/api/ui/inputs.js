// The current inputs of a task, and the inputs that had changed for a run.

import { badge, h, hint, nothing, table } from "./dom.js";

/** Rows that are drawn: a service may have thousands of instances. */
const ROWS = 100;
const WORDS = { "catalog-service": "name in the catalog", definition: "the task's definition", module: "files of the module" };

/** `+2 ~1 -0` without zero counts, or a word for a single item. */
function counts({ kind, added, removed, changed }) {
  if (kind !== "service") return added ? badge("new", "success") : removed ? badge("gone", "failure") : badge("changed", "running");
  const parts = [added && h("b", { class: "f-green" }, `+${added}`), changed && h("b", { class: "f-yellow" }, `~${changed}`), removed && h("b", { class: "f-red" }, `-${removed}`)];
  return [parts.filter(Boolean).map((part) => [part, " "]), "instances"];
}

/** The inputs that changed since the previous run. Only names are stored, no values. */
export function changedView(changed) {
  if (changed === undefined) return null;
  if (changed === null) return hint("Not known: it was the first run, or the inputs of the run before were too many to be stored.");
  if (changed.inputs.length === 0) return nothing("Nothing: it had the same inputs as the run before.");
  const items = changed.inputs.map((of) => h("li", { key: `${of.kind} ${of.name}` },
    WORDS[of.kind] || of.kind, " ", h("code", {}, of.name), " ", counts(of)));
  return h("ul", { class: "changed" }, items, changed.more ? h("li", { key: "more" }, `and ${changed.more} more`) : null);
}

/** The instances and keys that caused a run, such as `+ web-7 10.0.0.17:80`. */
export function causesView({ causes = [], more_causes: more, skipped }) {
  const line = ({ change, name, address }) => `${{ added: "+", removed: "-" }[change] || "~"} ${name} ${address || ""}`;
  return [
    causes.length ? h("pre", { tabindex: "0" }, causes.map(line).join("\n"), more ? `\nand ${more} more` : null) : null,
    skipped ? h("p", {}, "Skipped: nothing had changed since the last apply.") : null,
  ];
}

const text = (value) => (value === null || value === undefined ? "" : typeof value === "object" ? JSON.stringify(value) : String(value));

function part(name, value) {
  const all = Object.entries(value || {});
  const rows = (cells) => all.slice(0, ROWS).map(([key, of]) => ({ key, cells: cells(key, of) }));
  const more = all.length > ROWS ? hint(`${all.length - ROWS} more; the API has them all.`) : null;
  const heading = h("h3", {}, h("code", {}, name), ` ${all.length}`);
  switch (name) {
    case "services":
      return [heading, table(name, ["Instance", "Service", "Address", "Status", "Node", "Tags"], rows((key, of) => [
        key, of.name, `${of.address}:${of.port}`, badge(of.status, of.status === "passing" ? "alive" : of.status === "critical" ? "down" : "suspect"), of.node, text((of.tags || []).join(", "))]), "No instance."), more];
    case "members":
      return [heading, table(name, ["Member", "Address", "Gossip address"], rows((key, of) => [key, text(of.address), text(of.gossip_address)]), "No member."), more];
    case "catalog_services":
      return [heading, table(name, ["Service", "Tags"], rows((key, of) => [key, text(of.join(", "))]), "No service."), more];
    default:
      return [heading, table(name, ["Key", "Value"], rows((key, of) => [key, h("span", { class: "why" }, text(of))]), "Nothing."), more];
  }
}

/** The inputs of a run that would begin now. */
export function inputsView({ inputs, missing }) {
  const parts = Object.entries(inputs);
  return [
    missing.length ? h("ul", { class: "troubles" }, missing.map((query) => h("li", { key: query }, `No answer yet about ${query}`))) : null,
    parts.length || missing.length ? parts.map(([name, value]) => h("section", { key: name }, part(name, value))) : nothing("The task has no inputs except its variables."),
  ];
}
