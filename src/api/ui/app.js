// Routing, and the header and banners that all pages share.

import { get, onTokenRequired, signInReason, token } from "./api.js";
import { promptForToken } from "./dialogs.js";
import { h, formatTime, placeholder, showError, show, formatDuration, updateTimes } from "./dom.js";
import { connect, disconnect, listen, onConnectionChange, Poll } from "./live.js";
import { watchPause } from "./pause.js";

const element = (id) => document.getElementById(id);
// Page modules are loaded on demand, so that the first page does not wait for the others.
const FILES = ["overview", "network", "cluster", "tasks", "task", "runs", "run", "state"];
// Milliseconds without a response before a page reports the delay.
const SLOW_AFTER = 3000;
let page = null;
let seen = { at: null, since: null };

function route() {
  const [path, query] = location.hash.replace(/^#\/?/, "").split("?");
  const parts = path.split("/").filter(Boolean).map((text) => {
    try { return decodeURIComponent(text); } catch { return text; }
  });
  const [name, of, tab] = parts;
  const params = new URLSearchParams(query || "");
  const to = (title, file, factory, ...args) => ({ title, name, tab, file, create: (module, context) => module[factory](...args, context) });
  switch (name) {
    case "tasks": return of ? to(`Task ${of}`, "task", "taskPage", of, tab) : to("Tasks", name, "tasksPage", params);
    case "runs": return of ? to(`Run ${of.slice(0, 8)}`, "run", "runPage", of) : to("Runs", name, "runsPage", params);
    case "state": return of ? to(`State of ${of}`, name, "statePage", of) : to("State", name, "statesPage", params);
    case "network": return to("Network", name, "networkPage", params);
    case "cluster": return to("Cluster", name, "clusterPage");
    default: return { ...to("Overview", "overview", "overviewPage"), name: "overview" };
  }
}

/** Imports a page module, retrying until the import succeeds or the user leaves the page. */
async function importPage(file, own) {
  for (let attempts = 0; page === own; attempts += 1) {
    try {
      // Some browsers cache a failed import, so each retry uses a different URL.
      return await import(`./${file}.js${attempts ? `?${attempts}` : ""}`);
    } catch {
      if (page === own) handleError({ status: 0 });
      await new Promise((resolve) => setTimeout(resolve, 2000));
    }
  }
  return null;
}

function stop() {
  if (!page) return;
  clearTimeout(page.slowTimer);
  page.poll?.stop();
  page.unlisten?.();
  page.view?.leave?.();
  page = null;
}

/** Shows the age of the data if the data is stale or the agent is unreachable. */
function showStaleness(error) {
  const box = element("stale");
  let text = "";
  if (error && error.status === 0) {
    const old = seen.at ? `Showing data from ${formatTime(seen.at)} (${formatDuration(Date.now() - seen.at)} ago).` : "";
    text = `The agent is not responding. ${old}`;
  } else if (seen.since) {
    text = `This agent cannot reach a leader. Showing its local data, last confirmed at ${formatTime(seen.since)} `
      + `(${formatDuration(Date.now() - Date.parse(seen.since))} ago).`;
  }
  box.hidden = !text;
  if (box.textContent !== text) show(box, text ? h("p", {}, text) : []);
}

function handleError(error) {
  showStaleness(error);
  if (error.status === 401) {
    showUnavailable(error.message, " ", h("button", { type: "button", onclick: () => changeToken("") }, "Sign in"));
  } else if (page.shown) {
    // Keep existing content, such as the log of a run.
    if (error.status !== 0) showPageError(page, error);
  } else if (error.status === 503 || error.status === 504) {
    showUnavailable(`This page requires a leader and will load when one is available: ${error.message} `, h("a", { href: "#/overview" }, "View cluster status"));
  } else {
    showUnavailable(error.status === 0 ? "This page will load when the agent responds." : error.message);
  }
}

/** Replaces the page content with the reason why it is unavailable. */
function showUnavailable(...reason) {
  clearTimeout(page.slowTimer);
  page.shown = false;
  element("main").removeAttribute("aria-busy");
  show(element("main"), heading(page.title), h("p", {}, reason));
}

function showPageError(of, error) {
  of.hasError = true;
  showError(error.message);
}

const heading = (title, badge) => h("h1", {}, title, badge && [" ", badge]);

function startPolling() {
  page.poll?.stop();
  page.poll = new Poll(page.view.refresh, page.view.interval || 5000, handleError);
}

/** Handles a URL change. Switching tabs updates the page in place, which preserves the keyboard focus. */
function navigate() {
  declined = false;
  const { title, tab } = route();
  if (page?.shown && page.title === title && page.view.selectTab) {
    page.view.selectTab(tab);
    startPolling();
    return;
  }
  open();
  element("main").focus({ preventScroll: true });
}

async function open() {
  if (location.hash === "#main") {
    history.replaceState(null, "", "#/overview");
  }
  stop();
  showError("");
  const { title, name, file, create } = route();
  document.title = `${title} – Quorate`;
  for (const anchor of element("pages").children) {
    if (anchor.getAttribute("href") === `#/${name}`) anchor.setAttribute("aria-current", "page");
    else anchor.removeAttribute("aria-current");
  }
  const main = element("main");
  main.replaceChildren(heading(title), placeholder("Loading…"));
  main.setAttribute("aria-busy", "true");
  seen = { at: null, since: null };
  const own = { title };
  page = own;
  own.slowTimer = setTimeout(() => showUnavailable("Still waiting for the agent or the leader to respond. ", h("a", { href: "#/overview" }, "View cluster status")), SLOW_AFTER);
  const context = {
    /** Renders `nodes` below the page heading. */
    show(...nodes) {
      if (page !== own) return;
      // The error of the previous request no longer applies.
      if (own.hasError) showError("");
      own.hasError = false;
      own.shown = true;
      clearTimeout(own.slowTimer);
      main.removeAttribute("aria-busy");
      show(main, heading(title, context.badge?.()), nodes);
    },
    /** A page can set this to a function that renders a badge next to the heading. */
    badge: null,
    /** Refreshes the page. */
    refresh: () => own.poll?.trigger(),
    get: async (path, signal) => {
      const response = await get(path, signal);
      if (page === own) {
        // Pages mix the agent's own data with the leader's, and only the latter can be stale.
        if (!path.startsWith("v1/cluster?")) seen.since = response.since;
        seen.at = Date.now();
        showStaleness();
      }
      return response.body;
    },
  };
  const module = await importPage(file, own);
  if (page !== own) return;
  const view = create(module, context);
  own.view = view;
  startPolling();
  own.unlisten = listen((event) => { if (!view.isRelevant || view.isRelevant(event)) own.poll.trigger(); });
}

// After the user dismisses the sign-in dialog, it stays closed until the next navigation.
let declined = false;
async function changeToken(reason) {
  if (!await promptForToken(reason)) {
    declined = true;
    return;
  }
  declined = false;
  updateSignInButton();
  connect();
  open();
  pause.trigger();
  showAgentName();
}

function updateSignInButton(isRejected) {
  element("token").textContent = token() && !isRejected ? "Signed in" : "Sign in";
}

onTokenRequired(() => {
  updateSignInButton(true);
  if (!declined) changeToken(signInReason());
});
onConnectionChange((kind, label) => {
  element("dot").className = kind;
  if (element("live").textContent !== label) element("live").textContent = label;
  if (kind === "live") showAgentName();
});
// Shows the agent ID and the cluster name in the header.
async function showAgentName() {
  try {
    const { body } = await get("v1/cluster");
    element("agent").textContent = `${body.observed_by}${body.details.high_availability ? ` · ${body.cluster_name}` : ""}`;
  } catch {
    // The page reports the error. The request is retried when the event stream reconnects.
  }
}

element("token").onclick = () => changeToken("");
element("skip").onclick = (event) => {
  event.preventDefault();
  element("main").focus();
};
window.addEventListener("hashchange", navigate);
// Background tabs close their event stream.
document.addEventListener("visibilitychange", () => (document.hidden ? disconnect() : connect()));
setInterval(updateTimes, 1000);
updateSignInButton();
const pause = watchPause();
// Preload the other pages, so that they open immediately even if the agent becomes unreachable.
open().then(() => Promise.allSettled(FILES.map((file) => import(`./${file}.js`))));
connect();
showAgentName();
