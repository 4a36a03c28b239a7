// DOM helpers and formatters. API data goes only into text nodes, and is never parsed as HTML.

const SVG = "http://www.w3.org/2000/svg";
const SVG_TAGS = new Set(["svg", "rect", "line", "title", "g", "path", "text"]);

/** Creates an element. In `props`, `on*` are event handlers, `key` identifies the element among its siblings, and the rest are attributes. */
export function h(tag, props, ...children) {
  const node = SVG_TAGS.has(tag)
    ? document.createElementNS(SVG, tag)
    : document.createElement(tag);
  for (const [name, value] of Object.entries(props || {})) {
    if (value === null || value === undefined || value === false) continue;
    if (name.startsWith("on")) node[name] = value;
    else if (name === "key") node.key = value;
    else if (name === "value") { node.setAttribute("value", value); node.value = value; }
    else node.setAttribute(name, value === true ? "" : value);
  }
  for (const child of children.flat(9)) if (child !== null && child !== undefined && child !== false && child !== "") node.append(child);
  return node;
}

const HANDLERS = ["onclick", "oninput", "onchange", "onsubmit", "onscroll", "ontoggle", "onkeydown"];

/** Patches `old` to match `fresh`, preserving focus, selection and scroll position. Consumes `fresh`. */
export function morph(old, fresh) {
  if (old.nodeType !== fresh.nodeType || old.nodeName !== fresh.nodeName || old.key !== fresh.key) {
    old.replaceWith(fresh);
    return;
  }
  if (old.nodeType !== Node.ELEMENT_NODE) {
    if (old.nodeValue !== fresh.nodeValue) old.nodeValue = fresh.nodeValue;
    return;
  }
  // The creator of this element manages its contents.
  if (old.hasAttribute("data-own")) return;
  for (const { name } of [...old.attributes]) {
    // Details that the user has opened stay open.
    if (!fresh.hasAttribute(name) && !(name === "open" && old.nodeName === "DETAILS")) old.removeAttribute(name);
  }
  for (const { name, value } of [...fresh.attributes]) {
    if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  }
  for (const name of HANDLERS) if (old[name] !== fresh[name]) old[name] = fresh[name];
  morphChildren(old, [...fresh.childNodes]);
}

function morphChildren(old, fresh) {
  const keyed = new Map();
  for (const child of old.childNodes) if (child.key !== undefined) keyed.set(child.key, child);
  let at = old.firstChild;
  for (const child of fresh) {
    const same = child.key === undefined ? null : keyed.get(child.key);
    if (same) {
      // Do not move a node past nodes without a key, because it would lose its scroll position and focus.
      while (at && at !== same && at.key === undefined) {
        const next = at.nextSibling;
        at.remove();
        at = next;
      }
      if (same === at) at = at.nextSibling;
      else old.insertBefore(same, at);
      keyed.delete(child.key);
      morph(same, child);
    } else if (at && at.key === undefined && child.key === undefined) {
      const next = at.nextSibling;
      morph(at, child);
      at = next;
    } else {
      old.insertBefore(child, at);
    }
  }
  while (at) {
    const next = at.nextSibling;
    at.remove();
    at = next;
  }
}

/** Replaces the children of `parent`. */
export function show(parent, ...nodes) {
  const fresh = nodes.flat(9).filter((node) => node);
  morphChildren(parent, fresh.map((node) => (typeof node === "string" ? document.createTextNode(node) : node)));
}

// Muted text: a second line, a hint, and a placeholder for missing content.
export const subline = (...text) => h("span", { class: "hint under" }, text);
export const hint = (...text) => h("p", { class: "hint" }, text);
export const placeholder = (...text) => h("p", { class: "none" }, text);
export const errorText = (...text) => h("p", { class: "error" }, text);
export const commandLine = (text) => text && h("code", { class: "command" }, text);
export const plural = (number, word) => `${number} ${word}${number === 1 ? "" : "s"}`;

const columnHeading = (head) => h("th", { scope: "col", role: "columnheader" }, head);

/** Renders a table of `{key, cells}` rows, or `empty` if there are none. The first cell is the row header. */
export function table(caption, heads, rows, empty, heading = columnHeading) {
  if (rows.length === 0) return placeholder(empty);
  // On narrow screens each cell repeats its heading. The roles keep it a table for screen readers.
  const cell = (content, index) =>
    index === 0
      ? h("th", { scope: "row", role: "rowheader", "data-head": heads[0] }, content)
      : h("td", { role: "cell", "data-head": heads[index] }, content);
  return h("div", { class: "wide", role: "region", "aria-label": caption, tabindex: "0" },
    h("table", { role: "table" },
      h("caption", { class: "sr-only" }, caption),
      h("thead", { role: "rowgroup" }, h("tr", { role: "row" }, heads.map(heading))),
      h("tbody", { role: "rowgroup" }, rows.map(({ key, cells, class: name }) => h("tr", { key, role: "row", class: name }, cells.map(cell))))));
}

/** Renders `[term, value]` pairs as a description list, skipping empty values. */
export function facts(pairs) {
  const known = pairs.filter((pair) => (pair?.[1] ?? "") !== "");
  return h("dl", { class: "facts" }, known.map(([term, what]) => h("div", { key: term }, h("dt", {}, term), h("dd", {}, what))));
}

const GOOD = new Set(["alive", "successful", "success", "leader", "enabled", "applied", "passing"]);
const BAD = new Set(["down", "critical", "errored", "failure", "timed-out", "failed"]);
const BUSY = new Set(["suspect", "retrying", "buffering", "waiting", "cancelled", "interrupted", "planned", "warning", "maintenance"]);

/** Renders a badge. `as` selects the color of another label. The label must be clear without the color. */
export function badge(word, as) {
  const of = as || word;
  const kind = GOOD.has(of) ? "good" : BAD.has(of) ? "bad" : BUSY.has(of) ? "busy" : of === "running" ? "active" : "neutral";
  return h("span", { class: `badge ${kind}` }, word);
}

/** Formats a duration in milliseconds: `850 ms`, `12.3 s`, `4 min 5 s`, `3 h 10 min`, `5 d 2 h`. */
export function formatDuration(ms) {
  if (ms === null || ms === undefined || Number.isNaN(ms)) return "";
  if (ms < 1000) return `${Math.max(0, Math.round(ms))} ms`;
  if (ms < 60000) return `${(ms / 1000).toFixed(ms < 10000 ? 1 : 0)} s`;
  const s = Math.floor(ms / 1000);
  if (s < 3600) return `${Math.floor(s / 60)} min ${s % 60} s`;
  if (s < 86400) return `${Math.floor(s / 3600)} h ${Math.floor((s % 3600) / 60)} min`;
  return `${Math.floor(s / 86400)} d ${Math.floor((s % 86400) / 3600)} h`;
}

/** Formats a duration in whole seconds, for live counters. */
function formatSeconds(ms) {
  return ms < 60000 ? `${Math.max(0, Math.round(ms / 1000))} s` : formatDuration(ms);
}

/** Formats a timestamp in the browser's time zone, omitting today's date. */
export function formatTime(at) {
  const date = new Date(at);
  if (Number.isNaN(date.getTime())) return "";
  const two = (number) => String(number).padStart(2, "0");
  const time = `${two(date.getHours())}:${two(date.getMinutes())}:${two(date.getSeconds())}`;
  const day = `${date.getFullYear()}-${two(date.getMonth() + 1)}-${two(date.getDate())}`;
  return date.toDateString() === new Date().toDateString() ? time : `${day} ${time}`;
}

function formatRelative(at, word) {
  const ms = Date.now() - Date.parse(at);
  if (word === "for") return formatSeconds(Math.abs(ms));
  return ms >= 0 ? `${formatSeconds(ms)} ago` : `in ${formatSeconds(-ms)}`;
}

/** Renders a self-updating relative time: `5 s ago`, or just `5 s` if `word` is `for`. */
export function relativeTime(at, word) {
  if (!at) return "";
  return h("time", { datetime: at, title: formatTime(at), "data-word": word || "ago" }, formatRelative(at, word));
}

/** Updates the relative times. */
export function updateTimes() {
  for (const time of document.querySelectorAll("time[data-word]")) {
    const text = formatRelative(time.dateTime, time.dataset.word);
    if (time.textContent !== text) time.textContent = text;
  }
}

/** Formats a size in binary units. */
export function formatBytes(count) {
  if (count < 1024) return `${count} B`;
  if (count < 1048576) return `${(count / 1024).toFixed(1)} KiB`;
  return `${(count / 1048576).toFixed(1)} MiB`;
}

/** Returns the URL of a UI page. */
export const pageUrl = (...parts) => `#/${parts.map(encodeURIComponent).join("/")}`;

/** Renders a link to a UI page. */
export const linkTo = (text, ...parts) => h("a", { href: pageUrl(...parts) }, text);

/** Abbreviates a run ID for display. */
export const shortId = (id) => id.slice(0, 8);

export const runLink = (id) => linkTo(shortId(id), "runs", id);

/** Matches the agent's description of a caller: an optional identity, an address, and an agent ID. */
const CALLER = /((?:(?:token \S+|certificate \S+|local user (?:with uid )?\S+)(?: \(.*?\))? at )?(?:[\w.:%[\]]{1,64}:\d+|a local socket) through [\w.-]*\w)/;

function callerName(caller) {
  const name = caller.match(/^token \S+ \((.*)\) at /) ?? caller.match(/^(?:certificate|local user) (\S+) (?:at|\()/) ?? caller.match(/^(.*) at /);
  return name?.[1] ?? `client ${caller.replace(/(:\d+)? through .*/, "")}`;
}

/** Shortens each caller in a string to its name, and moves the full description to a tooltip. */
export const withCallers = (text) => text?.split(CALLER).map((piece, index) => (index % 2 ? h("abbr", { title: piece }, callerName(piece)) : piece));

/** Renders the backtick-quoted parts of an agent message as code. */
export const withCode = (text) => (typeof text === "string" ? text.split(/`([^`]+)`/).map((piece, index) => (index % 2 ? h("code", {}, piece) : withCallers(piece))) : text);

/** Announces a message to screen readers. */
export function announce(text) {
  document.getElementById("announcer").textContent = text;
}

/** Shows an error until the user closes it or leaves the page. */
export function showError(text) {
  const box = document.getElementById("notice");
  box.hidden = !text;
  show(box, text ? [h("p", {}, text), h("button", { type: "button", onclick: () => showError("") }, "Close")] : []);
}
