// node-redis, from Debian's package. Usage: node with_node_redis.js redis://HOST:PORT
"use strict";

const { deepStrictEqual: same, ok, rejects } = require("node:assert");
const { setTimeout: sleep } = require("node:timers/promises");

let redis;
try {
  redis = require("redis");
} catch (cause) {
  throw new Error("node-redis is missing: apt-get install node-redis, and set NODE_PATH=/usr/share/nodejs", { cause });
}

// Without a listener for errors, a lost connection ends the program. With one, the library would quietly connect again.
async function connect(url) {
  const client = redis.createClient({ url });
  await client.connect();
  return client;
}

async function values(client) {
  same(await client.get("colour"), null);
  same(await client.set("colour", "red", { EX: 600 }), "OK");
  same(await client.set("colour", "blue", { NX: true }), null);
  const left = await client.ttl("colour");
  ok(left > 450 && left <= 600, `${left} is left of 600`);
  await client.mSet({ a: "1", b: "" });
  same(await client.mGet(["a", "nothing", "b"]), ["1", null, ""]);
  // Commands of one tick go out together.
  same(await Promise.all([client.incr("a"), client.incrBy("a", 40), client.get("a")]), [2, 42, "42"]);
  same(await client.del(["a", "b", "nothing"]), 2);
  const bytes = Buffer.from([0, 255, 13, 10]);
  await client.set(bytes, bytes);
  same(await client.get(redis.commandOptions({ returnBuffers: true }), bytes), bytes);
}

async function transactions(client, other) {
  same(await client.multi().set("x", "1").incr("y").get("x").exec(), ["OK", 1, "1"]);
  await client.watch("x");
  same(await client.multi().incr("x").exec(), [2]);
  await client.watch("x");
  await other.set("x", "7");
  await rejects(client.multi().incr("x").exec(), redis.WatchError);
  same(await client.get("x"), "7");
}

async function scanning(client) {
  const names = Array.from({ length: 12 }, (_, number) => `page:${number}`);
  await Promise.all(names.map((name) => client.set(name, "1")));
  const found = new Set();
  for await (const name of client.scanIterator({ MATCH: "page:*" })) found.add(name);
  same(found, new Set(names));
}

async function main(url) {
  const client = await connect(url);
  // This client says nothing when it connects, so the node cannot yet know its protocol.
  await sleep(4000);
  await client.flushAll();
  const [other, second] = [await connect(url), await connect(`${url}/1`)];
  await values(client);
  await transactions(client, other);
  await scanning(client);
  same([await second.get("colour"), await other.get("colour")], [null, "red"]);
  await Promise.all([client, other, second].map((one) => one.quit()));
}

main(process.argv[2]);
