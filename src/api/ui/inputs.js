// A task's current inputs, and the input changes that led to a run.

import { badge, formatTime, h, hint, placeholder, table, withCode } from "./dom.js";
import { endpoint } from "./instances.js";

/** Number of rows until the user asks for all, because a service can have thousands of instances. */
const ROWS = 100;
const LABELS = { "catalog-service": "catalog service", definition: "task definition", module: "module files" };

/** Renders instance counts such as `+2 ~1` for a service, or a badge for any other input. */
function counts({ kind, added, removed, changed }) {
  if (kind !== "service") return added ? badge("added", "success") : removed ? badge("removed", "failure") : badge("changed", "waiting");
  const parts = [added && h("b", { class: "f-green" }, `+${added}`), changed && h("b", { class: "f-yellow" }, `~${changed}`), removed && h("b", { class: "f-red" }, `-${removed}`)];
  return [parts.filter(Boolean).map((inputSection) => [inputSection, " "]), "instances"];
}

/** The inputs that changed since the previous run. Only names are stored, no values. */
export function changedView(changed) {
  if (changed === undefined) return null;
  if (changed === null) return hint("Unknown: this was the first run, or the previous run had too many inputs to store.");
  if (changed.inputs.length === 0) return placeholder("None. The previous run had the same inputs.");
  const items = changed.inputs.map((of) => h("li", { key: `${of.kind} ${of.name}` },
    LABELS[of.kind] || of.kind, " ", h("code", {}, of.name), " ", counts(of)));
  return h("ul", { class: "changed" }, items, changed.more ? h("li", { key: "more" }, `and ${changed.more} more`) : null);
}

/** The instances and keys that caused a run, such as `+ web-7 10.0.0.17:80`. */
export function causesView({ causes = [], more_causes: more, skipped }) {
  const line = ({ change, name, address }) => `${{ added: "+", removed: "-" }[change] || "~"} ${name} ${address || ""}`;
  return [
    causes.length ? h("pre", { tabindex: "0" }, causes.map(line).join("\n"), more ? `\nand ${more} more` : null) : null,
    skipped ? h("p", {}, "Skipped: nothing that the task receives had changed.") : null,
  ];
}

const text = (value) => (value && typeof value === "object" ? JSON.stringify(value) : String(value ?? ""));

const pairs = (map) => h("span", { class: "long" }, Object.entries(map ?? {}).map((pair) => pair.join("=")).join("\n"));

/** The column headings of each input, and the cells that follow an entry's key. */
const COLUMNS = {
  services: [["Instance", "Service", "Address", "Status", "Node", "Tags", "Metadata"], (of) => [of.name, endpoint(of), badge(of.status), of.node, of.tags?.join(", "), pairs(of.meta)]],
  members: [["Member", "Address", "Gossip address"], (of) => [of.address, of.gossip_address]],
  catalog_services: [["Service", "Tags"], (of) => [of.join(", ")]],
};

/** `showAll` is missing if the user has already asked for all rows. */
function inputTable(name, value, showAll) {
  const all = Object.entries(value || {});
  const shown = showAll ? all.slice(0, ROWS) : all;
  const [heads, cells] = COLUMNS[name] ?? [["Key", "Value"], (of) => [h("span", { class: "long" }, text(of))]];
  return [
    h("h3", {}, h("code", {}, name), ` (${all.length})`),
    table(name, heads, shown.map(([key, of]) => ({ key, cells: [key, ...cells(of)] })), `No ${heads[0].toLowerCase()}s.`),
    shown.length < all.length && hint(`${all.length - shown.length} more not shown. `, h("button", { type: "button", onclick: showAll }, "Show all")),
  ];
}

/** Returns a function that renders the inputs that a run would receive if it started now. `render` redraws the page. */
export function inputsSection(render) {
  const expanded = new Set();
  const showAll = (name) => !expanded.has(name) && (() => { expanded.add(name); render(); });
  return ({ inputs, missing }, { obstacles, sync }) => {
    const outage = obstacles.find(({ name }) => name === "source-failing");
    const since = sync?.since ? ` since ${formatTime(sync.since)}` : "";
    const warnings = [...missing.map((query) => `Waiting for data: ${query}`), outage && `The task is out of sync${since}, and these are its last known inputs: ${outage.advice.reason}`].filter(Boolean);
    const parts = Object.entries(inputs).map(([name, value]) => h("section", { key: name }, inputTable(name, value, showAll(name))));
    return [
      warnings.length > 0 && h("ul", { class: "warnings" }, warnings.map((warning) => h("li", {}, withCode(warning)))),
      parts.length || missing.length ? parts : placeholder("The task has no inputs except its variables."),
    ];
  };
}
