"""redis-py: transactions, a queue, a lock and messages. What got an error may have been done or not."""

import os
import threading
import time

import redis

host, port = os.environ["ADDR"].split(":")
end = time.time() + int(os.environ["SECONDS_EACH"])


def connect():
    return redis.Redis(host, int(port))


errors, problems = [], []


def repeat(work):
    r = connect()
    while time.time() < end:
        try:
            work(r)
        except redis.RedisError as e:
            errors.append(repr(e))
            time.sleep(0.05)


def transact(r):  # both or none
    with r.pipeline() as p:
        p.incr("{t}count").rpush("{t}log", "x").execute()


def spread(r):  # keys of several slots
    with r.pipeline(transaction=False) as p:
        got = p.set("a", "1").set("b", "2").mget("a", "b").execute()
    if got != [True, True, [b"1", b"2"]]:
        problems.append("a pipeline over several slots gave %s" % got)


sent, unsure, taken = set(), set(), []


def produce(r):
    job = b"%d" % (len(sent) + len(unsure))
    unsure.add(job)
    r.rpush("{q}jobs", job)
    unsure.discard(job)
    sent.add(job)


def consume(r):
    item = r.blpop(["{q}urgent", "{q}jobs"], timeout=1)
    if item:
        taken.append(item[1])


def lock(r):  # nobody else counts meanwhile
    with r.lock("{l}lock", timeout=30):
        n = int(r.get("{l}n") or 0)
        r.set("{l}n", n + 1)
        counted.append(n + 1)


counted = []
threads = [
    threading.Thread(target=repeat, args=(f,))
    for f in (transact, transact, spread, produce, consume, consume, lock, lock)
]
for t in threads:
    t.start()
for t in threads:
    t.join()
r = connect()
while consume(r) or r.llen("{q}jobs"):
    pass
if int(r.get("{t}count")) != r.llen("{t}log"):
    problems.append("half of a transaction: %s, %s" % (r.get("{t}count"), r.llen("{t}log")))
if len(sent - set(taken)) > 2:  # a master that dies may take with it what each consumer was just given, see BLMOVE
    problems.append("%d jobs lost" % len(sent - set(taken)))
if len(taken) != len(set(taken)):
    problems.append("%d jobs twice" % (len(taken) - len(set(taken))))
if len(counted) != len(set(counted)):
    problems.append("%d counted twice under the lock" % (len(counted) - len(set(counted))))
seen = set(r.scan_iter(count=100))
if not {b"{t}count", b"{t}log", b"{l}n"} <= seen:
    problems.append("SCAN: %s" % seen)
for e in sorted(set(errors)):
    print(errors.count(e), e)
print(
    "%d transactions, %d jobs, %d locks, %d errors; %s"
    % (r.llen("{t}log"), len(taken), len(counted), len(errors), problems or "nothing wrong")
)
exit(1 if problems else 0)
