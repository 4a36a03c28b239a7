// Converts tasks to graph nodes: sources, tasks in dependency order, and targets.

import { statusOf } from "./status.js";

/** Nodes are grouped if a column would have more rows than this. */
const ROWS = 20;

/** Returns a task's inputs. `origin` is the source, such as Consul or an inventory, and `label` is the service or key. */
function inputsOf({ condition, conditions = [condition], module_input: inputs }) {
  return [...conditions, inputs].flatMap((block) => Object.entries(block || {})).flatMap(([kind, of]) => {
    if (kind === "outputs") return [];
    if (kind === "schedule" || kind === "members") return { origin: kind, label: of.cron ?? "cluster" };
    const { inventory: source = "", datacenter = "" } = of;
    const origin = source ? `inventory ${source}` : `Consul ${datacenter}`.trim();
    return (of.names?.length ? of.names : [of.path ?? `~ ${of.regexp}`]).map((label) => ({ origin, label, source, datacenter, isRegexp: label === `~ ${of.regexp}` }));
  });
}

/** Returns how a task's node is drawn. An in-sync task with a problem, such as drift, is highlighted like a waiting task. */
function stateOf(task, problem) {
  const { id, label, icon, tone, rank } = statusOf(task);
  return id === "in-sync" && problem ? { icon, tone: "busy", rank: rank - 0.5, state: `${label} (${problem.kind})` } : { icon, tone, rank, state: label };
}

/** Extracts the task fields that the graph uses. `problem` is the task's most urgent problem. */
export function describe(task, definition = {}, problem = null) {
  const earlier = [...(definition.after || []), ...(definition.module_input?.outputs?.tasks || [])];
  const isMissingInput = task.obstacles.some(({ name }) => name === "source-failing" || name === "no-inputs");
  const stale = task.stale_sources ?? [];
  return { name: task.name, sync: task.sync, stale, inputs: inputsOf(definition), earlier, targets: definition.targets || [], isMissingInput, ...stateOf(task, problem) };
}

/** Builds the nodes. `detail` is "all" (no grouping), "targets" (group tasks by sources, status and targets) or "states" (by sources and status). */
function build(tasks, sources, worstOfTarget, detail) {
  const nodes = new Map();
  const add = (kind, key, name, from, fields) => {
    const id = JSON.stringify([kind, key]);
    const node = nodes.get(id) ?? { id, kind, names: new Set(), from: new Set(), ...fields };
    node.names.add(name);
    node.label = node.names.size > 1 ? `${node.names.size} ${kind === "source" ? "input" : kind}s` : name;
    for (const other of from) node.from.add(other);
    nodes.set(id, node);
    return node;
  };
  const addSource = ({ origin, label, source, datacenter }, task) => {
    const report = sources.find(({ name = "" }) => name === source);
    const node = add("source", [origin, detail === "all" && label], label, [], { column: 0, state: origin, tone: report && !report.waiting ? "good" : "neutral" });
    const isStale = task.stale.some((it) => it.name === source && it.datacenter === datacenter);
    if (isStale) return Object.assign(node, { tone: "bad", state: `${origin} is stale` });
    const fails = report?.faults.some(({ queries = [], datacenters = [], default_datacenter: isDefault }) =>
      !queries.length || (datacenter ? datacenters.includes(datacenter) : isDefault || !datacenters.length));
    return fails && task.isMissingInput && !task.stale.length ? Object.assign(node, { tone: "bad", state: `${origin} is failing` }) : node;
  };
  const first = Number(tasks.some(({ inputs }) => inputs.length));
  const unplaced = new Map(tasks.map((task) => [task.name, task]));
  const placed = new Map();
  const users = new Map();
  const addTask = (name) => {
    const task = unplaced.get(name);
    if (!unplaced.delete(name)) return placed.get(name);
    const { state, tone, icon, targets } = task;
    const inputs = task.inputs.map((input) => addSource(input, task));
    const from = [...inputs, ...task.earlier.map(addTask).filter(Boolean)];
    const column = Math.max(first, ...from.map((node) => node.column + 1));
    const key = detail === "all" ? name : [column, state, tone, [...new Set(inputs)].map(({ id }) => id), detail === "targets" && targets];
    const node = add("task", key, name, from, { column, state, tone, icon });
    placed.set(name, node);
    for (const target of targets) users.set(target, (users.get(target) ?? new Set()).add(node));
    return node;
  };
  for (const { name } of tasks) addTask(name);
  const column = Math.max(...[...placed.values()].map((node) => node.column)) + 1;
  for (const [name, from] of users) {
    const { tone, state, icon } = worstOfTarget.get(name);
    add("target", detail === "states" ? [tone, state] : name, name, from, { column, tone, state, icon });
  }
  return [...nodes.values()];
}

/** Returns the most detailed graph of `tasks` that is still readable. A target's status is derived from `all` tasks. */
export function topology(tasks, all, sources) {
  const worstLast = [...all].sort((one, other) => other.rank - one.rank);
  const worstOfTarget = new Map(worstLast.flatMap((task) => task.targets.map((target) => [target, task])));
  let nodes;
  for (const detail of ["all", "targets", "states"]) {
    nodes = build(tasks, sources, worstOfTarget, detail);
    const heights = [];
    for (const { column } of nodes) heights[column] = (heights[column] ?? 0) + 1;
    if (heights.every((height) => height <= ROWS)) break;
  }
  return nodes;
}
