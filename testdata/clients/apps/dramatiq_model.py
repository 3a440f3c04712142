"""A model of Dramatiq, which has no conda-forge or Debian package: one script declares only a namespace as its key."""

import os
import sys
import time

import redis

script = redis.from_url(f"redis://{os.environ['ADDR']}").register_script("""
local queue = KEYS[1] .. ':default'
if ARGV[1] then
    redis.call('hset', queue .. '.msgs', ARGV[1], 'done ' .. ARGV[1])
    return redis.call('rpush', queue, ARGV[1])
end
local id = redis.call('lpop', queue)
return id and redis.call('hget', queue .. '.msgs', id)
""")

while sys.argv[1] == "worker":
    if message := script(["dramatiq"]):
        print(message.decode())
    else:
        time.sleep(0.1)
for job in map(int, sys.stdin):
    script(["dramatiq"], [job])
    print("sent", job)
