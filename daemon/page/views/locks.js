// Locks: who holds them, and who waits for whom.

import { button } from "../act.js";
import { h } from "../dom.js";
import { count, duration, NONE } from "../format.js";
import { watch } from "../live.js";
import * as parts from "../parts.js";
import { href, nearby } from "../place.js";
import { obstacles } from "./obstacles.js";

const { badge, card, code, figure, heading, loaded, muted, named, note, table } = parts;

/** @satisfies {Record<string, parts.Column<LockSummary>>} */
export const LOCK = {
  name: ["Lock", (lock) => named("locks", lock.name)],
  mode: ["Mode", (lock) => (lock.mode ? badge("held", lock.mode) : badge("later", "delayed"))],
  holder: ["Held by", ({ owners, holders }) => [code(owners[0] ?? NONE), holders > 1 && muted(` +${holders - 1}`)]],
  note: ["Note", (lock) => lock.note ?? muted(NONE), "text"],
  held: ["Held for", (lock) => duration(lock.held_ms), "figure"],
  left: ["Lease left", (lock) => duration(lock.expires_in_ms), "figure"],
  waiters: ["Waiting", (lock) => figure(lock.waiters, "wait"), "figure"],
};

/**
 * The graph covers all locks, so a token with a prefix cannot have it.
 * @param {Caller} me
 */
const waits = (me) => (me.prefixes ? null : watch("lock/deadlocks", { every: 4_000 }));

/** @param {Routes["lock/deadlocks"]} graph */
function waitTable({ items, more }) {
  const ofHolder = (/** @type {LockWait} */ wait) => {
    const next = items.find((other) => other.waiter === wait.holder && other.lock !== wait.lock);
    return next ? [named("locks", next.lock), muted(" behind "), code(next.holder)] : muted(NONE);
  };
  /** @type {parts.Column<LockWait>[]} */
  const columns = [
    ["Owner", (wait) => code(wait.waiter)],
    ["Waits for", (wait) => named("locks", wait.lock)],
    ["Behind", (wait) => code(wait.holder)],
    ["Who in turn waits for", ofHolder],
  ];
  const key = (/** @type {LockWait} */ wait) => JSON.stringify(wait);
  if (items.length === 0) return note("No lock has waiters.");
  return [
    table("Who waits for whom", columns, items.slice(0, parts.ROWS), key),
    (more || items.length > parts.ROWS) && note("There are more waiters than are shown here."),
  ];
}

/** @type {import("../main.js").View} */
export function locks(me, { query: { q, waiting, after, sort } }) {
  const query = { prefix: q, waiting: waiting && true, after, sort, limit: parts.ROWS };
  // To sort them, the node reads thousands.
  const list = watch("lock/list", { query, every: sort ? 10_000 : 2_000 });
  const graph = waits(me);
  const filters = parts.tabs("Which locks", [
    { text: "All", to: nearby({ waiting: null, after: null, sort: null }), isCurrent: !waiting && !sort },
    { text: "Contended", to: nearby({ waiting: 1, after: null, sort: "waiters" }), isCurrent: Boolean(waiting) },
    { text: "Held longest", to: nearby({ waiting: null, after: null, sort: "held" }), isCurrent: sort === "held" },
  ]);
  const sample = { route: "lock/acquire", name: `${me.prefixes?.[0] ?? ""}deploy`, query: { ttl: "2m" } };
  const nothing = q || waiting || after ? note("No lock matches.") : parts.empty("No lock is held. Take one:", sample);
  const draw = (/** @type {Routes["lock/list"]} */ { items, more }) => [
    items.length ? table("Locks", Object.values(LOCK), items, (lock) => lock.name) : nothing,
    sort ? more && note("Only the first locks are shown.") : parts.pagesAfter(more && items.at(-1)?.name),
  ];
  return [
    heading("Locks"),
    h("section.card", {}, h("div.tools", {}, filters, parts.search("Name begins with")), loaded(list, draw)),
    graph && card("Who waits for whom", loaded(graph, waitTable)),
  ];
}

/**
 * @param {Caller} me
 * @param {LockView} lock
 * @param {LockWait[]} graph
 */
function holders(me, { name, holders, more_holders, delayed_until_ms, delay_reason }, graph) {
  const release = (/** @type {LockHolder} */ { owner, token }) =>
    button(me, {
      verb: "Release by force",
      what: `${name} from ${owner}`,
      effect: [
        ["This takes the lock from ", code(owner), ` (token ${token}), whose work may continue until it notices. `],
        "After a short delay the next waiter gets it. If the lock has changed hands meanwhile, nothing happens.",
      ],
      needs: "admin",
      isHarmful: true,
      reason: "its holder is stuck",
      call: { route: "lock/force-release", name, query: { token } },
      done: () => `${name} was taken from ${owner}.`,
    });
  const owner = (/** @type {LockHolder} */ holder) => {
    const wait = graph.find((one) => one.waiter === holder.owner && one.lock !== name);
    return [code(holder.owner), wait && h("div", {}, muted("waits for "), named("locks", wait.lock))];
  };
  /** @type {parts.Column<LockHolder>[]} */
  const columns = [
    ["Owner", owner],
    ["Note", (holder) => holder.note ?? muted(NONE)],
    ["Mode", (holder) => [holder.mode, holder.count > 1 && muted(`, ${holder.count} levels`)]],
    ["Fencing token", (holder) => code(holder.token), "figure"],
    ["Held for", (holder) => duration(holder.held_ms), "figure"],
    ["Lease left", (holder) => duration(holder.expires_in_ms), "figure"],
    ["Acts", release, "acts"],
  ];
  return [
    holders.length > 0 && table("Holders", columns, holders, (holder) => holder.token),
    more_holders > 0 && note(`${count(more_holders)} more not shown.`),
    delayed_until_ms !== null &&
      note(`The lock cannot be granted for another ${duration(delayed_until_ms)}: ${delay_reason}`),
  ];
}

/**
 * @param {LockView} lock
 * @param {LockWait[]} graph
 */
function waiters({ name, waiters, more_waiters }, graph) {
  const links = (/** @type {string[]} */ names) =>
    names.length ? [...new Set(names)].map((one, at) => [at > 0 && ", ", named("locks", one)]) : muted(NONE);
  const blocked = (/** @type {LockWaiter} */ { owner }) =>
    links(graph.filter((wait) => wait.holder === owner && wait.lock !== name).map((wait) => wait.lock));
  /** @type {parts.Column<LockWaiter>[]} */
  const columns = [
    ["Place", (waiter) => String(waiter.position)],
    ["Owner", (waiter) => code(waiter.owner)],
    ["Wants", (waiter) => [waiter.mode, waiter.upgrade && muted(", from shared")]],
    ["Together with", (waiter) => links(waiter.group)],
    ["Blocks others on", blocked],
    ["Waiting for", (waiter) => duration(waiter.waiting_ms), "figure"],
  ];
  if (waiters.length === 0) return note("This lock has no waiters.");
  return [
    table("Waiters", columns, waiters, (waiter) => `${waiter.session} ${waiter.owner}`),
    more_waiters > 0 && note(`${count(more_waiters)} more waiting.`),
  ];
}

/** @type {import("../main.js").View} */
export function lock(me, { name }) {
  const found = watch("lock/show", { name });
  const graph = waits(me)?.data?.items ?? [];
  const free = card("Holders", note("This lock is free: it has no holders or waiters."));
  const draw = (/** @type {LockView} */ one) => [
    obstacles(one.obstacles),
    card("Holders", holders(me, one, graph)),
    card("Waiters, in order", waiters(one, graph)),
  ];
  return [heading([h("a", { href: href("locks") }, "Locks"), muted(" / "), code(name)]), loaded(found, draw, free)];
}
