// The Redis adapter of socket.io: two servers, with a client each, and messages to all of them.
import { createServer } from "http";
import Redis from "ioredis";
import { Server } from "socket.io";
import { io } from "socket.io-client";
import { createAdapter } from "@socket.io/redis-adapter";

const [host, port] = process.env.ADDR.split(":");
const end = Date.now() + 1000 * process.env.SECONDS_EACH;
const errors = {}, problems = [], heard = [new Map(), new Map()];
function note(e) { errors[e.message] = (errors[e.message] ?? 0) + 1; }
const pause = (ms) => new Promise((done) => setTimeout(done, ms));

// A failover disconnects the subscribers, and PUBSUB NUMSUB rightly omits them until they have subscribed again.
const away = new Set();
let disconnects = 0;
function watch(subscriber) {
  return subscriber.on("close", () => { disconnects++; away.add(subscriber); })
    .on("ready", () => subscriber.ping().then(() => away.delete(subscriber), note));
}

const servers = [], clients = [];
for (const i of [0, 1]) {
  const connect = () => new Redis(port, host).on("error", note);
  const http = createServer();
  const server = new Server(http, { adapter: createAdapter(connect(), watch(connect())) });
  server.of("/").adapter.on("error", note);
  await new Promise((done) => http.listen(0, "127.0.0.1", done));
  servers.push(server);
  clients.push(io(`http://127.0.0.1:${http.address().port}`).on("news", (n) => heard[i].set(n, (heard[i].get(n) ?? 0) + 1)));
}
while (clients.some((c) => !c.connected)) await pause(10);
await pause(500);
let sent = 0, asked = 0;
while (Date.now() < end) {
  servers[0].emit("news", sent++);
  if (sent % 100 === 0) {
    try {
      const subscribed = away.size === 0, before = disconnects;
      const all = await servers[1].fetchSockets(); // waits for as many answers as PUBSUB NUMSUB says
      asked++;
      await pause(5); // a disconnection may be reported just after the reply
      if (all.length !== 2 && subscribed && disconnects === before) problems.push(`${all.length} of 2 sockets`);
    } catch (e) { note(e); }
  }
  await pause(5);
}
await pause(500);
if ([...heard[1].values()].some((n) => n > 1)) problems.push("messages came twice");
if (disconnects > 2) problems.push(`${disconnects} disconnections of two subscribers in one failover`);
if (heard[0].size !== sent) problems.push(`the own client heard ${heard[0].size}`);
if (heard[1].size < sent * 0.7) problems.push(`the other client heard ${heard[1].size}`); // while a master is dead, there are none
for (const e in errors) console.log(errors[e], e);
console.log(`${sent} messages, ${heard[1].size} through the adapter, ${asked} questions to all; ${problems.slice(0, 5).join(", ") || "nothing wrong"}`);
process.exit(problems.length ? 1 : 0);
