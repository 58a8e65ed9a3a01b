#!/usr/bin/env python3
"""Cairn beside PostgreSQL 15 on the same disk, over TCP, in the same run: what `make bench` runs.

Every figure is a ratio: the machine is noisy, so runs of the two alternate and the median of each is
compared. Both run READ COMMITTED, their default, unless a row names another isolation level.
PostgreSQL has fsync on, shared_buffers of a quarter of the memory (Cairn's cache is as large) and
max_wal_size 4 GB. A failed transaction, or balances that do not agree, fail the benchmark.

Writes DIR/results.json and DIR/results.md; with --nodes 3 the cluster beside PostgreSQL with standbys, and
replicated.json and replicated.md instead; with --limits Cairn alone, and limits.json and limits.md. With --smoke
it is a short test that all of this runs.

Each scale has 18 rows of pgbench, 5 of them with a bound, and there are 7 other rows that go by the clock; such a row takes
twice --runs times --seconds. Everything that has a bound:

    make bench BENCH='--bounded --seconds 3 --scales 20'
    make bench BENCH='--nodes 3 --seconds 3 --scale 20'
    make bench BENCH='--limits --seconds 3'

TPC-C alone takes about three minutes, and writes tpcc.json and tpcc.md:

    make bench BENCH=--tpcc
"""

import argparse
import json
import os
import pathlib
import re
import statistics
import tempfile

import applications
import bulk
import limits
import oltp
import replicated
import scans
import tpcc
from peers import Cairn, Postgres, check_balances, progress, verdict

SCRIPTS = {"select-only": "-S", "simple-update": "-N", "tpcb-like": "-b tpcb-like"}

# The least ratio that is wanted of a row, by how its name begins.
BOUNDS = {
    r"select-only, .*, prepared, 8 clients": 1.0,
    r"tpcb-like, .*, 8 clients": 1.0,
    r"simple-update, .*, 1 client": 0.9,
    r"sysbench .*, read committed": 0.9,
    r"TPC-C": 1.2,
    r"INSERT into a child table": 0.8,
    r"schema of \d+ tables made": 1 / 1.5,
    r"PL/pgSQL loop": 1.0,
    r"COPY of [\d,]+ rows,": 0.9,
    r"CREATE INDEX": 0.7,
    r"UPDATE|DELETE": 0.5,
    r"pgbench -i": 0.5,
    r"(count|sum|TPC-H Q\d|top 100) over": 0.6,
}


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--cairn", required=True, help="the binary, a release build")
    parser.add_argument("--out", default="docs/bench", help="where the results go")
    parser.add_argument("--dir", help="where the two databases live meanwhile (default: a temporary directory)")
    parser.add_argument("--seconds", type=int, default=20, help="of one run of pgbench")
    parser.add_argument("--runs", type=int, default=3, help="of each, interleaved; the median counts")
    parser.add_argument("--scales", default="1,50")
    parser.add_argument("--clients", default="1,8,32")
    parser.add_argument("--modes", default="simple,prepared")
    parser.add_argument("--scripts", default=",".join(SCRIPTS))
    parser.add_argument("--copy-rows", type=int, default=1_000_000, help="that are loaded, indexed, and half of them changed")
    parser.add_argument("--oltp-rows", type=int, default=400_000, help="that sysbench reads and writes")
    parser.add_argument("--count-rows", type=int, default=5_000_000)
    parser.add_argument("--scan-rows", type=int, default=1_000_000, help="that count, sum, TPC-H's Q1, Q3 and Q6 and a top 100 read")
    parser.add_argument("--child-rows", type=int, default=20_000, help="that a dump has, each with a foreign key")
    parser.add_argument("--tables", type=int, default=300, help="of a schema that is made, emptied and dropped")
    parser.add_argument("--steps", type=int, default=1_000_000, help="of a loop in PL/pgSQL")
    parser.add_argument("--bounded", action="store_true", help="only what there is a bound for: see BOUNDS")
    parser.add_argument("--tpcc", action="store_true", help="only TPC-C, on one node")
    parser.add_argument("--nodes", type=int, choices=[1, replicated.NODES], default=1, help=replicated.__doc__.splitlines()[0])
    parser.add_argument("--scale", type=int, default=50, help="with three nodes")
    parser.add_argument("--limits", action="store_true", help=limits.__doc__.splitlines()[0])
    parser.add_argument("--large-rows", type=int, default=2_000_000, help="with --limits: that one transaction loads, and one changes")
    parser.add_argument("--range-mib", type=int, default=128, help="with --limits: above which a range is split")
    parser.add_argument("--idle-ranges", type=int, default=1_000, help="with --limits")
    parser.add_argument("--smoke", action="store_true", help="seconds only, and nothing is written to --out")
    args = parser.parse_args()
    if args.smoke:
        args.scale = 1
        args.seconds, args.runs, args.scales, args.clients, args.modes = 1, 1, "1", "2", "prepared"
        args.copy_rows, args.oltp_rows, args.count_rows, args.scan_rows = 20_000, 4_000, 100_000, 20_000
        args.child_rows, args.tables, args.steps = 200, 5, 10_000
        args.large_rows, args.range_mib, args.idle_ranges = 20_000, 2, 20
    args.ticks = ticks()
    with tempfile.TemporaryDirectory(prefix="cairn-bench-", dir=args.dir) as root:
        os.chmod(root, 0o755)
        if args.limits:
            results = limits.measure(args, root)
            return publish(args, "limits", results, limits.report(results))
        if args.nodes > 1:
            results = replicated.measure(args, root)
            return publish(args, "replicated", results, replicated.report(results))
        peers = [Postgres(root), Cairn(root, args.cairn)]
        try:
            for peer in peers:
                peer.start()
            if args.tpcc:
                results = replicated.heading(args) | {"tpcc": [tpcc.measure(args, peers, compared)]}
                return publish(args, "tpcc", results, "\n".join([*comparison(args, results, results["tpcc"]), ""]))
            results = measure(args, peers, pathlib.Path(root))
        finally:
            for peer in peers:
                peer.stop()
    publish(args, "results", results, report(args, results))


def ticks():
    """Of all cores so far: those that a hypervisor has given to others, and all (proc_stat(5))."""
    with open("/proc/stat") as stat:
        counts = [int(count) for count in stat.readline().split()[1:9]]
    return counts[-1], sum(counts)


def publish(args, name, results, text):
    stolen, passed = (now - before for now, before in zip(ticks(), args.ticks))
    results["stolen"] = stolen / passed
    # It comes in bursts, which hit one side of a ratio and not the other.
    text += f"\nThe machine's host took {results['stolen']:.0%} of the processor time meanwhile: with more than a few, ratios say little.\n"
    print(text)
    if not args.smoke:
        out = pathlib.Path(args.out)
        out.mkdir(parents=True, exist_ok=True)
        (out / f"{name}.json").write_text(json.dumps(results, indent=1) + "\n")
        (out / f"{name}.md").write_text(text)


def measure(args, peers, root):
    cairn = peers[1]
    results = replicated.heading(args) | {
        "first_row_seconds": cairn.first_row,
        "idle_mib": cairn.resident_mib(),
        "pgbench": [],
    }
    results["tpcc"] = [tpcc.measure(args, peers, compared)]
    results["sysbench"] = oltp.measure(peers, args.oltp_rows, args.seconds, args.runs, compared)
    results["bulk"] = bulk.measure(peers, root, args.copy_rows, args.runs, compared)
    sizes = (args.child_rows, args.tables, args.steps)
    results["applications"] = applications.measure(peers, root, *sizes, args.seconds, args.runs, compared)
    results["scans"] = scans.measure(peers, root, args.scan_rows, args.runs, compared)
    for scale in map(int, args.scales.split(",")):
        results["bulk"].append(bulk.initialize(peers, scale, args.runs, compared))
        for script in args.scripts.split(","):
            for mode in args.modes.split(","):
                for clients in map(int, args.clients.split(",")):
                    name = f"{script}, scale {scale}, {mode}, {clients} client{'s' if clients > 1 else ''}"
                    if wanted(name) or not args.bounded:
                        results["pgbench"].append(pgbench(args, peers, name, script, mode, clients))
        for peer in peers:
            check_balances(peer)
    results["count"] = count(args, peers)
    results["tls"] = encrypted(args, cairn)
    return results


def wanted(name):
    """The bound of a row, if it has one."""
    return next((bound for begins, bound in BOUNDS.items() if re.match(begins, name)), None)


def compared(name, values, less_is_better):
    """Medians of both, and the ratio: above 1 Cairn is better."""
    medians = {peer: statistics.median(found) for peer, found in values.items()}
    ratio = medians["cairn"] / medians["postgres"]
    if less_is_better:
        ratio = 1 / ratio
    progress(f"{name}: {medians} ratio {ratio:.2f}")
    return {"name": name, **medians, "ratio": round(ratio, 3), "wanted": wanted(name)}


def pgbench(args, peers, name, script, mode, clients):
    rates = {peer.name: [] for peer in peers}
    for _ in range(args.runs):
        for peer in peers:
            arguments = ["-M", mode, "-c", str(clients), "-j", str(min(clients, 2)), "-T", str(args.seconds)]
            rates[peer.name].append(peer.pgbench(*SCRIPTS[script].split(), *arguments))
    return compared(name, rates, less_is_better=False)


def encrypted(args, cairn):
    """Cairn with TLS beside itself without, at the last scale: what the clients get, who share the processors and encrypt, too,
    and what the node spends. A tenth has to show through the noise: runs are short, and as many more."""
    rates, micros = {"disable": [], "require": []}, {"disable": [], "require": []}
    for run in range(args.runs * args.seconds):
        for sslmode in sorted(rates, reverse=run % 2 == 1):
            before = replicated.cpu_seconds(cairn.process.pid)
            rate = cairn.pgbench("-S", "-M", "prepared", "-c", "8", "-j", "2", "-T", "1", sslmode=sslmode)
            rates[sslmode].append(rate)
            micros[sslmode].append((replicated.cpu_seconds(cairn.process.pid) - before) / rate * 1e6)
    rows = []
    for unit, values, power in [("a second", rates, 1), ("the node's µs for each", micros, -1)]:
        name = f"TLS, select-only, prepared, 8 clients, {unit}"
        plain, tls = (statistics.median(found) for found in values.values())
        ratio = round((tls / plain) ** power, 3)
        progress(f"{name}: {values} ratio {ratio:.2f}")
        rows.append({"name": name, "plain": plain, "tls": tls, "ratio": ratio, "wanted": wanted(name)})
    return rows


def count(args, peers):
    """Of pgbench's accounts at the last scale."""
    times = {peer.name: [] for peer in peers}
    query = "SELECT count(*) FROM pgbench_accounts"
    for run in range(args.runs + 1):
        for peer in peers:
            seconds = peer.timed(query)
            if run > 0:
                times[peer.name].append(seconds)
    rows = int(peers[1].psql(query))
    if rows != args.count_rows:
        progress(f"count(*) is over {rows} rows, not {args.count_rows}")
    return compared(f"count(*) of {rows:,} rows, warm, seconds", times, less_is_better=True)


def comparison(args, results, rows):
    """Returns the lines of a report's heading and of its table of rows."""
    only = ", only what there is a bound for" if args.bounded else ""
    lines = [
        f"# Cairn beside PostgreSQL 15, {results['date']}",
        "",
        f"`make bench` at {results['commit']}: {results['cores']} cores, {args.seconds} s a run, median of {args.runs}, interleaved{only}.",
        "Ratios above 1: Cairn is faster. pgbench, sysbench and TPC-C: transactions per second; everything else: seconds.",
        "",
        "| what | PostgreSQL | Cairn | ratio | wanted |",
        "|---|---:|---:|---:|---:|",
    ]
    for row in rows:
        digits = 2 if row["postgres"] < 100 else 0
        lines.append(f"| {row['name']} | {row['postgres']:,.{digits}f} | {row['cairn']:,.{digits}f} | {verdict(row)} |")
    return lines


def report(args, results):
    kinds = ["pgbench", "sysbench", "tpcc", "applications", "bulk", "scans"]
    lines = comparison(args, results, [*(row for kind in kinds for row in results[kind]), results["count"]])
    lines += [
        "",
        f"Cairn beside itself, median of {args.runs * args.seconds} runs of 1 s, interleaved:",
        "",
        "| what | plain | encrypted | ratio | wanted |",
        "|---|---:|---:|---:|---:|",
        *(f"| {row['name']} | {row['plain']:,.1f} | {row['tls']:,.1f} | {verdict(row)} |" for row in results["tls"]),
        "",
        f"First row after the start of an empty node, psql's own start included: {results['first_row_seconds'] * 1000:.0f} ms.",
        f"Resident after it: {results['idle_mib']:.0f} MiB.",
        "",
    ]
    return "\n".join(lines)


main()
