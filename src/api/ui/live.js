// The cluster event stream that all pages share, and refresh scheduling.

import { stream } from "./api.js";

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
    backoff = Math.min(backoff * 2, 30000);
  }
}

// Maximum interval between refreshes.
const MAX_INTERVAL = 60000;
// The delay after a refresh is at least this multiple of its duration, so that large responses do not overload the agent.
const THROTTLE_FACTOR = 8;
// Caps that delay, so that one request to an unresponsive leader does not stop updates for minutes.
const MAX_THROTTLE = 10000;

/** Calls `refresh` immediately, on demand, and periodically, with backoff after failures. `refresh` takes an abort signal and may throw. */
export class Poll {
  constructor(refresh, interval, failed) {
    Object.assign(this, { refresh, interval, failed, delay: interval, timer: null, running: false, again: false, stopped: false, ready: 0 });
    this.abort = new AbortController();
    this.wake = () => { if (!document.hidden) this.trigger(); };
    document.addEventListener("visibilitychange", this.wake);
    this.run();
  }

  /** Refreshes as soon as the minimum delay has elapsed. */
  trigger() {
    if (this.stopped) return;
    if (this.running) { this.again = true; return; }
    this.schedule(Math.max(50, this.ready - performance.now()));
  }

  schedule(ms) {
    clearTimeout(this.timer);
    this.timer = setTimeout(() => this.run(), ms);
  }

  async run() {
    // A hidden page is refreshed when it becomes visible.
    if (this.stopped || document.hidden && this.ready) return;
    this.running = true;
    const started = performance.now();
    try {
      await this.refresh(this.abort.signal);
      this.delay = this.interval;
    } catch (error) {
      if (this.stopped) return;
      this.failed(error);
      this.delay = Math.min(this.delay * 2, MAX_INTERVAL);
    }
    if (this.stopped) return;
    const took = performance.now() - started;
    this.running = false;
    const minDelay = Math.min(Math.max(50, took * THROTTLE_FACTOR), MAX_THROTTLE);
    this.ready = performance.now() + minDelay;
    this.schedule(this.again ? minDelay : Math.max(minDelay, this.delay));
    this.again = false;
  }

  stop() {
    this.stopped = true;
    clearTimeout(this.timer);
    this.abort.abort();
    document.removeEventListener("visibilitychange", this.wake);
  }
}
