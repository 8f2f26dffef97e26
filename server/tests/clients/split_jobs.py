"""Celery on one side of a netsplit.

Arguments: the port of a node, a directory, the framework, and the task. The task `work` runs jobs until the
file `stop` exists. Any other offers ten jobs. Their names go into `<framework>.acknowledged` and `<framework>.ran`.
"""

import os
import sys
import time
from pathlib import Path

import celery
from celery.contrib.testing.worker import start_worker

PORT, DIRECTORY, TASK = int(sys.argv[1]), Path(sys.argv[2]), sys.argv[4]
app = celery.Celery("split", broker=f"redis://127.0.0.1:{PORT}/0")


def record(file, job):
    with open(DIRECTORY / f"celery.{file}", "a") as lines:
        print(job, file=lines)


@app.task(name="job")
def job(name):
    record("ran", name)


if TASK == "work":
    with start_worker(app, pool="solo", perform_ping_check=False, ping_task_timeout=60):
        while not (DIRECTORY / "stop").exists():
            time.sleep(0.1)
        # Its thread may still wait for a job.
        os._exit(0)
for number in range(10):
    job.delay(f"{TASK}-{number}")
    record("acknowledged", f"{TASK}-{number}")
