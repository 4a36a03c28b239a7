// One task: its definition, activity, runs and buttons.

import { badge, brief, facts, h, hint, moment, nothing, notice, say, span, subline, table, to, when, who } from "./dom.js";
import { change, get, part } from "./api.js";
import { confirmed, sure, tell } from "./ask.js";
import { fetchProblems, problemList, worstOf } from "./attention.js";
import { durationChart } from "./durations.js";
import { CAUSES, historySection } from "./history.js";
import { inputsView } from "./inputs.js";
import { changeCounts, planText, resourceList, resourcesIn, summaryText, summaryView } from "./resources.js";
import { because, guarded, rights } from "./rights.js";
import { chainView, outputsView } from "./rollout.js";
import { gist, syncBadge } from "./sync.js";
import { activity, conditionText, result } from "./tasks.js";
import { timeline } from "./timeline.js";

/** A run as rows of a table show it. */
export function runCells(run) {
  const outcome = run.outcome || run.state;
  const took = run.state === "running" ? [when(run.start_time, "for"), " so far"] : span(run.took_ms);
  return [
    [to(brief(run.id), "runs", run.id), run.revision_number || run.revision ? h("span", { class: "hint under unbroken", title: run.revision }, `revision ${run.revision_number ?? run.revision}`) : null],
    badge(outcome), run.skipped ? "skipped" : changeCounts(run.changes), run.start_time ? [moment(run.start_time), h("span", { class: "hint under unbroken" }, when(run.start_time))] : "",
    h("span", { class: "unbroken" }, took), [run.trigger || "", run.asked_by ? subline(who(run.asked_by)) : null],
    run.epoch === null ? "" : String(run.epoch), run.error ? h("span", { class: "why" }, who(gist(run.error))) : "",
  ];
}
export const RUN_HEADS = ["Run", "Outcome", "Changes", "Began", "Took", "Trigger", "Epoch", "Error"];

/** The obstacles that are no problems, such as a closed window, in the form of problems. */
function otherWaits({ name, sync, obstacles = [] }, problems) {
  const isListed = (obstacle) => problems.some((problem) => (problem.obstacle?.name ?? problem.kind) === obstacle.name);
  const reason = sync?.reason;
  const all = [reason, ...obstacles.filter((one) => one.name !== reason?.name)];
  return all.filter((one) => one && !isListed(one)).map((obstacle) => (
    { kind: obstacle === reason ? "behind" : "obstacle", subject: { name }, since: sync?.since, obstacle, command: obstacle.command }));
}

/** The drift of the task's resources. */
function drift(now) {
  if (!now.drift) return null;
  const { found, checked, error } = now.drift;
  return [
    h("h2", {}, "Drift ", found ? badge("found", "failed") : badge("none", "success")),
    hint("Checked ", moment(checked), found ? [", first seen ", moment(found.since), ", by ", to(`run ${brief(found.run)}`, "runs", found.run)] : null),
    error ? h("p", { class: "error" }, `The last check failed: ${error}`) : null,
    found ? [h("p", {}, found.text), resourceList(found.resources || [], found.more_resources)] : null,
  ];
}

/** The plan that waits, with what it changes. `detail` has its views, or why they are not shown. */
function plan(name, now, detail, act, why) {
  if (!now.plan) return null;
  const { id, made, agent, epoch, trigger, summary, decision } = now.plan;
  const path = `v1/tasks/${part(name)}`;
  const decide = (verb, title, text, button, done) => act({ title, text, button, method: "POST", path: `${path}/${verb}?plan=${part(id)}`, done });
  return h("section", { key: "plan", class: "card" },
    h("h2", {}, decision ? `The plan is ${decision.approved ? "approved" : "rejected"}` : "A plan waits for approval"),
    detail.list ? detail.list() : null,
    facts([
      ["Changes", summaryView(summary)],
      ["Made", [moment(made), ` by ${agent}, epoch ${epoch}`]],
      ["Trigger", trigger],
      ["Run", to(brief(id), "runs", id)],
      ["Decided", decision ? [`${moment(decision.at)} by `, who(decision.by)] : null],
    ]),
    detail.text !== null ? detail.text() : h("p", {}, detail.why),
    // A user who may not read the plan may not decide either.
    decision || detail.text === null ? null : h("p", { class: "buttons decision", role: "group", "aria-label": "What to do with the plan" },
      guarded(why, {
        class: "strong", onclick: () => decide("approve", `Apply this plan of ${name}?`,
          `${summaryText(summary)}. Exactly this plan is applied, or none.`, "Apply it", `The plan of ${name} is approved`),
      }, "Approve"),
      guarded(why, {
        onclick: () => decide("reject", `Reject this plan of ${name}?`, "Nothing is changed. The next trigger makes a new plan.", "Reject it", `The plan of ${name} is rejected`),
      }, "Reject")));
}

/** The views of a plan. Each is built once, because a plan may have thousands of lines. */
function planDetail(id, { text, resources = [] }) {
  const once = (node) => () => (node.isConnected ? h(node.localName, { key: node.key }) : node);
  const list = h("div", { key: `resources ${id}`, class: "planned", "data-own": "" }, resourceList(resources));
  return { id, list: once(list), text: once(planText(text, `text ${id}`)), why: "" };
}

/** The module and the providers that every agent runs. */
function revision(of) {
  if (!of) return null;
  const modules = (of.modules || []).filter((one) => one.version || one.commit).map((one) => `${one.name} ${one.version || one.commit.slice(0, 12)}`);
  const providers = Object.entries(of.providers || {}).map(([address, version]) => `${address.split("/").slice(-2).join("/")} ${version}`);
  return [h("abbr", { title: of.id }, of.number),
    [`${CAUSES[of.cause] || of.cause} ${moment(of.since)}, from ${of.agent}`, ...modules, ...providers].map((text) => subline(text))];
}

const upcoming = (at) => at && [moment(at), subline(when(at))];

function definition(task) {
  return h("details", {}, h("summary", {}, "Definition"), h("pre", { tabindex: "0" }, JSON.stringify(task, null, 2)));
}

/** With delegation: the task's current or last executor, or the reason why it waits. */
function place(now) {
  if (now.unplaced) return [badge("no member", "failed"), ` ${now.unplaced}`];
  return now.agent && (now.activity.state === "running" ? now.agent : `${now.agent} ran it last`);
}

/** A plan without changing anything: it may take as long as Terraform does. */
async function inspect(name, busy) {
  const question = `Terraform makes a plan of ${name} with its inputs as they are now. Nothing is changed.`;
  if (!await sure(`Inspect ${name}?`, question, "Inspect it")) return;
  notice("");
  busy(true);
  say(`Inspecting ${name}`);
  try {
    const { inspect: found } = await change("PATCH", `v1/tasks/${part(name)}?run=inspect`, { enabled: true });
    await tell(found.changes_present ? `A run of ${name} would change this` : `A run of ${name} would change nothing`, 
      resourceList(resourcesIn(found.plan || "")), planText(found.plan || "No changes."));
  } catch (error) {
    notice(error.message);
  }
  busy(false);
}

export function taskPage(name, context) {
  const revisions = historySection(name, () => context.again());
  let inspecting = false;
  let open = false;
  let currentInputs = { body: null, error: "" };
  const path = `v1/tasks/${part(name)}`;
  let detail = { id: "", text: null, why: "" };

  /** The text of the plan that waits: it is read once. */
  async function read(of, signal) {
    if (detail.id === of.id) return;
    try {
      const { body } = await get(`${path}/plan`, signal);
      if (body.plan.id === of.id) detail = planDetail(of.id, body);
    } catch (error) {
      if (error.name === "AbortError") throw error;
      detail = { id: error.status === 403 ? of.id : "", text: null, why: error.message };
    }
  }

  const act = async (question) => { if (await confirmed(question)) context.again(); };

  function buttons(now, task, why, again) {
    const button = (text, onclick, disabled) => guarded(why, { key: text, onclick, disabled }, text);
    const running = now.activity.state === "running";
    const flag = (enabled) => act({
      title: `${enabled ? "Enable" : "Disable"} ${name}?`,
      text: enabled ? "It runs again when its condition says so." : `It does not run any more until it is enabled${running ? "; the active run continues" : ""}.`,
      button: enabled ? "Enable it" : "Disable it", method: "PATCH", path, body: { enabled }, done: `${name} is ${enabled ? "enabled" : "disabled"}`,
    });
    const group = h("p", { class: "buttons", role: "group", "aria-label": `What to do with ${name}` },
      // The agent refuses to run a disabled task.
      now.enabled ? button("Run now", () => act({
        title: `Run ${name} now?`, text: running ? "A run is active: another one follows it." : "It runs at once, with its inputs as they are now.",
        button: "Run it", method: "POST", path: `${path}/run`, done: `A run of ${name} is requested`,
      })) : null,
      task.module ? button(inspecting ? "Inspecting…" : "Inspect", () => inspect(name, (is) => { inspecting = is; again(); }), inspecting) : null,
      running ? button("Cancel the run", () => act({
        title: `Cancel the run of ${name}?`, text: `It gets SIGINT, and after ${now.grace || "its grace"} SIGKILL. Its changes are not undone.`,
        button: "Cancel it", method: "POST", path: `${path}/cancel`, done: `The run of ${name} is cancelled`,
      })) : null,
      now.enabled ? button("Disable", () => flag(false)) : button("Enable", () => flag(true)));
    return [group, because(why)];
  }

  async function feed(signal) {
    try {
      currentInputs = { body: (await get(`${path}/inputs`, signal)).body, error: "" };
    } catch (error) {
      if (error.name === "AbortError") throw error;
      currentInputs = { body: currentInputs.body, error: error.message };
    }
  }

  /** The inputs may be large, so they load only when the user opens them. */
  function inputs(why) {
    const opened = (event) => {
      open = event.target.open;
      if (open) context.again();
    };
    const content = currentInputs.error ? h("p", { class: "error" }, currentInputs.error) : currentInputs.body ? inputsView(currentInputs.body) : nothing("Loading…");
    return h("details", { ontoggle: opened, key: "inputs" }, h("summary", {}, "Inputs as they are now"),
      why ? hint(`Reading them ${why}.`) : content);
  }

  return {
    every: 4000,
    cares: (event) => event.kind !== "member" && (!event.data?.task || event.data.task === name),
    async look(signal) {
      const [answer, { task }, { runs }, problems] = await Promise.all([
        context.get(`v1/cluster/tasks?task=${part(name)}`, signal),
        context.get(path, signal),
        context.get(`v1/runs?limit=100&task=${part(name)}`, signal),
        fetchProblems(`?task=${part(name)}`, signal),
      ]);
      const refusal = await rights(signal);
      const why = refusal("operate", name);
      const now = answer.tasks.find((one) => one.name === name);
      if (!now) {
        context.show(h("p", {}, `${name} is defined, but nothing is known about its runs yet.`), definition(task));
        return;
      }
      if (now.plan) await read(now.plan, signal);
      await revisions.load(JSON.stringify([task, now.revision, now.candidate, now.events[0]?.revision_number, now.events[0]?.outcome]), signal);
      if (open && !why) await feed(signal);
      const outputs = now.rollout?.stores_outputs ? await outputsView(path, why, signal) : null;
      const running = runs.find((run) => run.state === "running");
      const changed = now.changed ? [`${now.changed.what} ${moment(now.changed.at)} by `, who(now.changed.by)] : null;
      context.show(
        task.description ? h("p", {}, task.description) : null,
        problemList([...problems.filter(({ kind }) => !kind.startsWith("drift")), ...otherWaits(now, problems)], name),
        buttons(now, task, why, context.again),
        plan(name, now, detail, act, why),
        facts([
          ["Sync", syncBadge(now, worstOf("task", problems).get(name))],
          ["Now", [activity(now), running ? [" ", to(`run ${brief(running.id)}`, "runs", running.id)] : null]],
          ["Where", place(now)],
          ["Condition", conditionText(task)],
          ["Rollout", now.rollout?.text],
          ["Enabled", now.enabled ? "yes" : badge("disabled")],
          ["Last run", result(now)],
          ["Next run", upcoming(now.next_run)],
          ["Next retry", upcoming(now.next_retry)],
          [task.module ? "Module" : "Command", now.source],
          ["Revision", revision(now.revision)],
          ["Providers", now.providers.join(", ")],
          ["Timeout", now.timeout],
          ["Changed", changed],
          ["State", task.module ? to("resources and versions", "state", name) : null],
        ]),
        timeline(now.sync, runs, revisions.all()),
        chainView(name, now.rollout?.chain),
        outputs,
        drift(now),
        inputs(why),
        revisions.view(refusal("admin", name)),
        h("h2", {}, "Runs"),
        runs.length > 1 ? h("p", {}, h("a", { href: `#/runs?task=${part(name)}` }, "Filter these runs")) : null,
        durationChart(runs),
        table(`Runs of ${name}`, RUN_HEADS, runs.map((run) => ({ key: run.id, cells: runCells(run) })), "It has not run, or no data of its runs is stored."),
        definition(task));
    },
  };
}
