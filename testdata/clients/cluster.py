"""A cluster in use (testdata/lab/inuse), and the operator's actions on it."""

import collections
import json
import os
import shlex
import signal
import subprocess
import time
from pathlib import Path

# The number of slots per migration.
STEP = 120


def wait_for(what, condition, seconds=90):
    deadline = time.monotonic() + seconds
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.2)


def cli(addr, *args, commands=None):
    host, port = addr.split(":")
    return subprocess.check_output(["redis-cli", "-h", host, "-p", port, *map(str, args)], input=commands, text=True)


def call(addr, *args):
    reply = cli(addr, "-2", "--json", *args)
    assert not reply.startswith("error"), f"{args}: {reply}"
    return reply if args[0] == "INFO" else json.loads(reply)


def scan(addr, pattern):
    """Returns the matching keys, quoted as redis-cli reads them."""
    return set(cli(addr, "--no-raw", "--scan", "--pattern", pattern).splitlines())


def fields(row):
    return dict(zip(row[::2], row[1::2], strict=True))


class Cluster:
    def __init__(self, serve, codis, *flags):
        self.process = subprocess.Popen([serve, "-codis", codis, *flags], stdout=subprocess.PIPE, text=True)
        words = self.process.stdout.readline().split()
        assert words[:1] == ["ready"], "the cluster did not start"
        self.addr = words[3]

    def close(self):
        self.process.terminate()
        assert not (lost := self.process.communicate()[0]), lost

    def apply(self, command):
        """Runs a command, and waits for its job if it starts one."""
        reply = call(self.addr, *shlex.split(command))
        if isinstance(reply, int):
            job = fields(call(self.addr, "CODIS.JOB", reply, "WAIT", 90))
            assert job["state"] == "done", f"{command}: {job}"

    def suggestions(self):
        return [command for command, _ in call(self.addr, "CODIS.COLOCATE", "SUGGEST")]

    def rules(self):
        return json.loads(call(self.addr, "CODIS.JSON", "CODIS.COLOCATE", "LIST"))

    def rule_jobs(self):
        """Returns the IDs of the jobs that added or changed rules."""
        return {job["id"] for job in map(fields, call(self.addr, "CODIS.JOBS")) if job["kind"] == "colocate"}

    def spread(self, pattern):
        """Returns the number of matching keys in each group that has any."""
        lookups = "".join(f"CODIS.COLOCATE LOOKUP 0 {key}\n" for key in scan(self.addr, pattern))
        replies = cli(self.addr, "-2", "--json", commands=lookups).splitlines()
        return list(collections.Counter(json.loads(reply)[0][1] for reply in replies).values())

    def groups(self):
        return {group["id"]: group for group in map(fields, call(self.addr, "CODIS.GROUPS"))}

    def memory(self):
        return [group["memory_bytes"] or 0 for group in json.loads(call(self.addr, "CODIS.JSON", "CODIS.GROUPS"))]

    def grow(self):
        """Spreads the slots over all groups, and then migrates every slot once more."""
        self.apply("CODIS.REBALANCE")
        ranges = call(self.addr, "CODIS.SLOTS")
        for offset in range(0, 1024, STEP):  # a whole group's data would fill the next one
            for start, end, _, group, *_ in ranges:
                if start + offset <= end:
                    self.apply(f"CODIS.MIGRATE {start + offset} {min(end, start + offset + STEP - 1)} {group % 3 + 1}")
        assert all(group["slots"] for group in self.groups().values())

    def await_replicas(self):
        wait_for("the replicas", lambda: all(g["failover"].startswith("yes") for g in self.groups().values()))

    def switch_over(self):
        self.await_replicas()
        for gid, group in self.groups().items():
            replica = next(s["addr"] for s in map(fields, group["servers"]) if s["addr"] != group["master"])
            self.apply(f"CODIS.GROUP PROMOTE {gid} {replica}")

    def fail_over(self):
        """Kills the master that has the most keys, and deletes its data. With all its writes, it would restart as the master."""
        self.await_replicas()
        group = max(json.loads(call(self.addr, "CODIS.JSON", "CODIS.GROUPS")), key=lambda g: g["keys"] or 0)
        machines = json.loads(call(self.addr, "CODIS.JSON", "CODIS.SERVERS"))["machines"]
        pid = next(s["pid"] for m in machines for s in m["servers"] if s["addr"] == group["master"])
        os.kill(pid, signal.SIGSTOP)
        data = Path(f"/proc/{pid}/cwd").resolve()
        for file in [*data.glob("*.rdb"), *data.glob("*.aof"), *data.glob("appendonlydir/*")]:
            file.unlink()
        os.kill(pid, signal.SIGKILL)
        wait_for("the failover", lambda: self.groups()[group["id"]]["master"] != group["master"])
