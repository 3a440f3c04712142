#!/usr/bin/env python3
"""run.py [NAME ...]: tests client libraries with their default options, each on its own cluster in use.

Each starts on three groups, and runs through migrations, switchovers and a failover without any command for its keys.
NAME/growing starts on one group instead. The test "balancer" injects failures behind HAProxy.
"""

import os
import shlex
import shutil
import subprocess
import sys
import time
import traceback
from contextlib import closing
from pathlib import Path

from application import Application
from cluster import Cluster, scan, wait_for
from comparison import Comparison

HERE = Path(__file__).resolve().parent
ROOT = HERE.parent.parent
CACHE = ROOT / "bin/clients"
CODIS = os.getenv("CODIS", ROOT / "bin/codis")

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
# These run for SECONDS_EACH, check their own results, and need no rule.
DRIVERS = {
    "redis-py": ("python", "redis-py.py"),
    "ioredis": ("node", "ioredis.mjs"),
    "node-redis": ("node", "node-redis.mjs"),
    "socketio": ("node", "socketio.mjs"),
    "go-redis": ("go", "go-redis"),
    "hiredis": ("cc", "hiredis.c"),
}
# These are compared with a plain server. Name: runtime, program, patterns of keys that must stay sharded, arguments.
UUID = "????????-????-????-????-????????????"
SESSIONS = f"spring:session:sessions:{UUID}"
SCENARIOS = {
    "redisson-3": ("java-redisson3", "scenarios/RedissonLocks.java", [UUID, "user:*:lock"]),
    "redisson-4": ("java-redisson4", "scenarios/RedissonLocks.java", [UUID, "user:*:lock"]),
    "spring-session": ("java-spring", "scenarios/SpringSession.java", [SESSIONS]),
    "spring-session/indexed": ("java-spring", "scenarios/SpringSession.java", [SESSIONS], "indexed"),
    "spring-data-redis": ("java-spring", "scenarios/SpringData.java", ["*user:*:cart"]),
    "django-cacheops": ("python-cacheops", "scenarios/cacheops_app.py", []),
    "rspamd": ("rspamd", "scenarios/rspamd_app.py", ["RL*"]),
    "centrifugo": ("centrifugo", "scenarios/centrifugo_app.py", ["centrifugo.stream.room:*"]),
    "aedes": ("node", "scenarios/aedes.mjs", ["client:*"]),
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
        case "centrifugo" | "rspamd":  # a server that the program starts
            return [sys.executable, "-B", source]
        case _ if source.suffix == ".java":
            classes = CACHE / runtime
            path = ["-cp", f"{classes}:{classes}/*"]
            subprocess.run(["javac", "-Xlint:all", "-Werror", *path, "-d", classes, source], check=True)
            return ["java", "-enableassertions", *path, source.stem]
        case _:
            return [CACHE / runtime, source]
    return [binary]


def describe(rule):
    if rule["kind"] == "exact":
        return "exact keys"
    suffix = "ID" if rule["kind"] == "object" else ""
    return " ".join(prefix if "{id}" in prefix else prefix + suffix for prefix in rule["prefixes"])


def check_rules(cluster):
    """Checks that the rules are complete and leave the cluster sharded, and describes them."""
    assert not (more := cluster.suggestions()), f"the automatic rules were not enough: {more}"
    rules = cluster.rules()
    assert all(rule["prefixes"] for rule in rules), f"a rule has a whole database: {rules}"
    wait_for("balanced memory", lambda: max(memory := cluster.memory()) <= 1.25 * sum(memory) / len(memory), 10)
    return " | ".join(sorted(set(map(describe, rules))))


def check_sharded(cluster, plain_addr, patterns):
    for pattern in patterns:
        counts, want = cluster.spread(pattern), len(scan(plain_addr, pattern))
        assert sum(counts) == want > 0, f"{pattern} matches {counts} keys, but {want} on the plain server"
        assert max(counts) < want / 2, f"{pattern} is not sharded: the groups have {counts} keys"


def test_application(cluster, command, workers):
    with closing(Application(command, workers)) as app:
        app.complete()
        cluster.grow()
        cluster.switch_over()
        jobs = app.complete()
        cluster.apply("CODIS.CONFIG SET server-loss close")
        cluster.fail_over()
        restarts = app.recover()
    print("    rules:", check_rules(cluster))
    return f"version {app.version or '-'}, {jobs} jobs ran once; restarted after the failover: {restarts or 'none'}"


def test_growing(cluster, command, workers):
    cluster.apply("CODIS.MIGRATE 0 1023 1")
    with closing(Application(command, workers)) as app:
        app.complete()
        cluster.grow()
        jobs = app.complete()
    print("    rules:", check_rules(cluster))
    return f"{jobs} jobs ran once"


def test_driver(cluster, command):
    seconds = int(os.environ.setdefault("SECONDS_EACH", "45"))
    with subprocess.Popen(["timeout", str(seconds + 90), *command], stdout=subprocess.PIPE, text=True) as driver:
        time.sleep(3)  # traffic before the first migration
        cluster.grow()
        cluster.switch_over()
        cluster.fail_over()
        assert driver.poll() is None, "it exited before the failover; on a slow machine, raise SECONDS_EACH"
        report = driver.communicate()[0].strip()
    assert driver.returncode == 0, report
    assert not (rules := check_rules(cluster)), f"unexpected rules: {rules}"
    return report


def test_scenario(cluster, command, sharded, *args):
    with closing(Comparison([*command, *args], cluster.addr)) as both:
        both.run(500)
        rules, jobs = len(cluster.rules()), cluster.rule_jobs()
        assert rules <= 20 and len(jobs) <= 20, f"500 IDs needed {rules} rules and {len(jobs)} jobs"
        both.run_during(cluster.grow)
        both.run_during(cluster.switch_over)
        # A crash may fail or lose the requests in flight, so only the program's background work runs through it.
        time.sleep(1)  # lets the replicas catch up
        cluster.fail_over()
        time.sleep(3)  # a failover disconnects subscribers, and they reconnect in the background
        both.run(max(500, 3000 - both.ids))
        check_sharded(cluster, both.plain_addr, sharded)
        both.finish()
    print("    rules:", check_rules(cluster))
    assert len(cluster.rules()) <= rules, f"{rules} rules grew to {len(cluster.rules())}"
    assert not (more := cluster.rule_jobs() - jobs), f"later IDs needed {len(more)} more jobs"
    return f"version {both.version}, the same results for {both.ids} IDs, with {rules} rules and {len(jobs)} jobs"


def test_scenario_growing(cluster, command, sharded, *args):
    cluster.apply("CODIS.MIGRATE 0 1023 1")
    with closing(Comparison([*command, *args], cluster.addr)) as both:
        both.run(500)
        both.run_during(cluster.grow)
        both.run(200)
        check_sharded(cluster, both.plain_addr, sharded)
        both.finish()
    print("    rules:", check_rules(cluster))
    return f"the same results for {both.ids} IDs"


def test_balancer(command):
    subprocess.run([ROOT / "testdata/install.sh", "haproxy"], check=True)
    node = prepare("node", "balancer/node-client.mjs")
    clients = {
        "go-redis": prepare("go", "balancer/go-client"),
        "ioredis": [*node, "ioredis"],
        "node-redis": [*node, "node-redis"],
        "redis-py": prepare("python", "balancer/python_client.py"),
    }
    args = [f"{name}={shlex.join(map(str, client))}" for name, client in clients.items()]
    env = os.environ | {"PATH": os.environ["PATH"] + ":/usr/sbin"}
    assert subprocess.call([*command, "-codis", CODIS, *args], env=env) == 0, "see the errors above"
    return ", ".join(clients)


def main():
    tests = {name: (test_application, *row) for name, row in APPLICATIONS.items()}
    tests |= {f"{name}/growing": (test_growing, *row) for name, row in APPLICATIONS.items()}
    tests |= {name: (test_driver, *row) for name, row in DRIVERS.items()}
    tests |= {name: (test_scenario, *row) for name, row in SCENARIOS.items()}
    tests |= {f"{name}/growing": (test_scenario_growing, *row) for name, row in SCENARIOS.items()}
    tests["balancer"] = (test_balancer, "go", "balancer")
    if unknown := set(sys.argv[1:]) - set(tests):
        return f"unknown test {', '.join(unknown)}; choose from {', '.join(tests)}"
    os.environ.update(PYTHONUNBUFFERED="1", CACHE=str(CACHE))
    serve = prepare("go", "../lab/inuse/serve")[0]
    failed = []
    for name in sys.argv[1:] or tests:
        test, runtime, program, *options = tests[name]
        print(name)
        try:
            command = prepare(runtime, program)
            if test is test_balancer:  # starts its own clusters
                print("    ok:", test(command))
                continue
            # A growing cluster starts with all its data on one group. A failover may lose writes of the background load.
            flags = ["-maxmemory", str(96 << 20), "-fill", "16"] if name.endswith("/growing") else ["-check=false"]
            with closing(Cluster(serve, CODIS, *flags)) as cluster:
                os.environ["ADDR"] = cluster.addr
                print("    ok:", test(cluster, command, *options))
        except (AssertionError, subprocess.CalledProcessError) as error:
            print(f"    FAILED in {traceback.extract_tb(error.__traceback__)[:2][-1].line}:", error)
            failed.append(name)
    return f"failed: {' '.join(failed)}" if failed else 0


if __name__ == "__main__":
    sys.exit(main())
