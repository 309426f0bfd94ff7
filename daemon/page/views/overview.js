// The first view: whether all is well, and where to look if not.

import { h } from "../dom.js";
import { bytes, count, NONE, percent, plural, rate } from "../format.js";
import { trail, watch } from "../live.js";
import { card, heading, loaded, muted, note, table } from "../parts.js";
import { href } from "../place.js";
import { history, perSecond, plots, sparkline } from "../plot.js";
import { cacheStats, cacheSteps, sums } from "./cache.js";
import { diagnosis } from "./doctor.js";
import { LOCK } from "./locks.js";
import { lacking } from "./nodes.js";
import { stuck } from "./obstacles.js";
import { counted, QUEUE } from "./queues.js";

/** Locks are counted up to this number. */
const COUNTED = 100;
/** Rows of the short lists. */
const FEW = 5;

/** @typedef {import("../dom.js").Content} Content */

/**
 * @param {string} big
 * @param {string} unit
 * @param {Content} small
 * @param {Content} line
 */
const figures = (big, unit, small, line) =>
  h("div.figures", {}, h("div", {}, h("p", {}, h("b", {}, big), ` ${unit}`), h("p.muted", {}, small)), line);

/**
 * @param {string} section
 * @param {string} title
 * @param {Content} content
 */
const tile = (section, title, content) =>
  h("section.card.tile", {}, h("h2", {}, h("a", { href: href(section) }, title)), content);

/** @param {import("../live.js").Live<Routes["lock/list"]>} contended */
function lockTile(contended) {
  const held = watch("lock/list", { query: { limit: COUNTED } });
  const waiters = trail(contended, ({ items }) => items.reduce((sum, lock) => sum + lock.waiters, 0));
  const line = sparkline(
    waiters.map(({ value }) => value),
    "held",
  );
  const waiting = `${count(waiters.at(-1)?.value)}${contended.data?.more ? "+" : ""} waiting`;
  return loaded(held, ({ items, more }) => figures(`${items.length}${more ? "+" : ""}`, "in use", waiting, line));
}

/** @param {QueueOverview} all */
function queueTile(all) {
  const done = (history().data?.items ?? []).slice(-60).map(perSecond("done"));
  const small = `${count(all.ready)} ready, ${count(all.dead)} dead in ${plural(all.queues, "queue")}`;
  return figures(done.length ? rate(done.at(-1) ?? 0) : NONE, "done/s", small, sparkline(done, "good"));
}

/** @param {Caller} me */
function cacheTile(me) {
  const stats = cacheStats();
  const recent = cacheSteps(stats).slice(-60);
  const line = sparkline(
    recent.map((step) => (step.reads * 1_000) / step.length_ms),
    "later",
  );
  return loaded(stats, (all) => {
    const { hitPercent } = sums(all);
    const { usage } = all;
    const small = usage ? `${plural(usage.keys, "key")}, ${bytes(usage.bytes)}` : "its leader does not answer";
    return figures(percent(hitPercent), "hits", me.prefixes ? "across all cache clients" : small, line);
  });
}

/** @param {Caller} me */
export function overview(me) {
  const doctor = diagnosis(me);
  const contended = watch("lock/list", { query: { waiting: true, sort: "waiters", limit: COUNTED } });
  const queues = watch("queue/overview", { query: { sort: "dead", limit: FEW } });
  const worstLocks = loaded(contended, ({ items }) => {
    const rows = items.slice(0, FEW);
    const columns = [LOCK.name, LOCK.holder, LOCK.held, LOCK.waiters];
    return rows.length ? table("Contended locks", columns, rows, (lock) => lock.name) : note("No lock has waiters.");
  });
  const worstQueues = counted(queues, ({ items }) => {
    const rows = items.filter((queue) => queue.dead > 0);
    const columns = [QUEUE.name, QUEUE.ready, QUEUE.oldest, QUEUE.dead];
    return rows.length ? table("Dead jobs", columns, rows, (queue) => queue.queue) : note("No dead jobs.");
  });
  const all = (/** @type {string} */ to) => h("a.aside", { href: to }, "Show all");
  return [
    h("div.unseen", {}, heading("Overview")),
    doctor,
    me.prefixes && h("p", {}, muted(`This token sees names that begin with ${me.prefixes.join(", ")}.`)),
    h(
      "div.tiles",
      { key: "tiles" },
      tile("locks", "Locks", lacking("lock") ?? lockTile(contended)),
      tile("queues", "Queues", lacking("queue") ?? counted(queues, queueTile)),
      tile("cache", "Cache", lacking("cache") ?? cacheTile(me)),
    ),
    !lacking("queue") && plots(),
    stuck(me),
    h(
      "div.pair",
      { key: "worst" },
      card(
        "Locks with waiting clients",
        lacking("lock") ?? worstLocks,
        all(href("locks", "", { waiting: 1, sort: "waiters" })),
      ),
      card("Queues with dead jobs", lacking("queue") ?? worstQueues, all(href("queues", "", { sort: "dead" }))),
    ),
  ];
}
