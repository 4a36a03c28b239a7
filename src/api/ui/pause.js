// The banner that every page shows while the cluster is paused.

import { get, isRefusal } from "./api.js";
import { h, formatTime, show, relativeTime, withCallers, commandLine } from "./dom.js";
import { listen, Poll } from "./live.js";

let current = null;
export const currentPause = () => current;

/** Says why, by whom and for how long the cluster is paused. */
export const pauseText = ({ by, reason, since, until }) => [
  h("b", {}, "The cluster is paused"), reason ? `: ${reason}. ` : ". ", "Paused by ", withCallers(by), ` at ${formatTime(since)}, `,
  until ? [`until ${formatTime(until)} (`, relativeTime(until), ")"] : "until resumed", ". ",
];

function render(pause) {
  current = pause;
  const box = document.getElementById("pause");
  box.hidden = !pause;
  show(box, pause && h("p", {}, pauseText(pause), "Automatic runs are suspended. ", commandLine("quorate resume")));
}

/** Keeps the banner up to date. The page reports errors. */
export function watchPause() {
  // This request also works without a leader.
  const refresh = async (signal) => render((await get("v1/cluster/pause", signal)).pause);
  const poll = new Poll(refresh, 4000, (error) => { if (error && isRefusal(error)) render(null); });
  listen(({ kind }) => { if (kind === "refresh") poll.restart(); });
}
