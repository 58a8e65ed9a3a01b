#!/usr/bin/env python3
"""Searches for queries on which Cairn is far slower than PostgreSQL. Run by `make cliffs`.

Both servers load the same skewed, indexed data and run the same random queries (orm_queries.py).
Each query shape runs with several sets of values, as literals or as a prepared statement, so a plan
that is cached for unsuitable values shows up too. A cliff is a query that takes more than 10 ms and
10 times as long as on PostgreSQL, in the best of 3 runs on each.

With --distributed, it compares distributed with plain tables on three nodes, from a node without any
lease, and adds writes and partitions (tenant_queries.py). A statement that names its tenant and uses
no global index may take 2 times as long plus 2 ms, and any other 10 times plus 20 ms.

Fails if any rows differ, or if there are more cliffs than --max-cliffs. --smoke compares only rows.
"""

import argparse
import collections
import contextlib
import itertools
import os
import random
import re
import signal
import subprocess
import sys
import tempfile

import orm_queries
import tenant_queries
from peers import Cairn, Postgres, progress, run_in_parallel
from replicated import CairnCluster

CLIFF_RATIO = 10
CLIFF_MILLISECONDS = 10
RUNS = 3
TIMEOUT_MILLISECONDS = 10_000
END_MARK = "end of response"

Response = collections.namedtuple("Response", "lines milliseconds")


class Session:
    """A psql process, which also measures the time of each statement."""

    def __init__(self, peer):
        command = ["psql", "-XqAt", "-P", "null=NULL", "-v", "VERBOSITY=sqlstate", *peer.connection()]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        self.name = peer.name
        self.process = subprocess.Popen(command, text=True, env=os.environ | {"LC_ALL": "C"}, **pipes)
        self.process.stdin.write("\\timing on\n")

    def run(self, sql):
        """Returns the rows of one statement, or a line with its SQLSTATE."""
        self.process.stdin.write(f"{sql};\n\\echo {END_MARK}\n")
        self.process.stdin.flush()
        lines = []
        while (line := self.process.stdout.readline()) != END_MARK + "\n":
            if not line:
                sys.exit(f"{self.name} closed the connection during {sql}: {lines}")
            lines.append(line.rstrip("\n"))
        return Response(lines[:-1], float(re.match(r"Time: ([\d.]+) ms", lines[-1])[1]))

    def save_rows(self, table, condition):
        """Returns a statement that inserts the rows of `table` that now satisfy `condition`."""
        (rows,) = self.run(f"SELECT quote_literal(coalesce(jsonb_agg(t), '[]')) FROM {table} t WHERE {condition}").lines
        return f"INSERT INTO {table} SELECT * FROM jsonb_populate_recordset(NULL::{table}, {rows})"

    def execute(self, sql):
        """Runs a statement that must succeed without output."""
        if lines := self.run(sql).lines:
            sys.exit(f"{self.name}: {sql}: {lines}")


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--cairn", required=True, help="path of a release build of cairn")
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32), help="default: a new one")
    parser.add_argument("--queries", type=int, default=5_000)
    parser.add_argument("--max-cliffs", type=int, help="default: 5, or 0 with --distributed")
    parser.add_argument("--distributed", action="store_true", help="compare distributed with plain tables")
    parser.add_argument("--orders", type=int, default=200_000, help="rows in the main table")
    parser.add_argument("--set", action="append", default=[], metavar="NAME=VALUE", help="a setting for Cairn's session")
    parser.add_argument("--rows-only", action="store_true", help="ignore the times")
    parser.add_argument("--smoke", action="store_true", help="compare the rows of a few queries on small tables")
    args = parser.parse_args()
    if args.smoke:
        args.seed, args.queries, args.orders, args.rows_only = 1, 200, 2_000, True
    if args.max_cliffs is None:
        args.max_cliffs = 0 if args.distributed else 5
    handle_stop_signals(interrupt)
    with tempfile.TemporaryDirectory(prefix="cairn-cliffs-") as root, contextlib.ExitStack() as running:
        os.chmod(root, 0o755)
        peers = [CairnCluster(root, args.cairn)] if args.distributed else [Postgres(root), Cairn(root, args.cairn)]
        for peer in peers:
            running.callback(peer.stop)
        running.callback(handle_stop_signals, signal.SIG_IGN)
        for peer in peers:
            peer.start()
        progress(f"seed {args.seed}: loading {args.orders:,} orders")
        workload = tenant_queries if args.distributed else orm_queries
        run_in_parallel(peers, lambda peer: peer.psql(*workload.setup(args.orders)))
        counts = search(args, schema_sessions(*peers) if args.distributed else [Session(peer) for peer in peers])
    print(f"| Seed | Queries | Different results | Cliffs | Timed out on {baseline_name(args)} |\n|--:|--:|--:|--:|--:|")
    print("|", " | ".join(map(str, [args.seed, args.queries, *counts.values()])), "|")
    sys.exit(counts["different"] > 0 or counts["cliffs"] > args.max_cliffs)


def handle_stop_signals(handler):
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, handler)


def interrupt(_number, _frame):
    """Ends the search. A second signal must not keep the servers from stopping before their files are removed."""
    handle_stop_signals(signal.SIG_IGN)
    raise KeyboardInterrupt


def baseline_name(args):
    return "plain tables" if args.distributed else "PostgreSQL"


def schema_sessions(cluster):
    """Moves all leases off one node, and returns a session there for each schema."""
    *holders, gateway = cluster.leader_first()
    for index, shard in enumerate(dict.fromkeys(row["shard_id"] for row in cluster.ranges("distributed.orders"))):
        cluster.psql(f"ALTER RANGE {shard} RELOCATE LEASE TO {holders[(index + 1) % len(holders)].number}")
    sessions = [Session(gateway) for _ in tenant_queries.SCHEMAS]
    for session, schema in zip(sessions, tenant_queries.SCHEMAS):
        session.execute(f"SET search_path = {schema}")
    return sessions


def search(args, sessions):
    """Runs the queries, prints the findings, and returns their numbers."""
    reference, cairn = sessions
    for setting in args.set:
        cairn.execute("SET {} = '{}'".format(*setting.split("=", 1)))
    for session in sessions:
        session.execute(f"SET statement_timeout = {0 if args.rows_only else TIMEOUT_MILLISECONDS}")
    counts = {"different": 0, "cliffs": 0, "timed out": 0}
    queries = orm_queries.generate(random.Random(args.seed), args.orders, args.distributed and tenant_queries.random_template)
    prepared = None
    for prepare, sql in itertools.islice(queries, args.queries):
        if prepare and prepare != prepared:
            prepared = prepare
            for session in sessions:
                session.execute("DEALLOCATE ALL")
                session.execute(prepare)
        deleted = tenant_queries.deleted_rows(prepare, sql)
        inserts = [[session.save_rows(*rows) for rows in deleted] for session in sessions]
        # These run only if the first time is too slow.
        repetitions = ([repeat(session, own, sql) for session, own in zip(sessions, inserts)] for _ in range(RUNS - 1))
        expected = reference.run(sql)
        if has_timed_out(expected):
            counts["timed out"] += 1
            continue
        if any(line.startswith("ERROR") for line in expected.lines):
            sys.exit(f"invalid query: {prepare} {sql}: {expected.lines}")
        found = run_limited(args, cairn, sql, expected.milliseconds)
        if found.lines != expected.lines and not has_timed_out(found):
            counts["different"] += 1
            pairs = itertools.zip_longest(expected.lines, found.lines)
            title = "expected {!r}, found {!r}".format(*next((a, b) for a, b in pairs if a != b))
        elif not args.rows_only and (times := confirm_cliff(args, cairn, (prepare, sql), (expected, found), repetitions)):
            counts["cliffs"] += 1
            title = f"{times[1]:.1f} ms, {baseline_name(args)} {times[0]:.1f} ms"
        else:
            continue
        print(f"-- {title}", *(f"{text};" for text in (prepare, sql) if text), sep="\n")
        print(*cairn.run(f"EXPLAIN {sql}").lines, "", sep="\n", flush=True)
        if args.distributed:
            print("On plain tables:", *reference.run(f"EXPLAIN {sql}").lines, "", sep="\n", flush=True)
    return counts


def run_limited(args, session, sql, baseline):
    """Runs a statement with a timeout that is above its limit, given the time of the baseline in ms."""
    if args.rows_only or 11 * baseline < TIMEOUT_MILLISECONDS:
        return session.run(sql)
    session.execute(f"SET statement_timeout = {11 * baseline:.0f}")
    response = session.run(sql)
    session.execute(f"SET statement_timeout = {TIMEOUT_MILLISECONDS}")
    return response


def repeat(session, inserts, sql):
    """Runs a statement again, after the `inserts` that restore the rows that it has deleted."""
    for insert in inserts:
        session.execute(insert)
    return session.run(sql)


def has_timed_out(response):
    return response.lines == ["ERROR:  57014"]


def confirm_cliff(args, cairn, statement, first, repetitions):
    """Returns the best times of the baseline and of Cairn, in ms, if they are too far apart.

    `first` and each of the `repetitions` are the responses of both sessions.
    """
    (prepare, sql), (baseline, best) = statement, (response.milliseconds for response in first)
    if has_timed_out(first[1]):
        return baseline, best
    plan = " ".join(cairn.run(f"EXPLAIN {sql}").lines) if args.distributed and best > 2 * baseline else ""

    def is_slow():
        if args.distributed:
            return best > tenant_queries.limit_milliseconds(prepare or sql, plan, baseline)
        return best > max(CLIFF_MILLISECONDS, CLIFF_RATIO * baseline)

    if not is_slow():
        return None
    for expected, found in repetitions:
        baseline, best = min(baseline, expected.milliseconds), min(best, found.milliseconds)
    return (baseline, best) if is_slow() else None


if __name__ == "__main__":
    main()
