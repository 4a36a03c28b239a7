// The cluster event stream that all pages share, refresh scheduling, and whether refreshed data is current.

import { isOutage, observe, RESPONSE_DEADLINE, stream } from "./api.js";

const listeners = new Set();
let last = null;
let abort = null;
let report = () => {};
/** Registers a callback that receives the connection state and its label. */
export function onConnectionChange(callback) { report = callback; }

/** Subscribes to all events. Returns a function that unsubscribes. */
export function listen(callback) {
  listeners.add(callback);
  return () => listeners.delete(callback);
}

/** Refreshes the page at once, after the user changed something. */
export function refreshPage() {
  for (const callback of listeners) callback({ kind: "refresh" });
}

/** Opens the stream, or reopens it after the token changed or the browser tab became visible. */
export function connect() {
  disconnect();
  abort = new AbortController();
  readEvents(abort.signal);
}

export function disconnect() {
  if (abort) abort.abort();
  abort = null;
}

const sleep = (ms, signal) => new Promise((resolve) => {
  const timer = setTimeout(resolve, ms);
  signal.addEventListener("abort", () => { clearTimeout(timer); resolve(); });
});

async function readEvents(signal) {
  let backoff = 1000;
  while (!signal.aborted) {
    let failure = "";
    try {
      for await (const event of stream("v1/events", last, signal)) {
        if (event.id) last = event.id;
        if (event.kind === "open") {
          backoff = 1000;
          report("live", "live");
        }
        if (event.kind === "leadership") {
          const lost = event.data.what === "lost";
          report(lost ? "none" : "live", lost ? "no leader" : "live");
        }
        for (const callback of listeners) callback(event);
      }
    } catch (error) {
      if (signal.aborted) return;
      failure = error;
    }
    if (signal.aborted) return;
    const isLeaderless = failure.status === 503 || failure.status === 504;
    report(isLeaderless ? "none" : "lost", isLeaderless ? "no leader" : failure.status ? "polling" : "reconnecting");
    await sleep(backoff * (0.8 + Math.random() * 0.4), signal);
    backoff = Math.min(backoff * 2, failure && !isOutage(failure) ? 30000 : 4000);
  }
}

// Maximum interval between refreshes that the agent rejects.
const MAX_INTERVAL = 60000;
// The delay after a refresh is at least this multiple of its duration, so that large responses do not overload the agent.
const THROTTLE_FACTOR = 8;
const MAX_THROTTLE = 10000;

const NO_LEADER = "This agent cannot reach a leader, and has only its local data.";
const OVERDUE = `The agent or the leader has not responded for ${RESPONSE_DEADLINE / 1000} seconds.`;
export const outageText = ({ status, message }) => (status === 0 ? "The agent is not responding." : `The refresh failed: ${message}.`);

/**
 * Calls `refresh` immediately, on demand, and periodically. `refresh` must pass its abort signal to its requests, and may throw.
 * `changed` is called when a refresh is overdue or has ended, with its error if it threw one.
 */
export class Poll {
  /** Why the data may be outdated, or an empty string if the latest refresh was complete. */
  staleReason = "";
  /** When the data was current. */
  currentAt = Date.now();

  constructor(refresh, interval, changed) {
    Object.assign(this, { refresh, interval, changed, delay: interval, timer: null, running: null, again: false, stopped: false, ready: 0 });
    this.wake = () => { if (!document.hidden) this.trigger(); };
    document.addEventListener("visibilitychange", this.wake);
    this.run();
  }

  /** Refreshes as soon as the minimum delay has elapsed. */
  trigger() {
    if (this.running) this.again = true;
    else this.schedule(Math.max(50, this.ready - performance.now()));
  }

  /** Refreshes now. A refresh in progress is dropped, because it is for an earlier leader or filter, or precedes the user's change. */
  restart() {
    this.running?.abort();
    this.running = null;
    this.schedule(0);
  }

  schedule(ms) {
    clearTimeout(this.timer);
    if (!this.stopped) this.timer = setTimeout(() => this.run(), ms);
  }

  async run() {
    // A hidden page is refreshed when it becomes visible.
    if (document.hidden && this.ready) return;
    const abort = new AbortController();
    const started = performance.now();
    const outcome = { staleReason: "", currentAt: Date.now() };
    let wasOverdue = false;
    observe(abort.signal, {
      overdue: () => {
        wasOverdue = true;
        this.staleReason = OVERDUE;
        this.changed();
      },
      failed: (error) => { outcome.staleReason ||= outageText(error); },
      confirmedAt: (time) => Object.assign(outcome, { staleReason: NO_LEADER, currentAt: Math.min(time, outcome.currentAt) }),
    });
    this.running = abort;
    this.again = false;
    const error = await this.refresh(abort.signal).then(() => null, (thrown) => thrown);
    if (abort.signal.aborted) return;
    // After an error, other requests of this refresh may be pending.
    abort.abort();
    this.running = null;
    this.staleReason = error && isOutage(error) ? outageText(error) : outcome.staleReason;
    if (!error) this.currentAt = outcome.currentAt;
    this.delay = error && !isOutage(error) ? Math.min(this.delay * 2, MAX_INTERVAL) : this.interval;
    // Waiting for a hung agent says nothing about its load, and the earlier responses of that refresh are old by now.
    const minDelay = wasOverdue ? 1000 : Math.min(Math.max(50, (performance.now() - started) * THROTTLE_FACTOR), MAX_THROTTLE);
    this.ready = performance.now() + minDelay;
    this.schedule(this.again || wasOverdue ? minDelay : Math.max(minDelay, this.delay));
    this.changed(error);
  }

  stop() {
    this.stopped = true;
    clearTimeout(this.timer);
    this.running?.abort();
    document.removeEventListener("visibilitychange", this.wake);
  }
}
