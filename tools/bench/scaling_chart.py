"""Formats the results of scaling.py as a chart and as tables."""

import math

from chart import FASTER, GRID, svg, text

CASES = {
    "read": "Read one row",
    "update": "Update one row",
    "insert": "Insert one row",
    "ledger": "Ledger",
    "ledger-affinity": "Ledger, with affinity",
    "tenant": "Tenant",
    "tenant-affinity": "Tenant, with affinity",
    "schema": "Schema per tenant",
    "schema-affinity": "Schema, with affinity",
    "tpcc": "TPC-C (derived)",
}
# The clusters in the chart, and their colors. The detailed table has all clusters.
COLORS = {"1": GRID, "3": "#718096", "3:declared": "#90cdf4", "9:declared": FASTER}

TOP, BAR_HEIGHT, CASE_GAP = 96, 13, 12
# The x coordinates of capacity 0 and of the last grid line.
LEFT, RIGHT = 170, 670


def cases(results):
    return [(case, results[case]) for case in CASES if case in results]


def label_of(cluster):
    size, _, placement = cluster.partition(":")
    return ("1 node" if size == "1" else f"{size} nodes") + (f", {placement}" if placement else "")


def draw(results):
    """Returns the lines of the SVG file."""
    bars = {case: {name: rows[name]["capacity"] for name in COLORS if name in rows} for case, rows in cases(results)}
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
    return svg("Capacity relative to three nodes with one shard", y + 20, grid + body, [results])


def table(header, text_columns, rows):
    alignment = "|---" * text_columns + "|--:" * (len(header) - text_columns) + "|"
    first, *rest = (f"| {' | '.join(cells)} |" for cells in [header, *rows])
    return [first, alignment, *rest, ""]


def report(results):
    """Returns the tables as Markdown."""
    capacities, details = [], []
    for case, rows in cases(results):
        capacities.append([f"`{case}`", *(f"{rows[name]['capacity']:.2f}" if name in rows else "" for name in COLORS)])
        for name in sorted(rows, key=lambda name: (int(name.partition(":")[0]), name)):
            row = rows[name]
            cells = "{load:g} {seconds} {entries:.2f} {messages:.1f} {cpu_us:.0f} {skew:.2f} {errors}".format(**row).split()
            details.append([f"`{case}`", label_of(name), *cells, ", ".join(f"{run:.2f}" for run in row["capacities"])])
    header = ["Case", "Cluster", "Load", "Run, s", "Log entries", "Messages", "CPU, µs", "Skew", "Errors", "Capacity by run"]
    lines = [
        "![Capacity relative to three nodes with one shard](scaling.svg)",
        "",
        "The median capacity of the runs:",
        "",
        *table(["Case", *map(label_of, COLORS)], 1, capacities),
        "The median cost of one transaction, summed over all nodes. *Load* is the factor applied to the",
        "case's rate, and *skew* is the CPU time of the busiest node over the mean.",
        "",
        *table(header, 2, details),
    ]
    return "\n".join(lines)
