// Plots, as SVG that stretches to its box.

import { h } from "./dom.js";
import { count, duration, rate } from "./format.js";
import { watch } from "./live.js";
import { card, loaded, note } from "./parts.js";

/** @typedef {{name: string, tone: import("./parts.js").Tone, of: (step: Step) => number}} Line */

/** A plot joins steps until it has no more than these. */
const POINTS = 120;
/** A count that is so late has failed. */
const OVERDUE_MS = 10_000;
const MINUTE = 60_000;
const SPANS = [1, 2, 5, 10, 20, 30, 60].map((minutes) => minutes * MINUTE);
const BOX = { viewBox: "0 0 100 100", preserveAspectRatio: "none" };

/** @param {"pushed" | "done" | "failed"} field */
export const perSecond = (field) => (/** @type {Step} */ step) => (step[field] * 1_000) / Math.max(1, step.length_ms);

/** @type {Line[]} */
const RATES = [
  { name: "pushed", tone: "held", of: perSecond("pushed") },
  { name: "done", tone: "good", of: perSecond("done") },
  { name: "failed", tone: "bad", of: perSecond("failed") },
];
/** @type {Line[]} */
const BACKLOG = [{ name: "ready", tone: "wait", of: (step) => step.ready }];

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
 * @param {Step} earlier
 * @param {Step} later
 */
const touch = (earlier, later) => earlier.ago_ms <= later.ago_ms + later.length_ms;

/**
 * @param {Step[]} steps
 * @param {number} length of a joined step
 */
function joined(steps, length) {
  /** @type {Step[]} */
  const all = [];
  for (const step of steps) {
    const last = all.at(-1);
    if (last && last.length_ms < length && touch(last, step)) {
      for (const field of /** @type {const} */ (["length_ms", "pushed", "done", "failed"])) last[field] += step[field];
      Object.assign(last, { ago_ms: step.ago_ms, ready: step.ready });
    } else {
      all.push({ ...step });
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
 * @param {string} title
 * @param {Step[]} all
 * @param {Line[]} lines
 */
function plot(title, all, lines) {
  const [first, last] = [all[0], all.at(-1)];
  if (!first || !last) return h("div.plot.blank", {}, note("Data will appear in a few seconds."));
  const span = SPANS.find((one) => one >= first.ago_ms) ?? 60 * MINUTE;
  const steps = joined(all, span / POINTS);
  const top = ceiling(Math.max(...lines.flatMap((line) => steps.map(line.of))));
  const x = (/** @type {number} */ ago) => Math.max(0, 100 - (ago * 100) / span).toFixed(2);
  const path = (/** @type {Line} */ line) => {
    const parts = steps.map((step, at) => {
      const [before, y] = [steps[at - 1], (100 - (line.of(step) * 100) / top).toFixed(2)];
      return `${before && touch(before, step) ? "" : `M${x(step.ago_ms + step.length_ms)} ${y}`}L${x(step.ago_ms)} ${y}`;
    });
    return h("path", { class: line.tone, d: parts.join("") });
  };
  const told = (/** @type {Step} */ step) => lines.map((line) => `${rate(line.of(step))} ${line.name}`).join(", ");
  const tip = (/** @type {Step} */ step) => {
    const box = { x: x(step.ago_ms + step.length_ms), width: (step.length_ms * 100) / span, height: 100 };
    return h("rect", box, h("title", {}, `${duration(step.ago_ms)} ago: ${told(step)}`));
  };
  const label = `${title} in the last ${duration(span)}; now ${told(last)}`;
  const grid = h("path.grid", { d: "M0 0H100M0 50H100M0 100H100" });
  const key = (/** @type {Line} */ line) =>
    h("li", { class: line.tone }, `${line.name} `, h("b", {}, rate(line.of(last))));
  const labels = (/** @type {string[]} */ texts) => texts.map((text) => h("span", {}, text));
  const isOld = last.ago_ms > last.length_ms + OVERDUE_MS;
  const age = isOld && h("p.age", {}, `no data for ${duration(last.ago_ms)}`);
  const drawn = h(
    "div.plot",
    {},
    h("div.up", { "aria-hidden": "true" }, labels([top, top / 2, 0].map(count))),
    h("svg", { ...BOX, role: "img", "aria-label": label }, grid, steps.map(tip), lines.map(path)),
    h("div.along", {}, labels([`${duration(span)} ago`]), h("ul.legend", {}, lines.map(key)), labels(["now"])),
  );
  return h("div", { class: isOld && "stale" }, age, drawn);
}

/** @param {string} [queue] without it: all queues */
export const history = (queue) => watch("queue/history", { query: { queue }, every: 5_000 });

/** @param {string} [queue] without it: all queues */
export function plots(queue) {
  const one = (/** @type {string} */ title, /** @type {Line[]} */ lines) =>
    card(
      title,
      loaded(history(queue), ({ items }) => plot(title, items, lines)),
    );
  return h("div.pair.plots", { key: "plots" }, one("Jobs per second", RATES), one("Ready jobs", BACKLOG));
}
