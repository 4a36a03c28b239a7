// The network page: the dependency graph and the instance search.

import { h, hint, pageUrl, placeholder } from "./dom.js";
import { encode } from "./api.js";
import { fetchProblems, grouped, problemList, worstOf } from "./attention.js";
import { graph } from "./graph.js";
import { Listing } from "./listing.js";
import { instanceSearch } from "./search.js";
import { definitionCache } from "./tasks.js";
import { describe, topology } from "./topology.js";

const namesOf = (task) => [task.name, ...task.targets, ...task.inputs.map(({ label }) => label)];

export function networkPage(params, context) {
  const listing = new Listing("network", params, render);
  const loadDefinitions = definitionCache(context);
  const search = instanceSearch(render);
  let [tasks, sources, problems, opened] = [[], [], [], null];

  /** Returns the tasks that match the search, with their direct dependencies and dependents. Exact matches take precedence. */
  function matchingTasks() {
    const exact = tasks.filter((task) => namesOf(task).includes(listing.param("q")));
    const found = exact.length ? exact : listing.search(tasks, (task) => [...namesOf(task), task.state, task.sync?.state, task.sync?.reason?.name]);
    const names = new Set(found.map(({ name }) => name));
    const near = new Set(found.flatMap(({ name, earlier }) => [name, ...earlier]));
    return tasks.filter(({ name, earlier }) => near.has(name) || earlier.some((other) => names.has(other)));
  }

  function open({ id, kind, label, names }) {
    opened = opened === id ? null : id;
    if (names.size === 1) location.hash = kind === "task" ? pageUrl("tasks", label) : `#/network?q=${encode(label)}`;
    render();
    document.querySelector(".members")?.scrollIntoView({ block: "nearest" });
  }

  function findInstance(event) {
    event.preventDefault();
    listing.setParam("instance", event.target.elements.instance.value.trim());
    search.reset();
    context.refresh();
  }

  function render() {
    const nodes = topology(matchingTasks(), tasks, sources);
    for (const node of nodes) node.open = () => open(node);
    const groups = nodes.filter(({ names }) => names.size > 1);
    const group = groups.find(({ id }) => id === opened);
    context.show(
      problemList(grouped(problems.filter(({ subject }) => subject.kind === "source"))),
      h("div", { class: "forms", key: "forms" }, listing.form("task, service, target, status"),
        h("form", { class: "filter", onsubmit: findInstance }, h("label", { for: "instance" }, "Instance"),
          h("input", { id: "instance", type: "search", placeholder: "web-7 or 10.0.0.7:80", value: listing.param("instance") }), h("button", {}, "Find"))),
      search.view(),
      nodes.length ? graph(nodes) : placeholder("No tasks to show."),
      hint("Arrows show how changes propagate. A target shows the worst status of its tasks.", groups.length ? " Select a group to expand it." : null),
      group && [h("h2", {}, `${group.label}, ${group.state}`), h("p", { class: "buttons members" }, [...group.names].map((name) => h("a", { href: `#/network?q=${encode(name)}` }, name)))]);
  }

  return {
    interval: 3000,
    async refresh(signal) {
      let response;
      [response, problems] = await Promise.all([context.get("v1/cluster/tasks", signal), fetchProblems("", signal), search.load(listing.param("instance"), signal)]);
      const byName = await loadDefinitions(response.tasks, signal);
      const worst = worstOf("task", problems);
      tasks = response.tasks.map((task) => describe(task, byName.get(task.name), worst.get(task.name)));
      sources = response.sources || [];
      render();
    },
  };
}
