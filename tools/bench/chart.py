"""Draws the chart that summarizes the comparisons with PostgreSQL.

Each bar is Cairn's speed relative to PostgreSQL's, on a logarithmic axis, so that twice as fast and
half as fast have the same length.
"""

import html
import math
import re
import statistics

# The title of each section, and for each bar its label, result file and a pattern for the row name,
# and the field of the row if that is not "ratio".
# A bar for several rows shows their geometric mean, and is followed by a bar for the worst of them.
SECTIONS = {
    "Three zones 1 ms apart, vs. two synchronous standbys": [
        ("help desk, away from the leaseholder", "zones-helpdesk", ""),
        ("help desk, distributed, at all nodes", "zones-distributed", ""),
        ("everyday, away from the leaseholder", "zones-everyday", ""),
    ],
    "One node: a table of twice the cache, in use": [
        ("all steps", "busy", r"(?!.*until idle$)"),
        ("reports after updates", "busy", r"reports, after"),
        ("page of 20 rows by index", "busy", r".*page of 20"),
    ],
    "One node: transactions, 8 clients": [
        ("pgbench select-only, simple", "results", r"select-only, .*simple, 8 clients"),
        ("pgbench select-only, prepared", "results", r"select-only, .*prepared, 8 clients"),
        ("pgbench TPC-B, simple", "results", r"tpcb-like, .*simple, 8 clients"),
        ("pgbench TPC-B, prepared", "results", r"tpcb-like, .*prepared, 8 clients"),
        ("sysbench read-write", "results", r"sysbench oltp_read_write, read committed"),
        ("sysbench write-only", "results", r"sysbench oltp_write_only"),
        ("TPC-C (derived)", "tpcc", r"TPC-C"),
    ],
    "One node: loads": [
        ("COPY", "results", r"COPY of [\d,]+ rows,"),
        ("pgbench -i", "results", r"pgbench -i"),
        ("CREATE INDEX", "results", r"CREATE INDEX"),
    ],
    "One node: analytics, first run": [("TPC-H (derived)", "tpch", "", "first_run"), ("TPC-DS (derived)", "tpcds", "", "first_run")],
    "One node: analytics, repeated on unchanged tables": [("TPC-H (derived)", "tpch", ""), ("TPC-DS (derived)", "tpcds", "")],
    "Everyday statements": [
        ("one node", "everyday", ""),
        ("small cache", "everyday-small-cache", ""),
        ("node without the lease", "everyday-remote", ""),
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
AXIS, DOUBLING = 520, 50
FASTER, SLOWER, TEXT, GRID = "#2b6cb0", "#c05621", "#1a202c", "#cbd5e0"


def bars_of(label, results, pattern, field="ratio"):
    """Returns the label and ratio of each bar for the matching rows. A trial run may have none."""
    rows = [row for value in results.values() if isinstance(value, list) for row in value if isinstance(row, dict)]
    ratios = {row["name"]: row[field] for row in rows if re.match(pattern, row["name"])}
    if len(ratios) <= 1:
        return [(label, ratio) for ratio in ratios.values()]
    worst = min(ratios, key=ratios.get)
    return [(f"{label}, mean of {len(ratios)}", statistics.geometric_mean(ratios.values())), (f"– worst: {worst}", ratios[worst])]


def x_of(ratio):
    """Returns the x coordinate of a ratio. Extreme values stop at the edge of the chart."""
    return AXIS + DOUBLING * min(max(math.log2(ratio), -4.5), 3.1)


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


def draw(load):
    """Returns the lines of the SVG file. `load` returns the results with a given name."""
    title = "Speed of Cairn relative to PostgreSQL 18"
    body, y, sources = [], TOP, []
    for section, bars in SECTIONS.items():
        y += ROW_HEIGHT + 6
        body.append(text(12, y, section, weight="bold"))
        for label, file, *selection in bars:
            sources.append(load(file))
            for name, ratio in bars_of(label, sources[-1], *selection):
                y += ROW_HEIGHT
                body += bar(y, name, ratio)
    grid = []
    for ratio, label in zip([1 / 8, 1 / 4, 1 / 2, 1, 2, 4, 8], ["1/8", "1/4", "1/2", "equal", "2", "4", "8"]):
        x = x_of(ratio)
        grid.append(f'<path d="M{x:.0f} {TOP}V{y + 8}" stroke="{GRID}"/>')
        grid.append(text(x, TOP - 6, label, "middle"))
    return svg(title, y + 20, grid + body, sources)


def svg(title, height, elements, sources):
    """Returns the lines of an SVG file with a title, the elements, and the commits of `sources`."""
    commits, cores = (", ".join(sorted({str(results[key]) for results in sources})) for key in ("commit", "cores"))
    size = f'width="{WIDTH}" height="{height + 20}"'
    style = f'font-family="sans-serif" font-size="13" fill="{TEXT}"'
    return [
        f'<svg xmlns="http://www.w3.org/2000/svg" {size} {style} role="img">',
        f"<title>{title}</title>",
        f'<rect {size} fill="white"/>',
        text(12, 24, title, weight="bold"),
        *elements,
        text(12, height + 8, f"Measured at {commits} on {cores} cores"),
        "</svg>",
    ]
