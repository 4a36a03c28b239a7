// Routing, and the header and banners that all pages share.

import { isOutage, isRefusal, onTokenRequired, signInReason, token, tryGet } from "./api.js";
import { closeDialogs, promptForToken } from "./dialogs.js";
import { h, formatTime, placeholder, relativeTime, showError, show, updateTimes } from "./dom.js";
import { connect, disconnect, listen, onConnectionChange, outageText, Poll, refreshPage } from "./live.js";
import { watchPause } from "./pause.js";
import { roleNames } from "./permissions.js";

const element = (id) => document.getElementById(id);
// Page modules are loaded on demand, so that the first page does not wait for the others.
const FILES = ["overview", "network", "cluster", "tasks", "task", "runs", "run", "state"];
// Milliseconds without a response before a page reports the delay.
const SLOW_AFTER = 3000;
let page = null;
let connection = { kind: "", label: "connecting" };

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
      if (page === own) showUnavailable(outageText({ status: 0 }), " This page will load when it responds.");
      await new Promise((resolve) => setTimeout(resolve, 2000));
    }
  }
  return null;
}

function stop() {
  if (!page) return;
  clearTimeout(page.slowTimer);
  for (const poll of page.polls) poll.stop();
  page.unlisten?.();
  page.view?.leave?.();
  page = null;
}

/** Shows in the header whether the page is live, and in a banner since when it is not. */
function showStaleness() {
  const stale = page.polls.filter((poll) => poll.staleReason);
  const { kind, label } = stale.length && connection.kind === "live" ? { kind: "lost", label: "stale" } : connection;
  element("dot").className = kind;
  show(element("live"), label);
  element("stale").hidden = !stale.length || !page.shown;
  if (element("stale").hidden) return;
  const at = new Date(Math.min(...stale.map((poll) => poll.currentAt))).toISOString();
  // A screen reader would repeat the banner whenever the age changes.
  show(element("stale"), h("p", {}, `${stale[0].staleReason} Showing data from ${formatTime(at)}`, h("span", { "aria-hidden": "true" }, " (", relativeTime(at), ")"), "."));
}

function handleError(error) {
  if (isRefusal(error)) {
    page.isRefused = true;
    showUnavailable(error.message, " ", error.status === 401 && h("button", { type: "button", onclick: () => changeToken("") }, "Sign in"));
  } else if (page.shown) {
    // Keep existing content, such as the log of a run.
    if (!isOutage(error)) showPageError(page, error);
  } else if (error.status === 503 || error.status === 504) {
    showUnavailable(`This page requires a leader and will load when one is available: ${error.message} `, h("a", { href: "#/overview" }, "View cluster status"));
  } else {
    showUnavailable(isOutage(error) ? `${outageText(error)} This page will load when the agent responds.` : error.message);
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

/** Handles a URL change. Switching tabs updates the page in place, which preserves the keyboard focus. */
function navigate() {
  declined = false;
  closeDialogs();
  const { title, tab } = route();
  if (page?.shown && page.title === title && page.view.selectTab) {
    page.view.selectTab(tab);
    page.polls[0].restart();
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
  const own = { title, polls: [], scrollTo: history.state?.scrollY };
  page = own;
  scrollTo(0, 0);
  showStaleness();
  own.slowTimer = setTimeout(() => showUnavailable("Still waiting for the agent or the leader to respond. ", h("a", { href: "#/overview" }, "View cluster status")), SLOW_AFTER);
  const context = {
    /** Renders `nodes` below the page heading. */
    show(...nodes) {
      if (page !== own || own.isRefused) return;
      // The error of the previous request no longer applies.
      if (own.hasError) showError("");
      own.hasError = false;
      own.shown = true;
      clearTimeout(own.slowTimer);
      main.removeAttribute("aria-busy");
      show(main, heading(title, context.badge?.()), nodes);
      if (own.scrollTo) scrollTo(0, own.scrollTo);
      own.scrollTo = 0;
      showStaleness();
    },
    /** A page can set this to a function that renders a badge next to the heading. */
    badge: null,
    /** Refreshes the page as soon as the minimum delay has elapsed. */
    refresh: () => own.polls[0]?.trigger(),
    /** Starts the view's `refreshExtra` again, now. */
    refreshExtra: () => own.polls[1].restart(),
  };
  const module = await importPage(file, own);
  if (page !== own) return;
  const view = create(module, context);
  own.view = view;
  const refreshed = (error) => {
    if (error) handleError(error);
    // The view may still have data from before the refusal.
    else if (error === null && own.isRefused) open();
    showStaleness();
  };
  // A view's `refreshExtra` loads what the rest of the page must not wait for.
  own.polls = [new Poll(view.refresh, view.interval, refreshed), view.refreshExtra && new Poll(view.refreshExtra, view.interval, showStaleness)].filter(Boolean);
  own.unlisten = listen((event) => {
    for (const poll of own.polls) {
      if (event.kind === "refresh" || event.kind === "leadership") poll.restart();
      else if (event.kind === "open" || !view.isRelevant || view.isRelevant(event)) poll.trigger();
    }
  });
}

// After the user dismisses a sign-in dialog that opened by itself, it stays closed until the next navigation.
let declined = false;
async function changeToken(reason) {
  if (!await promptForToken(reason)) {
    declined ||= Boolean(reason);
    return;
  }
  declined = false;
  showIdentity();
  connect();
  open();
  refreshPage();
}

/** Shows the agent ID, the cluster name and the token's role in the header. Called again when the event stream reconnects. */
async function showIdentity() {
  const sent = token();
  element("token").textContent = sent ? "Signed in" : "Sign in";
  const [{ body: cluster }, { body: self, error } = {}] = await Promise.all([tryGet("v1/cluster"), sent ? tryGet("v1/tokens/self") : undefined]);
  if (sent !== token()) return;
  if (cluster) element("agent").textContent = `${cluster.observed_by}${cluster.details.high_availability ? ` · ${cluster.cluster_name}` : ""}`;
  element("role").textContent = self ? roleNames(self).join(", ") : "";
  if (error && !isOutage(error)) element("token").textContent = "Sign in";
}

onTokenRequired(() => {
  element("token").textContent = "Sign in";
  element("role").textContent = "";
  if (!declined) changeToken(signInReason());
});
onConnectionChange((kind, label) => {
  connection = { kind, label };
  showStaleness();
  if (kind === "live") showIdentity();
});

element("token").onclick = () => changeToken("");
element("skip").onclick = (event) => {
  event.preventDefault();
  element("main").focus();
};
window.addEventListener("hashchange", navigate);
// The browser would restore the position before the page has its content.
history.scrollRestoration = "manual";
window.addEventListener("scrollend", () => { if (page.shown) history.replaceState({ scrollY }, ""); });
// Background tabs close their event stream.
document.addEventListener("visibilitychange", () => (document.hidden ? disconnect() : connect()));
setInterval(updateTimes, 1000);
watchPause();
// Preload the other pages, so that they open immediately even if the agent becomes unreachable.
open().then(() => Promise.allSettled(FILES.map((file) => import(`./${file}.js`))));
connect();
showIdentity();
