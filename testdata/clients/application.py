"""Runs a program of apps/ and counts its jobs.

With the argument "producer", a program reads job IDs and prints "sent ID" once the library has accepted one. It or a
"worker" prints "done ID". Programs do not catch errors.
"""

import collections
import contextlib
import itertools
import os
import re
import signal
import subprocess
import threading
import time

from cluster import wait_for

job_ids = itertools.count(1)


class Application:
    def __init__(self, command, workers):
        self.command, self.version = command, ""
        self.sent, self.done, self.output = [], [], []
        self.processes = [self.start(role) for role in ["producer"] + ["worker"] * workers]

    def start(self, role):
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        process = subprocess.Popen([*self.command, role], **pipes, text=True, errors="replace", start_new_session=True)
        threading.Thread(target=self.read, args=(process,), daemon=True).start()
        if role == "producer":
            self.submit(process)
        return process

    def submit(self, producer):
        with contextlib.suppress(BrokenPipeError):
            os.write(producer.stdin.fileno(), b"%d\n" % next(job_ids))

    def read(self, process):
        for line in process.stdout:
            match line.split():
                case ["sent", job]:
                    self.sent.append(job)
                    time.sleep(0.02 if len(self.sent) - len(self.done) < 100 else 0.5)
                    self.submit(process)
                case ["done", job]:
                    self.done.append(job)
                case ["version", version]:
                    self.version = version
                case _:
                    self.output.append(line)

    def check(self):
        errors = any(re.search("CROSSSLOT|CrossSlot|Traceback|Error", line) for line in self.output)
        running = all(process.poll() is None for process in self.processes)
        assert running and not errors, "the application failed:\n" + "".join(self.output[-40:])

    def complete(self, count=40):
        """Waits for more jobs, and checks that all jobs so far ran exactly once."""
        count += len(self.sent)
        wait_for("new jobs", lambda: self.check() or len(self.sent) >= count)
        wait_for("all jobs to be done", lambda: self.check() or set(self.sent[:count]) <= set(self.done))
        repeated = [job for job, runs in collections.Counter(self.done).items() if runs > 1]
        assert not repeated, f"jobs ran twice: {repeated}"
        return count

    def recover(self):
        """Restarts processes that exit, as a supervisor would, until new jobs run. Returns their roles."""
        before, original = len(self.sent), set(self.processes)

        def working():
            for i, process in enumerate(self.processes):
                if process.poll() is not None:
                    kill(process)
                    self.processes[i] = self.start(process.args[-1])
            return len(set(self.sent[before:]) & set(self.done)) >= 40

        wait_for("jobs after the failover", working)
        # Jobs in flight may be lost with the master, or wait for the library's own timeout.
        wait_for("the jobs from before the failover", lambda: len(set(self.sent[:before]) - set(self.done)) <= 4)
        return ", ".join(process.args[-1] for process in original - set(self.processes))

    def close(self):
        for process in self.processes:
            kill(process)


def kill(process):
    with contextlib.suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()
