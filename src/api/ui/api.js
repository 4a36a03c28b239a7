// Client for the API of the agent that serves the UI. URLs are relative, so any path prefix works.

const BASE = new URL("../", new URL(".", location.href.split("#")[0]));
const KEY = "quorate-token";

/** A failed request. `status` is 0 if there was no response. */
class ApiError extends Error {
  constructor(status, message) {
    super(message);
    this.status = status;
  }
}

let tokenRequired = () => {};
/** Registers a callback for when the agent requires a token, or rejects the current one. */
export function onTokenRequired(callback) { tokenRequired = callback; }

// The token is stored per browser tab, and discarded when the tab closes.
export const token = () => sessionStorage.getItem(KEY) || "";
export function setToken(text) {
  if (text) sessionStorage.setItem(KEY, text);
  else sessionStorage.removeItem(KEY);
}

export const signInReason = () => (token() ? "The token was not accepted. It may be mistyped, expired or revoked." : "This agent requires a token.");

function headers(more) {
  const own = token();
  return own ? { Authorization: `Bearer ${own}`, ...more } : { ...more };
}

/** Converts an error response to an `ApiError`. `sent` is the request's token, which may have been replaced since. */
async function toApiError(response, sent) {
  const message = await response.json().then((body) => body.error.message).catch(() => "");
  if (response.status === 401) {
    if (sent === token()) tokenRequired();
    return new ApiError(401, signInReason());
  }
  const prefix = response.status === 403 ? "Permission denied: " : "";
  return new ApiError(response.status, `${prefix}${message || `the agent returned HTTP status ${response.status}`}`);
}

async function call(path, options) {
  const sent = token();
  let response;
  try {
    response = await fetch(new URL(path, BASE), { cache: "no-store", credentials: "omit", redirect: "error", ...options });
  } catch (error) {
    if (error.name === "AbortError") throw error;
    throw new ApiError(0, "the agent is not responding");
  }
  if (!response.ok) throw await toApiError(response, sent);
  return response;
}

/** Returns the response body. For a stale response, `since` is when a leader last confirmed the data. */
export async function get(path, signal) {
  const response = await call(path, { headers: headers({ Accept: "application/json" }), signal });
  const stale = response.headers.get("x-quorate-stale") === "true";
  return { body: await response.json(), since: stale ? response.headers.get("x-quorate-stale-since") : null };
}

/** Like `get`, but returns a failure as `{error}`. */
export const tryGet = (path, signal) => get(path, signal).catch((error) => {
  if (error.name === "AbortError") throw error;
  return { error };
});

/** Sends a write request and returns the response body. */
export async function send(method, path, body) {
  const options = { method, headers: headers({ "Content-Type": "application/json" }) };
  if (body !== undefined) options.body = JSON.stringify(body);
  return (await call(path, options)).json();
}

/** Yields server-sent events as `{kind, id, data}`. Uses `fetch` because EventSource cannot send a token. */
export async function* stream(path, last, signal) {
  const own = { Accept: "text/event-stream" };
  if (last) own["Last-Event-ID"] = last;
  const response = await call(path, { headers: headers(own), signal });
  yield { kind: "open", id: null, data: null };
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (;;) {
    let piece;
    try {
      piece = await reader.read();
    } catch (error) {
      if (error.name === "AbortError") throw error;
      throw new ApiError(0, "lost the connection to the agent");
    }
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
