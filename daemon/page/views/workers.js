// The workers of all queues.

import { h } from "../dom.js";
import { duration, NONE } from "../format.js";
import { watch } from "../live.js";
import * as parts from "../parts.js";

const { badge, code, figure, heading, loaded, named, note, table } = parts;

/** @type {parts.Column<Consumer>[]} */
export const WORKER = [
  ["Consumer", (one) => code(one.name)],
  [
    "Last seen",
    (one) => (one.waiting ? badge("good", "waits for a job") : `${duration(one.seen_ms_ago)} ago`),
    "figure",
  ],
  ["Running", (one) => (one.running === null ? NONE : figure(one.running)), "figure"],
  ["Oldest lease", (one) => (one.oldest_lease_ms === null ? NONE : duration(one.oldest_lease_ms)), "figure"],
  ["Recently done", (one) => (one.done === null ? NONE : figure(one.done)), "figure"],
  ["Recently failed", (one) => (one.failed === null ? NONE : figure(one.failed, parts.JOB_TONES.dead)), "figure"],
];

/** @type {import("../main.js").View} */
export function workers(_, { query: { q = "" } }) {
  /** @type {parts.Column<QueueWorker>[]} */
  const columns = [["Queue", (one) => named("queues", one.queue)], ...WORKER];
  const draw = (/** @type {Routes["queue/workers"]} */ { items }) => {
    const found = items.filter((one) => `${one.queue} ${one.name}`.toLowerCase().includes(q.toLowerCase()));
    const page = found.slice(parts.skipped(), parts.skipped() + parts.ROWS);
    const nothing = note(q ? "No worker matches." : "No worker was seen in the last minute.");
    return [
      found.length ? table("Workers", columns, page, (one) => `${one.queue} ${one.name}`) : nothing,
      parts.pages(found.length),
    ];
  };
  const tools = h("div.tools", {}, parts.search("Queue or name contains"));
  return [heading("Workers"), h("section.card", {}, tools, loaded(watch("queue/workers", { every: 5_000 }), draw))];
}
