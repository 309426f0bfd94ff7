// Pushes a job under a lock, and runs it, which pushes a follow-up: node examples/node/demo.mjs localhost:8001
// For a cluster with a secret, set DSYNC_TOKEN, and set CA_PEM to the output of `dsctl ca`.

import process from "node:process";
import { Client } from "./dsync.mjs";

const client = new Client({ nodes: process.argv.slice(2), token: process.env.DSYNC_TOKEN, ca: process.env.CA_PEM });

await client.withLock("deploy", { wait: 20_000 }, async (token, signal) => {
  console.log(`nobody else deploys now; fencing token ${token}`);
  await client.push("greetings", "hello", { headers: { to: "ann" }, signal });
});

await client.work("greetings", { drain: true }, async (job, signal) => {
  console.log(`${job.payload} ${job.headers.to}`);
  await client.push("greeted", job.payload, { signal });
});
