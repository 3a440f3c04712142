// Adds JOBS jobs to a BullMQ queue on 127.0.0.1:PORT, and processes them with a concurrency of 50.
import { Queue, Worker } from "bullmq";

const jobs = Number(process.env.JOBS);
const concurrency = 50;
const connection = { host: "127.0.0.1", port: Number(process.env.PORT) };
const queue = new Queue("bench", { connection, defaultJobOptions: { removeOnComplete: true } });
const worker = new Worker("bench", async () => {}, { connection, concurrency });

let added = 0;
let completed = 0;
const finished = new Promise((resolve, reject) => {
  worker.on("completed", () => ++completed === jobs && resolve(completed));
  worker.on("error", reject);
});
async function produce() {
  while (added++ < jobs) await queue.add("send", { added });
}
await Promise.all([finished, ...Array.from({ length: concurrency }, produce)]);
await worker.close();
await queue.close();
