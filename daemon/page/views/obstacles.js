// Why jobs and locks wait, in the words of the node.

import { h } from "../dom.js";
import { watch } from "../live.js";
import { badge, card, muted, named, prose } from "../parts.js";
import { report } from "./doctor.js";

/** Without a warning, the overview names so many queues whose jobs have waited so long. */
const FEW = 5;
const NOTABLE_MS = 10_000;

/**
 * @param {Pick<Obstacle, "warning" | "summary" | "fix">} obstacle
 * @param {import("../dom.js").Content} [subject]
 */
const line = ({ warning, summary, fix }, subject) =>
  h(
    "div.obstacle",
    {},
    h("p", {}, badge(warning ? "wait" : "later", warning ? "warning" : "note"), " ", subject, summary),
    h("p", {}, muted(["Fix: ", prose(fix)])),
  );

/** @param {Obstacle[]} [all] nodes tell none until their upgrade is finished */
export const obstacles = (all = []) =>
  all.length > 0 &&
  card(
    "What is in the way",
    all.map((one) => line(one)),
  );

/**
 * The doctor's warnings about the work, and then the queues with the oldest jobs.
 * @param {Caller} me
 */
export function stuck(me) {
  const checks = report(me)?.data?.checks ?? [];
  const warned = checks.filter(({ id, status }) => status === "warn" && id.startsWith("DS-WORK-"));
  const ofDoctor = warned.map(({ queue, lock, summary, fix }) => {
    const [noun, name] = queue ? ["queue", queue] : ["lock", lock];
    const one = { warning: true, summary: name ? summary.slice(`${noun} ${name}`.length) : summary, fix: fix ?? "" };
    return line(one, name && [`${noun} `, named(`${noun}s`, name)]);
  });
  const oldest = watch("queue/overview", { query: { sort: "oldest", limit: FEW }, every: 5_000 }).data?.items ?? [];
  const others = oldest
    .filter((one) => (one.oldest_ms ?? 0) >= NOTABLE_MS && !warned.some(({ queue }) => queue === one.queue))
    .flatMap(({ queue: name }) => {
      const [first] = watch("queue/show", { name, every: 5_000 }).data?.obstacles ?? [];
      return first ? [line(first, ["queue ", named("queues", name), ": "])] : [];
    });
  return ofDoctor.length + others.length > 0 && card("What waits", [ofDoctor, others]);
}
