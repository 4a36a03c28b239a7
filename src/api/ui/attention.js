// What needs a person. Each problem has a severity, a word, a subject, a text, and perhaps the command that ends it.

import { badge, brief, h, moment, to, when, withCode } from "./dom.js";
import { plain } from "./ansi.js";
import { resourceList } from "./resources.js";
import { behindText, isBehind, obstacleText } from "./sync.js";

/** Resources that a problem names. The page of the task has more. */
const NAMED = 5;
const SEVERITIES = { bad: "failed", busy: "waiting" };

const bad = (word, subject, text, more) => ({ severity: "bad", word, subject, text, ...more });
const busy = (word, subject, text, more) => ({ severity: "busy", word, subject, text, ...more });

/** The line of an error that says most: Terraform's first error, or else the last line. */
export function gist(error) {
  // The error of a run with retries quotes that of each attempt, the newest first.
  const newest = error?.match(/^retry attempt #\d+ failed '(.*?)'(?:: retry attempt #|$)/s)?.[1] ?? error;
  const lines = plain(newest || "").split("\n").map((line) => line.trim()).filter(Boolean);
  return lines.find((line) => line.startsWith("Error: ")) || lines.at(-1) || "";
}

/** The newest run of a task, if it did not succeed. An interrupted run is repeated, so it does not count. */
export function failedRun(task) {
  const newest = task.events.find((run) => run.outcome !== "interrupted");
  return newest && !newest.success ? newest : null;
}

function failure(task, subject) {
  const run = failedRun(task);
  // A disabled task is no problem, unless its resources are half destroyed.
  if (!run || (!task.enabled && run.trigger !== "destroy")) return null;
  const retry = task.next_retry || (task.activity.state === "retrying" && task.activity.until);
  const next = task.activity.state === "running" ? "It is running again." : retry ? ["It tries again ", when(retry), "."] : null;
  const isCancelled = run.outcome === "cancelled";
  const verb = isCancelled ? "was cancelled" : run.outcome === "timed-out" ? "timed out" : "failed";
  const text = [to(`Run ${brief(run.id)}`, "runs", run.id), ` ${verb} `, when(run.end_time), ". ", next];
  const quote = gist(run.error);
  const more = { quote, same: withoutName(`${verb} ${quote}`, task.name), command: next || !task.enabled || task.holds?.some((one) => one.held) ? null : `quorate task run ${task.name}` };
  return isCancelled ? busy("cancelled", subject, text, more) : bad("failing", subject, text, more);
}

function plan({ plan: made, name, events: [newest], activity }, subject) {
  // Only a leader knows the plan itself.
  if (!made && newest?.outcome === "planned" && activity.state !== "running") {
    return busy("not applied", subject, [to(`Run ${brief(newest.id)}`, "runs", newest.id), " has only made a plan."]);
  }
  if (!made || made.decision?.approved) return null;
  if (made.decision) {
    const text = `Its plan (${made.summary.text}) was rejected by ${made.decision.by}, so its changes are not applied.`;
    return busy("not applied", subject, text, { command: `quorate task run ${name}` });
  }
  return busy("plan waits", subject, [`A plan (${made.summary.text}) has waited for approval for `, when(made.made, "for"), ". ", to("Review it", "tasks", name)]);
}

function drift({ drift: check }, subject) {
  if (check?.found) {
    const { since, text, resources = [], more_resources: more = 0 } = check.found;
    const list = resourceList(resources.slice(0, NAMED), more + Math.max(0, resources.length - NAMED));
    return busy("drift", subject, `Since ${moment(since)}: ${text}`, { list });
  }
  return check?.error ? busy("drift unknown", subject, `The check at ${moment(check.checked)} failed.`, { quote: gist(check.error) }) : null;
}

/** A hold keeps a task from applying. A mark only warns. */
function hold({ held, text, command, since, run }, subject) {
  const said = [`Since ${moment(since)}`, run ? [" (", to(`run ${brief(run)}`, "runs", run), ")"] : null, `: ${text}. Then run:`];
  return held ? bad("held", subject, said, { command }) : busy("marked", subject, said, { command });
}

/** A text without the name of its task, to compare it with those of other tasks. */
const withoutName = (text, name) => text.split(/[^\w-]/).filter((word) => word !== name).join(" ");

function behind(task, subject) {
  const { needs_person: needsPerson, overdue, reason } = task.sync;
  const run = failedRun(task);
  const quote = gist(run?.error);
  const more = reason.name === "approval" ? subject && to("Review the plan", "tasks", task.name) : run && to(`Run ${brief(run.id)}`, "runs", run.id);
  const isBad = (needsPerson || overdue || run) && !reason.chosen && !["approval", "rejected", "cancelled"].includes(reason.name);
  const same = withoutName(`${reason.name} ${reason.text} ${quote}`, task.name);
  return (isBad ? bad : busy)("behind", subject, [behindText(task.sync), more], { quote, command: reason.command, same });
}

/** Whether a task is behind, and a person should look at it. */
function isUrgent(task) {
  return isBehind(task) && (task.sync.needs_person || task.sync.overdue || (!task.sync.reason.chosen && Boolean(task.unplaced || failedRun(task))));
}

/** All that is in the way of a task, for its own page. The plan and the drift have sections there. */
export function allOfTask(task) {
  const reason = task.sync?.reason;
  const others = (task.obstacles || []).filter(({ name }) => name !== reason?.name && name !== "held");
  return [
    ...(isBehind(task) && !isUrgent(task) ? [behind(task, null)] : []),
    ...ofTask({ ...task, drift: null }, null),
    ...others.map((one) => busy("obstacle", null, obstacleText(one), { command: one.command })),
  ];
}

/** Joins the problems that differ only in the name of their task. */
export function grouped(problems) {
  const groups = new Map();
  for (const problem of problems) {
    const key = problem.same ?? problem;
    if (groups.has(key)) groups.get(key).others.push(problem.subject);
    else groups.set(key, { ...problem, others: [] });
  }
  return [...groups.values()];
}

/** The problems of one task of `/v1/cluster/tasks`. */
export function ofTask(task, subject = to(task.name, "tasks", task.name)) {
  const reason = isUrgent(task) ? task.sync.reason : null;
  return [
    reason ? behind(task, subject) : failure(task, subject),
    ...(task.holds || []).filter((one) => !reason?.text.includes(one.text)).map((one) => hold(one, subject)),
    task.revision?.stored === false ? busy("module not stored", subject, "Its module is too large for the cluster, so only agents with the same files can run it.") : null,
    task.unplaced && !reason ? bad("no member", subject, task.unplaced) : null,
    reason || !subject ? null : plan(task, subject),
    drift(task, subject),
  ].filter(Boolean);
}

/** The problems in `/v1/cluster/tasks` that affect many tasks. */
export function ofAllTasks({ consul, sources = consul ? [consul] : [], differences = {} }) {
  const faults = sources.flatMap((source) => source.faults.map((fault) => ({ ...source, ...fault }))).map(({ name, address, since, error, queries }) =>
    bad(name ? "inventory" : "Consul", name || address, `${queries.length === 1 ? queries[0] : `${queries.length} queries`} cannot be read since ${moment(since)}. Tasks keep their last data.`, { quote: error }));
  const files = Object.entries(differences).map(([agent, tasks]) =>
    busy("files differ", agent, `Its files define these tasks differently from those that count: ${Object.keys(tasks).join(", ")}`));
  return [...faults, ...files];
}

function leadership({ details, quorum, reason, observed_by: me }) {
  if (!details.high_availability || quorum.held) return null;
  const why = reason || `${quorum.alive} of ${quorum.voters} voters are alive here, ${quorum.needed} are needed`;
  const lead = quorum.alive < quorum.needed ? `${me} is cut off from the majority` : `${me} knows no leader`;
  return bad("no leader", null, `${lead}: ${why}. It shows its last known data about the others.`);
}

function ofMember({ id, state, state_since: since, gossip_address: address }, { details, leader, observed_by: me }) {
  const vitals = details.vitals?.[id] || {};
  const { differing_copies: differing = [], terraform_too_old_for: tooOld = [], terraform = "Its Terraform" } = vitals;
  const meaning = id === leader ? "An edit counts from the next run on; files that it had before it led need `quorate task upgrade`." : "Runs use the revision.";
  // Without a leader nobody is ready, and that is said once.
  const notReady = id === me ? details.not_ready : vitals.not_ready;
  const cannot = Object.entries(vitals.cannot_work || {});
  return [
    state === "down" || state === "suspect"
      ? busy(state, id, [`It does not answer${address ? ` at ${address}` : ""}`, since ? [", for ", when(since, "for")] : null, "."])
      : null,
    ...cannot.map(([what, why]) => bad("cannot work", id, `It cannot use ${what.replace(/^./, (first) => first.toUpperCase())}.`, { quote: why })),
    tooOld.length ? bad("cannot work", id, `${terraform} is too old for the state of ${tooOld.join(", ")}. Upgrade it there.`) : null,
    vitals.standby?.failed ? busy("not prepared", id, `It could not prepare ${vitals.standby.failed} of its tasks.`, { quote: Object.entries(vitals.standby.reasons || {})[0]?.join(": ") }) : null,
    differing.length ? busy("copies differ", id, `Its files differ from the revision of ${differing.join(", ")}. ${meaning}`) : null,
    notReady && leader && cannot.length === 0 ? busy("not ready", id, notReady) : null,
    vitals.health_score > 2 ? busy("slow", id, "It misses its own timers: its machine or its network is overloaded.") : null,
    details.cluster_version?.too_old.includes(id) ? busy("too old", id, "It is older than the cluster, so it cannot lead or execute runs. Upgrade it.") : null,
  ];
}

/** The problems in `/v1/cluster?full=true`. */
export function ofCluster(cluster) {
  const { alarms = [], details, members } = cluster;
  return [
    ...alarms.map((text) => bad("alarm", null, text)),
    leadership(cluster),
    details.witness?.error ? busy("witness", null, "The witness in Consul does not answer.", { quote: details.witness.error }) : null,
    ...members.flatMap((member) => ofMember(member, cluster)),
  ].filter(Boolean);
}

/** The problems of one state of `/v1/cluster/state`. */
export function ofState(state, hasTask) {
  const subject = to(state.task, "state", state.task);
  const unsaved = state.errored.map(({ text, command }) => bad("state not saved", subject, text.replace(command, ""), { command }));
  const isLeft = !hasTask && state.current !== null;
  const left = "No task has this state, so nothing manages its resources. Give it to a task, or delete it.";
  return isLeft ? [...unsaved, busy("state without a task", subject, left, { command: [`quorate state move ${state.task} TASK`, `quorate state delete ${state.task}`] })] : unsaved;
}

/** Problems as a list, the most severe first; nothing if there are none. */
export function problemList(problems) {
  if (problems.length === 0) return null;
  const sorted = [...problems].sort((one, other) => Number(other.severity === "bad") - Number(one.severity === "bad"));
  return h("ul", { class: "problems" }, sorted.map(({ severity, word, subject, text, quote, list, command, others = [] }) =>
    h("li", { class: severity },
      h("p", {}, badge(word, SEVERITIES[severity]), " ", subject ? [h("b", {}, subject), " "] : null, [text].flat().map(withCode)),
      quote ? h("p", { class: "quote" }, quote) : null,
      list,
      command ? [command].flat().map((one) => h("p", {}, h("code", { class: "command" }, one))) : null,
      others.length ? h("details", {}, h("summary", {}, `The same for ${others.length} more`), h("p", {}, others.map((one) => [one, " "]))) : null)));
}
