// The bar chart of a task's run durations.

import { h, pageUrl, formatTime, formatDuration } from "./dom.js";

export const hasFailed = (run) => run.outcome === "failure" || run.outcome === "timed-out";

/** Renders one bar per finished run, oldest first. */
export function durationChart(runs) {
  const ended = runs.filter((run) => run.took_ms !== null && run.took_ms !== undefined).reverse();
  if (ended.length < 2) return null;
  const longest = Math.max(...ended.map((run) => run.took_ms), 1);
  const wide = 1000 / Math.max(ended.length, 20);
  const bars = ended.map((run, index) => {
    const height = Math.max(3, (run.took_ms / longest) * 100);
    const kind = run.outcome === "success" ? "good" : hasFailed(run) ? "bad" : "busy";
    // A mouse shortcut. The table below has keyboard-accessible links.
    const go = () => { location.hash = pageUrl("runs", run.id); };
    return h("rect", { key: run.id, class: kind, onclick: go, x: index * wide, y: 100 - height, width: Math.max(1, wide - 2), height },
      h("title", {}, `${formatTime(run.start_time)}: ${run.outcome}, ${formatDuration(run.took_ms)}`));
  });
  const failed = ended.filter(hasFailed).length;
  const label = `Durations of the last ${ended.length} runs: up to ${formatDuration(longest)}, ${failed} failed. The table below lists each run.`;
  return h("figure", {},
    h("svg", { class: "plot", viewBox: "0 0 1000 100", preserveAspectRatio: "none", role: "img", "aria-label": label }, bars),
    h("figcaption", { class: "hint" }, `Duration of the last ${ended.length} runs, oldest first. Longest: ${formatDuration(longest)}`));
}
