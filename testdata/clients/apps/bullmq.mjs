// BullMQ: immediate and delayed jobs.
import { createRequire } from "node:module";
import { createInterface } from "node:readline";
import { Queue, Worker } from "bullmq";

const [host, port] = process.env.ADDR.split(":");
const connection = { host, port: Number(port) };

if (process.argv[2] === "worker") {
  new Worker("mail", async (job) => console.log(`done ${job.data.id}`), { connection });
} else {
  console.log("version", createRequire(import.meta.url)("bullmq/package.json").version);
  const queue = new Queue("mail", { connection });
  for await (const id of createInterface({ input: process.stdin })) {
    await queue.add("send", { id }, id.endsWith("5") ? { delay: 100 } : {});
    console.log(`sent ${id}`);
  }
}
