// Terraform state stored in the cluster: versions, diffs and restore.

import { announce, badge, formatBytes, facts, h, formatTime, table, linkTo, commandLine, runLink, withCode } from "./dom.js";
import { get, encode, send } from "./api.js";
import { withDialog } from "./dialogs.js";
import { comparison, versionKey } from "./diff.js";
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
    interval: 5000,
    isRelevant: (event) => event.kind === "run" && event.data?.what === "ended",
    async refresh(signal) {
      [{ states }, { tasks }] = await Promise.all([get("v1/cluster/state", signal), get("v1/cluster/tasks", signal)]);
      render();
    },
  };
}

/** The restore request has only a version's number, so this first checks that the number still means the same content. */
async function sendRestore(path, shown, query) {
  const { state } = await get(`${path}/history`);
  if (!state.versions.map(versionKey).includes(versionKey(shown))) throw new Error("The state has changed, and no longer has this version. Nothing was restored.");
  await send("POST", `${path}/restore?version=${shown.version}${query}`);
}

const restore = (task, path, shown) => withDialog(`Restore version ${shown.version} of ${task}?`, async (dialog) => {
  const confirm = async (text, label, query) => {
    await dialog.ask(withCode(text), label);
    await dialog.commit(sendRestore(path, shown, query));
  };
  await confirm("This version will be copied to a new current version, which the next run plans against. Existing resources are not changed.", "Restore version", "")
    .catch((error) => (error.status === 409 ? confirm(error.message, "Force restore", "&force=true") : Promise.reject(error)));
  announce(`Restored version ${shown.version} of ${task}`);
});

/** Creates the view of one state, for the state page and the task page's State tab. `render` redraws the containing page. */
export function stateSection(task, render) {
  const path = `v1/cluster/state/${encode(task)}`;
  let state = null;
  let denial = "";
  let problems = [];
  const contents = new Contents(task, render);
  const comparisonView = comparison(task, path, render);

  function orphaned(found) {
    if (!found) return "";
    return `. Possibly orphaned resources: ${found.count}${found.addresses.length ? ` (${found.addresses.join(", ")})` : ""}`;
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
        version.version === state.current ? "" : actionButton(denial, { onclick: () => restore(task, path, version), "aria-label": `Restore version ${version.version}` }, "Restore"),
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
      contents.view(),
      h("h2", {}, "Versions"), denialHint(denial), table(`State versions of ${task}`, heads, rows, "No stored versions."),
      h("h2", {}, "Compare versions"), comparisonView(state.versions, denial),
    ];
  }

  async function load(signal) {
    try {
      ({ state } = await get(`${path}/history`, signal));
    } catch (error) {
      if (error.status !== 404 && error.status !== 501) throw error;
      state = null;
    }
    if (isEmpty()) return;
    problems = await fetchProblems(`?task=${encode(task)}`, signal);
    denial = (await permissions(signal))("admin", task);
    contents.read(current(state));
  }

  return { load, view, isEmpty };
}

export function statePage(task, context) {
  let hasTask = true;
  const render = () => context.show(section.view(hasTask ? linkTo(task, "tasks", task) : "none"));
  const section = stateSection(task, render);
  return {
    interval: 5000,
    isRelevant: (event) => event.kind === "run" && event.data?.task === task,
    async refresh(signal) {
      hasTask = (await get(`v1/cluster/tasks?task=${encode(task)}`, signal)).tasks.length > 0;
      await section.load(signal);
      render();
    },
  };
}
