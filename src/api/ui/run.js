// The run page, with a live log.

import { badge, shortId, formatBytes, facts, h, hint, formatTime, announce, show, formatDuration, subline, linkTo, relativeTime, withCallers, errorText, pageUrl } from "./dom.js";
import { defaultStyle, renderAnsi, stripAnsi } from "./ansi.js";
import { encode, get, stream } from "./api.js";
import { cancelRun } from "./actions.js";
import { causesView, changedView } from "./inputs.js";
import { lineClass, resourceList, summaryText, summaryView } from "./resources.js";
import { denialHint, actionButton, permissions } from "./permissions.js";
import { triggerText } from "./status.js";

// Maximum number of styled lines. Earlier ones are shown on request, as plain text.
const LINES_MAX = 20000;
const STEP_HEADER = /^==> (\d{4}-\d\d-\d\dT\S+) (.*)$/;
const PLAN = /(?:Plan: (?:(\d+) to import, )?(\d+) to add, (\d+) to change, (\d+) to destroy)/;
const PLAN_BEGINS = /^(Terraform|OpenTofu) (will perform the following actions|detected the following changes)/;
const APPLIED = /Apply complete! Resources: .*/;

/** Adds a line to the summary of a log: steps with their times, and the planned changes. */
function updateOutline(outline, line) {
  const text = stripAnsi(line);
  const header = text.match(STEP_HEADER);
  if (header) {
    const [, at, title] = header;
    const before = outline.steps.at(-1);
    if (before) before.until = at;
    outline.steps.push({ at, title, until: null });
  }
  const plan = text.match(PLAN);
  if (plan) outline.plan = { add: Number(plan[2]), change: Number(plan[3]), destroy: Number(plan[4]), imported: Number(plan[1] || 0) };
  else if (/^No changes\./.test(text)) outline.plan = { add: 0, change: 0, destroy: 0 };
  const applied = text.match(APPLIED);
  if (applied) [outline.applied] = applied;
}

const planText = (plan) => plan && [summaryView(plan), subline(summaryText(plan))];

/** Renders the resources that the run changed, or that its plan would change. */
function changesView({ changes, outcome }) {
  if (!changes) return null;
  const { summary, resources, more_resources: more } = changes;
  return [
    h("h2", {}, outcome === "planned" ? "Planned changes: " : "Changes: ", summaryView(summary)),
    resourceList(resources, more) || (more ? hint("See the log for the affected resources.") : null),
  ];
}

/** A log view that appends lines as they arrive. */
class Log {
  constructor() {
    this.lines = h("pre", { key: "log", id: "log", class: "log", role: "log", "aria-live": "off", "aria-label": "Log", tabindex: "0", "data-own": "" });
    this.style = defaultStyle();
    this.earlier = [];
    this.showsEarlier = false;
    this.rest = "";
    this.open = null;
    this.follow = true;
    this.isInPlan = false;
    this.outline = { steps: [], plan: null, applied: "" };
    this.lines.onscroll = () => {
      const { scrollHeight, scrollTop, clientHeight } = this.lines;
      this.follow = scrollHeight - scrollTop - clientHeight < 40;
    };
  }

  append(text) {
    const lines = (this.rest + text).split("\n");
    this.rest = lines.pop();
    if (this.open) this.open.remove();
    const fragment = document.createDocumentFragment();
    for (const line of lines) {
      // Hide text that a carriage return would overwrite.
      const last = line.replace(/\r$/, "");
      fragment.append(this.line(last.slice(last.lastIndexOf("\r") + 1), this.style));
      updateOutline(this.outline, line);
    }
    // Show an incomplete line too.
    this.open = this.rest ? this.line(this.rest, { ...this.style }) : null;
    if (this.open) fragment.append(this.open);
    this.lines.append(fragment);
    for (let excess = this.lines.childElementCount - LINES_MAX; excess > 0; excess -= 1) {
      const first = this.lines.firstElementChild;
      if (this.showsEarlier) first.before(`${first.textContent}\n`);
      else this.earlier.push(first.textContent);
      first.remove();
    }
    this.scroll();
  }

  showEarlier() {
    this.lines.prepend(`${this.earlier.join("\n")}\n`);
    Object.assign(this, { earlier: [], showsEarlier: true, follow: false });
    this.lines.scrollTop = 0;
  }

  line(text, style) {
    const header = STEP_HEADER.test(text);
    if (header || PLAN_BEGINS.test(text)) this.isInPlan = !header;
    return h("div", { class: header ? "line step-header" : this.isInPlan ? lineClass(text) : "line" }, renderAnsi(text, style));
  }

  note(text) {
    this.lines.append(h("div", { class: "line note" }, text));
    this.scroll();
  }

  scroll() {
    if (this.follow) this.lines.scrollTop = this.lines.scrollHeight;
  }
}

function header(run, outline) {
  const ended = run.state === "ended";
  return facts([
    ["Task", linkTo(run.task, "tasks", run.task)],
    ["Outcome", badge(run.outcome || run.state)],
    ["Trigger", triggerText(run.trigger)],
    ["Requested by", run.asked_by && [withCallers(run.asked_by), subline(run.asked_by)]],
    ["Started", run.start_time ? [formatTime(run.start_time), " ", h("span", { class: "hint" }, relativeTime(run.start_time))] : "unknown"],
    ["Finished", run.end_time ? formatTime(run.end_time) : null],
    ["Duration", ended ? formatDuration(run.took_ms) : run.start_time ? [relativeTime(run.start_time, "for"), " so far"] : null],
    ["Epoch", run.epoch],
    ["Agent", run.agent],
    ["Revision", run.revision_number ?? run.revision],
    ["Exit code", run.exit_code],
    // Prefer the agent's record of the changes, which is more detailed than the log.
    ["Plan", run.changes && run.outcome !== "failure" ? null : planText(outline.plan)],
    ["Applied", run.changes ? null : outline.applied],
    ["Log", run.log ? `${formatBytes(run.log.bytes)}${run.log.left_out ? `, ${formatBytes(run.log.left_out)} truncated` : ""}` : "not retained"],
  ]);
}

function steps(outline) {
  if (outline.steps.length < 2) return null;
  const items = outline.steps.map((step, index) => h("li", { key: String(index) },
    h("span", { class: "at" }, formatTime(step.at)), " ", withCallers(step.title.replace(/^run .* by (\S+), epoch \d+: /, "on $1: ")),
    step.until ? h("span", { class: "hint" }, ` ${formatDuration(Date.parse(step.until) - Date.parse(step.at))}`) : null));
  return [h("h2", {}, "Steps"), h("ol", { class: "events" }, items)];
}

export function runPage(id, context) {
  const log = new Log();
  let connection = null;
  let isFollowing = false;
  let isClosed = false;
  const slot = h("p", { key: "log-state", id: "log-state", class: "hint", role: "status", "data-own": "" }, "Waiting for log output…");
  let run = null;
  let denial = "";
  let last = null;
  let timer = null;

  const cancel = () => cancelRun(run.task, run.id);
  const showEarlier = () => { log.showEarlier(); render(); };

  function render() {
    if (!run) return;
    context.show(
      run.state === "running" ? [h("p", { class: "buttons" }, actionButton(denial, { onclick: cancel }, "Cancel run")), denialHint(denial)] : null,
      header(run, log.outline),
      run.error ? [h("h2", {}, run.state === "running" ? "Stopping" : "Error"), run.error_summary && run.error_summary !== run.error ? errorText(h("b", {}, withCallers(run.error_summary))) : null,
        h("pre", { class: "error", tabindex: "0" }, stripAnsi(run.error))] : null,
      changesView(run),
      run.changed === undefined ? null : [h("h2", {}, "Input changes since the previous run"), changedView(run.changed)],
      causesView(run),
      steps(log.outline),
      h("h2", {}, "Log"), slot,
      log.earlier.length > 0 && hint(`The first ${log.earlier.length} lines are not shown. `, h("button", { type: "button", onclick: showEarlier }, "Show earlier lines")),
      log.lines);
  }

  // Throttle summary updates, because thousands of lines can arrive at once.
  const scheduleRender = () => { timer = timer || setTimeout(() => { timer = null; render(); }, 200); };

  // Browsers limit connections per host across all tabs, so a background tab closes its stream.
  const hide = () => { if (document.hidden && connection) connection.abort(); };
  document.addEventListener("visibilitychange", hide);

  async function follow() {
    let backoff = 1000;
    while (!isClosed) {
      if (document.hidden) {
        await new Promise((resolve) => { document.addEventListener("visibilitychange", resolve, { once: true }); });
        continue;
      }
      connection = new AbortController();
      try {
        for await (const event of stream(`v1/runs/${encode(id)}/log?follow=true`, last, connection.signal)) {
          if (event.kind === "open") { backoff = 1000; show(slot, "Streaming…"); }
          if (event.id) last = event.id;
          if (event.kind === "log") log.append(event.data.text);
          else if (event.kind === "left-out") log.note(`… ${formatBytes(event.data.bytes)} truncated: the log exceeded runs.max_size`);
          else if (event.kind === "lost") log.note(`… lost contact with the executing agent: the last ${formatBytes(event.data.bytes)} above were not persisted`);
          else if (event.kind === "end" && !event.data.why) {
            show(slot, "The log is complete.");
            announce("The run finished");
            context.refresh();
            scheduleRender();
            return;
          } else if (event.kind === "end") show(slot, `The log is incomplete: ${event.data.why}`);
          scheduleRender();
        }
      } catch (error) {
        if (isClosed) return;
        if (error.name === "AbortError") continue;
        show(slot, error.message);
        if (error.status >= 400 && error.status < 500) return;
      }
      await new Promise((resolve) => { setTimeout(resolve, backoff); });
      backoff = Math.min(backoff * 2, 30000);
    }
  }

  /** Starts streaming once the log exists. A run is listed before its log is created. */
  function followWhenLogged() {
    if (isFollowing) return;
    isFollowing = Boolean(run.log) || run.state !== "running";
    if (isFollowing) follow();
    else context.refresh();
  }

  return {
    interval: 4000,
    isRelevant: (event) => !event.data?.run || event.data.run.id === id,
    leave() {
      isClosed = true;
      document.removeEventListener("visibilitychange", hide);
      if (connection) connection.abort();
      clearTimeout(timer);
    },
    async refresh(signal) {
      if (id === shortId(id)) {
        const found = (await get("v1/runs?limit=1000", signal)).runs.find((one) => shortId(one.id) === id);
        if (found) return location.replace(pageUrl("runs", found.id));
      }
      ({ run } = await get(`v1/runs/${encode(id)}`, signal));
      followWhenLogged();
      denial = (await permissions(signal))("operate", run.task);
      document.title = `Run ${shortId(id)} of ${run.task} – Quorate`;
      render();
      log.scroll();
    },
  };
}
