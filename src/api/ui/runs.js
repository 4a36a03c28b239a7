// The run list. Filters are applied on the server, so they also find older runs.

import { errorText, h, linkTo, placeholder, plural } from "./dom.js";
import { get, tryGet } from "./api.js";
import { instant, Listing } from "./listing.js";
import { refreshPage } from "./live.js";
import { RUN_HEADS, runCells } from "./task.js";

const LIMIT = 500;
const OUTCOMES = ["running", "success", "failure", "timed-out", "planned", "cancelled", "interrupted"];

const HEADS = [RUN_HEADS[0], "Task", ...RUN_HEADS.slice(1)];
const ORDERS = {
  Task: (run) => run.task,
  Outcome: (run) => run.outcome || run.state,
  Started: (run) => instant(run.start_time),
  Duration: (run) => run.took_ms || 0,
  Trigger: (run) => run.trigger || "",
};

function row(run) {
  const [id, ...rest] = runCells(run);
  return { key: run.id, cells: [id, linkTo(run.task, "tasks", run.task), ...rest] };
}

export function runsPage(params, context) {
  const listing = new Listing("runs", params, render);
  const triggers = new Set();
  let tasks = null;
  // The response for the current filters.
  let response = null;

  function setFilter(name, value) {
    response = null;
    listing.setParam(name, value);
    refreshPage();
  }

  function dropdown(name, label, values) {
    const chosen = listing.param(name);
    const options = [...new Set(["", ...values, chosen])].map((value) => h("option", { key: value, value, selected: value === chosen }, value || "any"));
    return h("span", {}, h("label", { for: name }, label), " ", h("select", { id: name, onchange: (event) => setFilter(name, event.target.value) }, options));
  }

  function form() {
    const onchange = (event) => setFilter("changes", event.target.checked ? "true" : "");
    return listing.form("task, run, error",
      dropdown("task", "Task", tasks), dropdown("outcome", "Outcome", OUTCOMES), dropdown("trigger", "Trigger", [...triggers].sort()),
      h("label", {}, h("input", { id: "changes", type: "checkbox", checked: listing.param("changes") === "true", onchange }), " with changes"));
  }

  function render() {
    if (!response?.body) return context.show(form(), response ? errorText(response.error.message) : placeholder("Loading…"));
    const { runs, answered_by: by } = response.body;
    const items = listing.search(runs, (run) => [run.task, run.id, run.error, run.asked_by]);
    const count = `${plural(items.length, "run")}${runs.length === LIMIT ? ` among the latest ${LIMIT}` : ""}`;
    context.show(form(),
      h("p", { class: "hint", role: "status" }, `${count}, reported by ${by}`),
      listing.table({ caption: "Runs", heads: HEADS, items, row, orders: ORDERS, empty: params.size ? "No matching runs." : "No runs yet." }));
  }

  return {
    interval: 5000,
    isRelevant: (event) => event.kind !== "member",
    async refresh(signal) {
      const filters = new URLSearchParams([...params].filter(([name]) => ["task", "outcome", "trigger", "changes"].includes(name)));
      const fresh = await tryGet(`v1/runs?limit=${LIMIT}&${filters}`, signal);
      // The form must remain, so that the user can correct an invalid filter.
      if (fresh.error && fresh.error.status !== 400) throw fresh.error;
      const runs = fresh.body?.runs ?? [];
      if (!tasks || runs.some((run) => !tasks.includes(run.task))) {
        tasks = (await get("v1/cluster/tasks", signal)).tasks.map((task) => task.name).sort();
      }
      response = fresh;
      for (const { trigger } of runs) if (trigger) triggers.add(trigger);
      render();
    },
  };
}
