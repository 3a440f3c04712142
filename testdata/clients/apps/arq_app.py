"""arq: jobs on the default queue."""

import asyncio
import os
import sys

import arq

settings = arq.connections.RedisSettings.from_dsn(f"redis://{os.environ['ADDR']}")


async def work(_context, job):
    print("done", job)


async def produce():
    pool = await arq.create_pool(settings)
    for job in map(int, sys.stdin):
        assert await pool.enqueue_job("work", job)
        print("sent", job)


if sys.argv[1] == "worker":
    arq.Worker([work], redis_settings=settings).run()
else:
    print("version", arq.VERSION)
    asyncio.run(produce())
