"""The map of pycrdt, for dotted-laws. With the argument `finding`, it repeats the divergence without the harness."""
import sys
from pathlib import Path
from typing import Any

from pycrdt import Doc, Map

sys.path.insert(0, str(Path(__file__).parent.parent / "adapters"))
from laws import serve


class Replica:
    def __init__(self, replica: int) -> None:
        self.doc: Doc[Map[int]] = Doc(client_id=replica + 1)
        self.map = self.doc.get("map", type=Map)

    def edit(self, command: dict[str, Any]) -> bytes:
        updates: list[bytes] = []
        subscription = self.doc.observe(lambda event: updates.append(event.update))
        if "set" in command:
            self.map[command["set"][0]] = command["set"][1]
        else:
            del self.map[command["remove"]]
        self.doc.unobserve(subscription)
        return updates[0]

    def apply(self, update: bytes) -> None:
        self.doc.apply_update(update)

    def read(self) -> dict[str, int]:
        return {key: int(value) for key, value in self.map.items()}


def finding() -> None:
    writer, reader = Replica(0), Replica(1)
    updates = [writer.edit({"set": [key, value]}) for value, key in enumerate("xyx")]
    for update in reversed(updates):
        reader.apply(update)
    assert (writer.read(), reader.read()) == ({"x": 2, "y": 1}, {"y": 1})


if sys.argv[1:] == ["finding"]:
    finding()
else:
    serve(Replica)
