// Bull: immediate and delayed jobs.
import { createRequire } from "node:module";
import { createInterface } from "node:readline";
import Queue from "bull";

const queue = new Queue("mail", `redis://${process.env.ADDR}`).on("error", console.error);

if (process.argv[2] === "worker") {
  queue.process(async (job) => console.log(`done ${job.data.id}`));
} else {
  console.log("version", createRequire(import.meta.url)("bull/package.json").version);
  for await (const id of createInterface({ input: process.stdin })) {
    await queue.add({ id }, id.endsWith("5") ? { delay: 100 } : {});
    console.log(`sent ${id}`);
  }
}
