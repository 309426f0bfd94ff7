// Plots, as SVG that stretches to its box.

import { h } from "./dom.js";
import { duration, NONE, rate } from "./format.js";
import { watch } from "./live.js";
import { card, loaded, note } from "./parts.js";

/**
 * @template T
 * @typedef {{name: string, tone: import("./parts.js").Tone, of: (step: T) => number | null}} Line
 */

/** A plot joins steps until it has no more than these. */
const POINTS = 120;
/** A count that is so late has failed. */
const OVERDUE_MS = 10_000;
const MINUTE = 60_000;
const SPANS = [1, 2, 5, 10, 20, 30, 60].map((minutes) => minutes * MINUTE);
const BOX = { viewBox: "0 0 100 100", preserveAspectRatio: "none" };

/** @param {"pushed" | "done" | "failed"} field */
export const perSecond = (field) => (/** @type {Step} */ step) => (step[field] * 1_000) / Math.max(1, step.length_ms);

/** @type {Line<Step>[]} */
const RATES = [
  { name: "pushed", tone: "held", of: perSecond("pushed") },
  { name: "done", tone: "good", of: perSecond("done") },
  { name: "failed", tone: "bad", of: perSecond("failed") },
];
/** @type {Line<Step>[]} */
const BACKLOG = [{ name: "ready", tone: "wait", of: (step) => step.ready }];
/** @type {Line<Step>[]} */
const WAITS = [{ name: "wait", tone: "wait", of: (step) => step.waited_ms }];
/** @type {Line<Step>[]} */
const RUNS = [{ name: "run", tone: "held", of: (step) => step.ran_ms }];

/**
 * A small line without axes. The figure beside it says the same, so screen readers pass it by.
 * @param {number[]} values
 * @param {import("./parts.js").Tone} tone
 */
export function sparkline(values, tone) {
  const top = Math.max(1, ...values);
  const points = values.map((value, at) => `${(at * 100) / Math.max(1, values.length - 1)} ${96 - (value * 92) / top}`);
  const line = values.length > 1 && h("path", { d: `M${points.join("L")}` });
  return h("svg.spark", { ...BOX, class: values.some(Boolean) ? tone : "muted", "aria-hidden": "true" }, line);
}

/**
 * @param {Span} earlier
 * @param {Span} later
 */
const touch = (earlier, later) => earlier.ago_ms <= later.ago_ms + later.length_ms;

/** @typedef {Span & {values: (number | null)[]}} Point The value of each line, or null where it has none. */

/**
 * Joins points, and averages their values by time.
 * @param {Point[]} points
 * @param {number} length of a joined point
 */
function joined(points, length) {
  /** @type {Point[]} */
  const all = [];
  for (const point of points) {
    const last = all.at(-1);
    if (last && last.length_ms < length && touch(last, point)) {
      const share = point.length_ms / Math.max(1, last.length_ms + point.length_ms);
      last.values = last.values.map((value, at) => {
        const next = point.values[at] ?? value;
        return value === null || next === null ? next : value + (next - value) * share;
      });
      Object.assign(last, { ago_ms: point.ago_ms, length_ms: last.length_ms + point.length_ms });
    } else {
      all.push({ ...point });
    }
  }
  return all;
}

/**
 * A round number, of which half is round too.
 * @param {number} value
 */
function ceiling(value) {
  const unit = 10 ** Math.floor(Math.log10(Math.max(2, value)));
  return ([2, 4, 6, 8].find((times) => times * unit >= value) ?? 10) * unit;
}

/**
 * @template {Span} T
 * @param {string} title
 * @param {T[]} all
 * @param {Line<T>[]} lines
 * @param {(value: number) => string} [format] of a value, with its unit
 */
export function plot(title, all, lines, format = rate) {
  const points = all.map((step) => ({ ...step, values: lines.map((line) => line.of(step)) }));
  const [first, last] = [points[0], points.at(-1)];
  if (!first || !last) return h("div.plot.blank", {}, note("Data will appear in a few seconds."));
  const span = SPANS.find((one) => one >= first.ago_ms) ?? 60 * MINUTE;
  const steps = joined(points, span / POINTS);
  const top = ceiling(Math.max(...steps.flatMap((step) => step.values.map((value) => value ?? 0))));
  const x = (/** @type {number} */ ago) => Math.max(0, 100 - (ago * 100) / span).toFixed(2);
  const path = (/** @type {Line<T>} */ line, /** @type {number} */ index) => {
    const known = steps.filter((step) => step.values[index] !== null);
    const parts = known.map((step, at) => {
      const [before, y] = [known[at - 1], (100 - ((step.values[index] ?? 0) * 100) / top).toFixed(2)];
      return `${before && touch(before, step) ? "" : `M${x(step.ago_ms + step.length_ms)} ${y}`}L${x(step.ago_ms)} ${y}`;
    });
    return h("path", { class: line.tone, d: parts.join("") });
  };
  const shown = (/** @type {number | null | undefined} */ value) => (typeof value === "number" ? format(value) : NONE);
  const told = (/** @type {Point} */ step) =>
    lines.map((line, at) => `${shown(step.values[at])} ${line.name}`).join(", ");
  const tip = (/** @type {Point} */ step) => {
    const box = { x: x(step.ago_ms + step.length_ms), width: (step.length_ms * 100) / span, height: 100 };
    return h("rect", box, h("title", {}, `${duration(step.ago_ms)} ago: ${told(step)}`));
  };
  const label = `${title} in the last ${duration(span)}; now ${told(last)}`;
  const grid = h("path.grid", { d: "M0 0H100M0 50H100M0 100H100" });
  const key = (/** @type {Line<T>} */ line, /** @type {number} */ at) =>
    h("li", { class: line.tone }, `${line.name} `, h("b", {}, shown(last.values[at])));
  const labels = (/** @type {string[]} */ texts) => texts.map((text) => h("span", {}, text));
  const isOld = last.ago_ms > last.length_ms + OVERDUE_MS;
  const age = isOld && h("p.age", {}, `no data for ${duration(last.ago_ms)}`);
  const drawn = h(
    "div.plot",
    {},
    h("div.up", { "aria-hidden": "true" }, labels([top, top / 2, 0].map(shown))),
    h("svg", { ...BOX, role: "img", "aria-label": label }, grid, steps.map(tip), lines.map(path)),
    h("div.along", {}, labels([`${duration(span)} ago`]), h("ul.legend", {}, lines.map(key)), labels(["now"])),
  );
  return h("div", { class: isOld && "stale" }, age, drawn);
}

/** @param {string} [queue] without it: all queues */
export const history = (queue) => watch("queue/history", { query: { queue }, every: 5_000 });

/**
 * @param {string | undefined} queue without it: all queues
 * @param {string} title
 * @param {Line<Step>[]} lines
 * @param {(value: number) => string} [format]
 */
const historyCard = (queue, title, lines, format) =>
  card(
    title,
    loaded(history(queue), ({ items }) => plot(title, items, lines, format)),
  );

/** @param {string} [queue] without it: all queues */
export const plots = (queue) =>
  h(
    "div.pair.plots",
    { key: "plots" },
    historyCard(queue, "Jobs per second", RATES),
    historyCard(queue, "Ready jobs", BACKLOG),
  );

/** @param {string} [queue] without it: all queues */
export const timePlots = (queue) =>
  h(
    "div.pair.plots",
    { key: "times" },
    historyCard(queue, "Mean time from push to start", WAITS, duration),
    historyCard(queue, "Mean run time", RUNS, duration),
  );
