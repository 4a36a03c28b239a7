// The network page: the dependency graph and the instance search.

import { h, hint, pageUrl, placeholder } from "./dom.js";
import { encode, get, tryGet } from "./api.js";
import { fetchProblems, grouped, problemList, worstOf } from "./attention.js";
import { graph } from "./graph.js";
import { Listing } from "./listing.js";
import { instanceSearch } from "./search.js";
import { definitionCache } from "./tasks.js";
import { describe, topology } from "./topology.js";

const ownNames = (task) => [task.name, ...task.targets];
const labels = (task) => task.inputs.map(({ label }) => label);

export function networkPage(params, context) {
  const listing = new Listing("network", params, () => { context.refreshExtra(); render(); });
  const loadDefinitions = definitionCache();
  const search = instanceSearch(render);
  let [tasks, sources, problems, opened] = [null, [], [], null];
  // The tasks that have the searched service. Only the leader knows which ones have it through a regexp.
  let lookup = { service: "", tasks: [] };
  const searched = () => listing.param("q").trim();
  search.start(listing.param("instance"));

  /** Adds the direct dependencies and dependents of tasks. */
  function withNeighbors(found) {
    const names = new Set(found.map(({ name }) => name));
    const near = new Set(found.flatMap(({ name, earlier }) => [name, ...earlier]));
    return tasks.filter(({ name, earlier }) => near.has(name) || earlier.some((other) => names.has(other)));
  }

  /** Returns the tasks to draw. Exact matches take precedence, and a task that matches only by an input has no neighbors. */
  function matchingTasks() {
    const text = searched();
    const hasInput = (task) => lookup.tasks.includes(task.name) || labels(task).includes(text);
    const named = tasks.filter((task) => ownNames(task).includes(text));
    if (named.length || tasks.some(hasInput)) {
      const near = new Set(withNeighbors(named));
      const isSearched = ({ label, isRegexp }) => isRegexp || label.toLowerCase() === text.toLowerCase();
      return tasks.flatMap((task) => (near.has(task) ? task : hasInput(task) ? { ...task, inputs: task.inputs.filter(isSearched) } : []));
    }
    const near = withNeighbors(listing.search(tasks, (task) => [...ownNames(task), task.state, task.sync?.state, task.sync?.reason?.name]));
    return [...new Set([...near, ...listing.search(tasks, (task) => [...ownNames(task), ...labels(task), task.state])])];
  }

  function open({ id, kind, label, names }) {
    opened = opened === id ? null : id;
    if (names.size === 1) location.hash = kind === "task" ? pageUrl("tasks", label) : `#/network?q=${encode(label)}`;
    render();
    document.querySelector(".members")?.scrollIntoView({ block: "nearest" });
  }

  function findInstance(event) {
    event.preventDefault();
    const instance = event.target.elements.instance.value.trim();
    search.start(instance);
    listing.setParam("instance", instance);
  }

  function render() {
    if (!tasks) return;
    const isLoading = lookup.service !== searched();
    const nodes = isLoading ? [] : topology(matchingTasks(), tasks, sources);
    for (const node of nodes) node.open = () => open(node);
    const groups = nodes.filter(({ names }) => names.size > 1);
    const group = groups.find(({ id }) => id === opened);
    context.show(
      problemList(grouped(problems.filter(({ subject }) => subject.kind === "source"))),
      h("div", { class: "forms", key: "forms" }, listing.form("task, service, target, status"),
        h("form", { class: "filter", onsubmit: findInstance }, h("label", { for: "instance" }, "Instance"),
          h("input", { id: "instance", type: "search", placeholder: "web-7 or 10.0.0.7:80", value: listing.param("instance") }), h("button", {}, "Find"))),
      search.view(),
      nodes.length ? graph(nodes) : placeholder(isLoading ? "Loading…" : "No tasks to show."),
      !isLoading && lookup.error && hint("Tasks that have the service through a regexp may be missing, because the leader did not list them."),
      hint("Arrows show how changes propagate. A target shows the worst status of its tasks.", groups.length ? " Select a group to expand it." : null),
      group && [h("h2", {}, `${group.label}, ${group.state}`), h("p", { class: "buttons members" }, [...group.names].map((name) => h("a", { href: `#/network?q=${encode(name)}` }, name)))]);
  }

  return {
    interval: 3000,
    async refresh(signal) {
      const [response, reported] = await Promise.all([get("v1/cluster/tasks", signal), fetchProblems("", signal)]);
      const byName = await loadDefinitions(response.tasks, signal);
      const worst = worstOf("task", reported);
      problems = reported;
      tasks = response.tasks.map((task) => describe(task, byName.get(task.name), worst.get(task.name)));
      sources = response.sources || [];
      search.refresh(response.tasks);
      render();
    },
    async refreshExtra(signal) {
      const service = searched();
      const { body, error } = service ? await tryGet(`v1/service-tasks?service=${encode(service)}`, signal) : {};
      const previous = lookup;
      lookup = { service, tasks: body?.tasks ?? [], error };
      if (JSON.stringify(lookup) !== JSON.stringify(previous)) render();
    },
  };
}
