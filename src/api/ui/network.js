// The network as a graph, and the answer to "Where is web-7?".

import { badge, h, hint, link, nothing, table, to } from "./dom.js";
import { get, part } from "./api.js";
import { fetchProblems, grouped, problemList, worstOf } from "./attention.js";
import { graph } from "./graph.js";
import { Listing } from "./listing.js";
import { obstacleText } from "./sync.js";
import { definitions } from "./tasks.js";
import { describe, topology } from "./topology.js";

/** `has`: what the task has applied. `listed`: whether its source has the instance now. */
function presence({ has, listed }) {
  if (has === "maybe") return badge("may have it", "waiting");
  if (has === "yes") return listed ? badge("has it", "success") : badge("waits to remove it", "waiting");
  return listed ? badge("waits to add it", "waiting") : badge("does not have it");
}

function whereView({ instance, tasks, seen, error }) {
  if (error) return h("p", { class: "error" }, error);
  const wait = (obstacle) => h("div", {}, obstacleText(obstacle), obstacle.command && h("code", { class: "command" }, obstacle.command));
  const rows = tasks.filter(({ has }) => seen || has !== "no").map((task) => ({ key: task.name, cells: [to(task.name, "tasks", task.name), presence(task), task.obstacles.map(wait)] }));
  return [h("h2", {}, `Where is ${instance}?`), table(`Tasks that watch ${instance}`, ["Task", "Instance", "Waits for"], rows, "No task or source that you may see has this instance.")];
}

const namesOf = (task) => [task.name, ...task.targets, ...task.inputs.map(({ label }) => label)];

export function networkPage(given, context) {
  const listing = new Listing("network", given, render);
  const defined = definitions(context);
  let [tasks, sources, problems, where, opened] = [[], [], [], null, null];

  /** The tasks that the search finds, with those directly before and after them. A whole name finds only itself. */
  function chosen() {
    const exact = tasks.filter((task) => namesOf(task).includes(listing.choice("q")));
    const found = exact.length ? exact : listing.search(tasks, (task) => [...namesOf(task), task.state]);
    const names = new Set(found.map(({ name }) => name));
    const near = new Set(found.flatMap(({ name, earlier }) => [name, ...earlier]));
    return tasks.filter(({ name, earlier }) => near.has(name) || earlier.some((other) => names.has(other)));
  }

  function open({ id, kind, label, names }) {
    opened = opened === id ? null : id;
    if (names.size === 1) location.hash = kind === "task" ? link("tasks", label) : `#/network?q=${part(label)}`;
    render();
    document.querySelector(".members")?.scrollIntoView({ block: "nearest" });
  }

  function ask(event) {
    event.preventDefault();
    listing.choose("instance", event.target.elements.instance.value.trim());
    context.again();
  }

  function render() {
    const nodes = topology(chosen(), tasks, sources);
    for (const node of nodes) node.open = () => open(node);
    const groups = nodes.filter(({ names }) => names.size > 1);
    const group = groups.find(({ id }) => id === opened);
    context.show(
      problemList(grouped(problems.filter(({ subject }) => subject.kind === "source"))),
      h("div", { class: "forms", key: "forms" }, listing.form("task, service, target, state"),
        h("form", { class: "filter", onsubmit: ask }, h("label", { for: "instance" }, "Where is"),
          h("input", { id: "instance", type: "search", placeholder: "web-7 or 10.0.0.7:80", value: listing.choice("instance") }), h("button", {}, "Find"))),
      where && whereView(where),
      nodes.length ? graph(nodes) : nothing("No task to show."),
      hint("Arrows show the way of a change. A target has the state of its worst task.", groups.length ? " Choose a box with a number to see its names." : null),
      group && [h("h2", {}, `${group.label}, ${group.state}`), h("p", { class: "buttons members" }, [...group.names].map((name) => h("a", { href: `#/network?q=${part(name)}` }, name)))]);
  }

  async function locate(instance, signal) {
    try {
      return instance && { ...(await get(`v1/instances/${part(instance)}`, signal)).body, instance };
    } catch (error) {
      return { error: error.message };
    }
  }

  return {
    every: 3000,
    async look(signal) {
      let answer;
      [answer, problems, where] = await Promise.all([context.get("v1/cluster/tasks", signal), fetchProblems("", signal), locate(listing.choice("instance"), signal)]);
      const byName = await defined(answer.tasks, signal);
      const worst = worstOf("task", problems);
      tasks = answer.tasks.map((now) => describe(now, byName.get(now.name), worst.get(now.name)));
      sources = answer.sources || [];
      render();
    },
  };
}
