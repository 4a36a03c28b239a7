// The banner that every page shows while the cluster is paused.

import { get } from "./api.js";
import { h, formatTime, show, relativeTime, withCallers, commandLine } from "./dom.js";
import { Poll } from "./live.js";

function render(pause) {
  const box = document.getElementById("pause");
  box.hidden = !pause;
  if (!pause) return;
  const { by, reason, since, until } = pause;
  show(box, h("p", {},
    h("b", {}, "The cluster is paused"), reason ? `: ${reason}. ` : ". ", "Paused by ", withCallers(by), ` at ${formatTime(since)}, `,
    until ? [`until ${formatTime(until)} (`, relativeTime(until), ")"] : "until resumed", ". Automatic runs are suspended. ",
    commandLine("quorate resume")));
}

/** Keeps the banner up to date. Errors leave the banner unchanged, and the page reports them. */
export function watchPause() {
  // Filtering by an empty task name keeps the response small. This request also works without a leader.
  const refresh = async (signal) => render((await get("v1/cluster/tasks?task=", signal)).body.pause);
  return new Poll(refresh, 4000, () => {});
}
