// What the doctor has found.

import { h } from "../dom.js";
import { plural } from "../format.js";
import { isStale, watch } from "../live.js";
import { badge, card, finding, fixText, loaded, table } from "../parts.js";
import { href } from "../place.js";

/** @type {Record<string, import("../parts.js").Tone>} */
const TONES = { healthy: "good", degraded: "wait", failed: "bad", pass: "good", warn: "wait", fail: "bad" };
const WORST_FIRST = ["fail", "warn", "unknown", "pass", "skip"];

/**
 * It asks every node, and so is asked seldom. A token with a prefix may not see most of what it needs.
 * @param {Caller} me
 */
export const report = (me) =>
  me.prefixes ? null : watch("doctor/cluster/health", { query: { quick: true }, every: 15_000 });

/**
 * Identifies a finding across refreshes. Findings without a queue or lock differ by their fix, ignoring its figures.
 * @param {Partial<DoctorResult>} check
 */
export const checkKey = ({ id, node, queue, lock, fix }) =>
  JSON.stringify([id, queue ?? lock ?? [node, fix?.replace(/\d+/g, "")]]);

/** @param {string} word */
const word = (word) => badge(TONES[word] ?? "muted", word);

/**
 * One word, for the top of every view.
 * @param {Caller} me
 */
export function verdict(me) {
  const found = report(me);
  if (!found?.data) return null;
  return h("a.verdict", { href: href("") }, word(isStale(found) ? "unknown" : found.data.verdict));
}

/**
 * The cause to repair first, and how.
 * @param {Caller} me
 */
export function diagnosis(me) {
  const found = report(me);
  const draw = (/** @type {DoctorReport} */ { verdict, root_cause: cause, checks }) => {
    const number = (/** @type {string} */ status) => checks.filter((check) => check.status === status).length;
    const tally = `${plural(number("fail"), "failure")}, ${plural(number("warn"), "warning")}: see all`;
    const passed = cause ? tally : `${plural(number("pass"), "check")} passed`;
    const list = (/** @type {string} */ title, /** @type {import("../dom.js").Content[]} */ lines) =>
      lines.length > 0 && [h("dt", {}, title), lines.map((line) => h("dd", {}, line))];
    // The overview lists the findings on the work by themselves.
    const isOfNodes = cause && !cause.id.startsWith("DS-WORK-");
    const calm = cause ? "The cluster is up, but some work needs attention." : "The doctor finds nothing wrong.";
    const summary = isOfNodes ? cause.summary : calm;
    const details = isOfNodes && [
      list("Fix", [fixText(cause.fix)]),
      list("Seen", cause.evidence),
      list("Effects", cause.effects),
    ];
    return [
      h("div.heading", {}, word(verdict), h("h2", {}, summary), h("a.aside", { href: href("nodes") }, passed)),
      details && h("details", {}, h("summary", {}, "Fix and evidence"), h("dl", {}, details)),
    ];
  };
  return found && h("section.card.diagnosis", { class: TONES[found.data?.verdict ?? ""] }, loaded(found, draw));
}

/**
 * All checks; those that have passed are folded away.
 * @param {Caller} me
 */
export function checks(me) {
  const found = report(me);
  /** @type {import("../parts.js").Column<DoctorResult>[]} */
  const columns = [
    ["Result", (check) => word(check.status)],
    ["Check", (check) => h("code.whole", {}, check.id)],
    ["Finding", ({ summary, fix }) => (fix ? finding("fix", summary, fix) : summary)],
  ];
  const list = (/** @type {DoctorResult[]} */ some) => some.length > 0 && table("Checks", columns, some, checkKey);
  const draw = (/** @type {DoctorReport} */ { checks }) => {
    const all = checks.toSorted((a, b) => WORST_FIRST.indexOf(a.status) - WORST_FIRST.indexOf(b.status));
    const fine = all.filter(({ status }) => status === "pass" || status === "skip");
    const summary = h("summary", {}, `${plural(fine.length, "check")} passed, or do not apply`);
    return [list(all.slice(0, all.length - fine.length)), h("details", {}, summary, list(fine))];
  };
  return found && card("The doctor's checks", loaded(found, draw));
}
