// The runs of all tasks. The agent applies the filter, so it also finds runs that are not among the newest.

import { h, to } from "./dom.js";
import { instant, Listing } from "./listing.js";
import { RUN_HEADS, runCells } from "./task.js";

const LIMIT = 500;
const OUTCOMES = ["running", "success", "failure", "timed-out", "planned", "cancelled", "interrupted"];

const HEADS = [RUN_HEADS[0], "Task", ...RUN_HEADS.slice(1)];
const ORDERS = {
  Task: (run) => run.task,
  Outcome: (run) => run.outcome || run.state,
  Began: (run) => instant(run.start_time),
  Took: (run) => run.took_ms || 0,
  Trigger: (run) => run.trigger || "",
};

function row(run) {
  const [id, ...rest] = runCells(run);
  return { key: run.id, cells: [id, to(run.task, "tasks", run.task), ...rest] };
}

export function runsPage(given, context) {
  const listing = new Listing("runs", given, render);
  const triggers = new Set();
  let tasks = null;
  let answer = null;

  function choose(name, value) {
    listing.choose(name, value);
    context.again();
  }

  function choice(name, label, values) {
    const chosen = listing.choice(name);
    const options = [...new Set(["", ...values, chosen])].map((value) => h("option", { key: value, value, selected: value === chosen }, value || "any"));
    return h("span", {}, h("label", { for: name }, label), " ", h("select", { id: name, onchange: (event) => choose(name, event.target.value) }, options));
  }

  function form() {
    const onchange = (event) => choose("changes", event.target.checked ? "true" : "");
    return listing.form("task, run, error",
      choice("task", "Task", tasks), choice("outcome", "Outcome", OUTCOMES), choice("trigger", "Trigger", [...triggers].sort()),
      h("label", {}, h("input", { id: "changes", type: "checkbox", checked: listing.choice("changes") === "true", onchange }), " with changes"));
  }

  function render() {
    const { runs, answered_by: by } = answer;
    const items = listing.search(runs, (run) => [run.task, run.id, run.error, run.asked_by]);
    const count = `${items.length} run${items.length === 1 ? "" : "s"}${runs.length === LIMIT ? ` among the newest ${LIMIT}` : ""}`;
    context.show(form(),
      h("p", { class: "hint", role: "status" }, `${count}, as reported by ${by}`),
      listing.table({ caption: "Runs", heads: HEADS, items, row, orders: ORDERS, empty: given.size ? "No run matches." : "Nothing has run yet." }));
  }

  return {
    every: 5000,
    cares: (event) => event.kind !== "member",
    async look(signal) {
      const wanted = new URLSearchParams([...given].filter(([name]) => ["task", "outcome", "trigger", "changes"].includes(name)));
      answer = await context.get(`v1/runs?limit=${LIMIT}&${wanted}`, signal);
      const { runs } = answer;
      if (!tasks || runs.some((run) => !tasks.includes(run.task))) {
        tasks = (await context.get("v1/cluster/tasks", signal)).tasks.map((task) => task.name).sort();
      }
      for (const { trigger } of runs) if (trigger) triggers.add(trigger);
      render();
    },
  };
}
