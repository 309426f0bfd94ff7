// Runs one feature through the Node client, and prints operations per second.
// Usage: loop.mjs FEATURE SECONDS CLIENTS. ../clients.py sets the variables.

import { Buffer } from "node:buffer";
import process from "node:process";
import { Client } from "../../../../../examples/node/dsync.mjs";

/** The share of a turn in which the jobs are pushed. Working them off takes about the rest. */
const PUSH_SHARE = 0.35;

const [feature, seconds, clients] = [process.argv[2], Number(process.argv[3]), Number(process.argv[4])];
const { DSCTL_ENDPOINTS = "", DSCTL_TOKEN, BENCH_CA, BENCH_KEY, BENCH_QUEUE = "", BENCH_VALUE = "" } = process.env;
const client = new Client({ nodes: DSCTL_ENDPOINTS.split(","), token: DSCTL_TOKEN, ca: BENCH_CA });

/**
 * Runs the operation at least once for each client, and returns how often it ran in all.
 * @param {number} seconds
 * @param {(at: number) => Promise<unknown>} operation
 */
async function repeat(seconds, operation) {
  const end = performance.now() + seconds * 1000;
  let count = 0;
  const loops = Array.from({ length: clients }, async (_, at) => {
    do {
      await operation(at);
      count++;
    } while (performance.now() < end);
  });
  await Promise.all(loops);
  return count;
}

/** @param {number} at */
const lock = (at) => client.withLock(`${BENCH_KEY}${at}`, {}, () => {});
const push = () => client.push(BENCH_QUEUE, BENCH_VALUE);

/** @typedef {{count: number, end: number}} Done */

/** @returns {Promise<Done>} */
async function wholeJobs() {
  const pushed = await repeat(seconds * PUSH_SHARE, push);
  const done = { count: 0, end: 0 };
  await repeat(0, () =>
    client.work(BENCH_QUEUE, { drain: true }, (job) => {
      if (Buffer.from(job.payload).toString() === BENCH_VALUE) done.count++;
      // A drain ends with a wait for more jobs, which is not timed.
      done.end = performance.now();
    }),
  );
  if (done.count !== pushed) throw new Error(`${done.count} of ${pushed} jobs have run`);
  return done;
}

/** @returns {Promise<Done>} */
async function calls() {
  const count = await repeat(seconds, feature === "lock" ? lock : push);
  return { count, end: performance.now() };
}

// This opens the connections, and gives the compiler time to warm up.
await repeat(0.2, lock);
const start = performance.now();
const { count, end } = await (feature === "job" ? wholeJobs() : calls());
console.log((count * 1000) / (end - start));
