"""Cairn under conflicts, large transactions and many ranges: what `bench.py --limits` runs.

Conflicts and large transactions meet as many nodes as --nodes says, ranges that change or are idle always three. Nodes have the cache that
they have by default, and split ranges by size also where one is alone. One PostgreSQL has the same large transactions
afterwards, which says what the machine can do.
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

import replicated
from peers import Cairn, Postgres, bounded, check_balances, counted, free_port, progress
from replicated import NODES, CairnCluster, cpu_seconds

CACHE_MIB = 256

# Bytes of a row that is loaded, as text: two million are a GiB.
ROW_BYTES = 537

CREATE_LARGE = "CREATE TABLE large (id int PRIMARY KEY, n int, filler text)"

# Others change single rows of a table of their own, so many a second.
OTHERS_ROWS, OTHERS_RATE = 10_000, 300

# Seconds for which they are timed at least.
SHORTEST = 0.5

# Seconds between the writes that show whether the disk itself stands still, and their bytes.
DISK_PAUSE, DISK_BYTES = 0.05, 4096


def measure(args, root):
    root = pathlib.Path(root)
    script = root / "single.sql"
    script.write_text(f"\\set id random(1, {OTHERS_ROWS})\nUPDATE others SET n = n + 1 WHERE id = :id;\n")
    rows = []
    with started(args, root, args.nodes) as cairn:
        rows += conflicts(args, cairn)
    with started(args, root, NODES) as cairn:
        rows += changing_ranges(args, cairn, root, script)
    with started(args, root, NODES) as few, started(args, root, NODES) as many:
        rows += idle_ranges(args, few, many, script)
    # Nothing is timed behind the removal of its files.
    with started(args, root, args.nodes) as cairn:
        rows += large(args, cairn, root, script)
    return replicated.heading(args) | {"nodes": args.nodes, "rows": rows}


@contextlib.contextmanager
def started(args, root, nodes):
    """A new node or cluster, with the table of the others."""
    with tempfile.TemporaryDirectory(dir=root) as own:
        cairn = (Cairn if nodes == 1 else CairnCluster)(own, args.cairn)
        for node in cairn.nodes:
            node.cache_mib = CACHE_MIB
            node.http = f"127.0.0.1:{free_port()}"
            node.options += ["--range-max-size", f"{args.range_mib}MiB"]
        try:
            cairn.start()
            make_others(cairn)
            yield cairn
        finally:
            cairn.stop()


def make_others(peer):
    # The bounds on conflicts are for SERIALIZABLE, and PostgreSQL gets the same level.
    peer.psql("ALTER DATABASE postgres SET default_transaction_isolation = 'serializable'")
    peer.psql("CREATE TABLE others (id int PRIMARY KEY, n int)", f"INSERT INTO others SELECT generate_series(1, {OTHERS_ROWS}), 0")


def conflicts(args, cairn):
    """All transactions of TPC-B at scale 1 change one row. None that fails is tried again by its client."""
    subprocess.run(["pgbench", "-i", "-q", *cairn.connection()], check=True, capture_output=True)
    rows = []
    for mode in args.modes.split(","):
        runs = {1: [], 16: []}
        for _ in range(args.runs):
            for clients, found in runs.items():
                arguments = ["-M", mode, "-c", str(clients), "-j", str(min(clients, 2)), "-T", str(args.seconds)]
                found.append(counted(cairn.begin_pgbench(*arguments), may_fail=True))
        one, many = (statistics.median(run.rate for run in found) for found in runs.values())
        commits, failed = sum(run.commits for run in runs[16]), sum(run.failed for run in runs[16])
        name = f"TPC-B at scale 1, {mode}, 16 clients"
        rows += [
            bounded(f"{name}: 40001 in 10,000 commits", failed / commits * 10_000, f"{failed} in {commits:,}", most=1),
            bounded(f"{name}: transactions against one client", many / one, f"{many:,.0f} and {one:,.0f} a second", least=1),
        ]
    check_balances(cairn)
    return rows


def large(args, cairn, root, script):
    """Memory is that of the node which takes most, until all intents are resolved."""
    path, chance = root / "large.tsv", random.Random(1)
    # Too many for compression to find one again.
    fillers = [chance.randbytes((ROW_BYTES - 11) // 2).hex() for _ in range(4096)]
    with open(path, "w") as out:
        out.writelines(f"{i:07}\t0\t{fillers[i % len(fillers)]}\n" for i in range(args.large_rows))
    statements = {
        f"COPY of {path.stat().st_size >> 20:,} MiB": f"\\copy large from '{path}'",
        f"UPDATE of {args.large_rows:,} rows": "UPDATE large SET n = n + 1",
    }
    # Or the system would write it down beside the first of them.
    os.sync()
    cairn.psql(CREATE_LARGE)
    usual = usual_p99(args, cairn, script, args.runs)
    ours = {}
    for name, statement in statements.items():
        for node in cairn.nodes:
            node.forget_peak()
        seconds, p99 = beside(cairn, script, lambda: cairn.timed(statement))
        one = cairn.timed(f"UPDATE large SET n = n WHERE id = {args.large_rows - 1}")
        resolving, p99_behind = beside(cairn, script, lambda: until_resolved(cairn))
        peak = max(node.resident_mib("VmHWM") for node in cairn.nodes)
        took = f"{seconds:.1f} s, and {resolving:.1f} s to resolve; {len(cairn.ranges('large'))} ranges"
        ours[name] = peak, took, p99, p99_behind, one
    found = cairn.psql("SELECT count(*) FROM large WHERE n = 1").strip()
    if found != str(args.large_rows):
        raise SystemExit(f"{found} rows are loaded and changed, not {args.large_rows}")
    # Last: once its gigabytes are removed the disk is slow for a while, which would pass for what is usual.
    theirs = large_at_postgres(args, root, script, statements)
    rows = []
    for name, (peak, took, p99, p99_behind, one) in ours.items():
        rows.append(bounded(f"{name}: MiB resident at most", peak, took, most=1024))
        rows += [
            bounded(f"{name}: others' p99{when} against its usual", ms / usual, f"{ms:.1f} and {usual:.1f} ms; {more}", most=2)
            for when, ms, more in [
                ("", p99, theirs[name]),
                (" while it is resolved", p99_behind, f"its last row is changed in {one * 1000:,.0f} ms"),
            ]
        ]
    path.unlink()
    return rows


def large_at_postgres(args, root, script, statements):
    """Describes PostgreSQL's latencies beside each statement, by the statement's name.

    Under SERIALIZABLE PostgreSQL aborts a few of the concurrent updates with 40001. Cairn retries
    them on the server, so only PostgreSQL's runs may contain failed transactions.
    """
    postgres = Postgres(root)
    try:
        postgres.start()
        make_others(postgres)
        postgres.psql(CREATE_LARGE)
        usual = usual_p99(args, postgres, script, args.runs, may_fail=True)
        found = {
            name: beside(postgres, script, lambda: postgres.timed(text), may_fail=True)
            for name, text in statements.items()
        }
    finally:
        postgres.stop()
    shutil.rmtree(postgres.data)
    return {name: f"PostgreSQL {p99:.1f} and {usual:.1f} ms, for {seconds:.1f} s" for name, (seconds, p99) in found.items()}


def until_resolved(cairn):
    """Seconds. Nothing is asked for that would hurry it."""
    begin = time.monotonic()
    while any(node.metric("transactions_with_intents") for node in cairn.nodes):
        time.sleep(0.25)
    return time.monotonic() - begin


def beside(peer, script, work, may_fail=False):
    """What `work` returns, and the p99 of the others meanwhile."""
    result, times, _ = others_beside(peer, script, work, may_fail)
    return result, p99_of(times)


def usual_p99(args, peer, script, runs, may_fail=False):
    """The median of several runs: one stall of the disk makes a run's p99 a hundred times what it is else."""
    return statistics.median(beside(peer, script, lambda: time.sleep(args.seconds), may_fail)[1] for _ in range(runs))


@contextlib.contextmanager
def disk_watched(root):
    """A list, which gets the ms that each of a few small synced writes takes meanwhile. They go past any server."""
    times, is_over = [], threading.Event()
    with tempfile.TemporaryFile(dir=root) as file:

        def watch():
            while not is_over.wait(DISK_PAUSE):
                begin = time.monotonic()
                os.pwrite(file.fileno(), bytes(DISK_BYTES), 0)
                os.fdatasync(file.fileno())
                times.append((time.monotonic() - begin) * 1000)

        watcher = threading.Thread(target=watch)
        watcher.start()
        try:
            yield times
        finally:
            is_over.set()
            watcher.join()


def p99_of(times):
    return times[len(times) * 99 // 100]


def others_beside(peer, script, work, may_fail=False):
    """What `work` returns; the others' times meanwhile, sorted, in ms from when each transaction was due; and how many failed."""
    with tempfile.TemporaryDirectory() as logs:
        arguments = ["-f", str(script), "-M", "prepared", "-c", "4", "-R", str(OTHERS_RATE), "-T", "3600"]
        others = peer.begin_pgbench(*arguments, "--log", f"--log-prefix={logs}/others")
        try:
            # Until then it may not know the signal by which its time is up.
            while not any(pathlib.Path(logs).iterdir()) and others.poll() is None:
                time.sleep(0.01)
            begin, result = time.monotonic(), work()
            # So that there are some, however short it was.
            time.sleep(max(begin + SHORTEST - time.monotonic(), 0))
        finally:
            others.send_signal(signal.SIGALRM)
        failed = counted(others, may_fail).failed
        lines = [line for log in pathlib.Path(logs).iterdir() for line in log.read_text().splitlines()]
    micros = [line.split()[2] for line in lines]
    return result, sorted(int(found) / 1000 for found in micros if found != "failed"), failed


def changing_ranges(args, cairn, root, script):
    """The others' own table has a change of its ranges each second. What is usual is timed right before each run of them."""
    half = f"AT VALUES ({OTHERS_ROWS // 2})"

    def in_turn(statements):
        def work():
            for statement in statements * math.ceil(args.seconds / len(statements)):
                cairn.psql(statement)
                time.sleep(1)

        return work

    def row(name, work, rounds=args.runs):
        usual, runs, failed, syncs = [], [], 0, []
        for _ in range(rounds):
            usual.append(usual_p99(args, cairn, script, args.runs // rounds))
            with disk_watched(root) as watched:
                _, times, failures = others_beside(cairn, script, work, may_fail=True)
            runs.append(times)
            failed += failures
            syncs += watched
        p99, usual = statistics.median(map(p99_of, runs)), statistics.median(usual)
        longest = f"the longest {max(times[-1] for times in runs):,.0f} ms, a plain sync beside it {max(syncs):,.0f}"
        detail = f"{p99:.1f} and {usual:.1f} ms; {longest}; {failed} of {sum(map(len, runs)) + failed:,} failed"
        return bounded(f"{name}: p99 against its usual", p99 / usual, detail, most=2)

    split, merge = f"ALTER TABLE others SPLIT {half}", f"ALTER TABLE others MERGE {half}"
    rows = [row("splits and merges", in_turn([split, merge])), row("crews made and ended", in_turn([f"{split} APART", merge]))]
    cairn.psql(f"{split} APART")
    crew = cairn.ranges("others")[-1]["crew"]
    moves = [f"ALTER RANGE {crew} RELOCATE LEASE TO {node.number}" for node in reversed(cairn.leader_first())]
    rows.append(row("leases moved", in_turn(moves)))
    cairn.psql(CREATE_LARGE, f"INSERT INTO large SELECT i, 0, repeat(md5(i::text), 16) FROM generate_series(1, {args.large_rows // 10}) i")
    until_resolved(cairn)
    rows.append(row(f"a node with {args.large_rows // 10:,} rows is replaced", cairn.replace_last, rounds=1))
    return rows


def idle_ranges(args, few, many, script):
    """Two clusters that differ in the ranges of an empty table. Of memory and idle time the node counts that differs most."""
    for cluster in (few, many):
        cluster.psql("CREATE TABLE idle (id int PRIMARY KEY)")
    many.psql(f"ALTER TABLE idle SPLIT AT VALUES {', '.join(f'({at})' for at in range(args.idle_ranges))}")
    rates, micros = {few: [], many: []}, {few: [], many: []}
    for _ in range(args.runs * args.seconds):
        for cluster in (few, many):
            pids = cluster.processes()
            before = sum(map(cpu_seconds, pids))
            run = counted(cluster.endpoints(False)[0].begin_pgbench("-f", str(script), "-M", "prepared", "-T", "1"))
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
    costs = f"{cost[many]:,.0f} and {cost[few]:,.0f} µs; {rate[many]:,.0f} and {rate[few]:,.0f} a second"
    progress(f"µs of a commit, without and with them: {list(micros.values())}")
    return [
        bounded(f"{name}: MiB more on a node", max(mib), f"leader first: {each(mib)}", most=60),
        bounded(f"{name}: % of a core more on a node", max(shares), f"leader first: {each(shares)}", most=1),
        bounded(f"{name}: processor time of a commit against none", cost[many] / cost[few], costs, most=1.1),
    ]


def report(results):
    nodes = "one node" if results["nodes"] == 1 else f"{results['nodes']} nodes"
    lines = [
        f"# Conflicts, large transactions and many ranges, {results['date']}",
        "",
        f"`make bench BENCH=--limits` at {results['commit']}: {results['cores']} cores, {results['seconds']} s a run, "
        f"median of {results['runs']}; {nodes}, for ranges that change or are idle {NODES}.",
        f"Others change single rows of a table of their own, {OTHERS_RATE} a second. Large transactions and the node's replacement run once.",
        "",
        *replicated.table_of_bounded(results["rows"]),
        "",
    ]
    return "\n".join(lines)
