const { readFileSync } = require("node:fs");
const { createClient } = require("redis");

async function main() {
  const client = createClient({ url: process.env.REDIS_URL });
  await client.connect();
  // node-redis does this itself from 4.6.11 on, and Debian has an older one.
  await client.sendCommand(["CLIENT", "SETINFO", "LIB-NAME", "node-redis"]);
  for (const commands of JSON.parse(readFileSync(process.argv[2], "utf8"))) {
    try {
      if (commands.length === 1) {
        await client.sendCommand(commands[0]);
      } else {
        await commands.reduce((transaction, words) => transaction.addCommand(words), client.multi()).exec();
      }
      console.log("no error");
    } catch (error) {
      console.log(error.message);
    }
  }
  await client.quit();
}

main();
