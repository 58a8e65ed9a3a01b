#!/usr/bin/env python3
"""Compares Cairn with PostgreSQL 18 on the same disk, over TCP. Run by `make bench`.

Results are ratios. To reduce noise, runs alternate between the two databases and their medians are
compared. Both use READ COMMITTED, their default, unless a row names another isolation level.
PostgreSQL runs with fsync on, shared_buffers at 1 GiB on one node (the same as Cairn's cache) and
max_wal_size 4 GB. A failed transaction or inconsistent balances fail the benchmark.

Prints the results as Markdown. --nodes 3, --limits, --tpcc, --everyday, --busy and --backup select
other workloads. Each scale has 18 pgbench rows, and each takes 2 * --runs * --seconds. pages.py has
the options of the published results.
"""

import argparse
import json
import os
import pathlib
import statistics
import tempfile

import applications
import backup
import bulk
import busy
import everyday
import limits
import oltp
import replicated
import scans
import tpcc
from peers import Cairn, Postgres, check_balances, progress

SCRIPTS = {"select-only": "-S", "simple-update": "-N", "tpcb-like": "-b tpcb-like"}


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--cairn", required=True, help="path of a release build of cairn")
    parser.add_argument("--out", type=pathlib.Path, help="directory in which to write results.json")
    parser.add_argument("--dir", help="directory for the databases (default: a temporary directory)")
    parser.add_argument("--seconds", type=int, default=20, help="duration of one pgbench run")
    parser.add_argument("--runs", type=int, default=3, help="runs per database; the median is reported")
    parser.add_argument("--scales", default="1,50")
    parser.add_argument("--clients", default="1,8,32")
    parser.add_argument("--modes", default="simple,prepared")
    parser.add_argument("--scripts", default=",".join(SCRIPTS))
    parser.add_argument("--copy-rows", type=int, default=1_000_000, help="rows in the bulk benchmarks")
    parser.add_argument("--oltp-rows", type=int, default=400_000, help="rows in the sysbench tables")
    parser.add_argument("--count-rows", type=int, default=5_000_000)
    parser.add_argument("--scan-rows", type=int, default=1_000_000, help="rows in the scan benchmarks")
    parser.add_argument("--child-rows", type=int, default=20_000, help="rows in the foreign key dump")
    parser.add_argument("--tables", type=int, default=300, help="tables in the schema benchmark")
    parser.add_argument("--steps", type=int, default=1_000_000, help="iterations of the PL/pgSQL loop")
    parser.add_argument("--tpcc", action="store_true", help="only TPC-C, on one node")
    parser.add_argument("--everyday", nargs="?", const="default", choices=everyday.CACHE_MIB, help=everyday.__doc__.splitlines()[0])
    parser.add_argument("--busy", action="store_true", help="a table that is larger than the cache and in use")
    parser.add_argument("--busy-rows", type=int, default=6_000_000, help="with --busy: rows in the table")
    parser.add_argument("--cache-mib", type=int, help="each server's cache on one node (default: 1024, or that of the --everyday variant)")
    parser.add_argument("--nodes", type=int, choices=[1, replicated.NODES], default=1, help=replicated.__doc__.splitlines()[0])
    parser.add_argument("--backup", action="store_true", help=backup.__doc__)
    parser.add_argument("--archive-lag", action="store_true", help="only the archive's lag during large statements")
    parser.add_argument("--scale", type=int, default=50, help="pgbench scale with --nodes 3 or --backup")
    parser.add_argument("--limits", action="store_true", help=limits.__doc__.splitlines()[0])
    parser.add_argument("--large-rows", type=int, default=2_000_000, help="with --limits: rows per large transaction")
    parser.add_argument("--range-mib", type=int, default=128, help="with --limits: maximum range size")
    parser.add_argument("--idle-ranges", type=int, default=1_000, help="with --limits: number of idle ranges")
    parser.add_argument("--smoke", action="store_true", help="only check that the benchmark runs")
    args = parser.parse_args()
    if args.smoke:
        args.scale, args.busy_rows = 1, 20_000
        args.seconds, args.runs, args.scales, args.clients, args.modes = 1, 1, "1", "2", "prepared"
        args.copy_rows, args.oltp_rows, args.count_rows, args.scan_rows = 20_000, 4_000, 100_000, 20_000
        args.child_rows, args.tables, args.steps = 200, 5, 10_000
        args.large_rows, args.range_mib, args.idle_ranges = 20_000, 2, 20
    with tempfile.TemporaryDirectory(prefix="cairn-bench-", dir=args.dir) as root:
        os.chmod(root, 0o755)
        if args.archive_lag:
            return print("\n".join(backup.report(backup.archive_lag(args, pathlib.Path(root)))))
        results = replicated.run_metadata(args) | measure_selected(args, root)
    if args.out:
        args.out.mkdir(parents=True, exist_ok=True)
        (args.out / "results.json").write_text(json.dumps(results, indent=1) + "\n")
    print(report(results))


def measure_selected(args, root):
    """Returns the results of the workloads that the options select."""
    if args.limits:
        return limits.measure(args, root)
    if args.everyday:
        return everyday.measure(args, root, compare)
    if args.busy:
        return busy.measure(args, root, compare)
    if args.nodes > 1:
        return replicated.measure(args, root)
    peers = [Postgres(root), Cairn(root, args.cairn)]
    peers[0].memory_mib = peers[1].cache_mib = args.cache_mib or 1024
    try:
        for peer in peers:
            peer.start()
        if args.backup:
            return backup.measure(args, peers, pathlib.Path(root), compare)
        if args.tpcc:
            return {"tpcc": [tpcc.measure(args, peers, compare)]}
        return measure(args, peers, pathlib.Path(root))
    finally:
        for peer in peers:
            peer.stop()


def measure(args, peers, root):
    cairn = peers[1]
    results = {
        "first_row_seconds": cairn.first_row,
        "idle_mib": cairn.resident_mib(),
        "pgbench": [],
    }
    results["tpcc"] = [tpcc.measure(args, peers, compare)]
    results["sysbench"] = oltp.measure(peers, args.oltp_rows, args.seconds, args.runs, compare)
    results["bulk"] = bulk.measure(peers, root, args.copy_rows, args.runs, compare)
    results["bulk"].append(bulk.update_beside_writer(peers, root, args.copy_rows, args.runs, compare))
    sizes = (args.child_rows, args.tables, args.steps)
    results["applications"] = applications.measure(peers, root, *sizes, args.seconds, args.runs, compare)
    results["scans"] = scans.measure(peers, root, args.scan_rows, args.runs, compare)
    for scale in map(int, args.scales.split(",")):
        results["bulk"].append(bulk.initialize(peers, scale, args.runs, compare))
        for script in args.scripts.split(","):
            for mode in args.modes.split(","):
                for clients in map(int, args.clients.split(",")):
                    name = f"{script}, scale {scale}, {mode}, {clients} client{'s' if clients > 1 else ''}"
                    results["pgbench"].append(pgbench(args, peers, name, script, mode, clients))
        for peer in peers:
            check_balances(peer)
    results["count"] = count(args, peers)
    results["tls"] = tls_overhead(args, cairn)
    return results


def compare(name, values, less_is_better):
    """Returns a result row with both medians and their ratio. Above 1, Cairn is better."""
    medians = {peer: statistics.median(found) for peer, found in values.items()}
    ratio = medians["cairn"] / medians["postgres"]
    if less_is_better:
        ratio = 1 / ratio
    progress(f"{name}: {medians} ratio {ratio:.2f}")
    return {"name": name, **medians, "ratio": round(ratio, 3)}


def pgbench(args, peers, name, script, mode, clients, compare=compare):
    rates = {peer.name: [] for peer in peers}
    for _ in range(args.runs):
        for peer in peers:
            arguments = ["-M", mode, "-c", str(clients), "-j", str(min(clients, 2)), "-T", str(args.seconds)]
            rates[peer.name].append(peer.pgbench(*SCRIPTS[script].split(), *arguments))
    return compare(name, rates, less_is_better=False)


def tls_overhead(args, cairn):
    """Compares Cairn's throughput and CPU time with and without TLS, at the last scale.

    The clients share the CPUs and also encrypt, so the node's CPU time is reported separately. Many
    short runs are needed to detect a 10% difference despite the noise.
    """
    rates, micros = {"disable": [], "require": []}, {"disable": [], "require": []}
    for run in range(args.runs * args.seconds):
        for sslmode in sorted(rates, reverse=run % 2 == 1):
            before = replicated.cpu_seconds(cairn.process.pid)
            rate = cairn.pgbench("-S", "-M", "prepared", "-c", "8", "-j", "2", "-T", "1", sslmode=sslmode)
            rates[sslmode].append(rate)
            micros[sslmode].append((replicated.cpu_seconds(cairn.process.pid) - before) / rate * 1e6)
    rows = []
    for unit, values, power in [("transactions/s", rates, 1), ("node CPU µs/transaction", micros, -1)]:
        name = f"TLS, select-only, prepared, 8 clients, {unit}"
        plain, tls = (statistics.median(found) for found in values.values())
        ratio = round((tls / plain) ** power, 3)
        progress(f"{name}: {values} ratio {ratio:.2f}")
        rows.append({"name": name, "plain": plain, "tls": tls, "ratio": ratio})
    return rows


def count(args, peers):
    """Measures count(*) on pgbench_accounts at the last scale."""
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
    return compare(f"count(*) of {rows:,} rows, warm, seconds", times, less_is_better=True)


def report(results):
    """Formats the results of any workload as Markdown."""
    if "rows" in results:
        return limits.report(results)
    if "latency" in results:
        return replicated.report(results)
    lines = comparison(results)
    if "everyday" in results:
        lines += everyday.report(results)
    if "busy" in results:
        lines += busy.report(results)
    if "archiving" in results:
        lines += backup.report(results["archiving"])
    if "tls" in results:
        lines += node_report(results)
    return "\n".join(lines)


def comparison(results):
    """Returns the lines of the table that compares the two databases."""
    kinds = ["pgbench", "sysbench", "tpcc", "applications", "bulk", "scans", "everyday", "busy", "backup"]
    rows = [row for kind in kinds for row in results.get(kind, [])] + ([results["count"]] if "count" in results else [])
    unit = "Seconds" if "everyday" in results else f"Transactions per second in runs of {results['seconds']} s, unless a row says seconds"
    if "busy" in results:
        unit = "Milliseconds"
    lines = [
        f"{unit}. Median of {results['runs']}, interleaved. Ratios above 1: Cairn is faster.",
        "",
        "| benchmark | PostgreSQL | Cairn | ratio |",
        "|---|---:|---:|---:|",
    ]
    for row in rows:
        digits = 3 if row["postgres"] < 1 else 2 if row["postgres"] < 100 else 0
        lines.append(f"| {row['name']} | {row['postgres']:,.{digits}f} | {row['cairn']:,.{digits}f} | {row['ratio']:.2f} |")
    return lines


def node_report(results):
    """Returns the lines about TLS and the start of a node."""
    return [
        "",
        f"Cairn with and without TLS, median of {results['runs'] * results['seconds']} runs of 1 s, interleaved:",
        "",
        "| benchmark | plain | encrypted | ratio |",
        "|---|---:|---:|---:|",
        *(f"| {row['name']} | {row['plain']:,.1f} | {row['tls']:,.1f} | {row['ratio']:.2f} |" for row in results["tls"]),
        "",
        f"Time from starting an empty node to the first row, including psql startup: {results['first_row_seconds'] * 1000:.0f} ms.",
        f"Resident memory at that point: {results['idle_mib']:.0f} MiB.",
    ]


if __name__ == "__main__":
    main()
