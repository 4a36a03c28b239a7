// A task's instances, each with whether the task has applied it.

import { badge, h, hint, placeholder, plural, table } from "./dom.js";
import { tryGet } from "./api.js";

const ROWS = 100;
const NOTES = {
  unconfirmed: "Unconfirmed: applied earlier, but this leader cannot verify the address and health until a run succeeds.",
  overridden: "Overridden: an earlier condition block has an instance with the same key.",
};

const stateBadge = (state, count) => badge(`${count ?? ""} ${state.replace("-", " ")}`.trim(), state.startsWith("pending") ? "waiting" : state);

export const endpoint = ({ address, port }) => (port ? `${address.includes(":") ? `[${address}]` : address}:${port}` : address);

const row = (one) => ({
  cells: [
    h("span", { title: one.key }, one.id), stateBadge(one.state), endpoint(one),
    [one.service, one.status !== "passing" && [" ", badge(one.status)]], [one.node, one.datacenter].filter(Boolean).join(", "),
  ],
});

function list({ instances, counts, unnamed_removals: unnamed, complete }) {
  const more = Object.values(counts).reduce((sum, count) => sum + count, 0) - unnamed - instances.length;
  return [
    [
      !complete && "A source has not responded, so instances and pending removals may be missing.",
      unnamed && `${plural(unnamed, "pending removal")} cannot be named after a failover or restart.`,
      ...Object.keys(counts).map((state) => NOTES[state]),
    ].filter(Boolean).map((text) => hint(text)),
    table("Instances", ["Instance", "State", "Address", "Service", "Node"], instances.map(row), complete && "The sources list no instances."),
    more > 0 && hint(`${more} more not shown. `, h("a", { href: "#/network" }, "Find an instance")),
  ];
}

/** Fetches the instances of the task at API `path`. Returns a function that renders them, or `null` if the task watches none. */
export async function loadInstances(path, { definition, denial }, signal) {
  if (![definition.condition, definition.module_input, ...definition.conditions ?? []].some((block) => block?.services)) return null;
  const { body, error } = denial ? {} : await tryGet(`${path}/instances?limit=${ROWS}`, signal);
  const reason = denial ? `Viewing instances ${denial}.` : [400, 403].includes(error?.status) ? "The leader's version cannot list instances. See the Inputs tab." : error?.message;
  return () => h("section", { key: "instances", id: "instances" },
    h("h2", {}, "Instances", Object.entries(body?.counts ?? {}).map((entry) => [" ", stateBadge(...entry)])), body ? list(body) : placeholder(reason));
}
