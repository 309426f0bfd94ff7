// Findings about queues, locks and clients, with links to the buttons that fix them.

import { hasRole } from "../act.js";
import { h } from "../dom.js";
import { watch } from "../live.js";
import { badge, card, commandsIn, finding, named } from "../parts.js";
import { here, href } from "../place.js";
import { checkKey, report } from "./doctor.js";

/** @typedef {{section: string, name: string}} Subject */

/** Without a warning, the overview names so many queues whose jobs have waited so long. */
const FEW = 5;
const NOTABLE_MS = 10_000;
const TITLE = "Findings";
/** The doctor's check for jobs that wait. */
const WAITING_CHECK = "DS-WORK-001";

/**
 * The commands that have a button. `state` is the tab of the queue that shows it.
 * @type {{verb: string, label: string, needs: Role, state?: JobState}[]}
 */
const BUTTONS = [
  { verb: "queue resume", label: "Open the queue to resume it", needs: "admin" },
  { verb: "queue pause", label: "Open the queue to pause it", needs: "admin" },
  { verb: "queue dlq redrive", label: "Open the dead jobs to redrive them", needs: "writer", state: "dead" },
  { verb: "queue dlq purge", label: "Open the dead jobs to delete them", needs: "admin", state: "dead" },
  { verb: "queue job force-release", label: "Open the job to release or cancel it", needs: "admin", state: "leased" },
  { verb: "queue job run", label: "Open the job to run or cancel it", needs: "writer", state: "delayed" },
  { verb: "queue job cancel", label: "Open the job to cancel it", needs: "writer", state: "leased" },
  { verb: "lock force-release", label: "Open the lock to release it", needs: "admin" },
];

/**
 * Returns the id in `dsctl queue job VERB [OPTIONS --] QUEUE ID`. Returns nothing for quoting other than single
 * quotes, because a link to the list of jobs is better than a link to the wrong job.
 * @param {string} command
 */
function jobId(command) {
  /** @type {string[]} */
  const words = command.match(/(?:'[^']*'|\\.|[^\s'\\])+/g) ?? [];
  const [, id = ""] = words.slice(words.includes("--") ? words.indexOf("--") + 1 : 4);
  const [, quoted, plain] = /^(?:'([^']+)'|([\w./:@+,-]+))$/.exec(id) ?? [];
  return quoted ?? plain;
}

/**
 * Links to the view that has a button for a command in the fix, unless that view is already open.
 * @param {string} fix
 * @param {Subject} subject
 */
function linkToButton(fix, { section, name }) {
  const me = watch("whoami").data;
  for (const { verb, label, needs, state } of BUTTONS) {
    const command = commandsIn(fix).find((text) => text.startsWith(`dsctl ${verb} `));
    if (!command || !me || !hasRole(me, needs)) continue;
    // Dead letters share their buttons; other jobs each have their own.
    const job = state && state !== "dead" ? jobId(command) : undefined;
    const place = here();
    const isOpen = place.name === name && place.query.job === job && (job || !state || place.query.state === state);
    return !isOpen && h("p", {}, h("a", { href: href(section, name, job ? { job } : { state }) }, label));
  }
  return null;
}

/**
 * @param {string} key
 * @param {{warning: boolean, summary: import("../dom.js").Content, fix: string | null}} obstacle
 * @param {Subject} [subject]
 */
function line(key, { warning, summary, fix }, subject) {
  const level = warning ? badge("wait", "warning") : badge("later", "note");
  return finding(key, [level, " ", summary], fix, fix && subject && linkToButton(fix, subject));
}

/** @param {Obstacle[]} [all] */
export const obstacles = (all = []) =>
  all.length > 0 &&
  card(
    TITLE,
    all.map((one) => line(one.reason, one, here())),
  );

/** @param {DoctorResult} check */
function warningLine(check) {
  const [noun, name] = check.queue ? ["queue", check.queue] : ["lock", check.lock];
  if (!name) return line(checkKey(check), { ...check, warning: true });
  const [section, prefix] = [`${noun}s`, `${noun} ${name}`];
  const rest = check.summary.startsWith(prefix) ? check.summary.slice(prefix.length) : `: ${check.summary}`;
  const summary = [`${noun} `, named(section, name), rest];
  return line(checkKey(check), { warning: true, summary, fix: check.fix }, { section, name });
}

/**
 * The doctor's warnings about the work, and then the queues with the oldest jobs.
 * @param {Caller} me
 */
export function stuck(me) {
  const checks = report(me)?.data?.checks ?? [];
  const warned = checks.filter(({ id, status }) => status === "warn" && id.startsWith("DS-WORK-"));
  const oldest = watch("queue/overview", { query: { sort: "oldest", limit: FEW }, every: 5_000 }).data?.items ?? [];
  const others = oldest
    .filter((one) => (one.oldest_ms ?? 0) >= NOTABLE_MS && !warned.some(({ queue }) => queue === one.queue))
    .flatMap(({ queue: name }) => {
      const [first] = watch("queue/show", { name, every: 5_000 }).data?.obstacles ?? [];
      if (!first) return [];
      // With the doctor's key, an opened fix stays open when the note becomes a warning.
      const key = checkKey({ id: WAITING_CHECK, queue: name });
      const summary = ["queue ", named("queues", name), `: ${first.summary}`];
      return [line(key, { ...first, summary }, { section: "queues", name })];
    });
  return warned.length + others.length > 0 && card(TITLE, [warned.map(warningLine), others]);
}
