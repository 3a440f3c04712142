"""RQ: jobs on the default queue."""

import os
import sys

import redis
import rq

connection = redis.from_url(f"redis://{os.environ['ADDR']}")
if sys.argv[1] == "worker":
    rq.Worker(["default"], connection=connection).work(logging_level="WARNING")
else:
    print("version", rq.VERSION)
    queue = rq.Queue(connection=connection)
    for job in map(int, sys.stdin):
        queue.enqueue("os.write", 1, f"done {job}\n".encode())
        print("sent", job)
