#!/usr/bin/env python3
"""Draws docs/benchmarks/chart.svg from the stored results. Run by `make bench`.

Each bar is Cairn's speed relative to PostgreSQL's, on a logarithmic axis, so that twice as fast and
half as fast have the same length.
"""

import html
import json
import math
import pathlib
import re

RESULTS = pathlib.Path(__file__).resolve().parents[2] / "docs" / "benchmarks"

# The title of each section, and for each bar its label, result file and a pattern for the row name.
SECTIONS = {
    "One node: transactions, 8 clients": [
        ("pgbench select-only, simple", "results", r"select-only, .*simple, 8 clients"),
        ("pgbench select-only, prepared", "results", r"select-only, .*prepared, 8 clients"),
        ("pgbench TPC-B, simple", "results", r"tpcb-like, .*simple, 8 clients"),
        ("pgbench TPC-B, prepared", "results", r"tpcb-like, .*prepared, 8 clients"),
        ("sysbench read-write", "results", r"sysbench oltp_read_write, read committed"),
        ("TPC-C (derived)", "tpcc", r"TPC-C"),
    ],
    "One node: loads and scans": [
        ("COPY", "results", r"COPY of [\d,]+ rows,"),
        ("pgbench -i", "results", r"pgbench -i"),
        ("TPC-H Q1", "results", r"TPC-H Q1 "),
        ("TPC-H Q3", "results", r"TPC-H Q3 "),
        ("count", "results", r"count over"),
    ],
    "Three nodes vs. two synchronous standbys: TPC-B, 8 clients": [
        (f"{label}, {mode}", "replicated", rf"tpcb-like, {mode}, 8 clients {pattern}")
        for label, pattern in [
            ("clients at the leaseholder", "at the leader"),
            ("clients at all nodes", "spread over the nodes$"),
            ("12 shards", "spread over the nodes, accounts"),
        ]
        for mode in ["simple", "prepared"]
    ],
}

WIDTH, ROW_HEIGHT, TOP = 720, 20, 58
# The x coordinate of ratio 1, and the length of a factor of 2.
AXIS, DOUBLING = 455, 140
FASTER, SLOWER, TEXT, GRID = "#2b6cb0", "#c05621", "#1a202c", "#cbd5e0"


def ratio_of(file, pattern):
    """Returns the ratio of the last matching row, which has the largest scale."""
    results = json.loads((RESULTS / f"{file}.json").read_text())
    rows = [row for value in results.values() if isinstance(value, list) for row in value]
    row = [row for row in rows if re.match(pattern, row["name"])][-1]
    return row["ratio"]


def x_of(ratio):
    """Returns the x coordinate of a ratio. Extreme values stop at the edge of the chart."""
    return AXIS + DOUBLING * min(max(math.log2(ratio), -1.4), 1.6)


def text(x, y, content, anchor="start", weight="normal"):
    attributes = f'x="{x:.0f}" y="{y}" text-anchor="{anchor}" font-weight="{weight}"'
    return f"<text {attributes}>{html.escape(content)}</text>"


def bar(y, label, ratio):
    end = x_of(ratio)
    color, value_x, anchor = (FASTER, end + 5, "start") if ratio >= 1 else (SLOWER, end - 5, "end")
    size = f'width="{abs(end - AXIS):.0f}" height="14"'
    return [
        text(24, y, label),
        f'<rect x="{min(end, AXIS):.0f}" y="{y - 11}" {size} fill="{color}"/>',
        text(value_x, y, f"{ratio:.2f}", anchor),
    ]


def draw():
    title = "Speed of Cairn relative to PostgreSQL 18, on 2 cores"
    body, y = [], TOP
    for section, bars in SECTIONS.items():
        y += ROW_HEIGHT + 6
        body.append(text(12, y, section, weight="bold"))
        for label, file, pattern in bars:
            y += ROW_HEIGHT
            body += bar(y, label, ratio_of(file, pattern))
    grid = []
    for ratio, label in [(0.5, "half as fast"), (1, "equal"), (2, "twice as fast")]:
        x = x_of(ratio)
        grid.append(f'<path d="M{x:.0f} {TOP}V{y + 8}" stroke="{GRID}"/>')
        grid.append(text(x, TOP - 6, label, "middle"))
    return svg(title, y + 20, grid + body)


def svg(title, height, elements):
    """Returns the lines of an SVG file that has the elements below a title."""
    size = f'width="{WIDTH}" height="{height}"'
    style = f'font-family="sans-serif" font-size="13" fill="{TEXT}"'
    return [
        f'<svg xmlns="http://www.w3.org/2000/svg" {size} {style} role="img">',
        f"<title>{title}</title>",
        f'<rect {size} fill="white"/>',
        text(12, 24, title, weight="bold"),
        *elements,
        "</svg>",
    ]


if __name__ == "__main__":
    (RESULTS / "chart.svg").write_text("\n".join(draw()) + "\n")
