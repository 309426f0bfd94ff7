// Who uses the most: clients, producers, key prefixes, large keys and slow scripts.

import { bytes, count, duration, NONE } from "../format.js";
import { watch } from "../live.js";
import * as parts from "../parts.js";

const { card, code, heading, loaded, muted, named, note, table } = parts;

/** @type {parts.Column<UsageClient>[]} */
const CLIENT = [
  ["Client", (one) => (one.name === null ? muted(NONE) : code(one.name))],
  ["Address", (one) => [code(one.address), muted(` ${one.protocol}`)]],
  ["Token", (one) => (one.token === null ? muted(NONE) : code(one.token))],
];
/** @type {parts.Column<{bytes: number}>} */
const SIZE = ["Size", (one) => bytes(one.bytes), "figure"];

/**
 * @template T
 * @param {string} title
 * @param {T[]} rows
 * @param {parts.Column<T>[]} columns
 */
const list = (title, rows, columns) =>
  card(title, rows.length ? table(title, columns, rows, (row) => String(rows.indexOf(row))) : note("None."));

/** @param {ClusterUsage} usage */
const draw = ({ clients, producers, prefixes, keys, scripts, unreachable }) => [
  unreachable.length > 0 && note(`The clients of ${unreachable.join(", ")} are missing: no answer.`),
  list("Clients in the last minute", clients, [
    ...CLIENT,
    ["Connections", (one) => count(one.connections), "figure"],
    ["Subscriptions", (one) => count(one.subscriptions), "figure"],
    ["Requests", (one) => count(one.requests), "figure"],
    SIZE,
  ]),
  list("Producers in the last minute", producers, [
    ...CLIENT,
    ["Queue", (one) => named("queues", one.queue)],
    ["Jobs", (one) => count(one.jobs), "figure"],
    SIZE,
  ]),
  list("Key prefixes, estimated from a sample", prefixes, [
    ["Prefix", (one) => named("cache", "", { q: one.prefix }, one.prefix)],
    ["Keys", (one) => count(one.keys), "figure"],
    SIZE,
  ]),
  list("Large keys", keys, [["Key", (one) => named("cache", one.key)], ["Type", (one) => one.type], SIZE]),
  list("Slow scripts in the last minute", scripts, [
    ["SHA-1", (one) => code(one.sha)],
    ["Runs", (one) => count(one.runs), "figure"],
    ["Time", (one) => duration(one.total_ms), "figure"],
  ]),
];

/** @param {Caller} me */
export const usage = (me) => [
  heading("Usage"),
  me.prefixes
    ? note("This view needs a token without a prefix.")
    : loaded(watch("cluster/usage", { every: 5_000 }), draw),
];
