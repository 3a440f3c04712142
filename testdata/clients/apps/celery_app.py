"""Celery: tasks and their results."""

import os
import sys

import celery

url = f"redis://{os.environ['ADDR']}/0"
app = celery.Celery("tasks", broker=url, backend=url)


@app.task(name="work")
def work(job):
    os.write(1, f"done {job}\n".encode())  # Celery redirects sys.stdout
    return job


if sys.argv[1] == "worker":
    app.worker_main(["worker", "--hostname", f"w{os.getpid()}"])
else:
    print("version", celery.__version__)
    for job in map(int, sys.stdin):
        result = work.delay(job)
        print("sent", job)
        if job % 20 == 0:
            assert result.get(timeout=60) == job
