#!/usr/bin/env python3
"""Records a soak test in journal.jsonl, and derives the verdict, soak.md and its charts from that.

Run it with the output directory to report on a test that is still running or was interrupted.
"""

import collections
import contextlib
import json
import math
import pathlib
import re
import statistics
import sys
import threading
import time
import traceback

from chart import GRID, text

# The errors that an application must retry (docs/user/transactions.md), other than 40003.
ROLLED_BACK = {"40001", "40P01", "57P03"}
# In a shorter run, caches and logs are still filling after the first quarter.
MIN_GROWTH_SECONDS = 1800
MIN_DATA_TO_CACHE = 10
COLORS = ["#1a202c", "#2b6cb0", "#c05621", "#2f855a", "#805ad5", "#d53f8c", "#b7791f", "#319795", "#a0aec0"]

# The file name and title of each chart, and the field that it shows for all sources that have it.
CHARTS = [
    ("memory", "Resident anonymous memory, MiB", "memory_mib"),
    ("heap", "Heap without caches and memtables, MiB", "sql_memory_bytes"),
    ("disk", "Disk space, MiB", "disk_mib"),
    ("descriptors", "File descriptors", "descriptors"),
    ("latency", "Median latency with retries, ms", "median_ms"),
    ("latency-max", "Maximum latency with retries, ms", "max_ms"),
    ("steal", "CPU steal time, %", "steal_percent"),
    ("archive-lag", "Lag of the continuous backup, s", "backup_archive_lag_seconds"),
    ("slot-lag", "Lag of the subscriber, s", "replication_slot_lag_seconds"),
]
# The title, source and field of each value that must level off, and the increase that is tolerated
# in addition to 10%. Disk space is summed, because replicas move between the nodes.
BOUNDED = [
    ("Heap of node 1, MiB", "node-1", "sql_memory_bytes", 8),
    ("Other memory of node 1, without memtables, MiB", "node-1", "other_memory_bytes", 16),
    ("File descriptors of node 1", "node-1", "descriptors", 16),
    ("Threads of node 1", "node-1", "threads", 8),
    ("Disk space of all stores, MiB", "cluster", "stores_mib", 64),
    ("Disk space of the backups, MiB", "backups", "disk_mib", 64),
    ("Shards", "node-1", "shards", 2),
    ("Lag of the continuous backup, s", "node-1", "backup_archive_lag_seconds", 10),
    ("Lag of the subscriber, s", "node-1", "replication_slot_lag_seconds", 20),
    ("Median latency of a transfer, ms", "transfer-1", "median_ms", 20),
]


class Journal:
    """The samples, events and failures of a run, written as they happen. All threads share it."""

    def __init__(self, directory):
        self.file, self.lock = open(directory / "journal.jsonl", "w"), threading.RLock()
        self.start = time.monotonic()
        self.outcomes = collections.defaultdict(collections.Counter)
        self.latencies = collections.defaultdict(list)

    def now(self):
        return time.monotonic() - self.start

    def write(self, kind, value):
        # The time of day is in UTC, as in the nodes' logs.
        entry = {"seconds": round(self.now(), 1), "time": time.strftime("%T", time.gmtime()), kind: value}
        with self.lock:
            print(json.dumps(entry), file=self.file, flush=True)
            if kind in ("event", "failure"):
                print(f"{entry['time']} {kind}: {value}", file=sys.stderr, flush=True)

    def event(self, message):
        self.write("event", message)

    def fail(self, source, message):
        self.write("failure", " ".join(f"{source}: {message}".split())[:1000])

    def count(self, source, outcome, seconds=None):
        """Counts an outcome. Sources with the same prefix before a slash share a line in the charts."""
        with self.lock:
            self.outcomes[source][outcome] += 1
            if seconds is not None:
                self.latencies[source.partition("/")[0]].append(1000 * seconds)

    def error(self, source, error, node="node-1", was_stopped=False, was_paused=False):
        """Records a SQL error, as a failure unless the state of the node during the operation explains it."""
        code = error.sqlstate or "connection lost"
        self.count(source, code)
        # An unknown outcome ends the session if the transaction has changed a temporary table.
        is_unknown = code == "40003" or code == "57P01" and "unknown outcome" in str(error)
        # A paused node cannot report its locks to a new leaseholder.
        has_lost_locks = was_paused and code == "57P01" and "advisory locks were lost" in str(error)
        if code in ROLLED_BACK or is_unknown or has_lost_locks or was_stopped and error.sqlstate in (None, "57P01"):
            self.write("error", f"{source}: {code} at {node}: {error}")
        else:
            self.fail(source, f"{code} at {node}: {error}")

    @contextlib.contextmanager
    def checking(self, source):
        """Records an exception as a failure, and continues after the block."""
        try:
            yield
        except (AssertionError, SystemExit) as error:
            self.fail(source, error)
        except Exception as error:
            traceback.print_exc()
            self.fail(source, f"{type(error).__name__}: {error}")

    def sample(self, sources):
        """Writes the fields of each source, and the latencies since the last sample."""
        with self.lock:
            for name, values in self.latencies.items():
                sources[name] = {"median_ms": statistics.median(values), "max_ms": max(values)}
            self.latencies.clear()
            self.write("sample", sources)
            self.write("outcomes", self.outcomes)


def series(samples, source, field):
    """Returns pairs of seconds and value, with bytes converted to MiB."""
    unit = 1 << 20 if field.endswith("_bytes") else 1
    return [(at, sample[source][field] / unit) for at, sample in samples if field in sample.get(source, {})]


def growth(points, seconds, tolerance):
    """Returns the levels in the last 3 quarters of a run, and whether they keep rising.

    A level is the lower quartile, which disregards the peaks of compactions and faults. A single
    step, as when a node gains a replica, is not growth. A quarter without samples has the level NaN.
    """
    quarters = [sorted(value for at, value in points if n < 4 * at / seconds <= n + 1) for n in (1, 2, 3)]
    first, second, third = levels = [values[len(values) // 4] if values else math.nan for values in quarters]
    limit = tolerance + first / 10
    return levels, third - first > limit and min(second - first, third - second) > limit / 4


def draw(title, lines, seconds, is_logarithmic):
    left, right, top, bottom = 60, 610, 45, 245
    highest = max(1, *(value for points in lines.values() for _, value in points))
    if is_logarithmic:
        ticks = [10**n for n in range(int(math.log10(highest)) + 2)]
    else:
        step = next(m * 10**n for n in range(12) for m in (1, 2, 5) if 6 * m * 10**n >= highest)
        ticks = range(0, math.ceil(highest) + step, step)
    scale = (lambda value: math.log(max(value, 1))) if is_logarithmic else float

    def x_of(at):
        return round(left + (right - left) * at / seconds)

    def y_of(value):
        return round(bottom - (bottom - top) * scale(value) / scale(ticks[-1]))

    size = f'width="{right + 110}" height="{bottom + 30}"'
    body = [f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="13">']
    body += [f'<rect {size} fill="white"/>', text(12, 24, title, weight="bold")]
    for tick in ticks:
        body.append(f'<path d="M{left} {y_of(tick)}H{right}" stroke="{GRID}"/>')
        body.append(text(left - 6, y_of(tick) + 4, f"{tick:,}", "end"))
    for minute in range(0, int(seconds / 60) + 1, max(1, round(seconds / 360))):
        body.append(text(x_of(60 * minute), bottom + 18, f"{minute} min", "middle"))
    for n, ((name, points), color) in enumerate(zip(lines.items(), COLORS)):
        path = " ".join(f"{x_of(at)},{y_of(value)}" for at, value in points)
        body.append(f'<polyline points="{path}" fill="none" stroke="{color}"/>')
        body.append(f'<rect x="{right + 10}" y="{top + 18 * n}" width="10" height="10" fill="{color}"/>')
        body.append(text(right + 25, top + 18 * n + 10, name))
    return "\n".join(body) + "\n</svg>\n"


def table(header, rows):
    return [f"| {' | '.join(map(str, cells))} |" for cells in [header, ["---"] * len(header), *rows]] + [""]


def resource_sections(directory, samples, run, failures):
    """Draws the charts, and returns the lines about the samples. Appends to `failures`."""
    seconds, sources = samples[-1][0], sorted({source for _, sample in samples for source in sample})
    rows = []
    for node in (source for source in sources if source.startswith("node-")):
        sizes = [[value for _, value in series(samples, node, field)] or [0] for field in ("live_mib", "table_bytes")]
        ratios = [statistics.median(values) / run["cache_mib"] for values in sizes]
        rows.append([node, *(f"{ratio:.1f}" for ratio in ratios)])
        if min(ratios) < MIN_DATA_TO_CACHE:
            failures.append(f"{node}: its data was only {min(ratios):.1f} times the cache")
    lines = ["## Data", "", "The median size over the run, as a multiple of the cache:", ""]
    lines += table(["Node", "Live values", "Compressed SST files"], rows)

    # Memtables have a fixed limit, but their size varies by more than the tolerance. They would
    # both hide and imitate a leak.
    for node in (sample["node-1"] for _, sample in samples if "memtable_bytes" in sample["node-1"]):
        node["other_memory_bytes"] = node["memory_mib"] * 2**20 - node["sql_memory_bytes"] - node["memtable_bytes"]
    rows = []
    for title, source, field, tolerance in BOUNDED:
        levels, grows = growth(series(samples, source, field), seconds, tolerance)
        verdict = "lacks samples" if math.isnan(sum(levels)) else "grows" if grows else "within tolerance"
        if seconds < MIN_GROWTH_SECONDS:
            verdict = "run too short"
        elif verdict != "within tolerance":
            failures.append(f"{title}: {verdict}")
        rows.append([title, *(f"{level:,.0f}" for level in levels), verdict])
    lines += ["## Growth", "", "The lower quartile in each quarter of the run after the first:", ""]
    lines += table(["Value", "Second", "Third", "Fourth", "Verdict"], rows)
    lines += [
        "The backups take longer than an hour to level off. An incremental backup holds all changes to a",
        "segment since its base, until they reach a third of the segment and it gets a new base.",
        "",
    ]

    for name, title, field in CHARTS:
        if points := {source: found for source in sources if (found := series(samples, source, field))}:
            (directory / f"soak-{name}.svg").write_text(draw(title, points, seconds, field.endswith("_ms")))
            lines += [f"![{title}](soak-{name}.svg)", ""]
    return lines


def report(directory):
    """Writes soak.md and its charts, and returns one line for each kind of failure."""
    entries = [json.loads(line) for line in (directory / "journal.jsonl").read_text().splitlines()]

    def all_of(kind):
        return [entry[kind] for entry in entries if kind in entry]

    run, failures = all_of("run")[0], all_of("failure")
    if not all_of("finished"):
        failures.append("the run has not finished")
    for log in sorted(directory.glob("*.log")):
        failures += [f"{log.stem}: {line}" for line in log.read_text(errors="replace").splitlines() if "panicked" in line]
    samples = [(entry["seconds"], entry["sample"]) for entry in entries if "sample" in entry]
    lines = ["## Final checks", "", *table(["Check", "Result", "Seconds"], all_of("check"))]
    if samples:
        rows = [
            [name, f"{counts.pop('ok', 0):,}", ", ".join(f"{code}: {n:,}" for code, n in sorted(counts.items()))]
            for name, counts in sorted(all_of("outcomes")[-1].items())
        ]
        lines += ["## Operations, faults and moves", "", *table(["Kind", "Completed", "Errors"], rows)]
        lines += resource_sections(directory, samples, run, failures)

    kinds = collections.defaultdict(list)
    for failure in failures:
        kinds[re.sub(r"\w*\d\w*", "", failure)].append(failure)
    failures = [same[0] + (f" (and {len(same) - 1} similar)" if same[1:] else "") for same in kinds.values()]
    summary = (
        "Written by `make soak` for {version}.\n"
        "Five nodes with TLS and {cache_mib} MiB of cache each shared {cores} cores for {minutes:g} minutes.\n"
        "Node 1 is paused but not restarted, so leaks accumulate there."
    )
    verdict = ["**The test failed:**", "", "```text", *failures, "```"] if failures else ["**The test passed.**"]
    (directory / "soak.md").write_text("\n".join(["# Soak test", "", summary.format(**run), "", *verdict, "", *lines]))
    return failures


if __name__ == "__main__":
    sys.exit("\n".join(report(pathlib.Path(sys.argv[1]))) or 0)
