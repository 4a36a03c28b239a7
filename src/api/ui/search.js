// The instance search: each task's live state, and the explanation, which queries the sources once for each search.

import { badge, errorText, formatTime, h, hint, linkTo, runLink, table, withCode } from "./dom.js";
import { encode, tryGet } from "./api.js";
import { suggestedRollback } from "./rollback.js";
import { obstacleText, stepList } from "./status.js";

/** Renders an instance's state in a task. `has` is whether the task applied it, and `listed` is whether the source still lists it. */
function presence({ has, listed }) {
  if (has === "maybe") return badge("unconfirmed", "waiting");
  if (has === "yes") return listed ? badge("applied", "success") : badge("pending removal", "waiting");
  return listed ? badge("pending add", "waiting") : badge("not present");
}

function taskTable(instance, tasks) {
  const wait = (obstacle) => h("div", {}, obstacleText(obstacle), stepList(obstacle));
  const row = ({ name, obstacles, excluded, runs = [], ...state }) => ({
    key: name,
    cells: [linkTo(name, "tasks", name), presence(state), [
      excluded && h("div", {}, withCode(excluded)), obstacles.map(wait), suggestedRollback(name, obstacles),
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

/** Creates the search. `render` is called when an explanation arrives, which can take ten seconds. */
export function instanceSearch(render) {
  let search = null;

  return {
    /** Makes the next `load` a new search, even for the same instance. */
    reset() { search = null; },
    async load(instance, signal) {
      if (!instance) return this.reset();
      const path = `v1/instances/${encode(instance)}`;
      if (search?.instance !== instance) {
        const started = { instance, at: new Date().toISOString() };
        search = started;
        tryGet(`${path}?explain=true`).then((response) => { started.explained = response; if (search === started) render(); });
      }
      const current = search;
      current.live = await tryGet(path, signal);
    },
    view() {
      if (!search?.live) return null;
      const { instance, at, live, explained } = search;
      const explanation = explained?.body?.explanation;
      const matches = explanation?.matches ?? [];
      // The live state replaces that of a single match. It is an error if the ID is ambiguous.
      const withReasons = (task) => { const { excluded, runs } = matches[0]?.tasks.find(({ name }) => name === task.name) ?? {}; return { ...task, excluded, runs }; };
      const liveTable = () => (live.error ? errorText(live.error.message) : taskTable(instance, live.body.tasks.map(withReasons)));
      const isLive = matches.length === 0 || (matches.length === 1 && live.body?.seen);
      return h("section", { key: "search", id: "search" }, h("h2", {}, `Instance ${instance}`),
        isLive ? [matches.map(matchView), liveTable()] : matches.map((match) => [matchView(match), taskTable(match.id, match.tasks)]),
        explanation ? [searchNotes(explanation), hint("Reasons as of ", formatTime(at), ". Select Find to update them.")]
          : !explained ? hint("Querying the sources…")
            : !live.error && errorText(explained.error.message));
    },
  };
}
