// The cluster page: members, leadership history and events, as this agent sees them.

import { badge, facts, h, hint, formatTime, placeholder, formatDuration, subline, table, relativeTime } from "./dom.js";
import { get, isRefusal } from "./api.js";
import { pauseCluster, resumeCluster, stepDown, toggleDrain } from "./actions.js";
import { fetchProblems, grouped, problemList } from "./attention.js";
import { listen } from "./live.js";
import { denialHint, actionButton, permissions } from "./permissions.js";

const MAX_EVENTS = 20;

/** Renders a member's active runs, capacity, labels and drain button. */
function executorCell(executor, drain, denial) {
  if (!executor) return "";
  const { id, labels, capacity, running, drained, here } = executor;
  const labelText = Object.entries(labels).map(([name, value]) => `${name}=${value}`).join(" ");
  return [
    here ? `${running}/${capacity} ` : "", drained ? [badge("drained", "waiting"), " "] : null,
    actionButton(denial, { onclick: () => drain(executor), "aria-label": drained ? `Stop draining ${id}` : `Drain ${id}` }, drained ? "Stop draining" : "Drain"),
    labelText ? subline(labelText) : null,
  ];
}

function members(cluster, executors, denial) {
  const drain = (executor) => toggleDrain(executor, executors, cluster.leader);
  const isDelegated = executors.length > 0;
  const heads = ["Member", "State", "Time in state", "Health", "Voter", ...(isDelegated ? ["Runs"] : []), "API address", "Gossip address", "Version", "Incarnation"];
  const rows = cluster.members.map((member) => ({
    key: member.id,
    class: member.leader ? "lead" : "",
    cells: [
      [member.id, member.leader ? [" ", badge("leader")] : null, member.role === "witness" ? [" ", badge("witness")] : null, member.id === cluster.observed_by ? [" ", badge("this agent")] : null],
      badge(member.state),
      member.state_since ? relativeTime(member.state_since, "for") : "unknown",
      health(cluster, member),
      member.voter ? "yes" : "no",
      ...(isDelegated ? [executorCell(executors.find((one) => one.id === member.id), drain, denial)] : []),
      [member.address && member.address !== member.api_address ? `${member.address} ` : "", member.api_address || "Unix socket"],
      member.gossip_address,
      member.version,
      String(member.incarnation),
    ],
  }));
  return table("Members", heads, rows, "No members discovered yet.");
}

/** Renders a member's failed dependency checks, or else its health score. A slow member extends its gossip timeouts by this score. */
function health({ details }, { id, state }) {
  const vitals = details.vitals?.[id];
  if (!vitals) return state === "alive" ? h("span", { class: "none" }, "no response") : "";
  if (Object.keys(vitals.cannot_work ?? {}).length) return vitals.only_pool_sources_fail ? badge("cannot read a pool source", "suspect") : badge("cannot run tasks", "down");
  const score = vitals.health_score;
  return h("span", { title: "Lifeguard health score, from 0 (healthy) to 8" }, badge(score === 0 ? "good" : `slow, ${score} of 8`, score === 0 ? "alive" : score > 2 ? "down" : "suspect"));
}

/** Describes the remaining lease time. A follower shows the value that it last fetched from the leader. */
function lease({ details, leader, observed_by: observer }) {
  const vitals = details.vitals?.[leader];
  const left = details.lease_left_ms ?? vitals?.lease_left_ms;
  if (left === null || left === undefined) return details.leading ? "" : `${leader} has not reported the remaining time`;
  const age = leader === observer || !details.vitals_age_ms ? "just now" : `${formatDuration(details.vitals_age_ms)} ago`;
  return [`${formatDuration(left)} remaining, auto-renewed`, subline(`reported by ${leader} ${age}`)];
}

/** Describes the cluster version. It is missing until the cluster has bootstrapped. */
function version(of) {
  if (!of) return null;
  return of.held_by.length ? `${of.version} (upgrade to ${of.newest} blocked by ${of.held_by.join(", ")})` : String(of.version);
}

function overview(cluster) {
  const { details, quorum } = cluster;
  const voters = `${quorum.alive} of ${quorum.voters} alive, ${quorum.needed} required`;
  return facts([
    ["Leader", cluster.leader || "none"],
    ["Time as leader", details.leader_since ? relativeTime(details.leader_since, "for") : null],
    ["Election reason", details.leader_why],
    ["Epoch", cluster.epoch],
    ["Lease", cluster.leader ? lease(cluster) : null],
    ["Voters", details.high_availability ? voters : "standalone agent"],
    ["Health", cluster.health.status],
    ["Failure tolerance", cluster.health.failure_tolerance],
    ["Cluster version", details.high_availability ? version(details.cluster_version) : null],
    ["Reported by", cluster.observed_by],
  ]);
}

function epochs(cluster) {
  const all = cluster.details.leaderships;
  const heads = ["Epoch", "Leader", "Start", "End", "Duration", "Election reason", "End reason"];
  const rows = [...all].reverse().map((of) => ({
    key: `${of.epoch} ${of.from}`,
    cells: [
      String(of.epoch), of.leader, formatTime(of.from), of.until ? formatTime(of.until) : badge("current", "leader"),
      of.until ? formatDuration(Date.parse(of.until) - Date.parse(of.from)) : relativeTime(of.from, "for"), of.why, of.end,
    ],
  }));
  return [
    h("h2", {}, "Leadership history"),
    hint(cluster.details.leaderships_kept
      ? "The cluster retains the last 64 epochs."
      : `Observed by ${cluster.observed_by} since it started${all.length > 99 ? " (last 100 terms)" : ""}.`),
    termTimeline(all),
    table("Leadership history", heads, rows, "No leader has been elected since this agent started."),
  ];
}

/** Renders the leadership terms as a timeline. */
function termTimeline(all) {
  if (all.length < 2) return null;
  const begin = Date.parse(all[0].from);
  const length = Math.max(1, Date.now() - begin);
  const names = [...new Set(all.map((of) => of.leader))].sort();
  const bars = all.map((of) => {
    const x = ((Date.parse(of.from) - begin) / length) * 1000;
    const width = Math.max(2, ((of.until ? Date.parse(of.until) : Date.now()) - Date.parse(of.from)) / length * 1000 - 1);
    const tone = `tone${names.indexOf(of.leader) % 5}`;
    return h("rect", { class: tone, x, y: 0, width, height: 20 }, h("title", {}, `${of.leader}, epoch ${of.epoch}`));
  });
  const label = `${all.length} leadership terms in ${formatDuration(length)}, listed in the table below`;
  return h("svg", { class: "strip", viewBox: "0 0 1000 20", preserveAspectRatio: "none", role: "img", "aria-label": label }, bars);
}

/** Renders membership and leadership events, newest first. `known` is whether past events were loaded from the leader. */
function eventList(events, known) {
  const line = (event) => h("li", { key: event.id || event.at },
    h("span", { class: "at" }, formatTime(event.at)), " ",
    event.kind === "leadership"
      ? (event.what === "lost" ? "leader lost" : [h("b", {}, event.agent), ` became the leader in epoch ${event.epoch}`])
      : [h("b", {}, event.agent), " is ", badge(event.what)],
    // The reason for a lost leader is the error of the event stream's own request.
    event.why && event.what !== "lost" ? h("span", { class: "hint" }, ` ${event.why}`) : null);
  return [
    h("h2", {}, "Events"),
    events.length
      ? h("ol", { class: "events" }, [...events].reverse().map(line))
      : placeholder(known ? "No membership events in this leadership term." : "Past events have not been loaded from the leader."),
  ];
}

async function fetchPastEvents(signal) {
  let after = "0-0";
  const all = [];
  for (let round = 0; round < 8; round += 1) {
    const body = await get(`v1/events?format=json&kind=member,leadership&after=${after}`, signal);
    all.push(...body.events);
    if (body.next === after) break;
    after = body.next;
  }
  return all.slice(-MAX_EVENTS);
}

function buttons({ leader, members: all }, { pause, denial }) {
  const button = (text, onclick) => actionButton(denial, { key: text, onclick }, text);
  return [h("p", { class: "buttons actions", role: "group", "aria-label": "Cluster actions" },
    all.length > 1 && button("Step down", () => stepDown(leader)),
    pause ? button("Resume", () => resumeCluster(pause)) : button("Pause", pauseCluster)), denialHint(denial)];
}

export function clusterPage(context) {
  let events = [];
  let hasPastEvents = false;
  // What this agent knows, and what only a leader can tell.
  let local = null;
  let remote = null;
  const unlisten = listen((event) => {
    if ((event.kind === "member" || event.kind === "leadership") && event.data) {
      if (!events.some((known) => known.id && known.id === event.id)) events = [...events, event.data].slice(-MAX_EVENTS);
    }
  });

  function render() {
    if (!local) return;
    const { cluster, problems } = local;
    context.show(h("div", {}, remote && cluster.leader && buttons(cluster, remote)), problemList(grouped(problems)), overview(cluster),
      h("h2", {}, "Members"), members(cluster, remote?.executors ?? [], remote?.denial), epochs(cluster), eventList(events, hasPastEvents));
  }

  return {
    interval: 3000,
    leave: unlisten,
    async refresh(signal) {
      const [cluster, problems] = await Promise.all([get("v1/cluster?full=true", signal), fetchProblems("?local=true", signal)]);
      if (cluster.leader !== local?.cluster.leader) context.refreshExtra();
      local = { cluster, problems };
      render();
    },
    async refreshExtra(signal) {
      if (!local?.cluster.leader) {
        remote = null;
        return;
      }
      try {
        const [{ executors }, { pause }, denialFor] = await Promise.all([get("v1/cluster/executors", signal), get("v1/cluster/pause", signal), permissions(signal)]);
        remote = { executors, pause, denial: denialFor("operate") };
      } catch (error) {
        if (!isRefusal(error)) throw error;
        remote = null;
      }
      render();
      if (hasPastEvents || !remote) return;
      const known = await fetchPastEvents(signal);
      const ids = new Set(known.map((event) => event.id));
      events = [...known, ...events.filter((event) => !ids.has(event.id))].slice(-MAX_EVENTS);
      hasPastEvents = true;
      render();
    },
  };
}
