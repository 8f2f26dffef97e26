"""Mirrors the bucket `m:` into a Redis, and changes node at every call. Prints its numbers of reports, repeats and resets.

python3 mirror.py REDIS_PORT FILE

The file has the ports of the nodes, and the word `done` once nothing more is written.
"""

import itertools
import pathlib
import sys
import time

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

target = redis.Redis(port=int(sys.argv[1]))
control = pathlib.Path(sys.argv[2])
calls = itertools.count()


def call(*words):
    """Tries one node after the other until one answers."""
    while True:
        ports = [word for word in control.read_text().split() if word.isdigit()]
        with redis.Redis(port=int(ports[next(calls) % len(ports)]), protocol=2, retry=Retry(NoBackoff(), 0)) as node:
            try:
                return node.execute_command(*words)
            except (redis.ConnectionError, redis.TimeoutError):
                time.sleep(0.01)
            except redis.ResponseError as error:
                if not str(error).startswith(("NOQUORUM", "BUSY")) and not isinstance(error, redis.exceptions.TryAgainError):
                    raise
                time.sleep(0.01)


def read(key):
    """Returns the command that writes a key's value, or none if it does not exist."""
    monotonic = ("DOT.WITH", "STRICT", "MONOTONIC")
    write, *read_all = {b"s": ("SET", "GET"), b"h": ("HSET", "HGETALL"), b"t": ("SADD", "SMEMBERS")}[key[2:3]]
    value = call(*monotonic, *read_all, key)
    return [write, key, *(value if isinstance(value, list) else [value])] if value else None


cursor, mirrored, reports, repeats, resets = "-", {}, 0, 0, 0
while True:
    is_done = "done" in control.read_text()
    try:
        cursor, changes = call("DOT.CHANGES", "m:", cursor, "COUNT", 50, *(() if is_done else ("BLOCK", 200)))
    except redis.ResponseError as error:
        assert str(error).startswith("RESET"), error
        cursor, mirrored, resets = "-", {}, resets + 1
        target.flushall()
        continue
    for key, state in changes:
        command = read(key) if state == b"changed" else None
        reports += 1
        repeats += key in mirrored and mirrored[key] == command
        mirrored[key] = command
        target.delete(key)
        if command:
            target.execute_command(*command)
    if is_done and not changes:
        break
print(reports, repeats, resets)
