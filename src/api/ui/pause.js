// The pause of the cluster, above every page.

import { get } from "./api.js";
import { h, moment, show, when, who } from "./dom.js";
import { Poll } from "./live.js";

function render(pause) {
  const box = document.getElementById("pause");
  box.hidden = !pause;
  if (!pause) return;
  const { by, reason, since, until } = pause;
  show(box, h("p", {},
    h("b", {}, "The cluster is paused"), reason ? `: ${reason}. ` : ". ", "Paused by ", who(by), ` at ${moment(since)}, `,
    until ? [`until ${moment(until)} (`, when(until), ")"] : "until somebody resumes", ". No run starts by itself. ",
    h("code", { class: "command" }, "quorate resume")));
}

/** Keeps the banner current. After an error it stays as it is, and the page shows the error. */
export function watchPause() {
  // No task has an empty name, so the answer is short. It also comes without a leader.
  const look = async (signal) => render((await get("v1/cluster/tasks?task=", signal)).body.pause);
  return new Poll(look, 4000, () => {});
}
