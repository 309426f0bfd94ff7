// The driver of the Node client. ../mod.rs describes what it reads and prints.

import { existsSync, mkdirSync } from "node:fs";
import process from "node:process";
import { createInterface } from "node:readline";
import { setTimeout as delay } from "node:timers/promises";
import { Client, DsyncError, JobsFailedError } from "../../../../examples/node/dsync.mjs";

const { NODES = "", OWNER, TIMEOUT, DSCTL_TOKEN } = process.env;
const timeout = TIMEOUT ? seconds(TIMEOUT) : undefined;
const client = new Client({ nodes: NODES.split(","), owner: OWNER, token: DSCTL_TOKEN, timeout });
const steps = createInterface({ input: process.stdin })[Symbol.asyncIterator]();

/** @param {string} [text] */
function seconds(text) {
  return Number(text) * 1000;
}

/** @returns {Promise<string | undefined>} */
async function nextStep() {
  return (await steps.next()).value;
}

/** @param {unknown} error */
function report(error) {
  if (!(error instanceof DsyncError)) console.error(error);
  else if (error.deadlock) console.log("deadlock");
  else if (error.notAcquired) console.log("refused");
  else if (error.lost) console.log("lost", JSON.stringify(String(error.cause ?? error)));
  else console.log("failed", error.outcome, JSON.stringify(error.message));
}

/**
 * @param {bigint} token
 * @param {AbortSignal} signal
 */
function keep(token, signal) {
  console.log(`held ${token}`);
  return new Promise((resolve, reject) => {
    signal.addEventListener("abort", () => {
      report(signal.reason);
      reject(signal.reason);
    });
    const awaitRelease = async () => {
      while ((await nextStep()) === "check");
    };
    awaitRelease().then(resolve);
  });
}

/**
 * @param {string} name
 * @param {number} ttl
 * @param {number} wait
 */
async function hold(name, ttl, wait) {
  const interrupt = new AbortController();
  process.on("SIGINT", () => interrupt.abort());
  try {
    await client.withLock(name, { ttl, wait, signal: interrupt.signal }, keep);
    console.log("released");
  } catch (error) {
    if (error === interrupt.signal.reason) console.log("cancelled");
    else report(error);
    if ((await nextStep()) === "copy" && error instanceof DsyncError) {
      const copy = JSON.parse(JSON.stringify(error));
      const isSame = copy.notAcquired && copy.outcome === error.outcome;
      if (isSame && structuredClone(error).message === error.message) console.log("copied");
    }
  }
  while (await nextStep());
}

/**
 * @param {string} outer
 * @param {string} inner
 * @param {number} tasks
 */
async function nest(outer, inner, tasks) {
  const options = { wait: 600_000 };
  const enter = async () => {
    console.log("entered");
    while (!existsSync("gate")) await delay(50, undefined);
  };
  await client.withLock(outer, options, async () => {
    console.log("held");
    await nextStep();
    await Promise.all(Array.from({ length: tasks }, () => client.withLock(inner, options, enter).catch(report)));
  });
  console.log("released");
}

/**
 * @param {string} queue
 * @param {string} payload
 * @param {string} [id]
 */
async function push(queue, payload, id) {
  do {
    try {
      await client.push(queue, payload, { id });
      console.log("pushed");
    } catch (error) {
      report(error);
      if (error instanceof DsyncError) id = error.jobId;
    }
  } while (await nextStep());
}

/**
 * @param {string} queue
 * @param {number} count
 */
async function batch(queue, count) {
  const params = { jobs: Array(count).fill({ payload: "ok" }) };
  try {
    await client.request({ route: "queue/push-batch", name: queue, params });
    console.log("pushed");
  } catch (error) {
    if (error instanceof DsyncError && 0 < error.failed && error.failed < error.items.length) console.log("partly");
    else report(error);
  }
}

/**
 * @param {string} kind
 * @param {string} name
 */
async function reuse(kind, name) {
  for (const which of ["first", "second"]) {
    const lock = { route: "lock/acquire", name: `${name}-${which}` };
    const job = { route: "queue/push", name, params: { which } };
    const request = { ...(kind === "lock" ? lock : job), key: `key-of-${name}` };
    await client.request(request).then(() => console.log("done"), report);
  }
}

/**
 * It is not `async`, so that a crash is thrown before any promise exists.
 * @type {import("../../../../examples/node/dsync.mjs").Handler}
 */
function handle(job, signal) {
  console.log("started");
  const payload = job.payload.toString();
  if (payload === "fail") throw new Error(`${"é☃".repeat(100)}\ud800\0\n+&%zz${"é☃".repeat(2000)}`);
  if (payload === "flaky" && !existsSync("flaky")) {
    mkdirSync("flaky");
    throw new Error("flaky");
  }
  if (payload === "crash") throw Object.create(null);
  if (payload === "quit") return Promise.reject();
  const finish = async () => {
    while (payload === "gate" && !existsSync("gate")) await delay(50, undefined, { signal });
    console.log("ended");
  };
  return finish();
}

/**
 * @param {string} step
 * @param {string} queue
 * @param {number} [lease]
 */
async function work(step, queue, lease) {
  const stop = new AbortController();
  const abort = new AbortController();
  process.on("SIGTERM", () => {
    if (stop.signal.aborted) abort.abort();
    stop.abort();
    if (step === "hurry") setTimeout(() => abort.abort(), 1000);
  });
  const drain = step === "drain" || step === "defer";
  await client.work(queue, { lease, drain, stop: stop.signal, signal: abort.signal }, handle).catch((error) => {
    if (!(error instanceof JobsFailedError)) throw error;
    process.exitCode = error.dead > 0 ? 82 : 75;
  });
}

const [step = "", name = "", first = "", second, third] = process.argv.slice(2);
console.log("ready");
await nextStep();
if (step === "hold") await hold(name, seconds(first), seconds(second));
else if (step === "nest") await nest(first, second ?? "", Number(third));
else if (step === "push") await push(name, first, second);
else if (step === "batch") await batch(name, Number(first));
else if (step === "reuse") await reuse(name, first);
else await work(step, name, first === "-" ? undefined : seconds(first));
// The process must end by itself, which shows that the client leaves no timer or socket behind.
process.stdin.destroy();
