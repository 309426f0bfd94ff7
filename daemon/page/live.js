// Keeps fresh what the page shows. A view names its needs while it is drawn; each is loaded by itself, so a role
// that is down holds up no other, and is dropped when no view names it any more.

import { address, Problem, send } from "./api.js";

/**
 * @template T
 * @typedef {object} Live
 * @property {T | null} data the latest answer; it outlasts a node that is gone
 * @property {Problem | null} problem why the latest attempt has failed
 * @property {number} at when `data` came
 * @property {number} [sent] when the attempt that is under way began
 */
/** @typedef {Live<any> & {call: import("./api.js").Call, every: number, due: number, version?: unknown, isBackground?: boolean, control?: AbortController}} Entry */

/** After this time without an answer, figures are shown as old. */
const LATE_MS = 4_000;
/** For `every`: what is expensive is asked for again only by `reload`. */
export const ONCE = Number.POSITIVE_INFINITY;
const RETRY_MS = 2_000;
/** Values in a trail. */
const TRAIL = 60;
/** Browsers open six connections to a node. Requests for each row of a list must leave some for the rest of the page. */
const BACKGROUND_MAX = 2;

/** @type {Map<string, Entry>} */
const entries = new Map();
/** @type {Set<string>} */
const needed = new Set();
/** @type {WeakMap<object, {at: number, value: any}[]>} */
const trails = new WeakMap();

export const live = { isPaused: false, redraw: () => {} };

/**
 * The answer of a route, asked anew `every` so many milliseconds, and soon after `version` has changed.
 * Requests with `isBackground` are sent a few at a time.
 * @template {keyof Routes} R
 * @param {R} route
 * @param {{name?: string, query?: import("./api.js").Query, every?: number, version?: unknown, isBackground?: boolean}} [options]
 * @returns {Live<Routes[R]>}
 */
export function watch(route, { every = 2_000, version, isBackground = false, ...rest } = {}) {
  const call = { route, ...rest };
  const key = `${rest.name} ${address(call)}`;
  /** @type {Entry} */
  const entry = entries.get(key) ?? { call, every, due: 0, at: 0, data: null, problem: null };
  entry.every = needed.has(key) ? Math.min(every, entry.every) : every;
  // A view that takes over a background request must not wait for its longer interval.
  if (entry.isBackground && !isBackground) entry.due = 0;
  if (version !== entry.version) entry.due = Math.min(entry.due, entry.at + LATE_MS);
  entry.version = version;
  entry.isBackground = isBackground;
  entries.set(key, entry);
  needed.add(key);
  return entry;
}

/**
 * Draws, and loads what that has needed.
 * @param {() => void} draw
 */
export function frame(draw) {
  needed.clear();
  draw();
  /** @type {Entry[]} */
  const waiting = [];
  for (const [key, entry] of entries) {
    const mayLoad = entry.due === 0 || !(live.isPaused || document.hidden);
    if (!needed.has(key)) {
      entries.delete(key);
      entry.control?.abort();
    } else if (mayLoad && entry.sent === undefined && entry.due <= Date.now()) {
      if (entry.isBackground) waiting.push(entry);
      else void load(entry);
    }
  }
  const running = [...entries.values()].filter((entry) => entry.isBackground && entry.sent !== undefined).length;
  waiting.sort((a, b) => a.due - b.due);
  for (const entry of waiting.slice(0, Math.max(0, BACKGROUND_MAX - running))) void load(entry);
}

/** @param {Entry} entry */
async function load(entry) {
  const control = new AbortController();
  Object.assign(entry, { control, sent: Date.now(), due: Number.POSITIVE_INFINITY });
  let pause = entry.every;
  try {
    const data = await send("GET", entry.call, control);
    Object.assign(entry, { data, problem: null, at: Date.now() });
  } catch (error) {
    if (!(error instanceof Problem)) throw error;
    // A refusal is an answer: what was there is gone.
    const isRefused = error.status >= 400 && error.status < 500 && error.status !== 429;
    Object.assign(entry, { problem: error }, isRefused && { data: null, at: Date.now() });
    // Each attempt with a wrong token is logged, and counts for an alert.
    if (error.status === 401) pause = ONCE;
    if (!isRefused) pause = Math.min(pause, RETRY_MS);
  }
  delete entry.sent;
  entry.due = Math.min(entry.due, Date.now() + pause);
  live.redraw();
}

/** Loads everything again, also while the page is paused: an act has changed it. */
export function reload() {
  for (const entry of entries.values()) entry.due = 0;
  live.redraw();
}

/** Forgets all answers, which another token might not have been given. */
export function forget() {
  entries.clear();
  live.redraw();
}

/** @param {Live<unknown>} one */
export function isStale(one) {
  return one.problem !== null || (one.sent !== undefined && Date.now() - one.sent > LATE_MS);
}

/** The problem of any need that has this status. */
export function problemWith(/** @type {number} */ status) {
  return [...entries.values()].find((entry) => entry.problem?.status === status)?.problem;
}

/**
 * A figure of the answers that have come since the view was opened.
 * @template T, F
 * @param {Live<T>} one
 * @param {(data: T) => F} figure
 * @param {number} [kept] the number of values
 * @returns {{at: number, value: F}[]}
 */
export function trail(one, figure, kept = TRAIL) {
  const values = trails.get(one) ?? [];
  if (one.data && values.at(-1)?.at !== one.at) values.push({ at: one.at, value: figure(one.data) });
  trails.set(one, values.slice(-kept));
  return values;
}
