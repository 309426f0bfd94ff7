// Waits for a held lock with the client that openapi-generator has made. Usage: node wait.js URL
import { Configuration, LockApi } from "./index";

declare const process: { argv: string[] };

async function main(): Promise<void> {
  const locks = new LockApi(new Configuration({ basePath: process.argv[2] }));
  const name = "typescript";

  const held = await locks.lockAcquire({ name, owner: "holder", ttl: "5m" });
  if (held.kind !== "LockGrant") throw new Error("a free lock was not granted");

  const waiting = await locks.lockAcquire({ name, owner: "waiter", wait: "60s", poll: "1s" });
  // @ts-expect-error: a caller that has not looked at the kind gets no token.
  waiting.token;
  if (waiting.kind !== "LockTicket") throw new Error("a held lock was not answered with a ticket");
  console.log("ticket");

  await locks.lockRelease({ name, token: held.token });
  const granted = await locks.lockTicket({ name: waiting.session, wait: "20s" });
  if (granted.kind !== "LockGrant" || granted.owner !== "waiter") throw new Error("the ticket was not granted");
  console.log("grant");
}

main();
