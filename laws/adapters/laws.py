"""Serves a CRDT to dotted-laws. Copy this file next to yours, and call `serve` with your class."""
import json
import pickle
import sys
from collections.abc import Sequence
from typing import Any

OPTIONAL = (
    "apply", "state", "merge", "save", "load", "compact", "undo", "size",
    "set_wall_clock", "join_updates", "gc_report", "collect_garbage",
)


class Rejected(Exception):
    """Raise it in `edit` to skip a command."""


def serve(replica_class: Any, delivery: str = "any-order", *, replicas: int = 8, assumes: Sequence[str] = ()) -> None:
    """The class takes a replica's id, and has `edit`, `read` and any of the OPTIONAL methods.

    The other arguments narrow the check. See "Assumptions" in the README of `laws`.
    """
    instances: dict[int, Any] = {}
    output, sys.stdout = sys.stdout, sys.stderr  # so that `print` does no harm
    encode = json.JSONEncoder(default=list).encode  # a set is read as an array
    for request in map(json.loads, sys.stdin.buffer):
        op, replica, args = request["op"], request["replica"], request["args"]
        answer: dict[str, Any] = {"result": None}
        try:
            if op == "hello":
                ops = [it for it in OPTIONAL if hasattr(replica_class, it)]
                answer["result"] = {"ops": ops, "delivery": delivery, "replicas": replicas, "assumes": assumes}
            elif op == "new":
                instances[replica] = replica_class(replica)
            else:  # Updates and states are pickled, so that they come back with their types.
                if op not in ("edit", "set_wall_clock"):
                    args = [it and pickle.loads(bytes.fromhex(it)) for it in args]
                result = getattr(instances[replica], op)(*args)
                answer["result"] = result if op in ("read", "size") or result is None else pickle.dumps(result).hex()
        except Rejected:
            answer = {"rejected": True}
        output.write(encode(answer) + "\n")
        output.flush()
