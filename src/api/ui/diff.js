// The comparison of two versions of a Terraform state. Values are hidden until the user asks for them, because Terraform does
// not mark every copy of a secret.

import { badge, errorText, h, hint, placeholder } from "./dom.js";
import { get } from "./api.js";
import { actionButton } from "./permissions.js";

// A comparison needs many times the size of both states in memory.
const COMPARED_MAX = 16 * 1048576;
const TONES = { added: "success", removed: "failure", changed: "waiting" };

/** Identifies a version's content. Its number alone is used again after `state delete`. */
export const versionKey = (version) => version && `${version.version} ${version.written_ms}`;

/** Adds every leaf of `value` to the map `into`, keyed by path, and returns the map. */
function flatten(value, path = "", into = new Map()) {
  if (value === null || typeof value !== "object") return into.set(path, JSON.stringify(value));
  const entries = Array.isArray(value) ? value.map((item, index) => [`${path}[${index}]`, item]) : Object.entries(value).map(([name, item]) => [path ? `${path}.${name}` : name, item]);
  if (entries.length === 0) into.set(path, Array.isArray(value) ? "[]" : "{}");
  for (const [below, item] of entries) flatten(item, below, into);
  return into;
}

/** Maps each resource and output address to its values by path. */
function contents(state) {
  const all = new Map(Object.entries(state.outputs || {}).map(([name, output]) => [`output.${name}`, flatten(output.value, "value")]));
  for (const resource of state.resources || []) {
    const kind = resource.mode === "data" ? "data." : "";
    const address = `${resource.module ? `${resource.module}.` : ""}${kind}${resource.type}.${resource.name}`;
    for (const instance of resource.instances || []) {
      const index = instance.index_key === undefined ? "" : `[${JSON.stringify(instance.index_key)}]`;
      all.set(`${address}${index}`, flatten(instance.attributes || {}));
    }
  }
  return all;
}

const allKeys = (one, other) => [...new Set([...one?.keys() ?? [], ...other?.keys() ?? []])].sort();

/** The differences by address: `{address, what, lines: [{path, from, to}]}`. */
function difference(before, after) {
  const [old, fresh] = [contents(before), contents(after)];
  return allKeys(old, fresh).flatMap((address) => {
    const [was, is] = [old.get(address), fresh.get(address)];
    const lines = allKeys(was, is).map((path) => ({ path, from: was?.get(path), to: is?.get(path) })).filter(({ from, to }) => from !== to);
    return lines.length || !was || !is ? [{ address, what: !was ? "added" : !is ? "removed" : "changed", lines }] : [];
  });
}

function changedLines({ path, from, to }, showsValues) {
  const line = (sign, color, value) => h("div", { class: `line f-${color}` }, `${sign} ${path}${showsValues ? ` = ${value}` : ""}`);
  if (from !== undefined && to !== undefined && !showsValues) return line("~", "yellow");
  return [from !== undefined && line("-", "red", from), to !== undefined && line("+", "green", to)];
}

/** Creates the form and its result for the state of `task` at API `path`. `render` redraws the containing page. */
export function comparison(task, path, render) {
  // The selected versions, and the comparison of exactly those.
  let chosen = null;
  let result = null;

  async function download({ version, size }) {
    if (size > COMPARED_MAX) throw new Error(`Version ${version} is too large to compare in a browser. To download it, run: quorate state pull -version ${version} ${task}`);
    const state = await get(`${path}?version=${version}`);
    // OpenTofu can encrypt the state.
    if (state.version === 4 && !state.encrypted_data) return state;
    throw new Error(`Version ${version} cannot be compared: it is encrypted or has an unsupported format.`);
  }

  async function compare() {
    const started = { showsValues: false };
    result = started;
    render();
    try {
      started.found = difference(...await Promise.all([chosen.from, chosen.to].map(download)));
    } catch (error) {
      started.error = error.message;
    }
    render();
  }

  function resultView() {
    const { found, error, showsValues } = result;
    if (!found) return error ? errorText(error) : placeholder("Loading…");
    if (found.length === 0) return h("p", {}, "Both versions have the same resources and outputs.");
    const toggle = () => { result.showsValues = !showsValues; render(); };
    return [
      h("p", { class: "buttons" }, h("button", { type: "button", onclick: toggle }, showsValues ? "Hide values" : "Show values"), h("span", { class: "hint" }, "Values can contain secrets.")),
      found.map(({ address, what, lines }) => h("section", { key: address, class: "diff" },
        h("h3", {}, address, " ", badge(what, TONES[what])), h("pre", { tabindex: "0" }, lines.map((line) => changedLines(line, showsValues))))),
    ];
  }

  /** Renders the form for `versions`, which are sorted newest first. */
  return (versions, denial) => {
    const exists = (version) => versions.some((known) => versionKey(known) === versionKey(version));
    if (!chosen || denial || !exists(chosen.from) || !exists(chosen.to)) {
      chosen = { from: versions[1], to: versions[0] };
      result = null;
    }
    if (versions.length < 2) return hint("At least two versions are required for a comparison.");
    const choice = (id, label, end) => {
      const onchange = (event) => {
        chosen[end] = versions[event.target.selectedIndex];
        if (result) compare();
      };
      const option = (one) => h("option", { key: versionKey(one), value: String(one.version), selected: one.version === chosen[end].version }, `version ${one.version}`);
      return [h("label", { for: id }, label), h("select", { id, onchange }, versions.map(option))];
    };
    return [
      h("form", { key: "compare", class: "filter", onsubmit: (event) => { event.preventDefault(); compare(); } },
        choice("from", "Compare", "from"), choice("until", "with", "to"), actionButton(denial, { type: "submit" }, "Show diff")),
      result && [h("h3", {}, `From version ${chosen.from.version} to version ${chosen.to.version}`), resultView()],
    ];
  };
}
