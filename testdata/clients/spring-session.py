"""What Java libraries send, by their documentation: Lettuce and Jedis when they connect, Spring Session, which
ends sessions by keyspace events, and Redisson's locks, whose waiters are woken by a message."""

import os
import socket
import threading
import time
import uuid

import redis

host, port = os.environ["ADDR"].split(":")
end = time.time() + int(os.environ["SECONDS_EACH"])


def connect():
    return redis.Redis(host, int(port))


problems, errors = [], []
for name, lines in {
    "Lettuce": ["HELLO 3", "CLIENT SETINFO lib-name Lettuce", "CLIENT SETINFO lib-ver 6.5.0", "PING"],
    "Jedis": ["CLIENT SETINFO LIB-NAME jedis", "CLIENT SETINFO LIB-VER 5.2.0", "SELECT 0", "PING"],
}.items():
    with socket.create_connection((host, int(port))) as c:
        c.sendall("".join(line + "\r\n" for line in lines).encode())
        got = b""
        while b"PONG" not in got and b"-" not in (got[:1], *[line[:1] for line in got.split(b"\n")]):
            got += c.recv(4096)
        if b"PONG" not in got:
            problems.append("%s: %r" % (name, got))
r = connect()
r.config_set("notify-keyspace-events", "Egx")  # as RedisHttpSessionConfiguration does when it starts
alive, deleted, told = set(), set(), []


def listen():
    while time.time() < end + 2:
        try:
            p = connect().pubsub()
            p.psubscribe("__keyevent@0__:del", "__keyevent@0__:expired")
            while time.time() < end + 2:
                m = p.get_message(timeout=0.5)
                if m and m["type"] == "pmessage" and m["data"].startswith(b"spring:session:sessions:expires:"):
                    told.append(m["data"])
                    if m["data"] in alive:
                        problems.append("%s is said to be gone, and lives" % m["data"])
        except redis.RedisError as e:  # it subscribes again
            errors.append(repr(e))


def sessions():
    c = connect()
    while time.time() < end:
        key = b"spring:session:sessions:expires:%s" % uuid.uuid4().hex.encode()
        try:
            c.setex(key, 3600, "")
            alive.add(key)
            if len(alive) > 500:
                old = alive.pop()
                deleted.add(old)
                c.delete(old)
        except redis.RedisError as e:
            errors.append(repr(e))
            time.sleep(0.05)


TAKE = """if ((redis.call('exists', KEYS[1]) == 0) or (redis.call('hexists', KEYS[1], ARGV[2]) == 1)) then
redis.call('hincrby', KEYS[1], ARGV[2], 1); redis.call('pexpire', KEYS[1], ARGV[1]); return nil; end;
return redis.call('pttl', KEYS[1]);"""
GIVE = """if (redis.call('hexists', KEYS[1], ARGV[3]) == 0) then return nil; end;
local counter = redis.call('hincrby', KEYS[1], ARGV[3], -1);
if (counter > 0) then redis.call('pexpire', KEYS[1], ARGV[2]); return 0;
else redis.call('del', KEYS[1]); redis.call('publish', KEYS[2], ARGV[1]); return 1; end;"""
held, turns = [], []


def lock():  # RedissonLock
    c, me = connect(), uuid.uuid4().hex
    wake = connect().pubsub()
    wake.subscribe("redisson_lock__channel:{lock}")
    while time.time() < end:
        try:
            ttl = c.eval(TAKE, 1, "{lock}", 30000, me + ":1")
            if ttl is not None:
                wake.get_message(timeout=min(ttl / 1000, 1))
                continue
            held.append(me)
            if len(held) > 1:
                problems.append("two have the lock")
            turns.append(me)
            held.remove(me)
            while time.time() < end + 20:
                try:
                    c.eval(GIVE, 2, "{lock}", "redisson_lock__channel:{lock}", 0, 30000, me + ":1")
                    break
                except redis.RedisError as e:
                    errors.append(repr(e))
                    time.sleep(0.05)
        except redis.RedisError as e:
            errors.append(repr(e))
            wake = connect().pubsub()
            wake.subscribe("redisson_lock__channel:{lock}")
            time.sleep(0.05)


threads = [threading.Thread(target=f) for f in (listen, sessions, sessions, lock, lock, lock)]
for t in threads:
    t.start()
for t in threads:
    t.join()
if len(set(told)) < len(deleted) / 2:
    problems.append("only %d of %d ends were told" % (len(set(told)), len(deleted)))
for e in sorted(set(errors)):
    print(errors.count(e), e)
print(
    "%d sessions ended, %d told, %d turns of the lock, %d errors; %s"
    % (len(deleted), len(set(told)), len(turns), len(errors), problems[:5] or "nothing wrong")
)
exit(1 if problems else 0)
