// Holds locks, pushes jobs and runs workers over the HTTP API of dsync.
// Copy this file into your project. It needs Node 20 and no packages. All times are in milliseconds.

import { AsyncLocalStorage } from "node:async_hooks";
import { Buffer } from "node:buffer";
import { randomUUID } from "node:crypto";
// Unlike fetch, these modules accept a CA, and do not normalize a name such as "..".
import http from "node:http";
import https from "node:https";
import { hostname } from "node:os";
import process from "node:process";
import { setTimeout as delay } from "node:timers/promises";
import { format } from "node:util";

const ATTEMPT_TIMEOUT = 2_000; // a frozen node accepts connections, but never responds
const POLL_WAIT = 1_000; // short, so that a failed node is noticed in time
const WAITER_LEASE = 10_000; // how long a dead waiter can delay the others
const MAX_WAIT = 86_400_000; // the most that a node allows for one request
const DEFAULT_TTL = 30_000;
const PUSH_LIMIT = 108_000; // a later retry of a push could duplicate a finished job
// An aborted call waits this long for its cleanup, because the program may be about to exit.
const CLEANUP_GRACE = 250;
const REPORT_GRACE = 2_000; // longer, because a job whose result is lost runs again
const BACKGROUND_LIMIT = 15_000; // for the rest of that cleanup, which keeps the process alive

/**
 * @typedef {object} Job
 * @property {string} id
 * @property {Buffer} payload
 * @property {Record<string, string>} headers
 * @property {number} attempt Counted from 1.
 *
 * @typedef {(job: Job, signal: AbortSignal) => unknown} Handler
 *
 * @typedef {Omit<Job, "payload"> & {receipt: string, lease_ms: number, payload?: string, payload_base64?: string}} Delivery
 *
 * @typedef {object} Request A request to a route that takes its parameters as JSON: /v1/ROUTE/NAME.
 * @property {string} route
 * @property {string} [name]
 * @property {string} [method] By default, POST.
 * @property {Record<string, unknown>} [params] Sent as JSON.
 * @property {string} [key] The idempotency key; by default, a random one.
 * @property {AbortSignal} [signal]
 * @property {number} [wait] How long the node may hold the request.
 * @property {number} [timeout] Replaces the client's timeout.
 * @property {number} [attemptTimeout]
 * @property {boolean} [persist] Keep trying even if all nodes are down.
 * @property {string} [lockChain] The ids of the enclosing locks, and then that of this request.
 */

/** A failed request, or a lost lease. */
export class DsyncError extends Error {
  name = "DsyncError";
  /** Set by `push`. @type {string | undefined} */
  jobId;

  /** @param {{detail: string, hint?: string, status?: number, code?: string, outcome?: string, retryable?: boolean, failed?: number, items?: object[]}} problem */
  constructor({ detail, hint, status = 0, code = "unavailable", outcome = "unknown", retryable = true, ...batch }) {
    super(hint ? `${detail}; ${hint}` : detail);
    this.hint = hint;
    /** 0 if no node responded. */
    this.status = status;
    this.code = code;
    /** Whether the request took effect: "none", "done" or "unknown". */
    this.outcome = outcome;
    this.retryable = retryable;
    /** For a batch, the number of items that failed. */
    this.failed = batch.failed ?? 0;
    /** For a batch, the result of each item. */
    this.items = batch.items ?? [];
    /** The wait could never end. Release the enclosing locks, and try again. */
    this.deadlock = code === "deadlock";
    /** Somebody else held the lock until the wait ended, or there is a deadlock. */
    this.notAcquired = this.deadlock || (status === 423 && code !== "invalid_response");
    /** The lock or job was taken away, or could not be renewed in time. */
    this.lost = ["conflict", "session_expired", "stale_receipt"].includes(code);
  }
}

/** A drain has ended, but some of its jobs have not succeeded. */
export class JobsFailedError extends DsyncError {
  name = "JobsFailedError";

  /**
   * @param {number} dead The number of jobs that became dead letters.
   * @param {number} retrying The number of jobs that failed and await a retry.
   */
  constructor(dead, retrying) {
    const detail = `jobs have failed: ${dead} moved to dead letters, ${retrying} will be retried`;
    super({ detail, code: "jobs_failed", outcome: "done", retryable: false });
    this.dead = dead;
    this.retrying = retrying;
  }
}

/** @type {AsyncLocalStorage<boolean>} */
const insideJob = new AsyncLocalStorage();

/** @type {AsyncLocalStorage<{client: Client, name: string, id: string, ended: boolean}[]>} */
const heldLocks = new AsyncLocalStorage();

export class Client {
  #nodes;
  #token;
  #ca;
  #owner;
  #timeout;
  /** The index of the node that is tried first. */
  #current = 0;

  /**
   * With a token or a CA, the client uses TLS.
   * @param {object} config
   * @param {string[]} config.nodes host:port of every node, or of a load balancer.
   * @param {string} [config.token] From `dsctl token create`.
   * @param {string} [config.ca] From `dsctl ca`; by default, Node's certificates.
   * @param {string} [config.owner] The name that others see.
   * @param {number} [config.timeout] For a request with all its retries.
   */
  constructor({ nodes, token, ca, owner = `${hostname()}:${process.pid}`, timeout = 15_000 }) {
    if (nodes.length === 0) throw new TypeError("nodes is empty");
    if (ca && !ca.includes("-----BEGIN CERTIFICATE-----")) throw new TypeError("ca is not PEM text");
    this.#token = token?.trim();
    this.#nodes = nodes.map((node) => parseNode(this.#token || ca ? "https" : "http", node.trim()));
    this.#ca = ca;
    this.#owner = owner;
    this.#timeout = timeout;
  }

  /**
   * Acquires a lock, renews it while `work` runs, and releases it. The work gets the fencing token,
   * and must stop when its signal aborts. If the lock was lost, this rejects with a `lost` error.
   * The signal is stale after synchronous work, which delays its timer, so writes need the token as a fence.
   * A call that the work starts is nested, and fails with a `deadlock` error if its wait could never end.
   * Locks are not re-entrant.
   * @template T
   * @param {string} name
   * @param {object} options
   * @param {number} [options.ttl] How long the lock outlives a dead holder.
   * @param {number} [options.wait] How long to wait for another holder. It can be `Infinity`.
   * @param {AbortSignal} [options.signal] Cancels the wait, and is passed on to the work.
   * @param {(token: bigint, signal: AbortSignal) => T | Promise<T>} work
   * @returns {Promise<T>}
   */
  async withLock(name, { ttl = DEFAULT_TTL, wait = 0, signal }, work) {
    if (typeof work !== "function") throw new TypeError("work is not a function");
    if (![ttl, wait].every((ms) => typeof ms === "number" && ms >= 0)) {
      throw new TypeError("ttl and wait are numbers of milliseconds");
    }
    const held = (heldLocks.getStore() ?? []).filter((lock) => !lock.ended);
    const enclosing = held.filter((lock) => lock.client === this);
    // With the id of such a lock, the node would let the request re-enter it.
    if (enclosing.some((lock) => lock.name === name)) {
      const detail = `${name} is held by an enclosing call, and locks are not re-entrant`;
      throw new DsyncError({ detail, code: "deadlock", outcome: "none", retryable: false });
    }
    const waitUntil = performance.now() + wait;
    for (;;) {
      const until = Math.min(waitUntil, performance.now() + MAX_WAIT);
      const lock = { client: this, name, id: randomUUID().replaceAll("-", ""), ended: false };
      const lockChain = [...enclosing, lock].map(({ id }) => id).join();
      let started = false;
      try {
        signal?.throwIfAborted();
        const { token, since } = await detach(signal, CLEANUP_GRACE, (background) =>
          this.#acquire({ name, lockChain, signal }, ttl, until, background),
        );
        const renewal = { route: "lock/renew", name, params: { token, ttl_ms: ttl }, signal };
        return await this.#keep(renewal, ttl, since, (signal) => {
          started = true;
          return heldLocks.run([...held, lock], () => work(BigInt(token), signal));
        }).finally(() => {
          lock.ended = true;
          return this.#release(name, token, signal);
        });
      } catch (error) {
        if (!started && until < waitUntil && error instanceof DsyncError && error.notAcquired && !error.deadlock) {
          continue;
        }
        // A pause or an outage can end the place in line, or a grant that was not yet renewed.
        if (started || !isLost(error) || performance.now() > waitUntil + this.#timeout) throw error;
      }
    }
  }

  /**
   * Returns the token, and when the lease began. That is -Infinity if the grant has only the short
   * lease of a waiter.
   * @param {Pick<Request, "name" | "lockChain" | "signal">} request
   * @param {number} ttl
   * @param {number} waitUntil
   * @param {AbortSignal} background Ends the withdrawal of an aborted request.
   * @returns {Promise<{token: string, since: number}>}
   */
  async #acquire({ signal, ...request }, ttl, waitUntil, background) {
    const left = () => Math.max(0, Math.round(waitUntil - performance.now()));
    // A grant whose response is lost stays held for this lease, so a long one begins with a renewal.
    const lease = ttl > DEFAULT_TTL ? WAITER_LEASE : ttl;
    const params = { owner: this.#owner, ttl_ms: lease, wait_ms: left(), poll_ms: 0 };
    // This request is not interrupted, because its response is needed to withdraw it.
    const first = await this.#retry({ ...request, route: "lock/acquire", params, signal: background });
    let { session, token } = /** @type {{session: string, token: string}} */ (first.reply);
    const since = token && lease === ttl ? first.sent : -Infinity;
    const polling = { wait_ms: POLL_WAIT, confirm: true };
    const poll = { route: "lock/ticket", name: session, params: polling, wait: POLL_WAIT };
    try {
      while (!token) {
        ({ token } = await this.request({ ...poll, signal, persist: true, timeout: left() + this.#timeout }));
      }
    } catch (error) {
      if (!signal?.aborted) throw error;
    }
    if (signal?.aborted) {
      const cancel = { route: "lock/cancel", name: session, persist: true, timeout: WAITER_LEASE };
      await this.request({ ...cancel, signal: background }).catch(warn("the wait ends with its lease"));
      throw signal.reason;
    }
    return { token, since };
  }

  /**
   * @param {string} name
   * @param {string} token
   * @param {AbortSignal} [signal]
   */
  async #release(name, token, signal) {
    await detach(signal, CLEANUP_GRACE, (background) =>
      this.request({ route: "lock/release", name, params: { token }, signal: background }).catch((error) => {
        if (isLost(error)) throw error;
        warn(`the lock ${name} stays held until its lease ends`)(error);
      }),
    ).catch((error) => {
      if (error !== signal?.reason) throw error;
    });
  }

  /**
   * Renews a lease while `work` runs, and aborts the work before the lease can end.
   * @template T
   * @param {Request} request The renewal. Its signal is passed on to the work.
   * @param {number} ttl
   * @param {number} since When the lease began, or -Infinity if that is unknown.
   * @param {(signal: AbortSignal) => T | Promise<T>} work
   * @returns {Promise<T>}
   */
  async #keep({ signal, ...request }, ttl, since, work) {
    const renewal = { ...request, attemptTimeout: Math.min(ATTEMPT_TIMEOUT, ttl / 4) };
    // A renewal starts the lease at a known time. One that is due must succeed before the work begins.
    let sent = performance.now() < since + ttl / 3 ? since : (await this.#retry({ ...renewal, signal })).sent;
    signal?.throwIfAborted();
    const left = () => sent + 0.9 * ttl - performance.now(); // the rest is the work's time to stop
    const lost = new DsyncError({ detail: "the lease was lost", code: "session_expired", retryable: false });
    const working = new AbortController();
    const stopForwarding = forwardAbort(signal, working);
    // Renewals outlast the signal, because aborted work needs its lease until it has returned.
    const renewing = new AbortController();
    const renew = async () => {
      while (await sleep(sent + ttl / 3 - performance.now(), renewing.signal)) {
        ({ sent } = await this.#retry({ ...renewal, signal: renewing.signal, persist: true, timeout: left() }));
      }
    };
    renew().catch((cause) => {
      if (renewing.signal.aborted) return;
      lost.cause = cause;
      working.abort(lost);
    });
    try {
      const result = await work(working.signal);
      // Work that blocks the event loop also delays the timer that would have aborted it.
      if (lost.cause || left() <= 0) throw lost;
      return result;
    } catch (error) {
      throw lost.cause ? lost : error;
    } finally {
      renewing.abort();
      stopForwarding();
    }
  }

  /**
   * Adds a job and returns its id. If the outcome is unknown, push again with the error's `jobId`.
   * An aborted push also rejects with a `DsyncError`, whose `cause` is the signal's reason.
   * Inside a handler, the job is a follow-up, which a full cluster accepts.
   * @param {string} queue
   * @param {string | Uint8Array} payload
   * @param {{id?: string, fence?: bigint, signal?: AbortSignal, [option: string]: unknown}} [options]
   *   `fence` is the token of a lock. The node checks all further options, such as `headers` or `delay: "5m"`.
   */
  async push(queue, payload, { id = randomUUID(), signal, fence, fence_name, durability, ...options } = {}) {
    if (typeof payload !== "string" && !(payload instanceof Uint8Array)) {
      throw new TypeError("payload is neither a string nor a Uint8Array");
    }
    const job = { ...options, id, payload_base64: Buffer.from(payload).toString("base64") };
    const params = { jobs: [job], fence, fence_name, durability };
    const timeout = Math.min(this.#timeout, PUSH_LIMIT);
    const outcomeIfAborted = signal?.aborted ? "none" : "unknown";
    try {
      const reply = await this.request({ route: "queue/push-batch", name: queue, params, signal, timeout });
      const note = reply.items?.[0]?.note;
      if (note) console.warn(`dsync: the job ${id} will not run: ${note}`);
      return id;
    } catch (cause) {
      // The reason cannot carry the id, because all calls with that signal share it.
      const error = signal?.aborted && cause === signal.reason ? abortError(cause, outcomeIfAborted) : cause;
      if (error instanceof DsyncError) error.jobId = id;
      throw error;
    }
  }

  /**
   * Runs the jobs of a queue one at a time, and waits out outages. A job is acknowledged when its
   * handler resolves, and has failed if it throws. The handler's signal aborts if the lease is lost
   * or the job's time limit passes. Once the signal has aborted, the job is not acknowledged.
   * @param {string} queue
   * @param {object} options
   * @param {number} [options.lease] How long a job outlives a dead worker; by default, the queue's lease.
   * @param {boolean} [options.drain] Return when no job is ready. Rejects with a `JobsFailedError` if jobs have failed.
   * @param {AbortSignal} [options.stop] Return after the running job.
   * @param {AbortSignal} [options.signal] Also interrupt that job, and give it back without losing an attempt.
   * @param {Handler} handler
   */
  async work(queue, { lease, drain = false, stop, signal }, handler) {
    if (typeof handler !== "function") throw new TypeError("handler is not a function");
    const params = { owner: this.#owner, lease_ms: lease, wait_ms: POLL_WAIT };
    const stopped = () => stop?.aborted || signal?.aborted;
    let key = randomUUID();
    let dead = 0;
    /** The ids of the jobs of a drain that have failed, and have not succeeded since. */
    const retrying = new Set();
    while (!stopped()) {
      try {
        // A pop is not interrupted, and keeps its key until it returns a job. Otherwise a job would
        // stay leased if an attempt that has timed out takes it later.
        const pop = { route: "queue/pop", name: queue, params, key, wait: POLL_WAIT };
        const job = await detach(signal, CLEANUP_GRACE, async (background) => {
          const [job] = (await this.request({ ...pop, signal: background })).items;
          if (!job || !stopped()) return job;
          await this.#process(queue, job, lease, null, signal);
        });
        if (job) {
          key = randomUUID();
          const fate = await this.#process(queue, job, lease, stopped() ? null : handler, signal);
          if (drain && fate === "dead") dead++;
          if (drain && fate === "retrying") retrying.add(job.id);
          else if (fate !== "returned") retrying.delete(job.id);
        } else if (drain && !stopped() && (await this.#isDrained(queue, signal))) break;
      } catch (error) {
        if (signal?.aborted) break;
        if (!(error instanceof DsyncError && error.retryable)) throw error;
        warn("retrying")(error);
        await sleep(1_000, signal);
      }
    }
    if (dead + retrying.size > 0) throw new JobsFailedError(dead, retrying.size);
  }

  /**
   * Asks for the counts, because a pop is also empty while a limit holds jobs back.
   * @param {string} queue
   * @param {AbortSignal} [signal]
   */
  async #isDrained(queue, signal) {
    try {
      const { ready, paused } = await this.request({ method: "GET", route: "queue/stats", name: queue, signal });
      return ready === 0 || paused !== null;
    } catch (error) {
      if (error instanceof DsyncError && error.code === "not_found") return true;
      throw error;
    }
  }

  /**
   * @param {string} queue
   * @param {Delivery} delivery
   * @param {number | undefined} wantedLease
   * @param {Handler | null} handler Without one, the job is given back.
   * @param {AbortSignal} [signal]
   * @returns {Promise<"done" | "returned" | "retrying" | "dead">} An outcome that was not confirmed is "retrying".
   */
  async #process(queue, { id, headers, attempt, receipt, lease_ms, ...body }, wantedLease, handler, signal) {
    // A repeated pop reports only the rest of the queue's lease, which may be too short to renew.
    const lease = wantedLease ?? Math.max(lease_ms, 1_000);
    const payload = Buffer.from(body.payload ?? body.payload_base64 ?? "", body.payload ? "utf8" : "base64");
    /** @type {Request} */
    const report = { route: "queue/release", name: queue, params: { receipt } };
    if (handler) {
      const fail = (/** @type {unknown} */ error) => {
        report.route = "queue/nack";
        // The round trip through UTF-8 replaces lone surrogates, which a node refuses.
        report.params = { receipt, error: Buffer.from(format(error).slice(0, 4096)).toString() };
        console.warn("the job %s of %s has failed: %s", id, queue, report.params.error);
      };
      const limited = new AbortController();
      const stopForwarding = forwardAbort(signal, limited);
      const expire = () => {
        limited.abort(new Error("the job exceeded its time limit"));
        if (!signal?.aborted) fail(limited.signal.reason);
      };
      const limit = Number(headers["dsync-timeout-ms"]);
      // A longer timer would fire at once. Such a job ends when the cluster refuses to extend its lease.
      const timer = limit > 0 && limit < 2 ** 31 ? setTimeout(expire, limit) : undefined;
      const renewal = { route: "queue/extend", name: queue, params: { receipt, lease_ms: lease } };
      await this.#keep({ ...renewal, signal: limited.signal }, lease, -Infinity, async (jobSignal) => {
        try {
          await insideJob.run(true, () => handler({ id, payload, headers, attempt }, jobSignal));
          jobSignal.throwIfAborted(); // an interrupted handler may not have finished
          report.route = "queue/ack";
        } catch (error) {
          if (!limited.signal.aborted) fail(error);
        }
      }).catch(warn(`the job ${id} was interrupted`));
      clearTimeout(timer);
      stopForwarding();
    }
    const timeout = Math.max(lease, this.#timeout);
    const reply = await detach(signal, REPORT_GRACE, (background) =>
      this.request({ ...report, signal: background, persist: true, timeout }),
    ).catch(warn(`the job ${id} may run again`));
    if (reply?.items[0].result === "dead") return "dead";
    if (!reply || report.route === "queue/nack") return "retrying";
    return report.route === "queue/ack" ? "done" : "returned";
  }

  /**
   * Sends a request to one node after another, always with the same idempotency key.
   * @param {Request} request
   * @returns {Promise<any>} The JSON of the response.
   */
  async request(request) {
    return (await this.#retry(request)).reply;
  }

  /**
   * Also returns when the last attempt was sent, which is when a renewed lease begins.
   * @param {Request} request
   */
  async #retry({ key = randomUUID(), wait = 0, timeout = this.#timeout, ...request }) {
    const deadline = performance.now() + wait + timeout;
    const count = this.#nodes.length;
    let failure = new DsyncError({ detail: "the request timed out", outcome: "none" });
    let refusals = 0;
    for (let attempt = 0, node = this.#current; performance.now() < deadline; attempt++) {
      request.signal?.throwIfAborted();
      // Each round allows more time, in case the nodes are slow rather than frozen.
      let limit = (request.attemptTimeout ?? ATTEMPT_TIMEOUT) * (1 + Math.floor(attempt / Math.max(count, 3)));
      if (count === 1) limit /= 2; // a load balancer may pick the same frozen node several times
      const sent = performance.now();
      const result = await this.#send(node, { ...request, key }, Math.min(wait + limit, deadline - sent));
      if (!result.failure) return { reply: result.reply, sent };
      request.signal?.throwIfAborted();
      if (failure.outcome === "unknown" && result.failure.outcome === "none") result.failure.outcome = "unknown";
      failure = result.failure;
      if (!failure.retryable || ["queue_full", "memory_full"].includes(failure.code)) break;
      node = (node + 1) % count;
      this.#current = node;
      refusals = result.refused ? refusals + 1 : 0;
      if (refusals >= count && !request.persist) break;
      await sleep(Math.min(100, deadline - performance.now()), request.signal);
    }
    throw failure;
  }

  /**
   * Makes one attempt. It is refused if the connection fails before the attempt times out, or if
   * some other server answers in place of the node.
   * @param {number} node
   * @param {Request & {key: string}} request
   * @param {number} limit
   * @returns {Promise<{reply?: unknown, failure?: DsyncError, refused?: boolean}>}
   */
  async #send(node, { method = "POST", route, name, params, key, lockChain, signal }, limit) {
    const url = /** @type {URL} */ (this.#nodes[node]);
    const secure = url.protocol === "https:";
    const path = name ? `/v1/${route}/${encodeURIComponent(name)}` : `/v1/${route}`;
    const body = JSON.stringify(params, (_key, value) => (typeof value === "bigint" ? String(value) : value));
    /** @type {Record<string, string>} */
    const headers = method === "GET" ? {} : { "Idempotency-Key": key };
    if (this.#token) headers.Authorization = `Bearer ${this.#token}`;
    if (lockChain) headers["Dsync-Lock-Chain"] = lockChain;
    if (insideJob.getStore()) headers["Dsync-Follow-Up"] = "true";
    const attempt = new AbortController();
    const options = { method, path, headers, ca: this.#ca, signal: attempt.signal };
    const outgoing = (secure ? https : http).request(url, options);
    const stopForwarding = forwardAbort(signal, attempt); // only now, because the line above can throw
    const timer = setTimeout(() => attempt.abort(), limit);
    let connected = outgoing.reusedSocket;
    outgoing.on("socket", (socket) => {
      if (!socket.connecting) connected = true;
      else socket.once(secure ? "secureConnect" : "connect", () => (connected = true));
    });
    try {
      /** @type {import("node:http").IncomingMessage} */
      const response = await new Promise((resolve, reject) => {
        outgoing.on("response", resolve).on("error", reject).end(body);
      });
      let text = "";
      for await (const chunk of response.setEncoding("utf8")) text += chunk;
      const status = response.statusCode ?? 0;
      const excerpt = `status ${status}: ${text.trim().slice(0, 200)}`;
      if (!response.headers["dsync-request-id"]) {
        const detail = `${url.host}: the response lacks the header Dsync-Request-Id: ${excerpt}`;
        // After a 5xx, a load balancer may pick a live node for the next attempt.
        if (status >= 500) return { failure: new DsyncError({ detail, status }) };
        const hint = status === 400 && !secure ? "if the cluster has a secret, pass token and ca" : undefined;
        const failure = new DsyncError({ detail, hint, status, code: "invalid_response", retryable: status !== 413 });
        return { failure, refused: true };
      }
      const reply = parseJson(text);
      if (status < 300 && reply !== undefined) return { reply };
      const detail = `${url.host}: unexpected response with ${excerpt}`;
      return { failure: new DsyncError({ detail, retryable: status >= 500, ...reply, status }) };
    } catch (error) {
      const detail = `${url.host}: ${attempt.signal.aborted ? "no response in time" : error}`;
      const failure = new DsyncError({ detail, outcome: connected ? "unknown" : "none" });
      return { failure, refused: !connected && !attempt.signal.aborted };
    } finally {
      clearTimeout(timer);
      stopForwarding();
    }
  }
}

/**
 * @param {string} scheme
 * @param {string} node
 */
function parseNode(scheme, node) {
  const url = `${scheme}://${node}`;
  if (!/^[^\s/?#@]+:\d+$/.test(node) || !URL.canParse(url)) throw new TypeError(`"${node}" is not host:port`);
  return new URL(url);
}

/** @param {string} text */
function parseJson(text) {
  try {
    return JSON.parse(text);
  } catch {
    return undefined;
  }
}

/** @param {unknown} error */
function isLost(error) {
  return error instanceof DsyncError && error.lost;
}

/**
 * Wraps the reason of a signal. Callers recognize an abort by its name or by `lost`, so both are kept.
 * @param {unknown} reason
 * @param {string} outcome
 */
function abortError(reason, outcome) {
  const code = reason instanceof DsyncError ? reason.code : "aborted";
  const error = new DsyncError({ detail: `the request was aborted: ${reason}`, code, outcome, retryable: false });
  error.name = reason instanceof Error ? reason.name : "AbortError";
  error.cause = reason;
  return error;
}

/** @param {string} consequence */
function warn(consequence) {
  return (/** @type {unknown} */ error) => console.warn(`${error}; ${consequence}`);
}

/**
 * Returns the result of the task. Once the signal has aborted, this waits only for the grace period, and
 * then leaves the task to finish in the background, until the signal that it was given aborts too.
 * @template T
 * @param {AbortSignal | undefined} signal
 * @param {number} grace
 * @param {(background: AbortSignal) => Promise<T>} task
 * @returns {Promise<T>}
 */
function detach(signal, grace, task) {
  return new Promise((resolve, reject) => {
    const background = new AbortController();
    /** @type {ReturnType<typeof setTimeout>[]} */
    const timers = [];
    const startTimers = () => {
      timers.push(setTimeout(() => reject(signal?.reason), grace));
      timers.push(setTimeout(() => background.abort(signal?.reason), BACKGROUND_LIMIT));
    };
    if (signal?.aborted) startTimers();
    else signal?.addEventListener("abort", startTimers);
    task(background.signal)
      .finally(() => {
        signal?.removeEventListener("abort", startTimers);
        timers.forEach(clearTimeout);
      })
      .then(resolve, reject);
  });
}

/**
 * Returns false if the signal aborts first.
 * @param {number} time
 * @param {AbortSignal} [signal]
 */
function sleep(time, signal) {
  return delay(Math.max(0, time), true, { signal }).catch(() => false);
}

/**
 * Aborts the controller when the signal aborts. Returns a function that removes the listener.
 * @param {AbortSignal | undefined} signal
 * @param {AbortController} controller
 */
function forwardAbort(signal, controller) {
  const abort = () => controller.abort(signal?.reason);
  signal?.addEventListener("abort", abort);
  return () => signal?.removeEventListener("abort", abort);
}
