"""The redis-py client of the load balancer test; see check.go."""

import itertools
import operator
import os
import sys
import time
from threading import Thread

import redis


def report(*fields):
    os.write(1, f"{' '.join(map(str, fields))}\n".encode())  # one write, so that threads do not mix their lines


def repeat(prefix, op, do):
    for n in itertools.count(1):
        start = time.monotonic()
        try:
            result = f"ok {do(n)}"
        except redis.RedisError as error:
            result = f"error {type(error).__name__} {error}"
        report(prefix, op, n, int(1000 * (time.monotonic() - start)), result)
        time.sleep(0.02)


def work(r, p):
    subscription = r.pubsub()
    subscription.subscribe(p)

    def listen(_):
        for message in subscription.listen():
            report(p, "message 0 0 ok", message["data"] if message["type"] == "message" else "subscribed")
        return ""

    operations = {
        "plain": lambda n: r.set(f"{p}:k", n) and r.get(f"{p}:k"),
        "multi": lambda n: operator.sub(*r.pipeline().rpush(f"{p}:a", n).rpush(f"{p}:b", n).execute()),
        "push": lambda n: r.lpush(f"{p}:q", n),
        "publish": lambda n: r.publish(p, n),
        "message": listen,
    } | {f"pop{i}": lambda _: (r.brpop(f"{p}:q", 1) or [""])[-1] for i in range(3)}
    for op, do in operations.items():
        Thread(target=repeat, args=(p, op, do), daemon=True).start()


host, port = sys.argv[1].split(":")
for prefix in sys.argv[2:]:
    work(redis.Redis(host, int(port), decode_responses=True), prefix)
time.sleep(600)
