#!/usr/bin/env python3
"""Compares two builds of Cairn on one node, to find regressions. Run by `make bench-baseline`.

Each workload gets new stores with a cache of 1 GiB. The builds take turns, and a ratio is the median
over those pairs of runs, so a slow phase of the machine affects both alike. Above 1, the build in
--cairn is faster. The answers of TPC-H must agree, and pgbench, TPC-C and the bulk changes check
their data. sysbench checks nothing.

Needs sysbench and the packages in .ci/clients-benchmarks.txt.
"""

import argparse
import contextlib
import itertools
import pathlib
import statistics
import subprocess
import sys
import tempfile

import bench
import busy
import oltp
import tpc
import tpcc
from launcher import free_port
from peers import Cairn, check_balances, progress, run_in_parallel

PGBENCH_SCALE = 20
SYSBENCH_ROWS = 400_000
TPCH_SCALE = 1
# The tenths of the table in busy.py that are updated and deleted, one in each run.
BULK_RUNS = 3


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--cairn", required=True, help="a release build")
    parser.add_argument("--baseline", required=True, help="the release build to compare it with")
    parser.add_argument("--workloads", nargs="+", choices=WORKLOADS, default=list(WORKLOADS))
    parser.add_argument("--runs", type=int, default=7, help="pairs of runs, except for the bulk changes")
    parser.add_argument("--seconds", type=int, default=2, help="duration of one run of transactions")
    parser.add_argument("--busy-rows", type=int, default=6_000_000, help="rows in the table for the bulk changes")
    args = parser.parse_args(namespace=argparse.Namespace(smoke=False))
    if args.runs < 2 and "tpch" in args.workloads:
        parser.error("TPC-H needs at least 2 runs, because it reports the first separately")
    print("| Benchmark | Baseline | Cairn | Ratio | Range of the pairs |\n|---|--:|--:|--:|--:|")
    for name in args.workloads:
        with servers(args) as peers:
            for row in WORKLOADS[name](args, peers):
                print(row, flush=True)


@contextlib.contextmanager
def servers(args):
    """Starts both builds on new stores, and yields them."""
    with tempfile.TemporaryDirectory() as root, contextlib.ExitStack() as running:
        peers = [Cairn(root, args.baseline, "baseline"), Cairn(root, args.cairn)]
        for peer in peers:
            peer.cache_mib, peer.http = 1024, f"127.0.0.1:{free_port()}"
            running.callback(peer.kill)
            peer.launch()
            peer.wait_until_serving()
        yield peers


def compare(name, values, less_is_better):
    """Formats a row of the table from the results of each run, by the name of the peer."""
    old, new = values["baseline"], values["cairn"]
    ratios = [before / after if less_is_better else after / before for before, after in zip(old, new)]
    medians = " | ".join(f"{statistics.median(found):,.0f}" for found in (old, new))
    return f"| {name} | {medians} | {statistics.median(ratios):.2f} | {min(ratios):.2f} to {max(ratios):.2f} |"


def measure_pgbench(args, peers):
    initialize = ["pgbench", "-i", "-q", "-s", str(PGBENCH_SCALE)]
    run_in_parallel(peers, lambda peer: subprocess.run(initialize + peer.connection(), check=True, capture_output=True))
    for script, mode in itertools.product(["select-only", "tpcb-like"], ["simple", "prepared"]):
        yield bench.pgbench(args, peers, f"pgbench {script}, {mode}, 8 clients", script, mode, 8, compare)
    for peer in peers:
        check_balances(peer)


def measure_sysbench(args, peers):
    return oltp.measure(peers, SYSBENCH_ROWS, args.seconds, args.runs, compare)


def measure_tpcc(args, peers):
    return [tpcc.measure(args, peers, compare)]


def measure_tpch(args, peers):
    cache = peers[0].store.parent
    duck, limits = tpc.generate("tpch", TPCH_SCALE, cache), argparse.Namespace(runs=1, timeout=None)
    with busy.connect(peers[0]) as old, busy.connect(peers[1]) as new:
        connections = {"baseline": old, "cairn": new}
        for peer, conn in zip(peers, connections.values()):
            conn.execute("SET search_path = tpch; SET work_mem = '64MB'")
            tpc.load(duck, conn, "tpch", cache)
            busy.wait_until_idle(conn, peer)
        # For each peer and run, the milliseconds of each query.
        times = {name: [[] for _ in range(args.runs)] for name in connections}
        for number, query in duck.execute("FROM tpch_queries()").fetchall():
            for run in range(args.runs):
                results = {name: tpc.measure(conn, query, limits) for name, conn in connections.items()}
                if results["baseline"][1] != results["cairn"][1]:
                    sys.exit(f"Q{number}: the answers differ")
                for name, ([seconds], _) in results.items():
                    times[name][run].append(seconds * 1e3)
            progress(f"Q{number}: {({name: [round(run[-1]) for run in runs] for name, runs in times.items()})}")
    for label, chosen in ("first run", slice(0, 1)), ("later runs", slice(1, None)):
        means = {name: list(map(statistics.geometric_mean, runs[chosen])) for name, runs in times.items()}
        yield compare(f"TPC-H, scale {TPCH_SCALE}, {label}, geometric mean, ms", means, less_is_better=True)


def measure_bulk(args, peers):
    committed, idle = ({peer.name: [] for peer in peers} for _ in range(2))
    for peer in peers:
        with busy.connect(peer) as conn:
            list(busy.load(conn, peer, args))
            busy.wait_until_idle(conn, peer)
    for tenths, peer in itertools.product(range(1, BULK_RUNS + 1), peers):
        with busy.connect(peer) as conn:
            end = args.busy_rows * tenths // 10
            read_into_page_cache(peer)
            committed[peer.name].append(busy.update_and_delete(conn, end))
            idle[peer.name].append(committed[peer.name][-1] + busy.wait_until_idle(conn, peer))
            progress(f"{peer.name}: {committed[peer.name][-1]:.0f} ms, and {idle[peer.name][-1]:.0f} ms until idle")
            if conn.execute("SELECT min(at) FROM payments").fetchone() != (end,):
                sys.exit(f"{peer.name}: min(at) is wrong after the DELETE")
            # That query starts a compaction, which would slow down the other build's turn.
            busy.wait_until_idle(conn, peer)
    yield compare("update and delete a tenth, until the commit, ms", committed, less_is_better=True)
    yield compare("update and delete a tenth, until idle, ms", idle, less_is_better=True)


def read_into_page_cache(peer):
    """Reads the SST files. Otherwise a build loses more of them, the longer the other one runs."""
    for path in (peer.store / "data").glob("*.sst"):
        with contextlib.suppress(FileNotFoundError), path.open("rb") as file:
            while file.read(1 << 20):
                pass


WORKLOADS = {
    "pgbench": measure_pgbench,
    "sysbench": measure_sysbench,
    "tpcc": measure_tpcc,
    "tpch": measure_tpch,
    "bulk": measure_bulk,
}

if __name__ == "__main__":
    main()
