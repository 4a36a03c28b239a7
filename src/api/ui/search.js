// The instance search: each task's live state, and the explanation, which queries the sources once for each search,
// and again after a run of one of its tasks. Its requests are no part of the page's refresh, because they can take ten seconds.

import { badge, errorText, formatTime, h, hint, linkTo, placeholder, runLink, table, withCode } from "./dom.js";
import { encode, tryGet } from "./api.js";
import { suggestedRollback } from "./rollback.js";
import { errorLine, obstacleText, stepList } from "./status.js";

/** Renders an instance's state in a task. `has` is whether the task applied it, and `listed` is whether the source still lists it. */
function presence({ has, listed }) {
  if (has === "maybe") return badge("unconfirmed", "waiting");
  if (has === "yes") return listed ? badge("applied", "success") : badge("pending removal", "waiting");
  return listed ? badge("pending add", "waiting") : badge("not present");
}

/** `statuses` has each task's current status by name. */
function taskTable(instance, tasks, statuses) {
  const wait = (obstacle) => h("div", {}, obstacleText(obstacle), stepList(obstacle));
  const row = ({ name, obstacles, excluded, reported, runs = [], ...state }) => ({
    key: name,
    cells: [linkTo(name, "tasks", name), presence(state), [
      excluded && h("div", {}, withCode(excluded)), reported && errorText(reported), obstacles.map(wait), errorLine(statuses.get(name)?.summary.error), suggestedRollback(name, obstacles),
      runs.map(({ change, run, start_time: at }) => h("div", {}, `${change} at `, formatTime(at), " by run ", runLink(run))),
    ]],
  });
  return table(`Tasks that watch ${instance}`, ["Task", "Instance", "Details"], tasks.map(row), "Instance not found in any task or source that you can view.");
}

const matchView = ({ id, service, source }) => [
  h("h3", {}, [service ? `${id} of ${service}` : id, source?.address, source?.node, source?.datacenter].filter(Boolean).join(", ")),
  source?.reasons.map((reason) => h("p", { class: source.status === "passing" ? "hint" : "quote" }, reason)),
];

/** Says what was searched, and why the search may have missed the instance. */
function searchNotes({ matches, more_matches: more, sources, unsearched_tasks: unsearched, hint: advice }) {
  const isMissing = !matches.length || matches.some(({ source }) => ["absent", "unknown"].includes(source?.status));
  return [
    more > 0 && hint(`${more} more instances match. Search for an address and port.`), advice && hint(advice),
    sources.map(({ name, services, errors, missing_permissions: missing }) => [
      isMissing && services.length > 0 && hint(`Searched ${name}: only ${services.join(", ")}`),
      errors.map((error) => errorText(`Could not read ${name}: ${error}`)),
      isMissing && missing.map((text) => errorText(`${name} may hide instances from the agent: ${text}`)),
    ]),
    unsearched.length > 0 && hint(`Reading the sources of ${unsearched.join(", ")} requires the operate role.`),
  ];
}

/** Creates the search. `render` is called when a response arrives. */
export function instanceSearch(render) {
  let search = null;
  let statuses = new Map();
  const latestRun = (from, name) => from.get(name)?.events[0]?.id;

  /** Requests `live` or `explained`, unless that request is pending. */
  async function load(current, part, query = "") {
    if (current.pending.has(part)) return;
    current.pending.add(part);
    const asOf = { at: new Date().toISOString(), statuses };
    current[part] = { ...asOf, ...await tryGet(`v1/instances/${encode(current.instance)}${query}`) };
    current.pending.delete(part);
    if (search === current) render();
  }

  function hasNewRun({ live, explained }) {
    const tasks = [...live?.body?.tasks ?? [], ...explained.body?.explanation?.matches.flatMap((match) => match.tasks) ?? []];
    return tasks.some(({ name }) => latestRun(statuses, name) !== latestRun(explained.statuses, name));
  }

  function update() {
    // A URL cannot have these as a path segment.
    if (!search || /^\.\.?$/.test(search.instance)) return;
    load(search, "live");
    if (!search.explained || hasNewRun(search)) load(search, "explained", "?explain=true");
  }

  return {
    /** Starts a new search, even for the same instance. It waits for the first call to `refresh`. */
    start(instance) {
      search = instance ? { instance, pending: new Set() } : null;
      if (statuses.size) update();
    },
    /** Updates the search with the response from `v1/cluster/tasks`. */
    refresh(tasks) {
      statuses = new Map(tasks.map((task) => [task.name, task]));
      update();
    },
    view() {
      if (!search) return null;
      const { instance, live, explained, pending } = search;
      const section = (...content) => h("section", { key: "search", id: "search" }, h("h2", {}, `Instance ${instance}`), content);
      if (!live) return section(placeholder(pending.size ? "Loading…" : "Enter an instance ID or address."));
      const explanation = explained?.body?.explanation;
      const matches = explanation?.matches ?? [];
      // The live state replaces that of a single match. It is an error if the ID is ambiguous.
      const withReasons = (task) => { const { excluded, reported, runs } = matches[0]?.tasks.find(({ name }) => name === task.name) ?? {}; return { ...task, excluded, reported, runs }; };
      const liveTable = () => (live.error ? errorText(live.error.message) : taskTable(instance, live.body.tasks.map(withReasons), statuses));
      const isLive = matches.length === 0 || (matches.length === 1 && live.body?.seen);
      return section(
        isLive ? [matches.map(matchView), liveTable()] : matches.map((match) => [matchView(match), taskTable(match.id, match.tasks, statuses)]),
        explanation ? [searchNotes(explanation), hint("Reasons as of ", formatTime(explained.at), ". Select Find to update them.")]
          : !explained ? hint("Querying the sources…")
            : !live.error && errorText(explained.error.message));
    },
  };
}
