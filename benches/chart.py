"""Draws the chart of docs/reference/performance.md from the output of the server's benchmark.

    python3 benches/chart.py < docs/images/performance.tsv > docs/images/performance.svg

That file has the lines of `cargo bench -p server --bench targets -- p1- p16- app-`.
"""

import math
import sys
from html import escape

ROW = 20
TOP = 70
PANEL = 450
LABEL = 170
AXIS = 250
SERIES = [("one node", "#1f6fc5"), ("three nodes", "#c4620a")]

# The label of each row, with its ratio in each series.
Rows = dict[str, list[float | None]]


def text(x: float, y: float, words: str, anchor: str = "middle", color: str = "#1d2329") -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" text-anchor="{anchor}" fill="{color}">{escape(words)}</text>'


def panel(left: int, title: str, ticks: list[float], rows: Rows) -> list[str]:
    """Draws ratios on a logarithmic axis."""

    def x_of(ratio: float) -> float:
        return left + LABEL + AXIS * math.log(ratio / ticks[0], ticks[-1] / ticks[0])

    bottom = TOP + ROW * len(rows)
    parts = [text(left + PANEL / 2, TOP - 24, title)]
    for tick in ticks:
        color = "#1d2329" if tick == 1 else "#e2e2e2"
        parts.append(f'<path d="M{x_of(tick):.0f} {TOP - 12}V{bottom - 8}" stroke="{color}"/>')
        parts.append(text(x_of(tick), bottom + 8, f"{tick:g}"))
    for index, (label, ratios) in enumerate(rows.items()):
        y = TOP + ROW * index
        parts.append(text(left + LABEL - 12, y + 4, label, "end"))
        parts.append(f'<path d="M{left + LABEL} {y}h{AXIS}" stroke="#f0f0f0"/>')
        for ratio, (_, color) in zip(ratios, SERIES, strict=True):
            if ratio is not None:
                parts.append(f'<circle cx="{x_of(ratio):.0f}" cy="{y}" r="5" fill="{color}" opacity=".85"/>')
    return parts


def main() -> None:
    ratios: dict[str, float] = {}
    for line in sys.stdin:
        name, *columns = line.rstrip("\n").split("\t")
        if name.startswith(("p1-", "p16-", "three-nodes-p", "app-")):
            ratios[name] = float(columns[-1])
    throughput: Rows = {}
    applications: Rows = {}
    for name, ratio in ratios.items():
        kind, _, command = name.partition("-")
        if kind in ("p1", "p16"):
            label = command.upper().replace("-1KIB", " 1 KiB") + (", pipelined" if kind == "p16" else "")
            throughput[label] = [ratio, ratios.get(f"three-nodes-{name}")]
        elif name.startswith("app-one-") and name.endswith("/redis-server"):
            label = name.removeprefix("app-one-").removesuffix("/redis-server").replace("-", " ")
            applications[label] = [ratio, ratios.get(name.replace("-one-", "-three-", 1))]
    if not throughput or not applications:
        sys.exit("the input lacks the benchmark's lines for throughput (p1-, p16-) or applications (app-)")
    height = TOP + ROW * max(len(throughput), len(applications)) + 20
    size = f'width="{2 * PANEL}" height="{height}"'
    print(f'<svg xmlns="http://www.w3.org/2000/svg" {size} viewBox="0 0 {2 * PANEL} {height}"')
    print(f' font-family="sans-serif" font-size="13"><rect {size} fill="#fff"/>')
    for index, (label, color) in enumerate(SERIES):
        print(text(PANEL - 60 + 120 * index, 18, f"● {label}", color=color))
    print(*panel(0, "Throughput, relative to Redis: right is better", [0.25, 0.5, 1, 2], throughput), sep="\n")
    ticks = [0.5, 1, 2, 5, 10, 20, 50, 100]
    print(*panel(PANEL, "CPU time, relative to Redis: left is better", ticks, applications), sep="\n")
    print("</svg>")


if __name__ == "__main__":
    main()
