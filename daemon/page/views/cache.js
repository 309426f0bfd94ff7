// The cache: how well it does, its keys, and how each node reads one.

import { h } from "../dom.js";
import { bytes, count, duration, NONE, percent } from "../format.js";
import { trail, watch } from "../live.js";
import * as parts from "../parts.js";
import { href } from "../place.js";
import { plot } from "../plot.js";

const { badge, card, code, facts, heading, loaded, muted, named, note, table } = parts;

export const cacheStats = () => watch("cache/stats");

/**
 * @param {number} part
 * @param {number} total
 */
const share = (part, total) => (total ? (part * 100) / total : null);

/** @param {Routes["cache/stats"]} stats */
export function sums(stats) {
  const sum = (/** @type {CacheFigure} */ of) => stats.items.reduce((all, node) => all + (node[of] ?? 0), 0);
  const reads = sum("local") + sum("forwarded") + sum("stale");
  return {
    reads,
    hits: sum("hits"),
    misses: sum("misses"),
    localPercent: share(sum("local"), reads),
    hitPercent: share(sum("hits"), sum("hits") + sum("misses")),
  };
}

/** The answers of ten minutes. */
const SAMPLES = 300;

/**
 * What has happened between the answers since the view was opened.
 * @param {import("../live.js").Live<Routes["cache/stats"]>} stats
 */
export function cacheSteps(stats) {
  const samples = trail(stats, (all) => ({ ...sums(all), usage: all.usage }), SAMPLES);
  const now = Date.now();
  // Counts fall when a node restarts.
  const more = (/** @type {number} */ before, /** @type {number} */ after) => Math.max(0, after - before);
  return samples.flatMap(({ at, value }, place) => {
    const earlier = samples[place - 1];
    if (!earlier) return [];
    const before = earlier.value;
    const [hits, misses] = [more(before.hits, value.hits), more(before.misses, value.misses)];
    return {
      ago_ms: now - at,
      length_ms: Math.max(1, at - earlier.at),
      reads: more(before.reads, value.reads),
      hitPercent: share(hits, hits + misses),
      bytes: value.usage?.bytes ?? null,
      evicted: value.usage && before.usage && more(before.usage.evicted, value.usage.evicted),
    };
  });
}

function cachePlots() {
  const steps = cacheSteps(cacheStats());
  /**
   * @param {string} title
   * @param {import("../plot.js").Line<(typeof steps)[number]>} line
   * @param {(value: number) => string} [format]
   */
  const one = (title, line, format) => card(title, plot(title, steps, [line], format));
  return h(
    "div.tiles.plots",
    { key: "plots" },
    one("Hit rate", { name: "hits", tone: "good", of: (step) => step.hitPercent }, percent),
    one("Memory", { name: "used", tone: "held", of: (step) => step.bytes }, bytes),
    one("Evictions per second", {
      name: "evicted",
      tone: "bad",
      of: (step) => step.evicted && (step.evicted * 1_000) / step.length_ms,
    }),
  );
}

/**
 * @param {number | null} used
 * @param {number | null} limit 0: none
 */
function fill(used, limit) {
  if (used === null || !limit) return bytes(used);
  const meter = h("meter", { value: used, max: limit, "aria-hidden": "true" });
  return h("span.fill", {}, `${bytes(used)} of ${bytes(limit)}`, meter);
}

/** @param {Routes["cache/stats"]} stats */
function nodeTable(stats) {
  const { hitPercent, localPercent, reads } = sums(stats);
  const { usage } = stats;
  /** @type {parts.Column<CacheStats>[]} */
  const columns = [
    ["Node", (one) => [code(one.node ?? one.address), !one.reachable && [" ", badge("bad", "down")]]],
    ["Hit rate", (one) => percent(one.hit_percent), "figure"],
    ["Hits", (one) => count(one.hits), "figure"],
    ["Misses", (one) => count(one.misses), "figure"],
    ["Local reads", (one) => percent(one.local_percent), "figure"],
    ["Keys", (one) => count(one.entries), "figure"],
    ["Memory", (one) => fill(one.bytes, one.bytes_max), "figure"],
  ];
  const legend =
    "A hit is a read of a key that exists. A node answers a local read from its own replica, and sends the others to the leader.";
  return [
    facts([
      ["hit rate", percent(hitPercent)],
      ["reads", count(reads)],
      ["local reads", percent(localPercent)],
      ["keys", usage && count(usage.keys)],
      ["size", usage && fill(usage.bytes, usage.bytes_max)],
      ["data", usage && bytes(usage.data_bytes)],
      ["cached values", usage && bytes(usage.cached_bytes)],
    ]),
    table("Cache nodes", columns, stats.items, (one) => one.address),
    note(`${legend} Counts reset when a node restarts.`),
  ];
}

/** @param {string[]} all */
const tags = (all) => all.length > 0 && code(all.join(", "));

/** @param {number | null} ms */
const expiry = (ms) => (ms === null ? "never" : duration(ms));

/** @type {import("../main.js").View} */
export function cache(me, { query: { q, after } }) {
  const keys = watch("cache/keys", { query: { prefix: q, after, limit: parts.ROWS }, every: 5_000 });
  /** @type {parts.Column<CacheKey>[]} */
  const columns = [
    ["Key", (one) => named("cache", one.key)],
    ["Type", (one) => one.type],
    ["Tags", (one) => tags(one.tags) || muted(NONE), "text"],
    ["Elements", (one) => count(one.length), "figure"],
    ["Size", (one) => bytes(one.bytes), "figure"],
    ["Expires in", (one) => expiry(one.ttl_ms), "figure"],
  ];
  const sample = { route: "cache/set", name: `${me.prefixes?.[0] ?? ""}greeting` };
  const nothing = q || after ? note("No key matches.") : parts.empty("The cache is empty. Set one:", sample, "hello");
  const list = loaded(keys, ({ items, more }) => [
    items.length ? table("Keys", columns, items, (one) => one.key) : nothing,
    parts.pagesAfter(more && items.at(-1)?.key),
  ]);
  return [
    heading("Cache"),
    h("section.card", {}, loaded(cacheStats(), nodeTable)),
    cachePlots(),
    card("Keys", list, parts.search("Key begins with")),
  ];
}

/** @param {CacheLine} line */
function replicaState({ state, error }) {
  if (error !== null) return [badge("bad", "down"), " ", muted(error)];
  return state === "S" ? badge("good", "from its replica") : badge("wait", "at the leader");
}

/** @param {CacheInspection} one */
function replicaCard({ lines }) {
  /** @type {parts.Column<CacheLine>[]} */
  const columns = [
    ["Node", (line) => code(line.node)],
    ["Reads", replicaState],
    ["Version", (line) => code(line.version ?? NONE), "figure"],
  ];
  return card(
    "Replicas",
    table("Replicas", columns, lines, (line) => line.node),
  );
}

/**
 * @param {string | undefined} text
 * @param {string | undefined} base64
 */
const textOrBase64 = (text, base64) => (base64 === undefined ? code(text ?? "") : [muted("base64 "), code(base64)]);

/** @param {CacheInspection} collection */
function elementCard({ type, elements, next_cursor }) {
  if (!elements) return null;
  /** @type {parts.Column<CacheElement>[]} */
  const columns = [];
  if (type === "list") columns.push(["Index", (one) => count(one.index), "figure"]);
  if (type === "zset") {
    columns.push(["Rank", (one) => count(one.index), "figure"], ["Score", (one) => code(one.score ?? ""), "figure"]);
  }
  if (type === "hash") columns.push(["Field", (one) => h("pre", {}, textOrBase64(one.field, one.field_base64))]);
  columns.push([
    type === "set" || type === "zset" ? "Member" : "Value",
    (one) => h("pre", {}, textOrBase64(one.value, one.value_base64), one.truncated && muted(" (truncated)")),
  ]);
  // Truncated elements can be equal, so only their positions tell rows apart.
  const rows = elements.length
    ? table("Elements", columns, elements, (one) => String(elements.indexOf(one)))
    : note("The collection now ends before this page.");
  return card("Elements", [rows, parts.pagesAfter(next_cursor)]);
}

/**
 * It does not read the value of a string, because that would count as a hit and protect the key from eviction.
 * @type {import("../main.js").View}
 */
export function key(_, { name, query: { after } }) {
  const draw = (/** @type {CacheInspection} */ one) => {
    const stored = facts([
      ["type", one.type],
      ["version", code(one.version)],
      ["elements", one.length !== undefined && count(one.length)],
      ["size", bytes(one.bytes)],
      ["expires in", expiry(one.ttl_ms)],
      ["tags", tags(one.tags)],
    ]);
    const summary = card("In the cache", one.version === null ? note("The cache has no such key.") : stored);
    return [summary, elementCard(one), replicaCard(one)];
  };
  const title = [h("a", { href: href("cache") }, "Cache"), muted(" / "), code(name)];
  return [heading(title), loaded(watch("cache/inspect", { name, query: { cursor: after } }), draw)];
}
