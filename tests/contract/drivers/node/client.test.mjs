// Tests of what the contract scenarios do not cover. NODES lists the nodes of a new `dsd dev`.

import assert from "node:assert/strict";
import { getEventListeners } from "node:events";
import { createServer } from "node:http";
import process from "node:process";
import { text } from "node:stream/consumers";
import { test } from "node:test";
import { setTimeout as delay } from "node:timers/promises";
import { Client, DsyncError } from "../../../../examples/node/dsync.mjs";

const nodes = (process.env.NODES ?? "").split(",");
const client = new Client({ nodes });

/**
 * Returns a client of a server that lives as long as the test.
 * @param {import("node:test").TestContext} context
 * @param {(request: import("node:http").IncomingMessage) => Promise<Response>} respond
 */
async function serve(context, respond) {
  const server = createServer(async (request, response) => {
    const reply = await respond(request);
    const id = reply.headers.get("Dsync-Request-Id");
    response.writeHead(reply.status, { Connection: "close", ...(id && { "Dsync-Request-Id": id }) });
    response.end(await reply.text());
  });
  await new Promise((resolve) => server.listen(0, "127.0.0.1", () => resolve(undefined)));
  context.after(() => server.close());
  return new Client({ nodes: [`127.0.0.1:${server.address().port}`] });
}

/** @param {string} name */
async function counts(name) {
  const { ready, delayed, dead } = await client.request({ method: "GET", route: "queue/stats", name });
  return { ready, delayed, dead };
}

/**
 * Runs a job with one attempt, whose handler returns normally once its signal has aborted.
 * @param {string} name
 * @param {{worker?: Client, lease?: number, limit?: number, signal?: AbortSignal, started?: () => void}} options
 */
async function interrupt(name, { worker = client, lease, limit, signal, started }) {
  const jobs = [{ payload: "x", max_attempts: 1, time_limit_ms: limit }];
  await client.request({ route: "queue/push-batch", name, params: { jobs } });
  const stop = new AbortController();
  await worker.work(name, { lease, signal, stop: stop.signal }, async (_job, signal) => {
    stop.abort();
    started?.();
    await delay(10_000, undefined, { signal }).catch(() => {});
  });
  return counts(name);
}

test("a shutdown returns the job", async () => {
  const shutdown = new AbortController();
  const after = await interrupt("shutdown", { signal: shutdown.signal, started: () => shutdown.abort() });
  assert.deepEqual(after, { ready: 1, delayed: 0, dead: 0 });
});

test("a lost lease fails the job", async (context) => {
  let refuse = false;
  const worker = await serve(context, async (request) => {
    if (refuse && request.url.includes("/extend/")) return new Response("", { status: 403 });
    const headers = { "Idempotency-Key": request.headers["idempotency-key"] ?? "" };
    return fetch(`http://${nodes[0]}${request.url}`, { method: "POST", headers, body: await text(request) });
  });
  const after = await interrupt("lost", { worker, lease: 3_000, started: () => (refuse = true) });
  assert.deepEqual(after, { ready: 0, delayed: 0, dead: 1 });
});

test("the time limit fails the job", async () => {
  assert.deepEqual(await interrupt("limit", { lease: 60_000, limit: 300 }), { ready: 0, delayed: 0, dead: 1 });
});

test("a wait can be unlimited, and a short ttl applies at once", async () => {
  await client.request({ route: "lock/acquire", name: "standby", params: { ttl: "1s" } });
  const show = () => client.request({ method: "GET", route: "lock/show", name: "standby" });
  const { holders } = await client.withLock("standby", { wait: Infinity, ttl: 3_000 }, show);
  assert.ok(holders[0].expires_in_ms <= 3_000);
});

test("a lock is not re-entered, and can be taken again by what its work has left behind", async () => {
  const take = () => client.withLock("nested", { wait: 60_000 }, () => {});
  const [later] = await client.withLock("nested", {}, async () => {
    await assert.rejects(take(), { deadlock: true, notAcquired: true });
    return [delay(0, undefined).then(take)];
  });
  await later;
});

test("push passes its options on", async () => {
  await client.push("options", "x", { delay: "1h", fence: 2n ** 63n + 1n, fence_name: "a" });
  await assert.rejects(client.push("options", "x", { fence: 2n ** 63n, fence_name: "a" }), { code: "stale_fence" });
  await assert.rejects(client.push("options", "x", { dely: "1h" }), { hint: /valid fields are/ });
  assert.deepEqual(await counts("options"), { ready: 0, delayed: 1, dead: 0 });
});

test("an aborted push can be repeated without a second job", async (context) => {
  const deadline = new AbortController();
  const proxied = await serve(context, async (request) => {
    const reply = await fetch(`http://${nodes[0]}${request.url}`, { method: "POST", body: await text(request) });
    deadline.abort(new DOMException("too late", "TimeoutError"));
    return reply;
  });
  const { signal } = deadline;
  const error = await proxied.push("aborted", "x", { signal }).catch((error) => error);
  await client.push("aborted", "x", { id: error.jobId });
  assert.deepEqual(await counts("aborted"), { ready: 1, delayed: 0, dead: 0 });
  assert.ok(error instanceof DsyncError);
  assert.deepEqual([error.name, error.outcome, error.cause], ["TimeoutError", "unknown", signal.reason]);
  await assert.rejects(client.push("aborted", "x", { id: "unsent", signal }), { jobId: "unsent", outcome: "none" });
});

test("the configuration is trimmed and validated", async () => {
  for (const node of ["", "127.0.0.1", ":1", "127.0.0.1:8o", "127.0.0.1:65536", "http://127.0.0.1:1"]) {
    assert.throws(() => new Client({ nodes: [...nodes, node] }), /host:port/);
  }
  assert.throws(() => new Client({ nodes, ca: "dsync.pem" }), /PEM/);
  await new Client({ nodes: [` ${nodes[0]}\n`], token: "\n" }).request({ method: "GET", route: "node/info" });
});

test("a response that is not JSON is reported and not retried", async (context) => {
  let requests = 0;
  const proxied = await serve(context, async ({ url }) => {
    requests++;
    return new Response("requires HTTPS", { status: url === "/v1/refused" ? 400 : 200 });
  });
  const message = /lacks the header Dsync-Request-Id: status \d+: requires HTTPS/;
  await assert.rejects(proxied.request({ route: "refused", timeout: 2_000 }), { message, hint: /token and ca/ });
  await assert.rejects(proxied.request({ route: "accepted", timeout: 2_000 }), { message, hint: undefined });
  assert.deepEqual(requests, 2);
});

test("a push that a dead letter has blocked is reported", async (context) => {
  const warn = context.mock.method(console, "warn", () => {});
  await client.push("blocked-in-node", "x", { id: "a", cause: "rejected" });
  assert.deepEqual(warn.mock.calls, []);
  await client.push("blocked-in-node", "x", { id: "a" });
  assert.ok(/the job a will not run: a dead letter has this id/.test(String(warn.mock.calls[0]?.arguments)));
});

test("arguments of the wrong type are refused", async () => {
  // @ts-expect-error The handler is missing.
  await assert.rejects(client.work("no-handler", { drain: true }), TypeError);
  // @ts-expect-error An array is not a payload.
  await assert.rejects(client.push("types", [1]), TypeError);
  await assert.rejects(
    // @ts-expect-error A duration is a number.
    client.withLock("types", { ttl: "30s" }, () => {}),
    TypeError,
  );
});

test("a request that cannot be sent leaves no listener behind", async () => {
  const { signal } = new AbortController();
  await assert.rejects(client.request({ route: "queue/pop", name: "leak", key: "a\nb", signal }), TypeError);
  assert.deepEqual(getEventListeners(signal, "abort"), []);
});
