// One queue: its plots, its jobs and its schedules.

import { button } from "../act.js";
import { h } from "../dom.js";
import { clock, count, duration, NONE } from "../format.js";
import { watch } from "../live.js";
import * as parts from "../parts.js";
import { href, nearby } from "../place.js";
import { plots, timePlots } from "../plot.js";
import { job } from "./job.js";
import { jobs, STATES } from "./jobs.js";
import { obstacles } from "./obstacles.js";
import { WORKER } from "./workers.js";

const { badge, card, code, figure, heading, loaded, muted, note, table } = parts;

/** Workers that are shown unfolded. */
const WORKERS = 5;

/**
 * @param {Caller} me
 * @param {Queue} queue
 */
function pauseOrResume(me, { queue: name, paused }) {
  /** @type {Omit<import("../act.js").Act, "what" | "needs">} */
  const act =
    paused === null
      ? {
          verb: "Pause",
          effect: "No job is delivered until the queue is resumed. Pushes still work, and leased jobs can be finished.",
          reason: "maintenance",
          call: { route: "queue/pause", name },
          done: () => `${name} is paused.`,
        }
      : {
          verb: "Resume",
          effect: "The queue resumes delivering its ready jobs.",
          call: { route: "queue/resume", name },
          done: () => `${name} is resumed.`,
        };
  return button(me, { ...act, what: name, needs: "admin" });
}

/**
 * @param {Caller} me
 * @param {string} name
 * @param {string | undefined} after
 */
function schedules(me, name, after) {
  const run = (/** @type {Schedule} */ { schedule }) =>
    button(me, {
      verb: "Run now",
      what: schedule,
      effect: "This pushes one extra job now. The schedule's regular runs are unchanged.",
      needs: "writer",
      call: { route: "queue/cron-run", name, query: { schedule } },
      done: () => `A job of ${schedule} was pushed.`,
    });
  const next = (/** @type {Schedule} */ { paused, problem, next: [first] }) => {
    if (paused) return badge("later", "paused");
    return [first ? clock(first) : NONE, problem && h("div.bad", {}, problem)];
  };
  /** @type {parts.Column<Schedule>[]} */
  const columns = [
    ["Schedule", (one) => code(one.schedule)],
    [
      "Times",
      (one) => (one.expression ? [code(one.expression), muted(` ${one.tz}`)] : `every ${duration(one.every_ms)}`),
    ],
    ["Next run (local time)", next],
    ["Payload", (one) => code(one.payload ?? "(binary)"), "text"],
    ["Acts", run, "acts"],
  ];
  const sample = { route: "queue/cron-add", name, query: { schedule: "hourly", every: "1h" } };
  return loaded(watch("queue/cron-list", { name, query: { after }, every: 5_000 }), ({ items, more }) => [
    items.length
      ? table("Schedules", columns, items, (one) => one.schedule)
      : parts.empty("This queue has no schedules. Add one:", sample, "hello"),
    parts.pagesAfter(more && items.at(-1)?.schedule),
  ]);
}

/**
 * @param {Caller} me
 * @param {Queue} one
 * @param {Record<string, string>} query
 */
function contents(me, one, query) {
  const state = STATES.find((known) => known === query.state) ?? "ready";
  const isOfSchedules = query.state === "schedules";
  const tab = (/** @type {string} */ to, /** @type {number} */ number) => ({
    text: [to.replace(/^./, (first) => first.toUpperCase()), " ", figure(number, parts.JOB_TONES[to])],
    to: nearby({ state: to, skip: null, after: null }),
    isCurrent: to === (isOfSchedules ? "schedules" : state),
  });
  const links = STATES.map((known) => tab(known, one[known]));
  if (one.schedules !== undefined) links.push(tab("schedules", one.schedules));
  return h(
    "section.card",
    { key: "jobs" },
    h(
      "div.tools",
      {},
      parts.tabs("Jobs by state", links),
      !isOfSchedules && parts.search("Id, kind, payload or error"),
    ),
    isOfSchedules ? schedules(me, one.queue, query.after) : jobs(me, one, state, query.q),
  );
}

/** @param {Queue} queue */
function limits({ limits, schedules }) {
  const most = (/** @type {number | undefined} */ number) => (number ? count(number) : "no limit");
  const after = limits.warn_after_ms;
  return card(
    "Limits",
    parts.facts([
      ["jobs", [most(limits.max_jobs), limits.max_jobs > 0 && muted(` then ${limits.overflow}`)]],
      ["in flight", most(limits.max_in_flight)],
      ["in a group", schedules !== undefined && most(limits.max_per_group)],
      ["rate", limits.rate ?? (limits.rate_per_s ? `${limits.rate_per_s}/s` : "no limit")],
      ["warn after", after !== undefined && (after ? duration(after) : "never")],
    ]),
  );
}

/** @param {Queue} queue */
function workers({ consumers }) {
  if (!consumers) return null;
  const list = (/** @type {Consumer[]} */ some) => table("Workers", WORKER, some, (one) => one.name);
  const [first, rest] = [consumers.slice(0, WORKERS), consumers.slice(WORKERS)];
  return card("Workers", [
    first.length ? list(first) : note("No workers seen."),
    rest.length > 0 && h("details", {}, h("summary", {}, `${rest.length} more`), list(rest)),
  ]);
}

/** @param {Queue} queue */
function totals({ totals, owner, store }) {
  const since = /** @type {const} */ (["pushed", "acked", "failed", "died", "redriven", "refused"]);
  /** @type {[string, string][]} */
  const counts = since.map((name) => [name === "acked" ? "done" : name, count(totals[name])]);
  return card("Since creation", parts.facts([...counts, ["store", store], ["node in charge", owner]]));
}

/** @type {import("../main.js").View} */
export function queue(me, { name, query }) {
  if (query.job) return job(me, name, query.job);
  const found = watch("queue/show", { name });
  const one = found.data;
  const oldest = one?.oldest_due_ms ?? one?.oldest_ms ?? null;
  const beside = one && [
    one.paused !== null && [badge("later", "paused"), muted(one.paused)],
    oldest !== null && muted(`the oldest job has waited ${duration(oldest)}`),
    h("div.aside", {}, pauseOrResume(me, one)),
  ];
  const draw = (/** @type {Queue} */ data) => [
    obstacles(data.obstacles),
    plots(name),
    timePlots(name),
    contents(me, data, query),
    h("div.pair", { key: "settings" }, workers(data), limits(data)),
    totals(data),
  ];
  const missing = h("section.card", {}, note("There is no queue of this name."));
  return [
    heading([h("a", { href: href("queues") }, "Queues"), muted(" / "), code(name)], beside),
    loaded(found, draw, missing),
  ];
}
