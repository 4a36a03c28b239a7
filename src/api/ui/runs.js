// The runs of all tasks. The agent applies the filter, so it also finds runs that are not among the newest.

import { h, table, to } from "./dom.js";
import { RUN_HEADS, runCells } from "./task.js";

const LIMIT = 100;
const OUTCOMES = ["running", "success", "failure", "timed-out", "planned", "cancelled", "interrupted"];

export function runsPage(given, context) {
  const wanted = new URLSearchParams([...given].filter(([name]) => ["task", "outcome", "trigger", "changes"].includes(name)));
  const triggers = new Set();
  let tasks = null;

  function choose(name, value) {
    if (value) wanted.set(name, value);
    else wanted.delete(name);
    history.replaceState(null, "", `#/runs${wanted.size ? `?${wanted}` : ""}`);
    context.again();
  }

  function choice(name, label, values) {
    const chosen = wanted.get(name) || "";
    const options = [...new Set(["", ...values, chosen])].map((value) => h("option", { key: value, value, selected: value === chosen }, value || "any"));
    return h("span", {}, h("label", { for: name }, label), " ", h("select", { id: name, onchange: (event) => choose(name, event.target.value) }, options));
  }

  function form() {
    const onchange = (event) => choose("changes", event.target.checked ? "true" : "");
    return h("form", { class: "filter", role: "search", onsubmit: (event) => event.preventDefault() },
      choice("task", "Task", tasks), choice("outcome", "Outcome", OUTCOMES), choice("trigger", "Trigger", [...triggers].sort()),
      h("label", {}, h("input", { id: "changes", type: "checkbox", checked: wanted.get("changes") === "true", onchange }), " with changes"));
  }

  return {
    every: 5000,
    cares: (event) => event.kind !== "member",
    async look(signal) {
      const { runs, answered_by: by } = await context.get(`v1/runs?limit=${LIMIT}&${wanted}`, signal);
      if (!tasks || runs.some((run) => !tasks.includes(run.task))) {
        tasks = (await context.get("v1/cluster/tasks", signal)).tasks.map((task) => task.name).sort();
      }
      for (const { trigger } of runs) if (trigger) triggers.add(trigger);
      const rows = runs.map((run) => {
        const [id, ...rest] = runCells(run);
        return { key: run.id, cells: [id, to(run.task, "tasks", run.task), ...rest] };
      });
      context.show(form(),
        h("p", { class: "hint", role: "status" }, `${runs.length === LIMIT ? "The newest " : ""}${runs.length} run${runs.length === 1 ? "" : "s"}, as reported by ${by}`),
        table("Runs", [RUN_HEADS[0], "Task", ...RUN_HEADS.slice(1)], rows, wanted.size ? "No run matches." : "Nothing has run yet."));
    },
  };
}
