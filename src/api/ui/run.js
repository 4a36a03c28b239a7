// One run with its log as it comes.

import { badge, brief, bytes, facts, h, hint, moment, say, show, span, subline, to, when, who } from "./dom.js";
import { calm, paint, plain } from "./ansi.js";
import { part, Refused, stream } from "./api.js";
import { confirmed } from "./ask.js";
import { causesView, changedView } from "./inputs.js";
import { lineClass, resourceList, summaryText, summaryView } from "./resources.js";
import { because, guarded, rights } from "./rights.js";

// Most lines on the page. Older lines are only in the log.
const LINES_MAX = 20000;
const STEP_HEADER = /^==> (\d{4}-\d\d-\d\dT\S+) (.*)$/;
const PLAN = /(?:Plan: (?:(\d+) to import, )?(\d+) to add, (\d+) to change, (\d+) to destroy)/;
const PLAN_BEGINS = /^(Terraform|OpenTofu) (will perform the following actions|detected the following changes)/;
const APPLIED = /Apply complete! Resources: .*/;

/** The summary of a log: steps with their times, and the planned changes. */
function Outline() {
  return { steps: [], plan: null, applied: "" };
}

function learn(outline, line) {
  const text = plain(line);
  const header = text.match(STEP_HEADER);
  if (header) {
    const [, at, said] = header;
    const before = outline.steps.at(-1);
    if (before) before.until = at;
    outline.steps.push({ at, said, until: null });
  }
  const plan = text.match(PLAN);
  if (plan) outline.plan = { add: Number(plan[2]), change: Number(plan[3]), destroy: Number(plan[4]), imported: Number(plan[1] || 0) };
  else if (/^No changes\./.test(text)) outline.plan = { add: 0, change: 0, destroy: 0 };
  const applied = text.match(APPLIED);
  if (applied) [outline.applied] = applied;
}

function planText(plan) {
  return plan ? [summaryView(plan), h("span", { class: "hint" }, ` (${summaryText(plan)})`)] : null;
}

/** The resources that the run has changed, or that its plan would change. */
function changesView({ changes, outcome }) {
  if (!changes) return null;
  const { summary, resources, more_resources: more } = changes;
  return [
    h("h2", {}, outcome === "planned" ? "Planned changes: " : "Changes: ", summaryView(summary)),
    resourceList(resources, more) || (more ? hint("The log names the resources.") : null),
  ];
}

/** The lines of a log, as they come. */
class Log {
  constructor() {
    this.lines = h("pre", { key: "log", id: "log", class: "log", role: "log", "aria-live": "off", "aria-label": "Log", tabindex: "0", "data-own": "" });
    this.style = calm();
    this.rest = "";
    this.open = null;
    this.follow = true;
    this.isInPlan = false;
    this.outline = Outline();
    this.lines.onscroll = () => {
      const { scrollHeight, scrollTop, clientHeight } = this.lines;
      this.follow = scrollHeight - scrollTop - clientHeight < 40;
    };
  }

  take(text) {
    const lines = (this.rest + text).split("\n");
    this.rest = lines.pop();
    if (this.open) this.open.remove();
    const made = document.createDocumentFragment();
    for (const line of lines) {
      // Hide text that a carriage return would overwrite.
      const last = line.replace(/\r$/, "");
      made.append(this.line(last.slice(last.lastIndexOf("\r") + 1), this.style));
      learn(this.outline, line);
    }
    // Show an incomplete line too.
    this.open = this.rest ? this.line(this.rest, { ...this.style }) : null;
    if (this.open) made.append(this.open);
    this.lines.append(made);
    while (this.lines.childElementCount > LINES_MAX) this.lines.firstElementChild.remove();
    this.scroll();
  }

  line(text, style) {
    const header = STEP_HEADER.test(text);
    if (header || PLAN_BEGINS.test(text)) this.isInPlan = !header;
    return h("div", { class: header ? "line step-header" : this.isInPlan ? lineClass(text) : "line" }, paint(text, style));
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
    ["Task", to(run.task, "tasks", run.task)],
    ["Outcome", badge(run.outcome || run.state)],
    ["Trigger", run.trigger],
    ["Requested by", run.asked_by && [who(run.asked_by), subline(run.asked_by)]],
    ["Began", run.start_time ? [moment(run.start_time), " ", h("span", { class: "hint" }, when(run.start_time))] : "not known"],
    ["Ended", run.end_time ? moment(run.end_time) : null],
    ["Took", ended ? span(run.took_ms) : run.start_time ? [when(run.start_time, "for"), " so far"] : null],
    ["Epoch", run.epoch === null ? "" : String(run.epoch)],
    ["Agent", run.agent],
    ["Revision", run.revision_number ?? run.revision],
    ["Exit code", run.exit_code === null || run.exit_code === undefined ? null : String(run.exit_code)],
    // The log knows less than the agent's own record.
    ["Plan", run.changes && run.outcome !== "failure" ? null : planText(outline.plan)],
    ["Applied", run.changes ? null : outline.applied],
    ["Log", run.log ? `${bytes(run.log.bytes)}${run.log.left_out ? `, ${bytes(run.log.left_out)} of them left out` : ""}` : "none is kept"],
  ]);
}

function steps(outline) {
  if (outline.steps.length < 2) return null;
  const items = outline.steps.map((step, index) => h("li", { key: String(index) },
    h("span", { class: "at" }, moment(step.at)), " ", who(step.said.replace(/^run .* by (\S+), epoch \d+: /, "on $1: ")),
    step.until ? h("span", { class: "hint" }, ` ${span(Date.parse(step.until) - Date.parse(step.at))}`) : null));
  return [h("h2", {}, "Steps"), h("ol", { class: "events" }, items)];
}

export function runPage(id, context) {
  const log = new Log();
  let connection = null;
  let isFollowing = false;
  let left = false;
  const slot = h("p", { key: "log-state", id: "log-state", class: "hint", role: "status", "data-own": "" }, "The log has not arrived yet.");
  let run = null;
  let why = "";
  let last = null;
  let timer = null;

  const cancel = () => confirmed({
    title: `Cancel the run of ${run.task}?`, text: "It gets SIGINT, and after its grace SIGKILL. Its changes are not undone.",
    button: "Cancel it", method: "POST", path: `v1/tasks/${part(run.task)}/cancel`, done: `The run of ${run.task} is cancelled`,
  }).then(context.again);

  function render() {
    if (!run) return;
    context.show(
      run.state === "running" ? [h("p", { class: "buttons" }, guarded(why, { onclick: cancel }, "Cancel the run")), because(why)] : null,
      header(run, log.outline),
      run.error ? [h("h2", {}, run.state === "running" ? "Ending" : "Error"), h("pre", { class: "error", tabindex: "0" }, plain(run.error))] : null,
      changesView(run),
      run.changed === undefined ? null : [h("h2", {}, "Inputs that had changed since the run before"), changedView(run.changed)],
      causesView(run),
      steps(log.outline),
      h("h2", {}, "Log"), slot, log.lines);
  }

  // Thousands of lines may come at once, so the summary is updated a moment later.
  const later = () => { timer = timer || setTimeout(() => { timer = null; render(); }, 200); };

  // All tabs share a few connections to one agent, so a tab in the background closes its connection.
  const hide = () => { if (document.hidden && connection) connection.abort(); };
  document.addEventListener("visibilitychange", hide);

  async function follow() {
    let pause = 1000;
    while (!left) {
      if (document.hidden) {
        await new Promise((resolve) => { document.addEventListener("visibilitychange", resolve, { once: true }); });
        continue;
      }
      connection = new AbortController();
      try {
        for await (const event of stream(`v1/runs/${part(id)}/log?follow=true`, last, connection.signal)) {
          if (event.kind === "open") { pause = 1000; show(slot, "Following"); }
          if (event.id) last = event.id;
          if (event.kind === "log") log.take(event.data.text);
          else if (event.kind === "left-out") log.note(`… ${bytes(event.data.bytes)} are left out here: the log was larger than runs.max_size`);
          else if (event.kind === "lost") log.note(`… the agent that ran it was lost: the last ${bytes(event.data.bytes)} above are not stored`);
          else if (event.kind === "end" && !event.data.why) {
            show(slot, "The log is complete.");
            say("The run has ended");
            context.again();
            later();
            return;
          } else if (event.kind === "end") show(slot, `The log breaks off: ${event.data.why}`);
          later();
        }
      } catch (error) {
        if (left) return;
        if (error.name === "AbortError") continue;
        show(slot, error.message);
        if (error instanceof Refused && error.status >= 400 && error.status < 500) return;
      }
      await new Promise((resolve) => { setTimeout(resolve, pause); });
      pause = Math.min(pause * 2, 30000);
    }
  }

  /** A run is listed before it has a log. */
  function followWhenLogged() {
    if (isFollowing) return;
    isFollowing = Boolean(run.log) || run.state !== "running";
    if (isFollowing) follow();
    else context.again();
  }

  return {
    every: 4000,
    cares: (event) => !event.data?.run || event.data.run.id === id,
    leave() {
      left = true;
      document.removeEventListener("visibilitychange", hide);
      if (connection) connection.abort();
      clearTimeout(timer);
    },
    async look(signal) {
      if (run && run.state === "ended" && run.outcome) return;
      ({ run } = await context.get(`v1/runs/${part(id)}`, signal));
      followWhenLogged();
      why = (await rights(signal))("operate", run.task);
      document.title = `Run ${brief(id)} of ${run.task} – Quorate`;
      render();
      log.scroll();
    },
  };
}
