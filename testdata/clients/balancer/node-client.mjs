// The ioredis and node-redis clients of the load balancer test; see check.go. The first argument selects the library.
import { setTimeout as sleep } from "node:timers/promises";
import Redis from "ioredis";
import { createClient } from "redis";

const [library, addr, ...prefixes] = process.argv.slice(2);
const url = `redis://${addr}`;
const note = (error) => console.log(String(error));
const { connect, multi, push, pop, subscribe } = {
  ioredis: {
    connect: () => new Redis(url).on("error", note),
    multi: async (r, a, b, n) => Promise.all((await r.multi().rpush(a, n).rpush(b, n).exec()).map(([error, length]) => (error ? Promise.reject(error) : length))),
    push: (r, key, n) => r.lpush(key, n),
    pop: async (r, key) => (await r.brpop(key, 1))?.[1],
    subscribe: (r, channel, receive) => r.on("message", (_, message) => receive(message)).subscribe(channel),
  },
  "node-redis": {
    connect: () => createClient({ url }).on("error", note).connect(),
    multi: (r, a, b, n) => r.multi().rPush(a, n).rPush(b, n).exec(),
    push: (r, key, n) => r.lPush(key, n),
    pop: async (r, key) => (await r.brPop(key, 1))?.element,
    subscribe: (r, channel, receive) => r.subscribe(channel, (message) => receive(message)),
  },
}[library];

async function repeat(prefix, op, work) {
  for (let n = 1; ; n++) {
    const start = Date.now();
    const result = await work(String(n)).then((value) => `ok ${value ?? ""}`, (error) => `error ${error}`);
    console.log(`${prefix} ${op} ${n} ${Date.now() - start} ${result}`);
    await sleep(20);
  }
}

for (const p of prefixes) {
  const r = await connect();
  repeat(p, "plain", (n) => r.set(`${p}:k`, n).then(() => r.get(`${p}:k`)));
  repeat(p, "multi", (n) => multi(r, `${p}:a`, `${p}:b`, n).then(([a, b]) => a - b));
  repeat(p, "push", (n) => push(r, `${p}:q`, n));
  repeat(p, "publish", (n) => r.publish(p, n));
  for (let i = 0; i < 3; i++) {
    const worker = await connect();
    repeat(p, `pop${i}`, () => pop(worker, `${p}:q`));
  }
  const receive = (message) => console.log(`${p} message 0 0 ok ${message}`);
  await subscribe((await connect()).on("connect", () => receive("subscribed")), p, receive);
}
await sleep(600_000);
process.exit();
