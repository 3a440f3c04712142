// The MQTT broker Aedes with its Redis persistence: devices get the messages that were sent while they were offline.
import { spawn } from "node:child_process";
import { on, once } from "node:events";
import { readFileSync, writeFileSync } from "node:fs";
import { createServer } from "node:net";
import { createInterface } from "node:readline";
import mqtt from "mqtt";

const listener = createServer().listen(0, "127.0.0.1");
await once(listener, "listening");
const { port } = /** @type {import("node:net").AddressInfo} */ (listener.address());
await once(listener.close(), "close");

const [host, redisPort] = process.env.ADDR.split(":");
const persistence = { name: "redis", options: { host, port: Number(redisPort) } };
writeFileSync("aedes.json", JSON.stringify({ host: "127.0.0.1", port, persistence }));
const aedes = `${process.env.CACHE}/node_modules/aedes-cli`;
spawn("node", [`${aedes}/bin/aedes`, "--config", "aedes.json"], { stdio: ["ignore", 2, 2] }).unref();

const url = `mqtt://127.0.0.1:${port}`;
const sender = mqtt.connect(url).on("error", () => {}); // reconnects until the broker listens
await new Promise((resolve) => sender.once("connect", resolve));
console.log(JSON.parse(readFileSync(`${aedes}/package.json`, "utf8")).version);

for await (const line of createInterface({ input: process.stdin })) {
  const id = Number(line);
  const earlier = id >> 1;
  const device = await mqtt.connectAsync(url, { clientId: `device${id}`, clean: false });
  await device.subscribeAsync(`inbox/${id}`, { qos: 1 });
  await device.endAsync();
  for (const to of [id, earlier]) await sender.publishAsync(`inbox/${to}`, line, { qos: 1 });
  const inbox = [];
  // A device returns one ID after its last message, because Aedes stalls if a message arrives during the handshake.
  if (id % 2 === 1 && earlier > 0) {
    const returning = mqtt.connect(url, { clientId: `device${earlier - 1}`, clean: false });
    for await (const [, message] of on(returning, "message")) {
      if (inbox.push(Number(message)) === 3) break;
    }
    await returning.endAsync();
  }
  console.log(inbox.sort((a, b) => a - b));
}
await sender.endAsync();
