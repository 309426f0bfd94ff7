// One job, and what can be done with it.

import { button } from "../act.js";
import { h } from "../dom.js";
import { bytes, duration, plural } from "../format.js";
import { ONCE, trail, watch } from "../live.js";
import { badge, card, code, facts, heading, JOB_TONES, loaded, muted, named, note } from "../parts.js";
import { href } from "../place.js";
import { obstacles } from "./obstacles.js";

/** @param {Job} job */
export const payloadOf = (job) => job.payload ?? `(${bytes(job.payload_bytes)} of binary data)`;

/** @param {Job} job */
export const attempts = (job) => (job.max_attempts ? `${job.attempts}/${job.max_attempts}` : String(job.attempts));

/**
 * The acts on dead jobs. They name each job, so that none is taken that has died since.
 * @param {Caller} me
 * @param {string} name of the queue
 * @param {string} what
 * @param {string[]} ids
 * @param {boolean} [isGroup] whether the user chose the jobs as a group, and not by their ids
 */
export function deadActs(me, name, what, ids, isGroup = false) {
  // As in `dlq redrive --all`: a renamed job could run beside the newer job that has its id.
  const chosen = isGroup ? ids.filter((id) => !/~dead-\d+$/.test(id)) : ids;
  const skipped = ids.length - chosen.length;
  const note = skipped > 0 ? ` This skips ${plural(skipped, "job")} whose id a newer job has taken.` : "";
  const redrive = button(me, {
    verb: "Redrive",
    what,
    effect: `A redriven job becomes ready again, with its attempts reset. Workers will run it.${note}`,
    needs: "writer",
    call: { route: "queue/dlq-redrive", name, body: { id: chosen } },
    done: (/** @type {{jobs: number}} */ { jobs }) => `${plural(jobs, "job")} redriven.`,
  });
  const remove = button(me, {
    verb: "Delete",
    what,
    effect: "A deleted job is removed permanently, with its payload and its errors.",
    needs: "admin",
    isHarmful: true,
    call: { route: "queue/dlq-purge", name, body: { id: ids } },
    done: (/** @type {{jobs: number}} */ { jobs }) => `${plural(jobs, "job")} deleted.`,
  });
  return chosen.length > 0 ? [redrive, remove] : [remove];
}

/**
 * @param {Caller} me
 * @param {string} name of the queue
 * @param {Pick<JobStatus, "id" | "state" | "attempts" | "waits_for" | "receipt" | "cancelling">} job
 */
export function jobActs(me, name, { id, state, attempts, waits_for, receipt, cancelling }) {
  if (state === "dead") return deadActs(me, name, `job ${id}`, [id]);
  const run = button(me, {
    verb: attempts ? "Retry now" : "Run now",
    what: `job ${id}`,
    effect: "The job becomes ready immediately and skips the rest of its delay.",
    needs: "writer",
    call: { route: "queue/job-run", name, query: { id } },
    done: () => `Job ${id} is ready.`,
  });
  const cancel = button(me, {
    verb: "Cancel",
    what: `job ${id}`,
    effect: "A waiting job is removed permanently. A leased job's worker is notified when it next renews the lease.",
    needs: "writer",
    isHarmful: true,
    call: { route: "queue/job-cancel", name, query: { id } },
    answers: ["Keep the job", "Cancel the job"],
    done: (/** @type {{action: string}} */ { action }) =>
      action === "cancelled" ? `Job ${id} is cancelled.` : `Job ${id} is running: its worker is asked to stop.`,
  });
  const release = button(me, {
    verb: "Release",
    what: `job ${id}`,
    effect:
      "This ends the job's lease and frees its slot. If its worker is still running, the job may run twice at once.",
    needs: "admin",
    isHarmful: true,
    reason: "its worker is gone",
    call: { route: "queue/job-force-release", name, query: { id, receipt } },
    done: () => `Job ${id} is released.`,
  });
  const isOver = state === "done" || state === "cancelled" || cancelling;
  return [waits_for === "time" && run, state === "leased" && release, !isOver && cancel];
}

/**
 * Celery sends JSON in base64.
 * @param {string} [payload]
 */
function decoded(payload) {
  try {
    return payload?.startsWith("eyJ") ? JSON.stringify(JSON.parse(atob(payload)), null, 2) : null;
  } catch {
    return null;
  }
}

/**
 * @param {JobStatus} one
 * @param {JobStatus} whole the same job, with as much of its payload as has come
 */
function details(one, whole) {
  const time = (/** @type {number | null | undefined} */ ms) => typeof ms === "number" && duration(ms);
  const block = (/** @type {string} */ text) => h("pre", { tabindex: 0 }, text);
  /** @type {(title: string, text?: string | null, base64?: string | null) => import("../dom.js").Content} */
  const content = (title, text, base64) => {
    if (typeof text === "string") return card(title, text ? block(text) : note("Empty."));
    return base64 && card(title, block(base64), muted("in base64"));
  };
  const [errors, headers] = [one.errors ?? [], Object.entries(one.headers ?? {})];
  const summary = facts([
    ["kind", one.job_kind && code(one.job_kind)],
    ["tries", one.attempts !== undefined && attempts(/** @type {Job} */ (one))],
    ["consumer", one.consumer && code(one.consumer)],
    ["pushed", one.age_ms !== undefined && `${duration(one.age_ms)} ago`],
    ["due in", !one.waits_for_group && time(one.due_ms)],
    ["leased for", time(one.leased_for_ms)],
    ["lease left", time(one.expires_in_ms)],
    ["dead for", time(one.died_ms_ago)],
    ["ended", time(one.ended_ms_ago) && `${time(one.ended_ms_ago)} ago`],
    ["time to live", time(one.ttl_left_ms)],
    ["priority", one.priority?.toString()],
    ["group", one.group && [code(one.group), one.waits_for_group && " (waits for its turn)"]],
    ["progress", one.progress],
    ["size", one.payload_bytes !== undefined && bytes(one.payload_bytes)],
  ]);
  const why = [one.cause && h("p.bad", {}, one.cause), errors.toReversed().map(block)];
  const order = errors.length > 1 && muted("the latest error first");
  return [
    obstacles(one.obstacles),
    (one.cause || errors.length > 0) && card(one.cause ? "Why it died" : "Why it failed", why, order),
    card("Job", summary.children.length ? summary : note("Only the job's id is retained.")),
    content("Result", one.result, one.result_base64),
    one.result_error && card("Result", h("p.bad", {}, `Not kept: ${one.result_error}`)),
    content("Payload, decoded", decoded(whole.payload)),
    content(whole.truncated ? "Beginning of the payload" : "Payload", whole.payload, whole.payload_base64),
    headers.length > 0 && card("Headers", facts(headers.map(([name, value]) => [name, code(value)]))),
  ];
}

/**
 * @param {Caller} me
 * @param {string} name of the queue
 * @param {string} id
 */
export function job(me, name, id) {
  const found = watch("queue/job-show", { name, query: { id } });
  // A long payload is fetched once for each job that has this id. One that replaces another is younger.
  const ages = trail(found, (data) => data.age_ms ?? 0);
  const replaced = ages.findLast(({ value }, place) => value < (ages[place - 1]?.value ?? 0))?.at;
  const version = `${replaced} ${found.data?.payload_bytes} ${found.data?.payload ?? found.data?.payload_base64}`;
  const query = { id, whole: true };
  const all = found.data?.truncated && watch("queue/job-show", { name, query, every: ONCE, version }).data;
  const one = found.data;
  const back = named("queues", name, { state: one && one.attempts !== undefined ? one.state : null });
  const title = [h("a", { href: href("queues") }, "Queues"), muted(" / "), back, muted(" / "), code(id)];
  const beside = one && [
    badge(JOB_TONES[one.state] ?? "muted", one.cancelling ? "being cancelled" : one.state),
    h("div.aside", {}, jobActs(me, name, one)),
  ];
  const missing = h("section.card", {}, note("The queue has no such job: it is done, or was removed."));
  return [heading(title, beside), loaded(found, (data) => details(data, all || data), missing)];
}
