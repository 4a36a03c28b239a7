// Client for the API of the agent that serves the UI. URLs are relative, so any path prefix works.

const BASE = new URL("../", new URL(".", location.href.split("#")[0]));
const KEY = "quorate-token";
/** Milliseconds until a request without response headers is overdue. It is not aborted. */
export const RESPONSE_DEADLINE = 8000;

/** A failed request. `status` is 0 if there was no response. */
class ApiError extends Error {
  constructor(status, message) {
    super(message);
    this.status = status;
  }
}

/** Whether the agent, its leader or a proxy could not serve a request, so that the data from earlier ones may be outdated. */
export const isOutage = ({ status }) => status === 0 || (status >= 500 && status !== 501);

/** Whether the data from earlier requests no longer exists for this user. */
export const isRefusal = ({ status }) => [401, 403, 404].includes(status);

const observers = new WeakMap();
/** Reports on every request with this abort signal, even if its caller handles the error: `overdue()`, `failed(error)` and `confirmedAt(time)`. */
export function observe(signal, observer) { observers.set(signal, observer); }

let tokenRequired = () => {};
/** Registers a callback for when the agent requires a token, or rejects the current one. */
export function onTokenRequired(callback) { tokenRequired = callback; }

// The token is stored per browser tab, and discarded when the tab closes.
export const token = () => sessionStorage.getItem(KEY) || "";
export function setToken(text) {
  if (text) sessionStorage.setItem(KEY, text);
  else sessionStorage.removeItem(KEY);
}

export const signInReason = (sent = token()) => (sent ? "The token was not accepted. It may be mistyped, expired or revoked." : "This agent requires a token.");

/** Converts an error response to an `ApiError`. `sent` is the request's token, which may not be the current one. */
async function toApiError(response, sent) {
  const message = await response.json().then((body) => body.error.message).catch(() => "");
  if (response.status === 401) {
    if (sent === token()) tokenRequired();
    return new ApiError(401, signInReason(sent));
  }
  const prefix = response.status === 403 ? "Permission denied: " : "";
  return new ApiError(response.status, `${prefix}${message || `the agent or a proxy returned HTTP status ${response.status}`}`);
}

/** Converts the failure of a connection or download. */
function rethrow(error) {
  throw error.name === "AbortError" ? error : new ApiError(0, "the agent is not responding");
}

/** Returns a successful response as soon as its headers arrive. */
async function call(path, options, sent = token()) {
  const headers = sent ? { Authorization: `Bearer ${sent}`, ...options.headers } : options.headers;
  const overdue = setTimeout(() => observers.get(options.signal)?.overdue(), RESPONSE_DEADLINE);
  const response = await fetch(new URL(path, BASE), { cache: "no-store", credentials: "omit", redirect: "error", ...options, headers })
    .catch(rethrow).finally(() => clearTimeout(overdue));
  if (!response.ok) throw await toApiError(response, sent);
  return response;
}

/** Returns the response body. */
export async function get(path, signal) {
  const observer = observers.get(signal);
  try {
    const response = await call(path, { headers: { Accept: "application/json" }, signal });
    if (response.headers.get("x-quorate-stale") === "true") observer?.confirmedAt(Date.parse(response.headers.get("x-quorate-stale-since")));
    return await response.json().catch(rethrow);
  } catch (error) {
    if (isOutage(error)) observer?.failed(error);
    throw error;
  }
}

/** Returns why the agent does not accept a token, or an empty string. An agent without a leader checks it before it returns 503. */
export const checkToken = (text) => call("v1/tokens/self", {}, text).then(() => "", (error) => (error.status === 503 ? "" : error.message));

/** Like `get`, but returns `{body}` or `{error}`. */
export const tryGet = (path, signal) => get(path, signal).then((body) => ({ body }), (error) => {
  if (error.name === "AbortError") throw error;
  return { error };
});

/** Sends a write request and returns the response body. */
export async function send(method, path, body) {
  const options = { method, headers: { "Content-Type": "application/json" } };
  if (body !== undefined) options.body = JSON.stringify(body);
  return (await call(path, options)).json().catch(rethrow);
}

/** Yields server-sent events as `{kind, id, data}`. Uses `fetch` because EventSource cannot send a token. */
export async function* stream(path, last, signal) {
  const own = { Accept: "text/event-stream" };
  if (last) own["Last-Event-ID"] = last;
  const response = await call(path, { headers: own, signal });
  yield { kind: "open", id: null, data: null };
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (;;) {
    const piece = await reader.read().catch(rethrow);
    if (piece.done) return;
    const events = (rest + piece.value).split("\n\n");
    rest = events.pop();
    for (const text of events) {
      const event = { kind: "message", id: null, data: null };
      for (const line of text.split("\n")) {
        const at = line.indexOf(": ");
        const [field, value] = [line.slice(0, at), line.slice(at + 2)];
        if (field === "event") event.kind = value;
        else if (field === "id") event.id = value;
        else if (field === "data") event.data = JSON.parse(value);
      }
      if (event.id || event.data) yield event;
    }
  }
}

/** Encodes a path segment or query value. */
export const encode = encodeURIComponent;
