"""Times the commands of each collection type beside redis-server, by the size of their key.

    python3 benches/commands.py target/release/dotted [--nodes 3] [--sizes 1 100] [--only ZADD] > commands.tsv

It prints the CPU time of all servers for one run, in µs. A command that changes the size of its key is timed with one that changes it back.
Both servers sync every second. The peer of three nodes is a primary with two replicas, which waits for neither.
"""

import argparse
import random
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from itertools import chain

PORT = 15600
PIPELINE = 16
# A measurement ends at either bound.
SECONDS = 0.04
MAX_RUNS = 2_000
# `@` is the key, `#` the number of a random element, `~` that of the middle one, and `^` counts up.
COMMANDS = {
    "hash": (
        "HSET @ {}",
        "f# v#",
        (
            "HGET @ f#|HMGET @ f# f# f#|HEXISTS @ f#|HLEN @|HSTRLEN @ f#|HGETALL @|HKEYS @|HVALS @|HSCAN @ 0|HRANDFIELD @"
            "|HRANDFIELD @ 10 WITHVALUES|HSET @ f# v^|HSETNX @ f# v|HINCRBY @ n 1|HINCRBYFLOAT @ x 0.5|HSET @ new v;HDEL @ new"
        ),
    ),
    "set": (
        "SADD @ {}",
        "m#",
        (
            "SISMEMBER @ m#|SMISMEMBER @ m# m# m#|SCARD @|SMEMBERS @|SSCAN @ 0|SRANDMEMBER @|SRANDMEMBER @ 10|SINTER @ @2"
            "|SINTERCARD 2 @ @2|SUNION @ @2|SDIFF @ @2|SINTERSTORE @3 @ @2|SUNIONSTORE @3 @ @2|SDIFFSTORE @3 @ @2|SADD @ m#"
            "|SADD @ new;SREM @ new|SMOVE @ @3 m~;SMOVE @3 @ m~|SORT @ ALPHA LIMIT 0 10|SADD @ n^;SPOP @"
        ),
    ),
    "zset": (
        "ZADD @ {}",
        "# m#",
        (
            "ZSCORE @ m#|ZMSCORE @ m# m# m#|ZCARD @|ZRANK @ m#|ZREVRANK @ m#|ZCOUNT @ # +inf|ZRANGE @ 0 9 WITHSCORES"
            "|ZREVRANGE @ 0 9|ZRANGEBYSCORE @ # +inf LIMIT 0 10|ZRANGE @ 0 -1|ZSCAN @ 0|ZRANDMEMBER @|ZINTER 2 @ @2"
            "|ZINTERCARD 2 @ @2|ZUNION 2 @ @2|ZDIFF 2 @ @2|ZINTERSTORE @3 2 @ @2|ZUNIONSTORE @3 2 @ @2|ZDIFFSTORE @3 2 @ @2"
            "|ZRANGESTORE @3 @ 0 9|ZADD @ # m#|ZINCRBY @ 1 m#|ZADD @ # new;ZREM @ new|ZADD @ -1 new;ZPOPMIN @"
            "|ZADD @ 1e9 new;ZPOPMAX @|ZADD @ -1 new;ZMPOP 1 @ MIN|ZADD @ -1 new;ZREMRANGEBYRANK @ 0 0"
            "|ZADD @ -1 new;ZREMRANGEBYSCORE @ -1 -1"
        ),
    ),
    "list": (
        "RPUSH @ {}",
        "e#",
        (
            "LLEN @|LINDEX @ #|LRANGE @ 0 9|LRANGE @ ~ -1|LPOS @ e~|SORT @ ALPHA LIMIT 0 10|LSET @ ~ e~"
            "|LINSERT @ BEFORE e~ new;LREM @ 1 new|LPUSH @ new;LPOP @|RPUSH @ new;RPOP @|LPUSH @ new;LTRIM @ 1 -1"
            "|LPUSH @ new;LMPOP 1 @ LEFT|LMOVE @ @ LEFT RIGHT"
        ),
    ),
    "stream": (
        "XADD @ {}",
        "1-#1 f v#",
        (
            "XLEN @|XRANGE @ 1-#1 + COUNT 10|XREVRANGE @ + - COUNT 10|XRANGE @ - +|XREAD COUNT 10 STREAMS @ 1-#"
            "|XINFO STREAM @|XADD @ MAXLEN ~1 * f v|XADD @ * f v;XREADGROUP GROUP g c NOACK COUNT 1 STREAMS @ >"
        ),
    ),
    "any": ("SADD @ {}", "m#", "TYPE @|EXPIRE @ 1000;PERSIST @|RENAME @ @3;RENAME @3 @|COPY @ @3 REPLACE|DUMP @"),
}
# The first argument is the length of the first command.
SCRIPT = "local n = ARGV[1] + 1 redis.call(unpack(ARGV, 2, n)) if #ARGV > n then redis.call(unpack(ARGV, n + 1)) end"


def encode(*words: str) -> bytes:
    return (f"*{len(words)}\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in words)).encode()


@dataclass
class System:
    link: socket.socket
    processes: list[subprocess.Popen[bytes]]

    def exchange(self, requests: bytes) -> None:
        self.link.sendall(requests + encode("ECHO", "the end"))
        replies = bytearray(b"\r\n")
        while not replies.endswith(b"the end\r\n"):
            replies += self.link.recv(1 << 20) or sys.exit("the server has closed the connection")
        for error in (b"\r\n-ERR", b"\r\n-WRONG", b"\r\n-NO", b"\r\n-BUSY", b"\r\n-TRY"):
            if error in replies:
                raise RuntimeError(bytes(replies[replies.index(error) + 2 :][:100]))

    def cpu_seconds(self) -> float:
        # Linux derives the id of a process' CPU clock from its pid.
        return sum(time.clock_gettime((~process.pid << 3) | 2) for process in self.processes)

    def wait_until_idle(self) -> None:
        for _ in range(200):
            before = self.cpu_seconds()
            time.sleep(0.02)
            if self.cpu_seconds() - before < 0.002:
                return


def start(stack: ExitStack, commands: list[str], port: int) -> System:
    processes = []
    for at, command in enumerate(commands):
        folder = stack.enter_context(tempfile.TemporaryDirectory())
        process = subprocess.Popen([*command.split(), folder], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        stack.callback(process.wait)
        stack.callback(process.kill)
        processes.append(process)
        time.sleep(3 if at else 1)
    link = stack.enter_context(socket.create_connection(("127.0.0.1", port)))
    link.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return System(link, processes)


def fill(system: System, kind: str, size: int) -> None:
    """Writes a key, and a second one with half of its elements. Up to 10,000 are written one at a time."""
    command, element, _ = COMMANDS[kind]
    per_command = 1 if size <= 10_000 or kind == "stream" else 100
    system.exchange(encode("FLUSHALL"))
    for key, numbers in (("k", range(size)), ("k2", range(0, size if "set" in kind else 0, 2))):
        chunks = (numbers[at : at + per_command] for at in range(0, len(numbers), per_command))
        lines = [command.format(" ".join(element.replace("#", str(n)) for n in chunk)) for chunk in chunks]
        for at in range(0, len(lines), 500):
            system.exchange(b"".join(encode(*line.replace("@", key).split()) for line in lines[at : at + 500]))
    if kind == "stream":
        system.exchange(encode("XGROUP", "CREATE", "k", "g", "$"))


def runs(template: str, size: int, mode: str) -> Iterator[bytes]:
    rng = random.Random(1)
    template = template.replace("@", "k").replace("~1", str(size)).replace("~", str(size // 2))
    for count in range(sys.maxsize):
        first, *rest = template.replace("^", f"{mode}{count}").split("#")
        line = first + "".join(f"{rng.randrange(size)}{part}" for part in rest)
        commands = [command.split() for command in line.split(";")]
        if mode == "script":
            yield encode("EVAL", SCRIPT, "3", "k", "k2", "k3", str(len(commands[0])), *chain(*commands))
        else:
            yield b"".join(encode(*command) for command in commands)


def microseconds(system: System, requests: Iterator[bytes], at_once: int) -> float:
    system.wait_until_idle()
    began = system.cpu_seconds()
    # The first run builds indexes and fills caches. It counts only if it is so long that there is no time for another.
    system.exchange(next(requests))
    first = system.cpu_seconds() - began
    if first > 25 * SECONDS:
        return first * 1e6
    count = 0
    began = system.cpu_seconds()
    while count < MAX_RUNS and system.cpu_seconds() - began < SECONDS:
        batch = at_once if count else 1
        system.exchange(b"".join(next(requests) for _ in range(batch)))
        count += batch
    return (system.cpu_seconds() - began) / count * 1e6


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program")
    parser.add_argument("--nodes", type=int, choices=[1, 3], default=1)
    parser.add_argument("--sizes", type=int, nargs="+", default=[1, 100, 10_000, 1_000_000])
    parser.add_argument("--modes", nargs="+", default=["alone", "pipelined", "script"])
    parser.add_argument("--only", nargs="+", default=[""], help="the starts of the commands to time")
    parser.add_argument("--flags", default="", help="further flags for the nodes")
    options = parser.parse_args()
    ours = []
    theirs = []
    for at in range(options.nodes):
        join = f"--join 127.0.0.1:{PORT + 10_000}" if at else ""
        flags = f"--durability interval --timeout-ms 60000 {options.flags} {join}"
        ours.append(f"{options.program} serve --listen 127.0.0.1:{PORT + at} {flags} --data")
        follow = f"--replicaof 127.0.0.1 {PORT + 10}" if at else ""
        flags = f"--appendonly yes --auto-aof-rewrite-percentage 0 --repl-diskless-sync-delay 0 {follow}"
        theirs.append(f"redis-server --port {PORT + 10 + at} --save 999999 999999 {flags} --dir")
    with ExitStack() as stack:
        systems = [start(stack, ours, PORT), start(stack, theirs, PORT + 10)]
        print("command\telements\tmode\tdotted\tredis\tratio")
        for size in options.sizes:
            for kind, (*_, templates) in COMMANDS.items():
                wanted = [it for it in templates.split("|") if it.startswith(tuple(options.only))]
                for system in systems if wanted else []:
                    fill(system, kind, size)
                for template in wanted:
                    for mode in options.modes:
                        at_once = 1 if mode == "alone" else PIPELINE
                        dotted, redis = (microseconds(it, runs(template, size, mode), at_once) for it in systems)
                        print(f"{template}\t{size}\t{mode}\t{dotted:.1f}\t{redis:.1f}\t{dotted / redis:.2f}", flush=True)


if __name__ == "__main__":
    main()
