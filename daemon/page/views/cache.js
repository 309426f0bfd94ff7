// The cache: how well it does, its keys, and how each node reads one.

import { h } from "../dom.js";
import { bytes, count, duration, NONE, percent } from "../format.js";
import { watch } from "../live.js";
import * as parts from "../parts.js";
import { href } from "../place.js";

const { badge, card, code, facts, heading, loaded, muted, named, note, table } = parts;

/** @type {Record<string, [parts.Tone, string]>} */
const STATES = {
  I: ["muted", "no copy"],
  S: ["good", "shared"],
  E: ["held", "exclusive"],
  M: ["wait", "modified, not stored yet"],
};

export const cacheStats = () => watch("cache/stats");

/**
 * Whether the nodes read their replicas. With the directory they keep copies instead, and `found` is null.
 * @param {Routes["cache/stats"]} stats
 */
const readsReplicas = ({ items }) => items.some((node) => typeof node.found === "number");

/**
 * @param {number} part
 * @param {number} total
 */
const share = (part, total) => (total ? (part * 100) / total : null);

/** @param {Routes["cache/stats"]} stats */
export function sums(stats) {
  const sum = (/** @type {CacheFigure} */ of) => stats.items.reduce((all, node) => all + (node[of] ?? 0), 0);
  const reads = sum("hits") + sum("misses") + sum("stale");
  const localPercent = share(sum("hits"), reads);
  return {
    reads,
    localPercent,
    hitPercent: readsReplicas(stats) ? share(sum("found"), sum("found") + sum("missing")) : localPercent,
    store: stats.items.find((node) => node.memory)?.memory,
  };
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

/** @type {parts.Column<CacheStats>[]} */
const REPLICA_COLUMNS = [
  ["Hit rate", (one) => percent(one.found_percent), "figure"],
  ["Hits", (one) => count(one.found), "figure"],
  ["Misses", (one) => count(one.missing), "figure"],
  ["Local reads", (one) => percent(one.hit_percent), "figure"],
  ["Keys", (one) => count(one.entries), "figure"],
];

/** @type {parts.Column<CacheStats>[]} */
const DIRECTORY_COLUMNS = [
  ["Hit rate", (one) => percent(one.hit_percent), "figure"],
  ["Hits", (one) => count(one.hits), "figure"],
  ["Misses", (one) => count(one.misses), "figure"],
  ["Copies", (one) => count(one.entries), "figure"],
  ["Evicted", (one) => count(one.evictions), "figure"],
  ["Not stored yet", (one) => count(one.dirty), "figure"],
];

/** @param {Routes["cache/stats"]} stats */
function nodeTable(stats) {
  const { hitPercent, localPercent, reads, store } = sums(stats);
  const replicas = readsReplicas(stats);
  /** @type {parts.Column<CacheStats>[]} */
  const columns = [
    ["Node", (one) => [code(one.node ?? one.address), !one.reachable && [" ", badge("bad", "down")]]],
    ...(replicas ? REPLICA_COLUMNS : DIRECTORY_COLUMNS),
    ["Memory", (one) => fill(one.bytes, one.bytes_max), "figure"],
  ];
  const legend = replicas
    ? "A hit is a read of a key that exists. A node answers a local read from its own replica, and sends the others to the leader."
    : "A hit is a read that a node answers from its own copy.";
  return [
    facts([
      ["hit rate", percent(hitPercent)],
      ["reads", count(reads)],
      ["local reads", replicas && percent(localPercent)],
      ["keys in the store", store && count(store.keys)],
      ["size of the store", store && fill(store.bytes, store.bytes_max)],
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
    ["Tags", (one) => tags(one.tags) || muted(NONE), "text"],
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
    card("Keys", list, parts.search("Key begins with")),
  ];
}

/** @param {CacheLine} line */
function lineState({ state, error, lapsed }) {
  if (error !== null) return [badge("bad", "down"), " ", muted(error)];
  const [tone, word] = STATES[state ?? ""] ?? ["later", `changing (${state})`];
  return lapsed ? badge("muted", `${word}, lease expired`) : badge(tone, word);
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
  ];
  return card(
    "Replicas",
    table("Replicas", columns, lines, (line) => line.node),
  );
}

/** @param {CacheInspection} one */
function copyCard({ home, lines }) {
  /** @type {parts.Column<CacheLine>[]} */
  const columns = [
    ["Node", (line) => [code(line.node), line.node === home && muted(" home node")]],
    ["Copy", lineState],
    ["Version", (line) => code(line.version ?? NONE), "figure"],
    ["Lease left", (line) => duration(line.lease_ms), "figure"],
  ];
  return card(
    "Copies",
    table("Copies", columns, lines, (line) => line.node),
  );
}

/**
 * It does not read the value: with the directory, that would make a copy, and change what it shows.
 * @type {import("../main.js").View}
 */
export function key(_, { name }) {
  // An inspection has the same fields with replicas and with the directory, so only the statistics tell them apart.
  const stats = cacheStats();
  const draw = (/** @type {CacheInspection} */ one) => {
    const stored = facts([
      ["version", code(one.version)],
      ["size", bytes(one.bytes)],
      ["expires in", expiry(one.ttl_ms)],
      ["tags", tags(one.tags)],
      ["waiting requests", one.waiting > 0 && count(one.waiting)],
    ]);
    return [
      card("In the store", one.version === null ? note("The store has no such key.") : stored),
      loaded(stats, (all) => (readsReplicas(all) ? replicaCard(one) : copyCard(one))),
    ];
  };
  const title = [h("a", { href: href("cache") }, "Cache"), muted(" / "), code(name)];
  return [heading(title), loaded(watch("cache/inspect", { name }), draw)];
}
