// A timeline of when a task was in sync, with its failed runs and revisions.

import { h, formatTime, formatDuration } from "./dom.js";
import { revisionBadge, revisionOrigin } from "./history.js";
import { hasFailed } from "./durations.js";

/** Returns the out-of-sync periods as `[from, until]`, oldest first. A successful run records when its earliest change occurred. */
function periodsBehind(runs, sync, end) {
  const served = runs.filter((run) => run.outcome === "success" && run.behind_since).map((run) => [Date.parse(run.behind_since), Date.parse(run.end_time)]);
  const periods = [];
  for (const [from, until] of [...served.reverse(), ...(sync.since ? [[Date.parse(sync.since), end]] : [])]) {
    if (periods.length && from <= periods.at(-1)[1]) periods.at(-1)[1] = until;
    else periods.push([from, until]);
  }
  return periods;
}

/** Renders the timeline. `runs` and `revisions` are sorted newest first. `sync` is missing when there is no leader. */
export function timeline(sync, runs, revisions) {
  if (!sync) return null;
  const ended = runs.filter((run) => run.start_time && run.end_time);
  const end = Math.max(Date.now(), ...ended.map((run) => Date.parse(run.end_time)));
  const behind = periodsBehind(ended, sync, end);
  if (behind.length === 0 && runs.length === 0) return null;
  const begin = Math.min(end - 1, ...behind.map(([from]) => from), ...ended.map((run) => Date.parse(run.start_time)));
  const percent = (time) => Math.max(0, (time - begin) / (end - begin)) * 100;
  const bar = (tone, word, from, until) =>
    h("rect", { class: tone, x: `${Math.min(percent(from), 99.7)}%`, width: `${Math.max(0.3, percent(until) - percent(from))}%`, y: 22, height: 20 },
      word && h("title", {}, `${word} at ${formatTime(from)}, for ${formatDuration(until - from)}`));
  // Revision timestamps have one-second resolution.
  const visible = revisions.filter(({ at }) => Date.parse(at) > begin - 2000);
  const mark = ({ number, at }) => h("svg", { x: `${percent(Date.parse(at))}%` }, h("line", { y1: 16, y2: 46 }), h("text", { y: 12 }, number));
  const summary = `out of sync for ${formatDuration(behind.reduce((sum, [from, until]) => sum + until - from, 0))} of ${formatDuration(end - begin)}`;
  const key = (tone, word) => h("span", { class: `key ${tone}` }, word);
  return [
    h("h2", {}, "Timeline"),
    h("svg", { class: "timeline", role: "img", "aria-label": summary },
      bar("good", null, begin, end),
      behind.map((period) => bar("busy", "out of sync", ...period)),
      ended.filter(hasFailed).map((run) => bar("bad", "failed run", Date.parse(run.start_time), Date.parse(run.end_time))),
      visible.map(mark)),
    h("p", { class: "axis hint" }, h("span", {}, formatTime(begin)), h("span", {}, "now")),
    h("p", { class: "buttons hint" }, key("good", "in sync"), key("busy", summary), key("bad", "failed run"), "Out-of-sync periods that cleared without a run are not recorded."),
    h("ol", { class: "events" }, visible.slice(0, 5).map((one) => h("li", {},
      h("span", { class: "at" }, formatTime(one.at)), ` Revision ${one.number} `, revisionOrigin(one), " ", revisionBadge(one), " ", one.message))),
  ];
}
