"""Celery, RQ or redis-py's lock while nodes freeze and restart. No worker may exit, and every job is counted.

Arguments: the port of a node, a directory, and the framework. Each run of a job adds a line to the file
that is named after the framework. The file `stop` ends the load.
"""

import contextlib
import itertools
import os
import sys
import threading
import time
import traceback
from pathlib import Path

import redis
from redis.backoff import ConstantBackoff
from redis.retry import Retry

PORT, DIRECTORY, FRAMEWORK = int(sys.argv[1]), Path(sys.argv[2]), sys.argv[3]
MAX_BACKLOG = 20
client = redis.Redis(port=PORT, socket_timeout=60, retry=Retry(ConstantBackoff(0.2), 200))


def numbers():
    for number in itertools.takewhile(lambda _: not (DIRECTORY / "stop").exists(), itertools.count()):
        yield number
        time.sleep(0.2)


def finished():
    runs = DIRECTORY / FRAMEWORK
    return set(map(int, runs.read_text().split())) if runs.exists() else set()


def job_numbers():
    """On a slow disk a worker is slower than its producer, and would need minutes for the backlog."""
    for number in numbers():
        while number - len(finished()) > MAX_BACKLOG and not (DIRECTORY / "stop").exists():
            time.sleep(0.2)
        yield number


def record(number):
    with open(DIRECTORY / FRAMEWORK, "a") as runs:
        print(number, file=runs)


def finish(count, failed_pops=(), restore=lambda: None):
    """Waits until every job has run. A client that lost its connection may have sent one twice."""
    deadline = time.monotonic() + 60
    while missing := set(range(count)) - finished():
        if time.monotonic() > deadline:
            assert len(missing) <= len(failed_pops), f"{FRAMEWORK} lost {missing} of {count} jobs"
            break
        restore()
        time.sleep(0.5)
    print(f"{FRAMEWORK}: {count - len(missing)} of {count} jobs have run", flush=True)
    os._exit(0)


def with_celery():
    import celery
    from celery.contrib.testing.worker import start_worker
    from kombu.transport.redis import Channel

    # Celery pops a job and then records it. A connection that breaks in between costs that job, with any server.
    failed_pops, pop = [], Channel._brpop_read

    def counted_pop(channel, **options):
        try:
            return pop(channel, **options)
        except redis.ConnectionError as error:
            failed_pops.append(error)
            raise

    Channel._brpop_read = counted_pop
    # Celery's worker crashes if it puts jobs back while it closes a broken connection. Their timeout does it too.
    Channel.do_restore = False
    app = celery.Celery("faults", broker=f"redis://127.0.0.1:{PORT}/0")
    app.conf.update(
        task_acks_late=True,
        task_publish_retry_policy={"max_retries": 200, "interval_max": 0.2},
        broker_transport_options={"visibility_timeout": 5},
    )
    task = app.task(record, name="record")
    with start_worker(app, pool="solo", perform_ping_check=False):
        count = len([task.delay(number) for number in job_numbers()])
        # The worker itself looks for unacknowledged jobs only every 100 s, and may have left their mutex behind.
        client.delete("unacked_mutex")
        channel = app.connection().channel()
        finish(count, failed_pops, lambda: channel.qos.restore_visible(interval=1))


def with_rq():
    import rq

    queue = rq.Queue(connection=client)

    def produce():
        count = len([queue.enqueue("jobs_under_faults.record", number) for number in job_numbers()])
        # A job stays in this list if the reply to its move is lost. RQ would take minutes to report it.
        finish(count, restore=lambda: queue.count or client.lmove(queue.intermediate_queue_key, queue.key))

    threading.Thread(target=produce, daemon=True).start()
    rq.SimpleWorker([queue], connection=client).work(logging_level="WARNING")
    sys.exit("the worker has exited")


def with_lock():
    lease_s, holds = 5, []

    def compete():
        for number in numbers():
            lock, asked = client.lock("lock", timeout=lease_s), time.monotonic()
            if lock.acquire(blocking=False):
                granted = time.monotonic()
                time.sleep(0.1)
                holds.append((granted, min(time.monotonic(), asked + lease_s)))
                # The lease may have ended during a fault.
                with contextlib.suppress(redis.exceptions.LockNotOwnedError):
                    lock.reacquire()
                    lock.release()
                    record(number)

    rivals = [threading.Thread(target=compete) for _ in range(3)]
    for rival in rivals:
        rival.start()
    for rival in rivals:
        rival.join()
    for (_, end), (start, _) in itertools.pairwise(sorted(hold for hold in holds if hold[0] < hold[1])):
        assert end <= start, "the lock had two holders"


def fail(failure):
    traceback.print_exception(failure.exc_value, file=sys.__stderr__)
    os._exit(1)


if __name__ == "__main__":
    threading.excepthook = fail
    sys.dont_write_bytecode = True
    {"celery": with_celery, "rq": with_rq, "lock": with_lock}[FRAMEWORK]()
