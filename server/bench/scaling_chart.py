#!/usr/bin/env python3
"""Draws scaling.svg and rewrites the section "Results" of scaling.md, from scaling.json.

Run by `make scaling`. The files are in docs/benchmarks, or in the directory given as the argument.
"""

import json
import math
import pathlib
import re
import sys

from chart import FASTER, GRID, RESULTS, svg, text

CASES = {
    "read": "Read one row",
    "update": "Update one row",
    "insert": "Insert one row",
    "ledger": "Ledger",
    "ledger-affinity": "Ledger, with affinity",
    "tenant": "Tenant",
    "tenant-affinity": "Tenant, with affinity",
    "tpcc": "TPC-C (derived)",
}
# The clusters in the chart, and their colors. The detailed table has all clusters.
COLORS = {"1": GRID, "3": "#718096", "3:declared": "#90cdf4", "9:declared": FASTER}

TOP, BAR_HEIGHT, CASE_GAP = 96, 13, 12
# The x coordinates of capacity 0 and of the last grid line.
LEFT, RIGHT = 170, 670


def label_of(cluster):
    size, _, placement = cluster.partition(":")
    return ("1 node" if size == "1" else f"{size} nodes") + (f", {placement}" if placement else "")


def draw(results):
    bars = {case: {name: rows[name]["capacity"] for name in COLORS if name in rows} for case, rows in results.items()}
    limit = math.ceil(max(capacity for capacities in bars.values() for capacity in capacities.values()))
    scale = (RIGHT - LEFT) / limit
    body = [text(12, 42, "Derived from CPU time on one machine: transactions per CPU-second of the busiest node")]
    for n, (name, color) in enumerate(COLORS.items()):
        body.append(f'<rect x="{12 + 160 * n}" y="55" width="12" height="12" fill="{color}"/>')
        body.append(text(29 + 160 * n, 66, label_of(name)))
    y = TOP
    for case, capacities in bars.items():
        y += CASE_GAP
        body.append(text(12, y + len(capacities) * BAR_HEIGHT // 2 + 4, CASES[case]))
        for name, capacity in capacities.items():
            size = f'width="{capacity * scale:.0f}" height="{BAR_HEIGHT - 1}"'
            body.append(f'<rect x="{LEFT}" y="{y}" {size} fill="{COLORS[name]}"/>')
            body.append(text(LEFT + capacity * scale + 5, y + 11, f"{capacity:.1f}"))
            y += BAR_HEIGHT
    grid = []
    for capacity in range(limit + 1):
        x = LEFT + capacity * scale
        grid += [f'<path d="M{x:.0f} {TOP}V{y + 8}" stroke="{GRID}"/>', text(x, TOP - 6, str(capacity), "middle")]
    return svg("Capacity relative to three nodes with one shard", y + 20, grid + body)


def table(header, text_columns, rows):
    alignment = "|---" * text_columns + "|--:" * (len(header) - text_columns) + "|"
    first, *rest = (f"| {' | '.join(cells)} |" for cells in [header, *rows])
    return [first, alignment, *rest, ""]


def section(results):
    """Returns the lines of the section."""
    capacities, details, sources = [], [], set()
    for case, rows in results.items():
        capacities.append([f"`{case}`", *(f"{rows[name]['capacity']:.2f}" if name in rows else "" for name in COLORS)])
        for name in sorted(rows, key=lambda name: (int(name.partition(":")[0]), name)):
            row = rows[name]
            cells = "{load:g} {entries:.2f} {messages:.1f} {cpu_us:.0f} {skew:.2f} {errors}".format(**row).split()
            details.append([f"`{case}`", label_of(name), *cells, ", ".join(f"{run:.2f}" for run in row["capacities"])])
            sources.add("- {commit} on {date}, with {cores} cores and runs of {seconds} s".format(**row))
    header = ["Case", "Cluster", "Load", "Log entries", "Messages", "CPU, µs", "Skew", "Errors", "Capacity by run"]
    return [
        "## Results",
        "",
        "![Capacity relative to three nodes with one shard](scaling.svg)",
        "",
        "The median capacity of the runs:",
        "",
        *table(["Case", *map(label_of, COLORS)], 1, capacities),
        "The median cost of one transaction, summed over all nodes. *Load* is the factor applied to the",
        "case's rate, and *skew* is the CPU time of the busiest node over the mean.",
        "",
        *table(header, 2, details),
        "Measured at:",
        "",
        *sorted(sources),
        "",
    ]


def main():
    directory = pathlib.Path(sys.argv[1]) if sys.argv[1:] else RESULTS
    stored = json.loads((directory / "scaling.json").read_text())
    results = {case: stored[case] for case in CASES if case in stored}
    (directory / "scaling.svg").write_text("\n".join(draw(results)) + "\n")
    page = directory / "scaling.md"
    before, after = re.split(r"^## Results\n.*?(?=^## )", page.read_text(), flags=re.M | re.S)
    page.write_text(before + "\n".join(section(results)) + "\n" + after)


if __name__ == "__main__":
    main()
