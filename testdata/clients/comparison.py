"""Runs a program of scenarios/ on a cluster and on a plain server, and compares the results.

A program prints its version, reads IDs, and prints one line of results for each. At the end of its input, it prints its final
results and exits. It runs in an empty directory, with the server in ADDR and the installed programs in CACHE.
"""

import os
import queue
import subprocess
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

from application import kill
from scenarios import daemon


class Program:
    def __init__(self, name, command, addr, cleanup):
        self.name, self.lines = name, queue.Queue()
        directory = cleanup.enter_context(tempfile.TemporaryDirectory())
        self.log = Path(directory, "stderr")
        with self.log.open("w") as log:
            pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": log, "text": True, "bufsize": 1}
            env = os.environ | {"ADDR": addr}
            self.process = subprocess.Popen(command, **pipes, cwd=directory, env=env, start_new_session=True)
        cleanup.callback(kill, self.process)
        threading.Thread(target=self.read, daemon=True).start()

    def read(self):
        for line in self.process.stdout:
            self.lines.put(line.strip())
        self.lines.put(None)

    def result(self):
        """Returns the next line, or None after a successful exit."""
        try:
            line = self.lines.get(timeout=120)
        except queue.Empty:
            raise AssertionError(f"no result on {self.name}:\n{self.errors()}") from None
        assert line is not None or self.process.wait() == 0, f"the program failed on {self.name}:\n{self.errors()}"
        return line

    def errors(self):
        """Returns the end of the log, without Java's stack frames."""
        lines = self.log.read_text(errors="replace").splitlines()
        return "\n".join([line[:600] for line in lines if not line.startswith("\t")][-12:])


class Comparison:
    def __init__(self, command, addr):
        with ExitStack() as cleanup:
            port = daemon.free_port()
            options = ["--bind", "127.0.0.1", "--port", str(port), "--save", "", "--logfile", os.devnull]
            server = daemon.start(["redis-server", *options], port)
            cleanup.callback(server.wait)
            cleanup.callback(server.kill)
            self.plain_addr, self.ids = f"127.0.0.1:{port}", 0
            self.plain = Program("the plain server", command, self.plain_addr, cleanup)
            self.codis = Program("Codis", command, addr, cleanup)
            self.version = self.compare("the version")
            self.close = cleanup.pop_all().close

    def compare(self, what):
        want, got = self.plain.result(), self.codis.result()
        assert got == want, f"{what}: got {got}, but the plain server gives {want}\n{self.codis.errors()}"
        return got

    def run(self, count):
        """Runs both programs for more IDs."""
        for _ in range(count):
            for program in self.plain, self.codis:
                print(self.ids, file=program.process.stdin)
            assert self.compare(f"ID {self.ids}") is not None, "the programs exited early"
            self.ids += 1

    def run_during(self, action):
        """Runs both programs until an operator's action has finished."""
        with ThreadPoolExecutor() as operator:
            running = operator.submit(action)
            while not running.done():
                self.run(1)
                time.sleep(0.01)  # limits the data on a fast machine
            running.result()

    def finish(self):
        for program in self.plain, self.codis:
            program.process.stdin.close()
        while self.compare("the final results") is not None:
            pass
        # Some libraries only log a refused request.
        refusals = [line for line in self.codis.log.read_text(errors="replace").splitlines() if "CROSSSLOT" in line]
        assert not refusals, f"{len(refusals)} requests were refused: {refusals[0][:600]}"
