// The cluster as this agent sees it.

import { badge, facts, h, hint, moment, nothing, span, subline, table, when } from "./dom.js";
import { get } from "./api.js";
import { fetchProblems, grouped, problemList } from "./attention.js";
import { confirmed } from "./ask.js";
import { listen } from "./live.js";
import { because, guarded, rights } from "./rights.js";

const SHOWN = 20;

/** A member's runs and capacity, whether it is drained, and the button for that. */
function load(executor, act, why) {
  if (!executor) return "";
  const { id, labels, capacity, running, drained, here } = executor;
  const words = Object.entries(labels).map(([name, value]) => `${name}=${value}`).join(" ");
  const drain = () => act({
    title: drained ? `Let ${id} take runs again?` : `Drain ${id}?`,
    text: drained ? "The leader gives it runs again." : "It takes no new runs, also after a restart and under another leader. Its active runs will finish.",
    button: drained ? "Let it take runs" : "Drain it", method: "PUT", path: "v1/cluster/drain", body: { member: id, drained: !drained },
    done: drained ? `${id} takes runs again` : `${id} is drained`,
  });
  return [
    here ? `${running}/${capacity} ` : "", drained ? [badge("drained", "waiting"), " "] : null,
    guarded(why, { onclick: drain, "aria-label": drained ? `Let ${id} take runs again` : `Drain ${id}` }, drained ? "Take runs again" : "Drain"),
    words ? subline(words) : null,
  ];
}

function members(cluster, executors, act, why) {
  const shared = executors.length > 0;
  const heads = ["Member", "State", "For", "Health", "Voter", ...(shared ? ["Runs"] : []), "API address", "Gossip address", "Version", "Incarnation"];
  const rows = cluster.members.map((member) => ({
    key: member.id,
    class: member.leader ? "lead" : "",
    cells: [
      [member.id, member.leader ? [" ", badge("leader")] : null, member.role === "witness" ? [" ", badge("witness")] : null, member.id === cluster.observed_by ? [" ", badge("this agent")] : null],
      badge(member.state),
      member.state_since ? when(member.state_since, "for") : "not known",
      health(cluster, member),
      member.voter ? "yes" : "no",
      ...(shared ? [load(executors.find((one) => one.id === member.id), act, why)] : []),
      [member.address && member.address !== member.api_address ? `${member.address} ` : "", member.api_address || "a local socket"],
      member.gossip_address,
      member.version,
      String(member.incarnation),
    ],
  }));
  return table("Members", heads, rows, "No members are known yet.");
}

/** A member's own measure of its slowness, by which it extends its timers. */
function health({ details }, { id, state }) {
  const vitals = details.vitals?.[id];
  if (!vitals) return state === "alive" ? h("span", { class: "none" }, "no answer") : "";
  const score = vitals.health_score;
  return h("span", { title: "Lifeguard's local health: 0 is good, 8 the worst" }, badge(score === 0 ? "good" : `slow, ${score} of 8`, score === 0 ? "alive" : score > 2 ? "down" : "suspect"));
}

/** A follower has asked the leader, a moment ago. */
function lease({ details, leader, observed_by: observer }) {
  const heard = details.vitals?.[leader];
  const left = details.lease_left_ms ?? (heard ? heard.lease_left_ms : undefined);
  if (left === null || left === undefined) return details.leading ? "" : `${leader} has not reported the remaining time`;
  const age = leader === observer || !details.vitals_age_ms ? "just now" : `${span(details.vitals_age_ms)} ago`;
  return `${span(left)} left, as ${leader} reported ${age}; renewed continuously`;
}

/** Behind a proxy an older agent may answer, which knows no cluster version. */
function version(of) {
  if (!of) return null;
  return of.held_by.length ? `${of.version}, held below ${of.newest} by ${of.held_by.join(", ")}` : String(of.version);
}

function overview(cluster) {
  const { details, quorum } = cluster;
  const voters = `${quorum.alive} of ${quorum.voters} alive, ${quorum.needed} needed`;
  return facts([
    ["Leader", cluster.leader || "nobody"],
    ["Leads for", details.leader_since ? when(details.leader_since, "for") : null],
    ["Why it leads", details.leader_why],
    ["Epoch", String(cluster.epoch)],
    ["Lease", cluster.leader ? lease(cluster) : null],
    ["Voters", details.high_availability ? voters : "a single agent, without a cluster"],
    ["Further losses that it survives", details.losses_survived === undefined || !cluster.leader ? null : String(details.losses_survived)],
    ["Cluster version", details.high_availability ? version(details.cluster_version) : null],
    ["Seen by", cluster.observed_by],
  ]);
}

function epochs(cluster) {
  // Behind a proxy an older agent may answer.
  const all = cluster.details.leaderships || [];
  const heads = ["Epoch", "Leader", "From", "Until", "Led for", "Why it led", "Why it ended"];
  const rows = [...all].reverse().map((of) => ({
    key: `${of.epoch} ${of.from}`,
    cells: [
      String(of.epoch), of.leader, moment(of.from), of.until ? moment(of.until) : badge("leads", "leader"),
      of.until ? span(Date.parse(of.until) - Date.parse(of.from)) : when(of.from, "for"), of.why, of.end,
    ],
  }));
  return [
    h("h2", {}, "Past leaders"),
    hint(cluster.details.leaderships_kept
      ? "As stored by a majority; the newest 64 epochs."
      : `As ${cluster.observed_by} saw it since it started${all.length > 99 ? "; the newest 100" : ""}.`),
    strip(all),
    table("Past leaders", heads, rows, "Nobody has led since this agent started."),
  ];
}

/** The leaderships on a timeline. The width of each shows its duration. */
function strip(all) {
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
  const label = `${all.length} leaderships in ${span(length)}; the table below has each of them`;
  return h("svg", { class: "strip", viewBox: "0 0 1000 20", preserveAspectRatio: "none", role: "img", "aria-label": label }, bars);
}

/** The leader's events about members, newest first. `known`: it has sent the earlier events. */
function happenings(events, known) {
  const line = (event) => h("li", { key: event.id || event.at },
    h("span", { class: "at" }, moment(event.at)), " ",
    event.kind === "leadership"
      ? (event.what === "lost" ? "nobody leads" : [h("b", {}, event.agent), ` leads with epoch ${event.epoch}`])
      : [h("b", {}, event.agent), " is ", badge(event.what)],
    event.why ? h("span", { class: "hint" }, ` ${event.why}`) : null);
  return [
    h("h2", {}, "Events"),
    events.length
      ? h("ol", { class: "events" }, [...events].reverse().map(line))
      : nothing(known ? "No events of members since the leader began to lead." : "Earlier events are known only to a leader."),
  ];
}

async function past(signal) {
  let after = "0-0";
  const all = [];
  for (let round = 0; round < 8; round += 1) {
    const { body } = await get(`v1/events?format=json&kind=member,leadership&after=${after}`, signal);
    all.push(...body.events);
    if (body.next === after) break;
    after = body.next;
  }
  return all.slice(-SHOWN);
}

/** Members that execute runs; none when the leader does not answer, or is an older agent. */
async function makers(signal) {
  try {
    const { body } = await get("v1/cluster/executors", signal);
    return body.executors;
  } catch (error) {
    if (error.name === "AbortError") throw error;
    return [];
  }
}

export function clusterPage(context) {
  let events = [];
  let asked = false;
  let told = false;
  let executors = [];
  let why = "";
  const unlisten = listen((event) => {
    if ((event.kind === "member" || event.kind === "leadership") && event.data) {
      if (!events.some((known) => known.id && known.id === event.id)) events = [...events, event.data].slice(-SHOWN);
    }
  });
  const act = async (question) => { if (await confirmed(question)) context.again(); };
  return {
    every: 3000,
    cares: () => true,
    leave: unlisten,
    async look(signal) {
      const [cluster, problems] = await Promise.all([context.get("v1/cluster?full=true", signal), fetchProblems("?local=true", signal)]);
      const render = () => context.show(problemList(grouped(problems)), overview(cluster), h("h2", {}, "Members"), members(cluster, executors, act, why), because(why), epochs(cluster), happenings(events, told));
      // This agent's own view must not wait for a leader that hangs.
      render();
      executors = cluster.leader ? await makers(signal) : [];
      why = executors.length ? (await rights(signal))("operate") : "";
      render();
      if (asked) return;
      asked = true;
      try {
        const known = await past(signal);
        told = true;
        const ids = new Set(known.map((event) => event.id));
        events = [...known, ...events.filter((event) => !ids.has(event.id))].slice(-SHOWN);
        context.again();
      } catch (error) {
        if (error.name === "AbortError") throw error;
        // Without a leader there are no earlier events. Show only new ones.
        asked = error.status === 403;
      }
    },
  };
}
