// Terraform state that the cluster keeps: versions, what differs between two, and going back.

import { badge, brief, bytes, facts, h, hint, moment, notice, table, to } from "./dom.js";
import { get, part } from "./api.js";
import { confirmed } from "./ask.js";
import { fetchProblems, problemList } from "./attention.js";
import { Contents } from "./contents.js";
import { Listing } from "./listing.js";
import { because, guarded, rights } from "./rights.js";

/** Converts a run's id from the 32 digits in the state to the form of the other pages. */
const uuid = (hex) => `${hex.slice(0, 8)}-${hex.slice(8, 12)}-${hex.slice(12, 16)}-${hex.slice(16, 20)}-${hex.slice(20)}`;

const writer = (of) => (of.run
  ? ["run ", to(brief(of.run), "runs", uuid(of.run)), ` on ${of.agent}, epoch ${of.epoch}`]
  : `a person, through ${of.agent}`);

const current = (state) => state.versions.find((version) => version.version === state.current);
const HEADS = ["Task", "Version", "Serial", "Size", "Written", "By", "Lock"];
const ORDERS = { Task: (state) => state.task, Size: (state) => current(state)?.size || 0, Written: (state) => current(state)?.written_ms || 0 };

export function statesPage(given, context) {
  const listing = new Listing("state", given, render);
  let states = [];
  let tasks = [];

  function row(state) {
    const now = current(state);
    const trouble = state.errored.length ? badge(`${state.errored.length} not saved`, "failed") : null;
    const isLeft = now && !tasks.some((task) => task.name === state.task);
    return {
      key: state.task,
      cells: [
        [to(state.task, "state", state.task), " ", trouble, isLeft ? badge("no task", "waiting") : null], now ? String(now.version) : "none", now ? String(now.serial) : "",
        now ? bytes(now.size) : "", now ? moment(now.written_ms) : "", now ? writer(now) : "",
        state.lock ? ["run ", to(brief(state.lock.run), "runs", uuid(state.lock.run)), ` on ${state.lock.agent}`] : "free",
      ],
    };
  }

  function render() {
    const items = listing.search(states, (state) => [state.task]);
    const empty = states.length ? "No state matches." : "The cluster stores no Terraform state, or none that you may see.";
    context.show(listing.form("task"), listing.table({ caption: "Terraform states", heads: HEADS, items, row, orders: ORDERS, empty }));
  }

  return {
    every: 10000,
    cares: (event) => event.kind === "run" && event.data && event.data.what === "ended",
    async look(signal) {
      [{ states }, { tasks }] = await Promise.all([context.get("v1/cluster/state", signal), context.get("v1/cluster/tasks", signal)]);
      render();
    },
  };
}

// Terraform marks sensitive values. Older providers do not, so names that suggest a secret count too.
const SECRET = /passw|passphrase|secret|token|private_?key|credential|_pem$|bcrypt|api_?key|access_?key/i;
const HIDDEN = "(hidden)";
// A comparison needs many times the size of both states in memory.
const COMPARED_MAX = 16 * 1048576;

/** The paths that Terraform marks within an instance, as texts like `a.b[0]`. */
function marks(instance) {
  return (instance.sensitive_attributes || []).map((path) => (Array.isArray(path) ? path : [path]).reduce((text, step) => {
    const value = step && typeof step === "object" && step.value !== undefined ? step.value : step;
    const of = value && typeof value === "object" ? value.value : value;
    return typeof of === "number" ? `${text}[${of}]` : text ? `${text}.${of}` : String(of);
  }, ""));
}

/** Every value below `value`, by its path. */
function flatten(value, path, into) {
  if (value !== null && typeof value === "object") {
    const entries = Array.isArray(value) ? value.map((item, index) => [`${path}[${index}]`, item]) : Object.entries(value).map(([name, item]) => [path ? `${path}.${name}` : name, item]);
    if (entries.length === 0) into.set(path, Array.isArray(value) ? "[]" : "{}");
    for (const [below, item] of entries) flatten(item, below, into);
  } else {
    into.set(path, JSON.stringify(value));
  }
}

/** Everything that a state has, by its address: values by path, and which are secret. */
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
      const marked = marks(instance);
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
      const [from, now] = [was?.values.get(path), is?.values.get(path)];
      if (from === now) continue;
      const shown = (text) => (text === undefined ? undefined : hide(path) ? HIDDEN : text);
      lines.push({ path, from: shown(from), to: shown(now) });
    }
    if (lines.length || !was || !is) found.push({ address, what: !was ? "added" : !is ? "removed" : "changed", lines });
  }
  return found;
}

function diffView({ from, to: until, found }) {
  if (found.length === 0) return h("p", {}, `Versions ${from} and ${until} have the same resources and outputs.`);
  const line = (sign, path, text) => (text === undefined ? null : h("div", { class: `line ${sign === "+" ? "f-green" : "f-red"}` }, `${sign} ${path}${path ? " = " : ""}${text}`));
  return [
    hint("Values are hidden if Terraform marks them as sensitive or their names look like secrets. If a provider marks nothing, secrets may still be shown."),
    found.map((one) => h("section", { key: one.address, class: "diff" },
      h("h3", {}, one.address, " ", badge(one.what, one.what === "added" ? "success" : one.what === "removed" ? "failure" : "running")),
      h("pre", { tabindex: "0" }, one.lines.map(({ path, from: was, to: is }) => [line("-", path, was), line("+", path, is)])))),
  ];
}

export function statePage(task, context) {
  const path = `v1/cluster/state/${part(task)}`;
  let state = null;
  let chosen = null;
  let why = "";
  let compared = null;
  let problems = [];
  let hasTask = true;
  const current = new Contents(task, render);

  async function content(version) {
    if (state.versions.some((known) => known.version === version && known.size > COMPARED_MAX)) {
      throw new Error(`Version ${version} is too large to be compared in a browser. This prints it: quorate state pull -version ${version} ${task}`);
    }
    const { body } = await get(`${path}?version=${version}`);
    // OpenTofu may have encrypted it.
    if (body.version === 4 && !body.encrypted_data) return body;
    throw new Error(`Version ${version} cannot be compared: it is encrypted, or of a format that this page does not know.`);
  }

  async function compare() {
    notice("");
    try {
      const { from, to: until } = chosen;
      const [before, after] = await Promise.all([content(from), content(until)]);
      compared = { from, to: until, found: difference(before, after) };
    } catch (error) {
      compared = null;
      notice(error.message);
    }
    render();
  }

  const restore = (version) => confirmed({
    title: `Restore version ${version} of ${task}?`,
    text: "It becomes the current state, as a new version. The next run plans from it. This does not change existing resources.",
    button: "Restore it", method: "POST", path: `${path}/restore?version=${version}`, done: `Version ${version} of ${task} is restored`,
  }).then((answer) => { if (answer) context.again(); });

  function orphaned(found) {
    if (!found) return "";
    return `. May be orphaned: ${found.count}${found.addresses.length ? ` (${found.addresses.join(", ")})` : ""}`;
  }

  function form() {
    const numbers = state.versions.map((version) => version.version);
    if (numbers.length < 2) return hint("There is one version: nothing to compare it with.");
    if (!chosen || !numbers.includes(chosen.from)) chosen = { from: numbers[1], to: numbers[0] };
    const choice = (id, label, end) => [h("label", { for: id }, label), h("select", { id, onchange: (event) => { chosen[end] = Number(event.target.value); } },
      numbers.map((number) => h("option", { key: String(number), value: String(number), selected: chosen[end] === number }, `version ${number}`)))];
    return h("form", { class: "filter", onsubmit: (event) => { event.preventDefault(); compare(); } },
      choice("from", "Compare", "from"), choice("until", "with", "to"), guarded(why, { type: "submit" }, "Show the differences"));
  }

  function render() {
    const heads = ["Version", "Serial", "Size", "Written", "By", "Lineage", "Action"];
    const rows = state.versions.map((version) => ({
      key: String(version.version),
      class: version.version === state.current ? "lead" : "",
      cells: [
        [String(version.version), version.version === state.current ? [" ", badge("current", "leader")] : null], String(version.serial), bytes(version.size),
        moment(version.written_ms), writer(version), version.lineage.slice(0, 8),
        version.version === state.current ? "" : guarded(why, { onclick: () => restore(version.version), "aria-label": `Restore version ${version.version}` }, "Restore"),
      ],
    }));
    context.show(
      problemList(problems.filter(({ subject }) => subject.kind === "state"), task),
      facts([
        ["Task", hasTask ? to(task, "tasks", task) : "none"],
        ["Current version", state.current === null ? "none" : String(state.current)],
        ["Lock", state.lock ? [`held since ${moment(state.lock.since_ms)} by run `, to(brief(state.lock.run), "runs", uuid(state.lock.run)), ` on ${state.lock.agent}`] : "free"],
        ...state.errored.map((file) => ["Unsaved state", `${file.path} on ${file.agent}${orphaned(file.orphaned)}`]),
      ]),
      current.view(),
      h("h2", {}, "Versions"), because(why), table(`Versions of the state of ${task}`, heads, rows, "No version is stored."),
      h("h2", {}, "Differences"), form(), compared ? diffView(compared) : null);
  }

  return {
    every: 10000,
    cares: (event) => event.kind === "run" && event.data && event.data.task === task,
    async look(signal) {
      try {
        ({ state } = await context.get(`${path}/history`, signal));
      } catch (error) {
        if (error.status !== 404 && error.status !== 501) throw error;
        state = null;
      }
      if (!state?.versions.length && !state?.errored.length) {
        context.show(h("p", {}, `The cluster stores no state of ${task}. If the task uses another backend, this lists its resources: `,
          h("code", { class: "command" }, `quorate task terraform ${/^[\w-]+$/.test(task) ? task : "NAME"} -- state list`)));
        return;
      }
      hasTask = (await context.get(`v1/cluster/tasks?task=${part(task)}`, signal)).tasks.length > 0;
      problems = await fetchProblems(`?task=${part(task)}`, signal);
      why = (await rights(signal))("admin", task);
      current.read(state.current);
      render();
    },
  };
}
