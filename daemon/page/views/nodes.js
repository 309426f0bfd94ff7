// The nodes of each role, their leaders, and what has happened to them.

import { button } from "../act.js";
import { h } from "../dom.js";
import { bytes, clock, count, NONE } from "../format.js";
import { watch } from "../live.js";
import * as parts from "../parts.js";
import { checks } from "./doctor.js";

const { badge, card, code, heading, loaded, muted, note, table } = parts;

/** Each of these calls asks several nodes. */
const EVERY = { every: 4_000 };
const TITLES = { lock: "Lock nodes", queue: "Queue nodes", cache: "Cache nodes" };

/** All nodes, for views that are about something else. */
export const knownNodes = () => watch("cluster/status", { every: 15_000 }).data?.items;

/**
 * A note if the cluster has no node of this role, which is no outage.
 * @param {string} role
 */
export function lacking(role) {
  const isLacking = knownNodes()?.every((node) => node.role !== role && node.role !== null);
  return isLacking ? note(`This cluster has no ${role} nodes.`) : null;
}

/**
 * @param {Caller} me
 * @param {NodeStatus["role"]} role
 * @param {NodeStatus[]} all
 */
function group(me, role, all) {
  // Nodes that keep their data in Redis have no Raft, and refuse this.
  const peers = (role && watch("raft/peers", { query: { role }, ...EVERY }).data?.items) || [];
  const peer = (/** @type {NodeStatus} */ one) => peers.find(({ node }) => one.reachable && node === one.node);
  const state = (/** @type {NodeStatus} */ one) =>
    badge(one.state === "serving" ? "good" : one.reachable ? "wait" : "bad", one.state);
  const part = (/** @type {NodeStatus} */ one) => {
    const word = peer(one)?.state;
    return word === "leader" && one.state === "serving" ? badge("held", word) : muted(word ?? NONE);
  };
  const transfer = (/** @type {NodeStatus} */ one) => {
    const name = one.node;
    if (me.prefixes || !name || peer(one)?.state !== "follower") return null;
    return button(me, {
      verb: "Transfer leadership",
      what: `to ${name}`,
      effect: `This node becomes the leader of the ${role} nodes. Requests pause briefly; locks and jobs are unaffected.`,
      needs: "admin",
      call: { route: "raft/transfer", name, query: { role } },
      done: () => `${name} is now the leader.`,
    });
  };
  /** @type {parts.Column<NodeStatus>[]} */
  const columns = [
    ["Node", (one) => code(one.node ?? NONE)],
    ["Address", (one) => code(one.address)],
    ["State", state],
    ["Raft", part],
    ["Entries behind", (one) => count(peer(one)?.lag), "figure"],
    ["Version", (one) => code(one.version ?? NONE)],
    ["Acts", transfer, "acts"],
  ];
  const title = role ? TITLES[role] : "Nodes that have never answered";
  return card(
    title,
    h(
      "div.even",
      {},
      table(title, columns, all, (one) => one.address),
    ),
  );
}

/**
 * One row for each node that has all roles.
 * @param {Caller} me
 * @param {NodeProcess[]} all
 */
function machines(me, all) {
  const size = (/** @type {number | null} */ value) => (value === null ? NONE : bytes(value));
  const state = (/** @type {NodeProcess} */ one) =>
    badge(one.state === "serving" ? "good" : one.state === "down" ? "bad" : "wait", one.state);
  const memory = (/** @type {NodeProcess} */ one) =>
    one.memory_bytes === null ? NONE : `${size(one.memory_bytes)} of ${size(one.memory_budget_bytes)}`;
  const transfer = (/** @type {NodeProcess} */ { node, state }) => {
    if (me.prefixes || state !== "serving" || all.every((one) => one.node === node || !one.leads.length)) return null;
    return button(me, {
      verb: "Transfer leadership",
      what: `to ${node}`,
      effect: "This node becomes the leader of every role. Requests pause briefly; locks and jobs are unaffected.",
      needs: "admin",
      call: { route: "raft/transfer", name: node },
      done: () => `${node} is now the leader.`,
    });
  };
  /** @type {parts.Column<NodeProcess>[]} */
  const columns = [
    ["Node", (one) => code(one.node)],
    ["Address", (one) => code(one.address)],
    ["State", state],
    ["Leads", (one) => one.leads.join(", ") || muted(NONE)],
    ["Entries behind", (one) => count(one.lag), "figure"],
    ["Memory", memory, "figure"],
    ["Free disk", (one) => size(one.disk_free_bytes), "figure"],
    ["Version", (one) => code(one.version ?? NONE)],
    ["Acts", transfer, "acts"],
  ];
  const rows = table("Nodes", columns, all, (one) => one.node);
  return card("Nodes with all roles", rows);
}

/**
 * Whether another node has logged the same request, as all do for a new token.
 * @param {NodeEvent} event
 * @param {NodeEvent} other
 */
function isEcho(event, other) {
  const { request } = event.fields;
  return Boolean(request) && request === other.fields.request && event.message === other.message;
}

function events() {
  const fields = (/** @type {NodeEvent} */ event) =>
    Object.entries(event.fields)
      .filter(([name]) => name !== "event" && name !== "request")
      .map(([name, value]) => `${name}=${value}`)
      .join(" ");
  // An action is logged before it is tried, so it may have been refused.
  const message = (/** @type {NodeEvent} */ event) => event.message.replace(/^admin action:/, "requested:");
  /** @type {parts.Column<NodeEvent>[]} */
  const columns = [
    ["When", (event) => h("span.whole", {}, clock(event.at_ms))],
    ["Node", (event) => h("code.whole", {}, event.node)],
    ["Event", (event) => badge(event.level === "info" ? "muted" : "wait", event.event)],
    ["Message", (event) => [message(event), " ", muted(code(fields(event)))]],
  ];
  const draw = (/** @type {Routes["events"]} */ { items }) => {
    const shown = items.filter((one, at) => !items.slice(0, at).some((other) => isEcho(one, other))).toReversed();
    return shown.length ? table("Events", columns, shown, (one) => `${one.node} ${one.seq}`) : note("None yet.");
  };
  return card("Latest events", loaded(watch("events", { query: { lines: 15 }, every: 10_000 }), draw));
}

/** @param {Caller} me */
export function nodes(me) {
  const byRole = (/** @type {NodeStatus[]} */ items) =>
    [...new Set(items.map((one) => one.role))].map((role) =>
      group(
        me,
        role,
        items.filter((one) => one.role === role),
      ),
    );
  const draw = (/** @type {Routes["cluster/status"]} */ { items, processes }) =>
    processes ? machines(me, processes) : byRole(items);
  return [heading("Nodes"), loaded(watch("cluster/status", EVERY), draw), checks(me), !me.prefixes && events()];
}
