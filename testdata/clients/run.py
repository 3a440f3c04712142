#!/usr/bin/env python3
"""run.py [NAME ...]: tests client libraries with their default options, each on its own cluster.

Each starts on one group, gets the suggested command, and runs through migrations, switchovers and a failover.
NAME/sharded starts on three groups instead, and follows the advice of the first CROSSSLOT error.
"""

import os
import re
import shutil
import subprocess
import sys
import time
from contextlib import closing
from pathlib import Path

from application import Application
from cluster import Cluster, wait_for

HERE = Path(__file__).resolve().parent
ROOT = HERE.parent.parent
CACHE = ROOT / "bin/clients"

# Name: runtime, program, number of workers.
APPLICATIONS = {
    "bullmq": ("node", "apps/bullmq.mjs", 2),
    "bull": ("node", "apps/bull.mjs", 2),
    "celery": ("python", "apps/celery_app.py", 2),
    "rq": ("python-rq", "apps/rq_app.py", 2),
    "arq": ("python-arq", "apps/arq_app.py", 2),
    "dramatiq-model": ("python", "apps/dramatiq_model.py", 2),
    "sidekiq": ("ruby", "apps/sidekiq.rb", 2),
    "laravel": ("php", "apps/laravel.php", 2),
    "django": ("python", "apps/django_app.py", 0),
    "symfony": ("php", "apps/symfony.php", 0),
    "rueidis": ("go", "apps/rueidis", 0),
}
SHARDED = ["bullmq", "bull", "celery", "rq", "arq", "laravel", "django", "rueidis"]
# These run for SECONDS_EACH, check their own results, and need no rule.
DRIVERS = {
    "redis-py": ("python", "redis-py.py"),
    "spring-session": ("python", "spring-session.py"),
    "ioredis": ("node", "ioredis.mjs"),
    "node-redis": ("node", "node-redis.mjs"),
    "socketio": ("node", "socketio.mjs"),
    "go-redis": ("go", "go-redis"),
    "hiredis": ("cc", "hiredis.c"),
}


def prepare(runtime, program):
    """Installs or compiles what a program needs, and returns its command line."""
    subprocess.run([HERE / "install.sh", CACHE, runtime], stdout=sys.stderr, check=True)
    source = HERE / program
    binary = CACHE / source.stem
    match runtime:
        case "go":
            subprocess.run(["go", "build", "-o", binary, source], cwd=ROOT, check=True)
        case "cc":
            subprocess.run(["cc", "-o", binary, source, "-lhiredis"], check=True)
        case "node":
            return ["node", shutil.copy(source, CACHE)]  # next to node_modules
        case _:
            return [CACHE / runtime, source]
    return [binary]


def check_advice(cluster, commands):
    assert len(commands) == 1, f"want one command, got {commands}"
    assert not (more := cluster.suggestions()), f"{commands} was not enough: {more}"
    assert f"`{commands[0]}`" in (ROOT / "admin/docs/clients.md").read_text(), f"clients.md lacks {commands}"


def test_application(cluster, command, workers):
    cluster.apply("CODIS.MIGRATE 0 1023 1")
    with closing(Application(command, workers)) as app:
        app.complete()
        commands = cluster.suggestions()
        for suggestion in commands:
            print("   ", suggestion)
            cluster.apply(suggestion)
        cluster.grow()
        cluster.switch_over()
        jobs = app.complete()
        cluster.apply("CODIS.CONFIG SET server-loss close")
        cluster.fail_over()
        restarts = app.recover()
    check_advice(cluster, commands)
    return f"version {app.version or '-'}, {jobs} jobs ran once; restarted after the failover: {restarts or 'none'}"


def test_sharded(cluster, command, workers):
    def advice():
        return re.search(r"or run (CODIS\..*?)(?: in /|[\"']|$)", "".join(app.output), re.MULTILINE)

    with closing(Application(command, 0)) as app:
        wait_for("a CROSSSLOT error", advice, 30)
    suggestion = advice()[1]
    print("   ", suggestion)
    cluster.apply(suggestion)
    with closing(Application(command, workers)) as app:
        jobs = app.complete()
    check_advice(cluster, [suggestion])
    return f"{jobs} jobs ran once"


def test_driver(cluster, command):
    seconds = int(os.environ.setdefault("SECONDS_EACH", "45"))
    cluster.apply("CODIS.MIGRATE 0 1023 1")
    with subprocess.Popen(["timeout", str(seconds + 90), *command], stdout=subprocess.PIPE, text=True) as driver:
        time.sleep(3)  # traffic on one group
        cluster.grow()
        cluster.switch_over()
        cluster.fail_over()
        assert driver.poll() is None, "it exited before the failover; on a slow machine, raise SECONDS_EACH"
        report = driver.communicate()[0].strip()
    assert driver.returncode == 0, report
    assert not (commands := cluster.suggestions()), f"unexpected suggestions: {commands}"
    return report


def main():
    tests = {name: (test_application, *row) for name, row in APPLICATIONS.items()}
    tests |= {f"{name}/sharded": (test_sharded, *APPLICATIONS[name]) for name in SHARDED}
    tests |= {name: (test_driver, *row) for name, row in DRIVERS.items()}
    if unknown := set(sys.argv[1:]) - set(tests):
        return f"unknown test {', '.join(unknown)}; choose from {', '.join(tests)}"
    os.environ["PYTHONUNBUFFERED"] = "1"
    failed = []
    for name in sys.argv[1:] or tests:
        test, runtime, program, *options = tests[name]
        print(name)
        try:
            command = prepare(runtime, program)
            with closing(Cluster(os.getenv("CODIS", ROOT / "bin/codis"))) as cluster:
                os.environ["ADDR"] = cluster.addr
                print("    ok:", test(cluster, command, *options))
        except (AssertionError, subprocess.CalledProcessError) as error:
            print("    FAILED:", error)
            failed.append(name)
    return f"failed: {' '.join(failed)}" if failed else 0


if __name__ == "__main__":
    sys.exit(main())
