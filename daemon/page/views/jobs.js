// The jobs of a queue in one state: page by page, by a search, and the dead ones by their error.

import { h } from "../dom.js";
import { count, duration, NONE, plural } from "../format.js";
import { ONCE, watch } from "../live.js";
import * as parts from "../parts.js";
import { href, nearby } from "../place.js";
import { attempts, deadActs, jobActs, payloadOf } from "./job.js";

const { code, loaded, muted, note, table } = parts;

/** A search stops after so many calls, until it is told to go on. */
const CALLS = 10;
/** Errors that are shown unfolded. */
const GROUPS = 10;
/** A row shows the beginning of a text. */
const SHORT = 200;

/** @type {JobState[]} */
export const STATES = ["ready", "leased", "delayed", "dead"];

/** @type {Record<JobState, parts.Column<Job>>} */
const TIMES = {
  ready: ["Age", (job) => duration(job.age_ms), "figure"],
  leased: ["Running for", (job) => duration(job.leased_for_ms), "figure"],
  delayed: ["Due in", (job) => (job.waits_for === "group" ? "after its group" : duration(job.due_ms)), "figure"],
  dead: ["Dead for", (job) => duration(job.died_ms_ago), "figure"],
};

/** @type {parts.Column<Job>} */
const LEASE_LEFT = ["Lease left", (job) => duration(job.expires_in_ms), "figure"];

/** @param {{job_kind?: string}} of */
const kindOf = ({ job_kind }) => job_kind && [h("b", {}, job_kind), " "];

/**
 * @param {Caller} me
 * @param {string} queue
 * @param {JobState} state
 * @param {Job[]} rows
 */
function jobTable(me, queue, state, rows) {
  const error = (/** @type {Job} */ { error_summary, cause }) => {
    const text = error_summary ?? cause;
    return text ? h("span.bad", {}, text.slice(0, SHORT)) : muted(NONE);
  };
  /** @type {parts.Column<Job>[]} */
  const columns = [
    ["Id", ({ id }) => h("a.id", { href: href("queues", queue, { job: id }), title: id }, code(id))],
    ["Payload", (job) => [kindOf(job), code(payloadOf(job).slice(0, SHORT))], "text"],
    ["Last error", error, "text"],
    ["Consumer", (job) => (job.consumer ? h("code.id", {}, job.consumer) : muted(NONE))],
    ["Tries", attempts, "figure"],
    TIMES[state],
    ...(state === "leased" ? [LEASE_LEFT] : []),
    ["Acts", (job) => jobActs(me, queue, job), "acts"],
  ];
  return table(`Jobs that are ${state}`, columns, rows, (job) => job.id);
}

/**
 * It is not repeated by itself: it reads every job that it passes.
 * @param {Caller} me
 * @param {Queue} queue
 * @param {JobState} state
 * @param {string} contains
 */
function matches(me, queue, state, contains) {
  const [name, all] = [queue.queue, queue[state]];
  /** @type {Map<string, Job>} */
  const found = new Map();
  const first = parts.skipped();
  /** @type {number | null} */
  let next = first;
  let at = Date.now();
  for (let calls = 0; next !== null && calls < CALLS && found.size < parts.ROWS; calls += 1) {
    /** @type {import("../live.js").Live<Routes["queue/search"]>} */
    const part = watch("queue/search", { name, query: { state, contains, skip: next }, every: ONCE });
    if (!part.data) return loaded(part, () => null);
    for (const job of part.data.items) found.set(job.id, job);
    [next, at] = [part.data.next, Math.min(at, part.at)];
  }
  // An id is found at once, in any state and however deep in the queue.
  const byId = watch("queue/job-show", { name, query: { id: contains }, every: ONCE }).data;
  const link = (/** @type {string} */ text, /** @type {string} */ to) => [" ", h("a", { key: text, href: to }, text)];
  const range =
    first || next !== null ? ` number ${count(first + 1)} to ${count(next ?? Math.max(all, first + 1))}` : "";
  const others = STATES.filter((other) => other !== state && queue[other] > 0);
  return [
    byId &&
      !found.has(byId.id) &&
      note(`A job with this id is ${byId.state}.`, link("Show it", href("queues", name, { job: byId.id }))),
    found.size > 0 && jobTable(me, name, state, [...found.values()]),
    note(
      `${count(found.size)} found among the ${state} jobs${range}, ${duration(Date.now() - at)} ago.`,
      first > 0 && [
        " Jobs that moved forward since the previous page were skipped.",
        link("Start again", nearby({ skip: null })),
      ],
      next !== null && link("Continue search", nearby({ skip: next })),
      found.size === 0 && others.map((other) => link(`Search the ${other} jobs`, nearby({ state: other, skip: null }))),
    ),
  ];
}

/**
 * @param {Caller} me
 * @param {Queue} queue
 */
function errorGroups(me, { queue: name, dead, totals }) {
  const short = (/** @type {string} */ error) => (error.length > SHORT ? `${error.slice(0, SHORT)}…` : error);
  /** @type {parts.Column<ErrorGroup>[]} */
  const columns = [
    ["Why they died", (group) => [kindOf(group), h("span.bad", {}, short(group.error))]],
    ["Jobs", (group) => count(group.ids.length), "figure"],
    ["Example", ({ ids: [id = ""] }) => h("a.id", { href: href("queues", name, { job: id }) }, code(id)), "figure"],
    [
      "Acts",
      ({ ids, error }) => deadActs(me, name, `${plural(ids.length, "job")} with "${short(error)}"`, ids, true),
      "acts",
    ],
  ];
  const list = (/** @type {ErrorGroup[]} */ groups) =>
    table("Dead jobs by error", columns, groups, (group) => JSON.stringify([group.job_kind, group.error]));
  const draw = (/** @type {Routes["queue/dlq-errors"]} */ { items, next }) => {
    const ids = items.flatMap((group) => group.ids);
    const which = `${next === null ? "all" : "the oldest"} ${plural(ids.length, "dead job")}`;
    const rare = items.slice(GROUPS, GROUPS + parts.ROWS);
    return [
      h(
        "div.heading",
        {},
        h("h3", {}, "By error"),
        muted(which),
        h("div.aside", {}, ids.length > 0 && deadActs(me, name, which, ids, true)),
      ),
      list(items.slice(0, GROUPS)),
      rare.length > 0 && h("details", {}, h("summary", {}, plural(items.length - GROUPS, "rarer error")), list(rare)),
      h("div.heading", {}, h("h3", {}, "Individual jobs, oldest first")),
    ];
  };
  // Each answer reads up to a thousand jobs, so it waits for a change.
  return loaded(watch("queue/dlq-errors", { name, every: ONCE, version: `${dead} ${totals.died}` }), draw);
}

/**
 * @param {Caller} me
 * @param {Queue} queue
 * @param {JobState} state
 * @param {string | undefined} contains
 */
export function jobs(me, queue, state, contains) {
  if (contains) return matches(me, queue, state, contains);
  const name = queue.queue;
  const page = watch("queue/peek", { name, query: { state, max: parts.ROWS, skip: parts.skipped() } });
  const nothing =
    state === "ready" && queue.totals.pushed === 0
      ? parts.empty("No job is ready. Push one:", { route: "queue/push", name }, "hello")
      : note(`No job is ${state}.`);
  return [
    state === "dead" && queue.dead > 0 && h("div", { key: "groups" }, errorGroups(me, queue)),
    loaded(page, ({ items }) => (items.length ? jobTable(me, name, state, items) : !queue[state] && nothing)),
    parts.pages(queue[state]),
  ];
}
