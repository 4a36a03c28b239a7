// Terraform state stored in the cluster: versions, diffs and restore.

import { badge, formatBytes, facts, h, hint, formatTime, showError, table, linkTo, commandLine, runLink } from "./dom.js";
import { get, encode } from "./api.js";
import { confirmAndSend } from "./dialogs.js";
import { fetchProblems, problemList } from "./attention.js";
import { Contents } from "./contents.js";
import { Listing } from "./listing.js";
import { denialHint, actionButton, permissions } from "./permissions.js";

/** Links to a run. The state metadata has its UUID without dashes. */
const runOn = ({ run, agent }) => ["run ", runLink(run.replace(/(.{8})(.{4})(.{4})(.{4})/, "$1-$2-$3-$4-")), ` on ${agent}`];

const writer = (of) => (of.run ? [runOn(of), `, epoch ${of.epoch}`] : `an operator, via ${of.agent}`);

const current = (state) => state.versions.find((version) => version.version === state.current);
const HEADS = ["Task", "Version", "Serial", "Size", "Written", "By", "Lock"];
const ORDERS = { Task: (state) => state.task, Size: (state) => current(state)?.size || 0, Written: (state) => current(state)?.written_ms || 0 };

export function statesPage(params, context) {
  const listing = new Listing("state", params, render);
  let states = [];
  let tasks = [];

  function row(state) {
    const version = current(state);
    const unsaved = state.errored.length ? badge(`${state.errored.length} unsaved`, "failed") : null;
    const isOrphaned = version && !tasks.some((task) => task.name === state.task);
    return {
      key: state.task,
      cells: [
        [linkTo(state.task, "state", state.task), " ", unsaved, isOrphaned ? badge("no task", "waiting") : null], version?.version ?? "none", version?.serial,
        version ? formatBytes(version.size) : "", version ? formatTime(version.written_ms) : "", version ? writer(version) : "",
        state.lock ? runOn(state.lock) : "unlocked",
      ],
    };
  }

  function render() {
    const items = listing.search(states, (state) => [state.task]);
    const empty = states.length ? "No matching states." : "The cluster stores no Terraform state, or you do not have permission to view it.";
    context.show(listing.form("task"), listing.table({ caption: "Terraform states", heads: HEADS, items, row, orders: ORDERS, empty }));
  }

  return {
    interval: 10000,
    isRelevant: (event) => event.kind === "run" && event.data?.what === "ended",
    async refresh(signal) {
      [{ states }, { tasks }] = await Promise.all([context.get("v1/cluster/state", signal), context.get("v1/cluster/tasks", signal)]);
      render();
    },
  };
}

// Older providers do not mark sensitive values, so values with secret-like names are redacted too.
const SECRET = /passw|passphrase|secret|token|private_?key|credential|_pem$|bcrypt|api_?key|access_?key/i;
const REDACTED = "(redacted)";
// A comparison needs many times the size of both states in memory.
const COMPARED_MAX = 16 * 1048576;

/** Returns the attribute paths that Terraform marks as sensitive, such as `a.b[0]`. */
function sensitivePaths(instance) {
  return (instance.sensitive_attributes || []).map((path) => (Array.isArray(path) ? path : [path]).reduce((text, step) => {
    const value = step && typeof step === "object" && step.value !== undefined ? step.value : step;
    const of = value && typeof value === "object" ? value.value : value;
    return typeof of === "number" ? `${text}[${of}]` : text ? `${text}.${of}` : String(of);
  }, ""));
}

/** Adds every leaf of `value` to the map `into`, keyed by path. */
function flatten(value, path, into) {
  if (value !== null && typeof value === "object") {
    const entries = Array.isArray(value) ? value.map((item, index) => [`${path}[${index}]`, item]) : Object.entries(value).map(([name, item]) => [path ? `${path}.${name}` : name, item]);
    if (entries.length === 0) into.set(path, Array.isArray(value) ? "[]" : "{}");
    for (const [below, item] of entries) flatten(item, below, into);
  } else {
    into.set(path, JSON.stringify(value));
  }
}

/** Maps each resource and output address to its values by path, and a predicate for sensitive paths. */
function contents(state) {
  const all = new Map();
  for (const [name, output] of Object.entries(state.outputs || {})) {
    const values = new Map();
    flatten(output.value, "", values);
    all.set(`output.${name}`, { values, secret: () => Boolean(output.sensitive) || SECRET.test(name) });
  }
  for (const resource of state.resources || []) {
    const kind = resource.mode === "data" ? "data." : "";
    const address = `${resource.module ? `${resource.module}.` : ""}${kind}${resource.type}.${resource.name}`;
    for (const instance of resource.instances || []) {
      const index = instance.index_key === undefined ? "" : `[${JSON.stringify(instance.index_key)}]`;
      const values = new Map();
      flatten(instance.attributes || {}, "", values);
      const marked = sensitivePaths(instance);
      const below = (path, mark) => path === mark || path.startsWith(`${mark}.`) || path.startsWith(`${mark}[`);
      const whole = SECRET.test(resource.type);
      all.set(`${address}${index}`, { values, secret: (path) => whole || SECRET.test(path) || marked.some((mark) => below(path, mark)) });
    }
  }
  return all;
}

/** The differences by address: `{address, what, lines: [{path, from, to}]}`. */
export function difference(before, after) {
  const [old, fresh] = [contents(before), contents(after)];
  const found = [];
  for (const address of [...new Set([...old.keys(), ...fresh.keys()])].sort()) {
    const [was, is] = [old.get(address), fresh.get(address)];
    const hide = (path) => was?.secret(path) || is?.secret(path);
    const paths = [...new Set([...(was ? was.values.keys() : []), ...(is ? is.values.keys() : [])])].sort();
    const lines = [];
    for (const path of paths) {
      const [from, version] = [was?.values.get(path), is?.values.get(path)];
      if (from === version) continue;
      const shown = (text) => (text === undefined ? undefined : hide(path) ? REDACTED : text);
      lines.push({ path, from: shown(from), to: shown(version) });
    }
    if (lines.length || !was || !is) found.push({ address, what: !was ? "added" : !is ? "removed" : "changed", lines });
  }
  return found;
}

function diffView({ from, to: until, found }) {
  if (found.length === 0) return h("p", {}, `Versions ${from} and ${until} have the same resources and outputs.`);
  const line = (sign, path, text) => (text === undefined ? null : h("div", { class: `line ${sign === "+" ? "f-green" : "f-red"}` }, `${sign} ${path}${path ? " = " : ""}${text}`));
  return [
    hint("Values are redacted if Terraform marks them as sensitive or their names look like secrets. If a provider marks nothing, secrets may still be shown."),
    found.map((one) => h("section", { key: one.address, class: "diff" },
      h("h3", {}, one.address, " ", badge(one.what, one.what === "added" ? "success" : one.what === "removed" ? "failure" : "waiting")),
      h("pre", { tabindex: "0" }, one.lines.map(({ path, from: was, to: is }) => [line("-", path, was), line("+", path, is)])))),
  ];
}

/** Creates the view of one state, for the state page and the task page's State tab. `render` redraws the containing page. */
export function stateSection(task, context, render) {
  const path = `v1/cluster/state/${encode(task)}`;
  let state = null;
  let chosen = null;
  let denial = "";
  let compared = null;
  let problems = [];
  const current = new Contents(task, render);

  async function content(version) {
    if (state.versions.some((known) => known.version === version && known.size > COMPARED_MAX)) {
      throw new Error(`Version ${version} is too large to compare in a browser. To download it, run: quorate state pull -version ${version} ${task}`);
    }
    const { body } = await get(`${path}?version=${version}`);
    // OpenTofu can encrypt the state.
    if (body.version === 4 && !body.encrypted_data) return body;
    throw new Error(`Version ${version} cannot be compared: it is encrypted or has an unsupported format.`);
  }

  async function compare() {
    showError("");
    try {
      const { from, to: until } = chosen;
      const [before, after] = await Promise.all([content(from), content(until)]);
      compared = { from, to: until, found: difference(before, after) };
    } catch (error) {
      compared = null;
      showError(error.message);
    }
    render();
  }

  async function restore(version) {
    const title = `Restore version ${version} of ${task}?`;
    const request = { title, method: "POST", path: `${path}/restore?version=${version}`, done: `Restored version ${version} of ${task}` };
    const response = await confirmAndSend({
      ...request, button: "Restore version",
      text: "This version will be copied to a new current version, which the next run plans against. Existing resources are not changed.",
      onConflict: (text) => confirmAndSend({ ...request, text, button: "Force restore", path: `${request.path}&force=true` }),
    });
    if (response) context.refresh();
  }

  function orphaned(found) {
    if (!found) return "";
    return `. Possibly orphaned resources: ${found.count}${found.addresses.length ? ` (${found.addresses.join(", ")})` : ""}`;
  }

  function form() {
    const numbers = state.versions.map((version) => version.version);
    if (numbers.length < 2) return hint("At least two versions are required for a comparison.");
    if (!chosen || !numbers.includes(chosen.from)) chosen = { from: numbers[1], to: numbers[0] };
    const choice = (id, label, end) => [h("label", { for: id }, label), h("select", { id, onchange: (event) => { chosen[end] = Number(event.target.value); } },
      numbers.map((number) => h("option", { key: String(number), value: String(number), selected: chosen[end] === number }, `version ${number}`)))];
    return h("form", { class: "filter", onsubmit: (event) => { event.preventDefault(); compare(); } },
      choice("from", "Compare", "from"), choice("until", "with", "to"), actionButton(denial, { type: "submit" }, "Show diff"));
  }

  const isEmpty = () => !state?.versions.length && !state?.errored.length;

  /** `taskLink` is omitted on the task's own page. */
  function view(taskLink) {
    if (isEmpty()) {
      return h("p", {}, `The cluster stores no Terraform state for ${task}. If the task uses another backend, list its resources with: `,
        commandLine(`quorate task terraform ${/^[\w-]+$/.test(task) ? task : "NAME"} -- state list`));
    }
    const heads = ["Version", "Serial", "Size", "Written", "By", "Lineage", "Action"];
    const rows = state.versions.map((version) => ({
      key: String(version.version),
      class: version.version === state.current ? "lead" : "",
      cells: [
        [String(version.version), version.version === state.current ? [" ", badge("current", "leader")] : null], String(version.serial), formatBytes(version.size),
        formatTime(version.written_ms), writer(version), version.lineage.slice(0, 8),
        version.version === state.current ? "" : actionButton(denial, { onclick: () => restore(version.version), "aria-label": `Restore version ${version.version}` }, "Restore"),
      ],
    }));
    return [
      problemList(problems.filter(({ subject }) => subject.kind === "state"), task),
      facts([
        ["Task", taskLink],
        ["Current version", state.current ?? "none"],
        ["Lock", state.lock ? [`held since ${formatTime(state.lock.since_ms)} by `, runOn(state.lock)] : "unlocked"],
        ...state.errored.map((file) => ["Unsaved state", `${file.path} on ${file.agent}${orphaned(file.orphaned)}`]),
      ]),
      current.view(),
      h("h2", {}, "Versions"), denialHint(denial), table(`State versions of ${task}`, heads, rows, "No stored versions."),
      h("h2", {}, "Compare versions"), form(), compared ? diffView(compared) : null,
    ];
  }

  async function load(signal) {
    try {
      ({ state } = await context.get(`${path}/history`, signal));
    } catch (error) {
      if (error.status !== 404 && error.status !== 501) throw error;
      state = null;
    }
    if (isEmpty()) return;
    problems = await fetchProblems(`?task=${encode(task)}`, signal);
    denial = (await permissions(signal))("admin", task);
    current.read(state.current);
  }

  return { load, view, isEmpty };
}

export function statePage(task, context) {
  let hasTask = true;
  const render = () => context.show(section.view(hasTask ? linkTo(task, "tasks", task) : "none"));
  const section = stateSection(task, context, render);
  return {
    interval: 10000,
    isRelevant: (event) => event.kind === "run" && event.data?.task === task,
    async refresh(signal) {
      hasTask = (await context.get(`v1/cluster/tasks?task=${encode(task)}`, signal)).tasks.length > 0;
      await section.load(signal);
      render();
    },
  };
}
