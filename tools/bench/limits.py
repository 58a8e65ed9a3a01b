"""Measures Cairn under contention, large transactions and many ranges (`bench.py --limits`).

The contention and large transaction benchmarks use --nodes nodes. The range benchmarks always use
three. Nodes have the default cache size and split ranges by size, even with a single node. A single
PostgreSQL server then runs the same large transactions as a baseline for the machine.
"""

import contextlib
import math
import os
import pathlib
import random
import shutil
import signal
import statistics
import subprocess
import tempfile
import threading
import time

from peers import Cairn, Postgres, check_balances, free_port, measurement, measurement_table, progress, wait_for_pgbench
from replicated import NODES, CairnCluster, cpu_seconds

CACHE_MIB = 256

# Size of a loaded row as text. Two million rows make 1 GiB.
ROW_BYTES = 537

CREATE_LARGE = "CREATE TABLE large (id int PRIMARY KEY, n int, filler text)"

# Table size and transactions per second of the background load, which updates single rows.
BACKGROUND_ROWS, BACKGROUND_RATE = 10_000, 300

# Minimum duration of a background load measurement, in seconds.
MIN_SAMPLE_SECONDS = 0.5

# Interval in seconds and size of the probe writes that detect disk stalls.
DISK_PROBE_INTERVAL, DISK_PROBE_BYTES = 0.05, 4096


def measure(args, root):
    root = pathlib.Path(root)
    script = root / "single.sql"
    script.write_text(f"\\set id random(1, {BACKGROUND_ROWS})\nUPDATE others SET n = n + 1 WHERE id = :id;\n")
    rows = []
    with started(args, root, args.nodes) as cairn:
        rows += conflicts(args, cairn)
    with started(args, root, NODES) as cairn:
        rows += changing_ranges(args, cairn, root, script)
    with started(args, root, NODES) as few, started(args, root, NODES) as many:
        rows += idle_ranges(args, few, many, script)
    # This runs last, because deleting its files would slow down later measurements.
    with started(args, root, args.nodes) as cairn:
        rows += large(args, cairn, root, script)
    return {"nodes": args.nodes, "rows": rows}


@contextlib.contextmanager
def started(args, root, nodes):
    """Starts a node or cluster and creates the table for the background load."""
    with tempfile.TemporaryDirectory(dir=root) as directory:
        cairn = (Cairn if nodes == 1 else CairnCluster)(directory, args.cairn)
        for node in cairn.nodes:
            node.cache_mib = CACHE_MIB
            node.http = f"127.0.0.1:{free_port()}"
            node.options += ["--range-max-size", f"{args.range_mib}MiB"]
        try:
            cairn.start()
            create_background_table(cairn)
            yield cairn
        finally:
            cairn.stop()


def create_background_table(peer):
    # Conflicts are measured under SERIALIZABLE, and PostgreSQL gets the same level.
    peer.psql("ALTER DATABASE postgres SET default_transaction_isolation = 'serializable'")
    peer.psql("CREATE TABLE others (id int PRIMARY KEY, n int)", f"INSERT INTO others SELECT generate_series(1, {BACKGROUND_ROWS}), 0")


def conflicts(args, cairn):
    """Measures TPC-B at scale 1, where all transactions update one row. Clients do not retry."""
    subprocess.run(["pgbench", "-i", "-q", *cairn.connection()], check=True, capture_output=True)
    rows = []
    for mode in args.modes.split(","):
        runs = {1: [], 16: []}
        for _ in range(args.runs):
            for clients, found in runs.items():
                arguments = ["-M", mode, "-c", str(clients), "-j", str(min(clients, 2)), "-T", str(args.seconds)]
                found.append(wait_for_pgbench(cairn.start_pgbench(*arguments), may_fail=True))
        one, many = (statistics.median(run.rate for run in found) for found in runs.values())
        commits, failed = sum(run.commits for run in runs[16]), sum(run.failed for run in runs[16])
        name = f"TPC-B at scale 1, {mode}, 16 clients"
        rows += [
            measurement(f"{name}: 40001 errors per 10,000 commits", failed / commits * 10_000, f"{failed} in {commits:,}"),
            measurement(f"{name}: throughput relative to one client", many / one, f"{many:,.0f} vs. {one:,.0f} per second"),
        ]
    check_balances(cairn)
    return rows


def large(args, cairn, root, script):
    """Measures large transactions. Memory is the peak of any node until all intents are resolved.
    """
    path, rng = root / "large.tsv", random.Random(1)
    # Enough distinct fillers to defeat compression.
    fillers = [rng.randbytes((ROW_BYTES - 11) // 2).hex() for _ in range(4096)]
    with open(path, "w") as out:
        out.writelines(f"{i:07}\t0\t{fillers[i % len(fillers)]}\n" for i in range(args.large_rows))
    statements = {
        f"COPY of {path.stat().st_size >> 20:,} MiB": f"\\copy large from '{path}'",
        f"UPDATE of {args.large_rows:,} rows": "UPDATE large SET n = n + 1",
    }
    # Flush the input file now, so that its writeback does not overlap the first statement.
    os.sync()
    cairn.psql(CREATE_LARGE)
    baseline = baseline_p99(args, cairn, script, args.runs)
    ours = {}
    for name, statement in statements.items():
        for node in cairn.nodes:
            node.reset_peak_memory()
        seconds, p99 = p99_during(cairn, script, lambda: cairn.timed(statement))
        one = cairn.timed(f"UPDATE large SET n = n WHERE id = {args.large_rows - 1}")
        resolving, p99_resolving = p99_during(cairn, script, lambda: wait_for_resolution(cairn))
        peak = max(node.resident_mib("VmHWM") for node in cairn.nodes)
        took = f"{seconds:.1f} s, and {resolving:.1f} s to resolve; {len(cairn.ranges('large'))} ranges"
        ours[name] = peak, took, p99, p99_resolving, one
    found = cairn.psql("SELECT count(*) FROM large WHERE n = 1").strip()
    if found != str(args.large_rows):
        raise SystemExit(f"{found} rows were loaded and updated, expected {args.large_rows}")
    # PostgreSQL runs last, because deleting its files slows the disk and would distort Cairn's
    # baseline.
    theirs = large_on_postgres(args, root, script, statements)
    rows = []
    for name, (peak, took, p99, p99_resolving, one) in ours.items():
        rows.append(measurement(f"{name}: peak resident MiB", peak, took))
        rows += [
            measurement(f"{name}: background p99{when} relative to baseline", ms / baseline, f"{ms:.1f} vs. {baseline:.1f} ms; {more}")
            for when, ms, more in [
                ("", p99, theirs[name]),
                (" during intent resolution", p99_resolving, f"updating the last row took {one * 1000:,.0f} ms"),
            ]
        ]
    path.unlink()
    return rows


def large_on_postgres(args, root, script, statements):
    """Describes PostgreSQL's latencies during each statement, by the statement's name.

    Under SERIALIZABLE PostgreSQL aborts a few of the concurrent updates with 40001. Cairn retries
    them on the server, so only PostgreSQL's runs may contain failed transactions.
    """
    postgres = Postgres(root)
    try:
        postgres.start()
        create_background_table(postgres)
        postgres.psql(CREATE_LARGE)
        baseline = baseline_p99(args, postgres, script, args.runs, may_fail=True)
        found = {
            name: p99_during(postgres, script, lambda: postgres.timed(text), may_fail=True)
            for name, text in statements.items()
        }
    finally:
        postgres.stop()
    shutil.rmtree(postgres.data)
    return {name: f"PostgreSQL {p99:.1f} vs. {baseline:.1f} ms, for {seconds:.1f} s" for name, (seconds, p99) in found.items()}


def wait_for_resolution(cairn):
    """Returns the seconds until all intents are resolved. Polls a metric, because reading the rows
    would speed up resolution.
    """
    begin = time.monotonic()
    while any(node.metric("transactions_with_intents") for node in cairn.nodes):
        time.sleep(0.25)
    return time.monotonic() - begin


def p99_during(peer, script, work, may_fail=False):
    """Runs `work` under background load. Returns its result and the load's p99 latency."""
    result, times, _ = latencies_during(peer, script, work, may_fail)
    return result, p99_of(times)


def baseline_p99(args, peer, script, runs, may_fail=False):
    """Returns the median p99 of several runs, because one disk stall can raise a p99 100-fold."""
    return statistics.median(p99_during(peer, script, lambda: time.sleep(args.seconds), may_fail)[1] for _ in range(runs))


@contextlib.contextmanager
def disk_probe(root):
    """Yields a list that collects the latencies, in ms, of small synced writes to a plain file."""
    times, finished = [], threading.Event()
    with tempfile.TemporaryFile(dir=root) as file:

        def watch():
            while not finished.wait(DISK_PROBE_INTERVAL):
                begin = time.monotonic()
                os.pwrite(file.fileno(), bytes(DISK_PROBE_BYTES), 0)
                os.fdatasync(file.fileno())
                times.append((time.monotonic() - begin) * 1000)

        watcher = threading.Thread(target=watch)
        watcher.start()
        try:
            yield times
        finally:
            finished.set()
            watcher.join()


def p99_of(times):
    return times[len(times) * 99 // 100]


def latencies_during(peer, script, work, may_fail=False):
    """Runs `work` under background load.

    Returns its result, the load's sorted latencies in ms (measured from each transaction's
    scheduled start), and the number of failed transactions.
    """
    with tempfile.TemporaryDirectory() as logs:
        arguments = ["-f", str(script), "-M", "prepared", "-c", "4", "-R", str(BACKGROUND_RATE), "-T", "3600"]
        background = peer.start_pgbench(*arguments, "--log", f"--log-prefix={logs}/others")
        try:
            # pgbench may not handle SIGALRM until it has created its log file.
            while not any(pathlib.Path(logs).iterdir()) and background.poll() is None:
                time.sleep(0.01)
            begin, result = time.monotonic(), work()
            # Collect some samples even if `work` was very short.
            time.sleep(max(begin + MIN_SAMPLE_SECONDS - time.monotonic(), 0))
        finally:
            background.send_signal(signal.SIGALRM)
        failed = wait_for_pgbench(background, may_fail).failed
        lines = [line for log in pathlib.Path(logs).iterdir() for line in log.read_text().splitlines()]
    micros = [line.split()[2] for line in lines]
    return result, sorted(int(found) / 1000 for found in micros if found != "failed"), failed


def changing_ranges(args, cairn, root, script):
    """Measures the background load while its table's ranges change once per second.

    The baseline is measured immediately before each run.
    """
    half = f"AT VALUES ({BACKGROUND_ROWS // 2})"

    def cycle(statements):
        def work():
            for statement in statements * math.ceil(args.seconds / len(statements)):
                cairn.psql(statement)
                time.sleep(1)

        return work

    def row(name, work, rounds=args.runs):
        baseline, runs, failed, syncs = [], [], 0, []
        for _ in range(rounds):
            baseline.append(baseline_p99(args, cairn, script, args.runs // rounds))
            with disk_probe(root) as probes:
                _, times, failures = latencies_during(cairn, script, work, may_fail=True)
            runs.append(times)
            failed += failures
            syncs += probes
        p99, baseline = statistics.median(map(p99_of, runs)), statistics.median(baseline)
        longest = f"max {max(times[-1] for times in runs):,.0f} ms, slowest disk probe {max(syncs):,.0f} ms"
        detail = f"{p99:.1f} vs. {baseline:.1f} ms; {longest}; {failed} of {sum(map(len, runs)) + failed:,} failed"
        return measurement(f"{name}: p99 relative to baseline", p99 / baseline, detail)

    split, merge = f"ALTER TABLE others SPLIT {half}", f"ALTER TABLE others MERGE {half}"
    rows = [row("splits and merges", cycle([split, merge])), row("shard splits and merges", cycle([f"{split} WITH NEW SHARD", merge]))]
    cairn.psql(f"{split} WITH NEW SHARD")
    shard = cairn.ranges("others")[-1]["shard_id"]
    moves = [f"ALTER RANGE {shard} RELOCATE LEASE TO {node.number}" for node in reversed(cairn.leader_first())]
    rows.append(row("lease transfers", cycle(moves)))
    cairn.psql(CREATE_LARGE, f"INSERT INTO large SELECT i, 0, repeat(md5(i::text), 16) FROM generate_series(1, {args.large_rows // 10}) i")
    wait_for_resolution(cairn)
    rows.append(row(f"replacing a node with {args.large_rows // 10:,} rows", cairn.replace_last, rounds=1))
    return rows


def idle_ranges(args, few, many, script):
    """Compares two clusters that differ only in the number of ranges of an empty table.

    For memory and idle CPU time, reports the node with the largest difference.
    """
    for cluster in (few, many):
        cluster.psql("CREATE TABLE idle (id int PRIMARY KEY)")
    many.psql(f"ALTER TABLE idle SPLIT AT VALUES {', '.join(f'({at})' for at in range(args.idle_ranges))}")
    rates, micros = {few: [], many: []}, {few: [], many: []}
    for _ in range(args.runs * args.seconds):
        for cluster in (few, many):
            pids = cluster.processes()
            before = sum(map(cpu_seconds, pids))
            run = wait_for_pgbench(cluster.endpoints(False)[0].start_pgbench("-f", str(script), "-M", "prepared", "-T", "1"))
            rates[cluster].append(run.rate)
            micros[cluster].append((sum(map(cpu_seconds, pids)) - before) / run.commits * 1e6)
    pairs, seconds = list(zip(few.leader_first(), many.leader_first())), args.runs * args.seconds
    used = lambda: [cpu_seconds(more.process.pid) - cpu_seconds(less.process.pid) for less, more in pairs]
    before = used()
    time.sleep(seconds)
    shares = [(now - was) / seconds * 100 for now, was in zip(used(), before)]
    mib = [more.resident_mib() - less.resident_mib() for less, more in pairs]
    rate, cost = ({cluster: statistics.median(found) for cluster, found in of.items()} for of in (rates, micros))
    name, each = f"{args.idle_ranges:,} idle ranges", lambda values: ", ".join(f"{value:.1f}" for value in values)
    costs = f"{cost[many]:,.0f} vs. {cost[few]:,.0f} µs; {rate[many]:,.0f} vs. {rate[few]:,.0f} per second"
    progress(f"CPU µs per commit, without and with idle ranges: {list(micros.values())}")
    return [
        measurement(f"{name}: extra MiB per node", max(mib), f"leader first: {each(mib)}"),
        measurement(f"{name}: extra CPU per node, % of a core", max(shares), f"leader first: {each(shares)}"),
        measurement(f"{name}: CPU time per commit relative to baseline", cost[many] / cost[few], costs),
    ]


def report(results):
    nodes = "one node" if results["nodes"] == 1 else f"{results['nodes']} nodes"
    lines = [
        f"{results['seconds']} s per run, median of {results['runs']}; {nodes} ({NODES} for the range benchmarks).",
        f"The background load updates {BACKGROUND_RATE} single rows per second in a separate table. "
        "Large transactions and the node replacement run once.",
        "",
        *measurement_table(results["rows"]),
        "",
    ]
    return "\n".join(lines)
