"""Serves a CRDT to dotted-laws. Copy this file next to yours, and call `serve` with your class."""
import json
import sys
from typing import Any

OPTIONAL = ("apply", "state", "merge", "save", "load", "compact", "undo", "size")


class Rejected(Exception):
    """Raise it in `edit` to skip a command."""


def serve(replica_class: Any, delivery: str = "causal") -> None:
    """The class takes a replica's id, and has `edit`, `read` and any of the OPTIONAL methods."""
    replicas: dict[int, Any] = {}
    output, sys.stdout = sys.stdout, sys.stderr  # so that `print` does no harm
    for line in sys.stdin:
        request = json.loads(line)
        op, replica = request["op"], request["replica"]
        answer: dict[str, Any] = {"result": None}
        try:
            if op == "hello":
                answer["result"] = {"ops": [it for it in OPTIONAL if hasattr(replica_class, it)], "delivery": delivery}
            elif op == "new":
                replicas[replica] = replica_class(replica)
            else:
                answer["result"] = getattr(replicas[replica], op)(*request["args"])
        except Rejected:
            answer = {"rejected": True}
        print(json.dumps(answer, default=list), file=output, flush=True)  # a set travels as an array
