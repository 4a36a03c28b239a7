// Which page is shown, and what all pages have in common.

import { get, onTokenWanted, token } from "./api.js";
import { askToken } from "./ask.js";
import { h, moment, nothing, notice, show, span, tick } from "./dom.js";
import { connect, disconnect, listen, onReport, Poll } from "./live.js";
import { watchPause } from "./pause.js";

const element = (id) => document.getElementById(id);
// The files of the pages. Each is fetched when it is needed, so that the first page does not wait for the others.
const FILES = ["overview", "network", "cluster", "tasks", "task", "runs", "run", "state"];
// After this time without an answer, a page says what it waits for.
const PATIENCE = 3000;
let page = null;
let seen = { at: null, since: null };

function route() {
  const [path, query] = location.hash.replace(/^#\/?/, "").split("?");
  const parts = path.split("/").filter(Boolean).map((text) => {
    try { return decodeURIComponent(text); } catch { return text; }
  });
  const [name, of] = parts;
  const given = new URLSearchParams(query || "");
  if (name === "tasks" && of) return { title: `Task ${of}`, name, file: "task", make: (its, context) => its.taskPage(of, context) };
  if (name === "tasks") return { title: "Tasks", name, file: "tasks", make: (its, context) => its.tasksPage(given, context) };
  if (name === "runs" && of) return { title: `Run ${of.slice(0, 8)}`, name, file: "run", make: (its, context) => its.runPage(of, context) };
  if (name === "runs") return { title: "Runs", name, file: "runs", make: (its, context) => its.runsPage(given, context) };
  if (name === "state" && of) return { title: `State of ${of}`, name, file: "state", make: (its, context) => its.statePage(of, context) };
  if (name === "state") return { title: "State", name, file: "state", make: (its, context) => its.statesPage(given, context) };
  if (name === "network") return { title: "Network", name, file: "network", make: (its, context) => its.networkPage(given, context) };
  if (name === "cluster") return { title: "Cluster", name, file: "cluster", make: (its, context) => its.clusterPage(context) };
  return { title: "Overview", name: "overview", file: "overview", make: (its, context) => its.overviewPage(context) };
}

/** The file of this page, tried again until it arrives or the reader leaves the page. */
async function fetched(file, own) {
  for (let attempts = 0; page === own; attempts += 1) {
    try {
      // Some browsers remember that a file did not arrive, but only for that address.
      return await import(`./${file}.js${attempts ? `?${attempts}` : ""}`);
    } catch {
      if (page === own) failed({ status: 0 });
      await new Promise((resolve) => setTimeout(resolve, 2000));
    }
  }
  return null;
}

function stop() {
  if (!page) return;
  clearTimeout(page.patience);
  if (page.poll) page.poll.stop();
  if (page.unlisten) page.unlisten();
  if (page.leave) page.leave();
  page = null;
}

/** Shows the age of the data when it is stale or the agent does not answer. */
function age(error) {
  const box = element("stale");
  let text = "";
  if (error && error.status === 0) {
    const old = seen.at ? `This page shows its answer of ${span(Date.now() - seen.at)} ago, at ${moment(seen.at)}.` : "";
    text = `This agent does not answer. ${old}`;
  } else if (seen.since) {
    text = `This agent reaches no leader. It shows its own copy, which no leader has confirmed since ${moment(seen.since)} `
      + `(${span(Date.now() - Date.parse(seen.since))} ago).`;
  }
  box.hidden = !text;
  if (box.textContent !== text) show(box, text ? h("p", {}, text) : []);
}

function failed(error) {
  age(error);
  if (error.status === 401) {
    instead("This agent requires a token: ", h("button", { type: "button", onclick: () => changeToken("") }, "Enter a token"));
  } else if (page.shown) {
    // Keep existing content, such as the log of a run.
    if (error.status !== 0) complain(page, error);
  } else if (error.status === 503 || error.status === 504) {
    instead(`This page needs a leader, and opens when one answers: ${error.message} `, h("a", { href: "#/overview" }, "What is wrong?"));
  } else {
    instead(error.status === 0 ? "This page opens when the agent answers." : error.message);
  }
}

/** Says why the page has no content. */
function instead(...reason) {
  clearTimeout(page.patience);
  page.shown = false;
  element("main").removeAttribute("aria-busy");
  show(element("main"), heading(page.title), h("p", {}, reason));
}

function complain(of, error) {
  of.complains = true;
  notice(error.message);
}

const heading = (title) => h("h1", {}, title);

async function open() {
  if (location.hash === "#main") {
    history.replaceState(null, "", "#/overview");
  }
  stop();
  notice("");
  const { title, name, file, make } = route();
  document.title = `${title} – Quorate`;
  for (const anchor of element("pages").children) {
    if (anchor.getAttribute("href") === `#/${name}`) anchor.setAttribute("aria-current", "page");
    else anchor.removeAttribute("aria-current");
  }
  const main = element("main");
  main.replaceChildren(heading(title), nothing("Loading…"));
  main.setAttribute("aria-busy", "true");
  seen = { at: null, since: null };
  const own = { title };
  page = own;
  own.patience = setTimeout(() => instead("No answer yet: this agent or the leader is slow. ", h("a", { href: "#/overview" }, "What is wrong?")), PATIENCE);
  const context = {
    /** Shows this below the heading. `since`: see api.js; leave it out for the agent's own data. */
    show(...nodes) {
      if (page !== own) return;
      // The error of the previous request no longer applies.
      if (own.complains) notice("");
      own.complains = false;
      own.shown = true;
      clearTimeout(own.patience);
      main.removeAttribute("aria-busy");
      show(main, heading(title), nodes);
    },
    /** Refreshes the page. */
    again: () => own.poll?.soon(),
    get: async (path, signal) => {
      const answer = await get(path, signal);
      if (page === own) {
        // Pages mix the agent's own data with the leader's, and only the latter can be stale.
        if (!path.startsWith("v1/cluster?")) seen.since = answer.since;
        seen.at = Date.now();
        age();
      }
      return answer.body;
    },
  };
  const its = await fetched(file, own);
  if (page !== own) return;
  const made = make(its, context);
  own.leave = made.leave;
  own.poll = new Poll(made.look, made.every || 5000, failed);
  own.unlisten = listen((event) => { if (!made.cares || made.cares(event)) own.poll.soon(); });
}

// A user who gives no token is asked again only on another page.
let declined = false;
async function changeToken(why) {
  if (!await askToken(why)) {
    declined = true;
    return;
  }
  declined = false;
  describeToken();
  connect();
  open();
  pause.soon();
  name();
}

function describeToken() {
  element("token").textContent = token() ? "Token: given" : "Token";
}

onTokenWanted((why) => { if (!declined) changeToken(why); });
onReport((kind, words) => {
  element("dot").className = kind;
  if (element("live").textContent !== words) element("live").textContent = words;
  if (kind === "live") name();
});
// The header of every page names the agent.
async function name() {
  try {
    const { body } = await get("v1/cluster");
    element("agent").textContent = `${body.observed_by}${body.details.high_availability ? ` of ${body.cluster_name}` : ""}`;
  } catch {
    // The page shows the error. The request is repeated when the agent answers again.
  }
}

element("token").onclick = () => changeToken("");
element("skip").onclick = (event) => {
  event.preventDefault();
  element("main").focus();
};
window.addEventListener("hashchange", () => {
  declined = false;
  open();
  element("main").focus();
});
// A tab in the background keeps no connection.
document.addEventListener("visibilitychange", () => (document.hidden ? disconnect() : connect()));
setInterval(tick, 1000);
describeToken();
const pause = watchPause();
// Later pages open at once, also when the agent has gone meanwhile.
open().then(() => Promise.allSettled(FILES.map((file) => import(`./${file}.js`))));
connect();
name();
