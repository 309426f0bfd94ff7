// All queues.

import { h } from "../dom.js";
import { bytes, duration, NONE, rate } from "../format.js";
import { isStale, watch } from "../live.js";
import * as parts from "../parts.js";
import { href, nearby } from "../place.js";
import { plots, sparkline, timePlots } from "../plot.js";

const { badge, figure, heading, loaded, muted, named, note, table } = parts;

/** Counts that are older say so. */
const FRESH_MS = 10_000;
/** The period over which throughput is averaged and workers are counted. */
const RECENT_MS = 60_000;
/** Nodes remember at most this many workers of a queue. */
const WORKERS_MAX = 100;
/** These requests are made for every row, so they are repeated less often than the list itself. */
const PER_ROW = { every: 10_000, isBackground: true };

/** @param {QueueTrend} row */
function throughput({ queue }) {
  const history = watch("queue/history", { query: { queue, span: `${RECENT_MS}ms` }, ...PER_ROW });
  const steps = history.data?.items ?? [];
  const ms = steps.reduce((sum, step) => sum + step.length_ms, 0);
  const done = steps.reduce((sum, step) => sum + step.done, 0);
  if (ms === 0 || isStale(history)) return muted(NONE);
  return h("span", { class: done ? "good" : "muted" }, rate((done * 1_000) / ms));
}

/** @param {QueueTrend} row */
function workerCount({ queue }) {
  const report = watch("queue/show", { name: queue, ...PER_ROW });
  const active = report.data?.consumers?.filter((one) => one.waiting || one.seen_ms_ago < RECENT_MS);
  if (!active || isStale(report)) return muted(NONE);
  return [figure(active.length), active.length >= WORKERS_MAX && "+"];
}

/**
 * @param {string} title
 * @param {"ready" | "leased" | "delayed" | "dead"} state
 * @returns {parts.Column<QueueTrend>}
 */
function jobs(title, state) {
  const cell = (/** @type {QueueTrend} */ { queue, [state]: number }) => {
    const link = { href: href("queues", queue, { state }), "aria-label": `${number} ${state} in ${queue}` };
    return number ? h("a", link, figure(number, parts.JOB_TONES[state])) : figure(0);
  };
  return [title, cell, "figure"];
}

/** @satisfies {Record<string, parts.Column<QueueTrend>>} */
export const QUEUE = {
  name: ["Queue", ({ queue, paused }) => [named("queues", queue), paused !== null && [" ", badge("later", "paused")]]],
  ready: jobs("Ready", "ready"),
  leased: jobs("Leased", "leased"),
  delayed: jobs("Delayed", "delayed"),
  dead: jobs("Dead", "dead"),
  oldest: ["Oldest ready", (queue) => duration(queue.oldest_ms), "figure"],
};

/**
 * As `loaded`, for what the node counts by itself from time to time.
 * @param {import("../live.js").Live<QueueOverview>} one
 * @param {(data: QueueOverview) => import("../dom.js").Content} draw
 */
export function counted(one, draw) {
  return loaded(one, (all) => {
    if (all.age_ms === null) return h("p.note.loading", {}, "Counting…");
    const age = all.age_ms + (isStale(one) ? Date.now() - one.at : 0);
    return [draw(all), age > FRESH_MS && h("p.muted.counted", {}, `counted ${duration(age)} ago`)];
  });
}

/** @type {import("../main.js").View} */
export function queues(me, { query: { q, sort = "name" } }) {
  const list = watch("queue/overview", { query: { contains: q, sort, skip: parts.skipped(), limit: parts.ROWS } });
  const { name, ...counts } = QUEUE;
  /** @type {parts.Column<QueueTrend>[]} */
  const columns = [
    name,
    [h("span", { title: "Average of the last minute" }, "Done/s"), throughput, "figure"],
    [h("span", { title: "Waiting for a job, or seen in the last minute" }, "Workers"), workerCount, "figure"],
    ...Object.values(counts),
    ["Memory", ({ memory }) => (memory ? bytes(memory.total_bytes) : ""), "figure"],
    ["Backlog, 5 min", (queue) => sparkline(queue.trend, "wait"), "figure"],
  ];
  const orders = { name: "By name", ready: "Most ready", oldest: "Longest wait", dead: "Most dead" };
  const links = Object.entries(orders).map(([by, text]) => ({
    text,
    to: nearby({ sort: by, skip: null }),
    isCurrent: by === sort,
  }));
  const sample = { route: "queue/push", name: `${me.prefixes?.[0] ?? ""}mails` };
  const nothing = q ? note("No queue matches.") : parts.empty("No queues yet. A push creates one:", sample, "hello");
  const draw = (/** @type {QueueOverview} */ { items, queues }) => [
    queues ? table("Queues", columns, items, (queue) => queue.queue) : nothing,
    parts.pages(queues),
  ];
  const tools = h("div.tools", {}, parts.tabs("Order", links), parts.search("Name contains"));
  return [
    heading("Queues", Boolean(list.data?.queues) && muted(figure(list.data?.queues ?? 0))),
    plots(),
    h("section.card", {}, tools, counted(list, draw)),
    timePlots(),
  ];
}
