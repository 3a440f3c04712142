"""A cluster in use (testdata/lab/inuse), and the operator's actions on it."""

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


def call(addr, *args):
    host, port = addr.split(":")
    command = ["redis-cli", "-2", "--json", "-h", host, "-p", port, *map(str, args)]
    reply = subprocess.check_output(command, text=True)
    assert not reply.startswith("error"), f"{args}: {reply}"
    return reply if args[0] == "INFO" else json.loads(reply)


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
