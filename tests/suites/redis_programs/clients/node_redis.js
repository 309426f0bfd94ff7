const { readFileSync } = require("node:fs");
const { createClient } = require("redis");

async function main() {
  const client = createClient({ url: process.env.REDIS_URL });
  // Without a listener, a closed connection would end the process.
  client.on("error", () => {});
  await client.connect();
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
