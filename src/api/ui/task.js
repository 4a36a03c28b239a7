// The task page: status, actions and tabs.

import { badge, shortId, facts, h, hint, formatTime, placeholder, formatDuration, subline, table, linkTo, relativeTime, withCallers, withCode, pageUrl, errorText, runLink } from "./dom.js";
import { get, encode, tryGet } from "./api.js";
import { cancelRun, delayNote, disable, enable, inspect, overrideGuard, runNow } from "./actions.js";
import { confirmAndSend } from "./dialogs.js";
import { fetchProblems, problemList } from "./attention.js";
import { durationChart, hasFailed } from "./durations.js";
import { CAUSES, historySection } from "./history.js";
import { inputsSection } from "./inputs.js";
import { loadInstances } from "./instances.js";
import { changeCounts, planText, resourceList, summaryText, summaryView } from "./resources.js";
import { denialHint, actionButton, permissions } from "./permissions.js";
import { chainView, loadOutputs } from "./rollout.js";
import { stateSection } from "./state.js";
import { errorLine, statusBadge, statusOf, triggerText } from "./status.js";
import { activity, conditionText } from "./tasks.js";
import { timeline } from "./timeline.js";

const LAST_RUNS = 5;

/** Renders how many instances a run added, changed and removed. A command has no resource changes to show. */
function instanceCounts(changed) {
  const total = (key) => changed?.inputs.reduce((sum, input) => sum + (input.kind === "service" ? input[key] : 0), 0);
  const summary = { add: total("added"), change: total("changed"), destroy: total("removed") };
  return summary.add + summary.change + summary.destroy > 0 ? [summaryView(summary), subline(changed.more ? "instances, at least" : "instances")] : "";
}

/** Returns a run's table cells, in the order of `RUN_HEADS`. */
export function runCells(run) {
  const outcome = run.outcome || run.state;
  const cause = run.error_summary ?? run.error ?? run.service_failure;
  const took = run.state === "running" ? [relativeTime(run.start_time, "for"), " so far"] : formatDuration(run.took_ms);
  return [
    [runLink(run.id), run.revision_number || run.revision ? h("span", { class: "hint under nowrap", title: run.revision }, `revision ${run.revision_number ?? run.revision}`) : null],
    badge(outcome), run.skipped ? "skipped" : changeCounts(run.changes) || instanceCounts(run.changed), run.start_time ? [formatTime(run.start_time), h("span", { class: "hint under nowrap" }, relativeTime(run.start_time))] : "",
    h("span", { class: "nowrap" }, took), [triggerText(run.trigger) || "", run.asked_by ? subline(withCallers(run.asked_by)) : null],
    run.epoch, cause ? h("span", { class: "clamp", title: cause }, withCallers(cause)) : "",
  ];
}
export const RUN_HEADS = ["Run", "Outcome", "Changes", "Started", "Duration", "Trigger", "Epoch", "Error"];

/** Converts obstacles that need no attention, such as a closed window, to entries for the problem list. */
function otherObstacles({ name, sync, obstacles = [] }, problems) {
  const isListed = (obstacle) => problems.some((problem) => (problem.obstacle?.name ?? problem.kind) === obstacle.name);
  const reason = sync?.reason;
  const all = [reason, ...obstacles.filter((one) => ![reason?.name, "running"].includes(one.name))];
  return all.filter((one) => one && !isListed(one)).map((obstacle) => (
    { kind: obstacle === reason ? "behind" : "obstacle", subject: { kind: "task", name }, since: sync?.since, obstacle }));
}

/** Renders the result of the latest drift check. */
function drift({ task }) {
  if (!task.drift) return null;
  const { found, corrected, checked, error, repeated, last_output: output } = task.drift;
  return [
    h("h2", {}, "Drift ", found ? badge("detected", "failed") : repeated ? null : badge(corrected ? "corrected" : "none known", "success")),
    corrected ? hint("Corrected ", formatTime(corrected.at), " by run ", runLink(corrected.run)) : null,
    hint(repeated ? "Repeated " : "Checked ", formatTime(checked), found ? [", first detected ", formatTime(found.since), " by ", linkTo(`run ${shortId(found.run)}`, "runs", found.run)] : null),
    output ? hint("A repeat last printed output ", formatTime(output.end_time), ": ", runLink(output.run)) : null,
    error ? errorText(`The last check failed: ${task.drift.error_summary}`) : null,
    found ? [h("p", {}, found.text), resourceList(found.resources || [], found.more_resources)] : null,
  ];
}

/** Renders the pending plan. `detail` holds the plan's views, or the reason why they are unavailable. */
function plan(name, task, detail, denial) {
  if (!task.plan) return null;
  const { id, made, agent, epoch, trigger, summary, decision } = task.plan;
  const path = `v1/tasks/${encode(name)}`;
  const decide = (verb, title, text, button, done) =>
    confirmAndSend({ title, text, button, method: "POST", path: `${path}/${verb}?plan=${encode(id)}`, done, followUp: verb === "approve" && (() => delayNote(name)) });
  return h("section", { key: "plan", class: "card" },
    h("h2", {}, decision ? `Plan ${decision.approved ? "approved" : "rejected"}` : "Plan awaiting approval"),
    detail.list ? detail.list() : null,
    facts([
      ["Changes", summaryView(summary)],
      ["Created", [formatTime(made), ` by ${agent}, epoch ${epoch}`]],
      ["Trigger", triggerText(trigger)],
      ["Run", runLink(id)],
      ["Reviewed", decision ? [`${formatTime(decision.at)} by `, withCallers(decision.by)] : null],
    ]),
    detail.text !== null ? detail.text() : h("p", {}, detail.error),
    // Users who cannot read the plan cannot approve or reject it either.
    decision || detail.text === null ? null : h("p", { class: "buttons decision", role: "group", "aria-label": "Plan actions" },
      actionButton(denial, {
        class: "strong", onclick: () => decide("approve", `Apply this plan for ${name}?`,
          `${summaryText(summary)}. Only this exact plan will be applied.`, "Apply plan", `Approved the plan for ${name}`),
      }, "Approve"),
      actionButton(denial, {
        onclick: () => decide("reject", `Reject this plan for ${name}?`, "No changes will be applied. The next trigger creates a new plan.", "Reject plan", `Rejected the plan for ${name}`),
      }, "Reject")));
}

/** The views of a plan. Each is built once, because a plan may have thousands of lines. */
function planDetail(id, { text, resources = [] }) {
  const once = (node) => () => (node.isConnected ? h(node.localName, { key: node.key }) : node);
  const list = h("div", { key: `resources ${id}`, class: "planned", "data-own": "" }, resourceList(resources));
  return { id, list: once(list), text: once(planText(text, `text ${id}`)), error: "" };
}

/** Renders the current revision with its pinned module and provider versions. */
function revision(of) {
  if (!of) return null;
  const modules = (of.modules || []).filter((one) => one.version || one.commit).map((one) => `${one.name} ${one.version || one.commit.slice(0, 12)}`);
  const providers = Object.entries(of.providers || {}).map(([address, version]) => `${address.split("/").slice(-2).join("/")} ${version}`);
  return [h("abbr", { title: of.id }, of.number),
    [`${CAUSES[of.cause] || of.cause} ${formatTime(of.since)}, from ${of.agent}`, ...modules, ...providers].map((text) => subline(text))];
}

const upcoming = (at) => at && [formatTime(at), subline(relativeTime(at))];

const definitionView = ({ hcl }) => [
  h("h2", {}, "Current definition"), h("pre", { id: "definition", tabindex: "0" }, hcl),
  hint(withCode("Sensitive variables are redacted. Keys that only an agent's configuration can set, such as `run_as`, are omitted.")),
];

/** Explains the task's status with its problems and obstacles, or with the server's reason if there are none. */
function statusSection({ task, problems, runs }) {
  // After a rejected revision, runs of the previous one succeed.
  const failure = task.sync?.reason?.name === "revision-rejected" && runs.find(hasFailed);
  const all = [...problems.filter(({ kind }) => !kind.startsWith("drift")), ...otherObstacles(task, problems)];
  return [
    problemList(all, task.name, [task]) ?? h("ul", { class: "problems" }, h("li", { class: statusOf(task).tone }, withCode(task.summary.reason))),
    all.some(({ error }) => error) ? null : errorLine(task.summary.error || failure?.error_summary),
  ];
}

function taskFacts({ task, definition }) {
  return facts([
    ["Activity", activity(task)],
    ["Next run", upcoming(task.next_run)],
    ["Next retry", upcoming(task.next_retry)],
    ["Executor", executor(task)],
    ["Condition", conditionText(definition)],
    ["Scheduling", task.rollout?.text],
    [definition.module ? "Module" : "Command", task.source],
    ["Revision", revision(task.revision)],
    ["Providers", task.providers.join(", ")],
    ["Timeout", task.timeout],
    ["Last change", task.changed && [`${task.changed.what} ${formatTime(task.changed.at)} by `, withCallers(task.changed.by)]],
  ]);
}

/** Renders the last few runs without their errors, because the status shows the current one. */
function lastRuns({ task, runs }) {
  const row = (run) => ({ key: run.id, cells: [runLink(run.id), ...runCells(run).slice(1, 3), relativeTime(run.start_time), triggerText(run.trigger)] });
  return h("section", { id: "last-runs" }, h("h2", {}, "Last runs"),
    table("Last runs", [...RUN_HEADS.slice(0, 4), "Trigger"], runs.slice(0, LAST_RUNS).map(row), "No runs yet."),
    runs.length > LAST_RUNS && hint(linkTo("All runs", "tasks", task.name, "runs")));
}

function runsView({ task: { name, sync }, runs }, revisions) {
  return [
    timeline(sync, runs, revisions),
    h("h2", {}, "Runs"),
    durationChart(runs),
    runs.length > 1 ? h("p", {}, h("a", { href: `#/runs?task=${encode(name)}` }, "Filter these runs")) : null,
    table(`Runs of ${name}`, RUN_HEADS, runs.map((run) => ({ key: run.id, cells: runCells(run) })), "No runs recorded."),
  ];
}

/** Describes a delegated task's current or last executor, or why none is available. */
function executor(task) {
  if (task.unplaced) return [badge("no executor", "failed"), ` ${task.unplaced}`];
  return task.agent && (task.activity.state === "running" ? task.agent : `${task.agent} (last run)`);
}

function buttons({ task, definition, denial }) {
  const { name, enabled, next, activity: { state, run } } = task;
  const button = (text, onclick) => actionButton(denial, { key: text, onclick }, text);
  const awaitsOperator = (cause) => next?.cause === cause && next.actor === "operator";
  const group = h("p", { class: "buttons actions", role: "group", "aria-label": `Actions for ${name}` },
    // The agent rejects run requests for a disabled task.
    enabled && !awaitsOperator("guard") && button("Run now", () => runNow(task)),
    // An operator can end a failing source's wait only after Consul lost data.
    enabled && (awaitsOperator("guard") || awaitsOperator("source-failing")) && button("Override guard", () => overrideGuard(name)),
    definition.module && button("Inspect", () => inspect(name)),
    state === "running" && button("Cancel run", () => cancelRun(name, run, task.grace)),
    enabled ? button("Disable", () => disable(task)) : button("Enable", () => enable(name)));
  return [group, denialHint(denial)];
}

export function taskPage(name, initialTab, context) {
  const revisions = historySection(name);
  const state = stateSection(name, render);
  const inputsView = inputsSection(render);
  let inputs = null;
  let outputs = null;
  let instances = null;
  // The latest responses that all tabs share.
  let data = null;
  let selected = null;
  const path = `v1/tasks/${encode(name)}`;
  let detail = { id: "", text: null, error: "" };

  /** Fetches the text of the pending plan, once per plan. */
  async function loadPlan(of, signal) {
    if (detail.id === of.id) return;
    const { body, error } = await tryGet(`${path}/plan`, signal);
    if (error) detail = { id: error.status === 403 ? of.id : "", text: null, error: error.message };
    else if (body.plan.id === of.id) detail = planDetail(of.id, body);
  }

  const loadRevisions = ({ task, definition }, signal) =>
    revisions.load(JSON.stringify([definition, task.revision, task.candidate, task.events[0]?.revision_number, task.events[0]?.outcome]), signal);

  // Only the selected tab loads its data, because plans, inputs and states can be large.
  const tabs = [{
    title: "Overview",
    async load({ task, definition, denial }, signal) {
      instances = await loadInstances(path, { definition, denial }, signal);
      if (task.plan) await loadPlan(task.plan, signal);
      outputs = task.rollout?.stores_outputs ? await loadOutputs(path, denial, signal) : null;
    },
    view({ task, denial }) {
      // Never show an earlier plan's text above the current plan's Approve button.
      const current = detail.text && detail.id !== task.plan?.id ? { text: null, error: "Loading…" } : detail;
      return [statusSection(data), plan(name, task, current, denial),
        h("div", { key: "columns", class: "columns" }, instances?.(), lastRuns(data)),
        h("h2", {}, "Details"), taskFacts(data), chainView(name, task.rollout?.chain), outputs?.(), drift(data)];
    },
  }, {
    id: "runs",
    title: "Runs",
    load: loadRevisions,
    view: () => runsView(data, revisions.all()),
  }, {
    id: "revisions",
    title: "Revisions",
    load: loadRevisions,
    view: () => [revisions.view(), definitionView(data)],
  }, {
    id: "inputs",
    title: "Inputs",
    async load({ denial }, signal) {
      if (!denial) inputs = await get(`${path}/inputs`, signal);
    },
    view: ({ task, denial }) => (denial ? hint(`Viewing inputs ${denial}.`) : inputs && inputsView(inputs, task)),
  }, {
    id: "state",
    title: "State",
    load: (_, signal) => state.load(signal),
    view: ({ definition }) => (state.isEmpty() && !definition.module ? placeholder("This task runs a command, and has no Terraform state.") : state.view()),
  }];

  function render() {
    if (!data) return;
    const { definition } = data;
    const tabLink = (tab) => h("a", { href: tab.id ? pageUrl("tasks", name, tab.id) : pageUrl("tasks", name), "aria-current": tab === selected && "page" }, tab.title);
    const content = selected.error ? errorText(selected.error) : selected.isLoaded ? selected.view(data) : placeholder("Loading…");
    context.show(
      h("div", {}, definition.description ? h("p", { class: "description" }, definition.description) : null, buttons(data)),
      h("nav", { class: "tabs", "aria-label": "Task sections" }, tabs.map(tabLink)),
      h("section", { key: selected.title, id: "tab", "aria-label": selected.title }, content));
  }

  function selectTab(id) {
    selected = tabs.find((tab) => tab.id === id) ?? tabs[0];
    // The tab's data is as old as the user's last visit.
    Object.assign(selected, { isLoaded: false, error: "" });
    document.title = `Task ${name}${selected.id ? `: ${selected.title}` : ""} – Quorate`;
    render();
  }

  /** Loads a tab's data. An error is shown inside the tab, so that the other tabs stay reachable. */
  async function loadTab(tab, fresh, signal) {
    try {
      await tab.load(fresh, signal);
      Object.assign(tab, { isLoaded: true, error: "" });
    } catch (error) {
      if (error.name === "AbortError") throw error;
      tab.error = error.message;
    }
  }

  context.badge = () => data && statusBadge(statusOf(data.task));
  selectTab(initialTab);
  return {
    interval: 4000,
    isRelevant: (event) => event.kind !== "member" && (!event.data?.task || event.data.task === name),
    selectTab,
    async refresh(signal) {
      const [{ tasks }, { task: definition, hcl }, { runs }, problems] = await Promise.all([
        get(`v1/cluster/tasks?task=${encode(name)}`, signal),
        get(`${path}?hcl=true`, signal),
        get(`v1/runs?limit=100&task=${encode(name)}`, signal),
        fetchProblems(`?task=${encode(name)}`, signal),
      ]);
      const denialFor = await permissions(signal);
      const task = tasks.find((one) => one.name === name);
      if (!task) {
        data = null;
        context.show(h("p", {}, `${name} is defined, but its status is not available yet.`), definitionView({ hcl }));
        return;
      }
      const fresh = { task, definition, hcl, runs, problems, denial: denialFor("operate", name) };
      await loadTab(selected, fresh, signal);
      data = fresh;
      render();
    },
  };
}
