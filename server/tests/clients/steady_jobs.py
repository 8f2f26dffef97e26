"""Celery, RQ or channels under a steady load, until the key `stop` exists. Every job must run once.

Arguments: the port of a node, and the framework. The key `progress:<framework>` counts the jobs.
"""

import asyncio
import itertools
import os
import sys
import threading
import time

import redis

PORT, FRAMEWORK = int(sys.argv[1]), sys.argv[2]
# On a loaded machine, a command can take longer than redis-py's default timeout while nodes join.
PATIENT = {"socket_timeout": 60}
client = redis.Redis(port=PORT, **PATIENT)


def numbers():
    for number in itertools.takewhile(lambda _: not client.exists("stop"), itertools.count()):
        yield number
        client.incr(f"progress:{FRAMEWORK}")
        time.sleep(0.02)


def with_celery():
    import celery
    from celery.contrib.testing.worker import start_worker

    url = f"redis://127.0.0.1:{PORT}/0"
    app = celery.Celery("steady", broker=url, backend=url)
    app.conf.update(broker_transport_options=PATIENT, redis_socket_timeout=PATIENT["socket_timeout"])
    runs = []

    @app.task
    def work(number):
        runs.append(number)
        return number

    with start_worker(app, pool="threads", concurrency=2, perform_ping_check=False, shutdown_timeout=30):
        results = [work.delay(number) for number in numbers()]
        assert [result.get(timeout=60) for result in results] == list(range(len(results)))
    assert sorted(runs) == list(range(len(results))), runs


def with_rq():
    import rq

    queue = rq.Queue(connection=client)
    jobs = []

    def produce():
        jobs.extend(queue.enqueue(abs, -number) for number in numbers())

    producer = threading.Thread(target=produce)
    producer.start()
    while producer.is_alive() or queue.count:
        rq.SimpleWorker([queue], connection=client).work(max_idle_time=2, logging_level="WARNING")
    assert len(jobs) == int(client.get("progress:rq"))
    assert [[it.return_value for it in job.results()] for job in jobs] == [[n] for n in range(len(jobs))]


async def with_channels():
    from channels_redis.core import RedisChannelLayer

    layer = RedisChannelLayer(hosts=[{"host": "127.0.0.1", "port": PORT, **PATIENT}])
    members = [await layer.new_channel(), "worker"]
    for member in members:
        await layer.group_add("room", member)
    for number in numbers():
        await layer.group_send("room", {"type": "count", "number": number})
        for member in members:
            assert await layer.receive(member) == {"type": "count", "number": number}


{"celery": with_celery, "rq": with_rq, "channels": lambda: asyncio.run(with_channels())}[FRAMEWORK]()
# Threads of theirs may still wait for jobs.
os._exit(0)
