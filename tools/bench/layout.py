#!/usr/bin/env python3
"""Reorders the code of a release binary by a profile. Run by `make release`.

A short statement runs a little code from each of many functions, and spends much of its time in
misses of the instruction cache. BOLT (Panchenko et al., CGO 2019) moves the blocks that run next to
each other, those of RocksDB included. Code that the profile does not reach keeps its layout.

The profile comes from a web shop on one node and on three, with one shard and with several. It
shares no table or statement with pgbench, sysbench, the TPC suites or the everyday tasks, so that
those measure an unseen workload. Its reports are the queries of `make cliffs`.
"""

import argparse
import itertools
import os
import pathlib
import random
import re
import subprocess
import sys
import tempfile
import time

import orm_queries
from peers import Cairn, progress
from replicated import CairnCluster

# The cryptographic routines of `ring` stay as their authors wrote them.
BOLT = ["llvm-bolt-22", "--skip-funcs=ring_core_.*"]
MERGE = "merge-fdata-22"
DUMP_SECONDS = 3
ORDERS = 10_000

# Only nodes are profiled. Each writes its profile to its own working directory.
LAUNCHER = """#!/bin/sh
[ "$1" = start ] || exec "{root}/stripped" "$@"
cd "$(mktemp -d "{root}/run.XXXXXX")" && exec "{root}/instrumented" "$@"
"""

SCHEMA = """
CREATE SEQUENCE ids START 1000000;
CREATE TABLE carts (user_id int PRIMARY KEY, token char(32), size int, note varchar(80));
CREATE INDEX ON carts (size);
INSERT INTO carts SELECT id, md5(email), id % 7, email FROM users;
CREATE TABLE visits (user_id int, product_id int, at timestamp);
CREATE TABLE payments (id uuid PRIMARY KEY, user_id int REFERENCES users, amount numeric(10, 2));
ANALYZE carts;
"""

VARIABLES = f"""
\\set user random(1, {ORDERS // 10})
\\set product random_zipfian(1, {ORDERS // 100}, 1.2)
\\set order random(1, {ORDERS})
\\set last :order + 30
"""

# pgbench scripts and their weights. Each locks its rows in the same order of tables.
TRANSACTIONS = [
    (4, """
    SELECT email, country FROM users WHERE id = :user;
    SELECT price FROM products WHERE id = :product;
    SELECT token, size FROM carts WHERE user_id = :user;
    """),
    (1, """
    BEGIN;
    SELECT * FROM orders WHERE user_id = :user ORDER BY created DESC LIMIT 5;
    SELECT quantity, price FROM items JOIN products p ON p.id = product_id WHERE order_id = :order;
    SELECT DISTINCT status FROM orders WHERE id BETWEEN :order AND :last ORDER BY 1;
    SELECT count(*), sum(quantity) FROM items WHERE id BETWEEN :order AND :last;
    COMMIT;
    """),
    (3, """
    BEGIN;
    UPDATE carts SET size = size + 1 WHERE user_id = :user;
    UPDATE products SET price = price + 1 WHERE id = :product;
    SELECT size FROM carts WHERE user_id = :user;
    INSERT INTO visits VALUES (:user, :product, now());
    COMMIT;
    """),
    (1, """
    BEGIN;
    SELECT active FROM users WHERE id = :user FOR UPDATE;
    DELETE FROM carts WHERE user_id = :user;
    INSERT INTO carts VALUES (:user, 'new', 0, 'after an order');
    INSERT INTO items VALUES (nextval('ids'), :order, :product, 1) RETURNING id;
    INSERT INTO payments VALUES (gen_random_uuid(), :user, 19.90);
    COMMIT;
    """),
    (1, """
    UPDATE carts SET note = 'seen' WHERE user_id = :user;
    INSERT INTO products VALUES (:product, 1, 100) ON CONFLICT (id) DO UPDATE SET price = 100;
    """),
]


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("input", help="a binary that was linked with --emit-relocs")
    parser.add_argument("output")
    args = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="cairn-layout-") as directory:
        root = pathlib.Path(directory)
        stripped, instrumented, merged = root / "stripped", root / "instrumented", root / "merged"
        prepare_symbols(args.input, stripped)
        progress("instrumenting")
        # The program runs no destructors, so a child process writes the counters periodically.
        run(*BOLT, stripped, "-o", instrumented, "--instrument", "--instrumentation-file=profile",
            f"--instrumentation-sleep-time={DUMP_SECONDS}", "--instrumentation-no-counters-clear")
        launcher = root / "launcher"
        launcher.write_text(LAUNCHER.format(root=root))
        launcher.chmod(0o755)
        progress("profiling")
        train(Cairn(root, str(launcher)), root, transactions=16_000)
        train(CairnCluster(root, str(launcher)), root, transactions=1_600)
        run(MERGE, *collect_profiles(root), "-o", merged)
        progress("reordering")
        run(*BOLT, stripped, "-o", args.output, f"--data={merged}", "--reorder-blocks=ext-tsp",
            "--reorder-functions=cdsort", "--split-functions", "--split-all-cold", "--split-eh",
            "--jump-tables=move")


def prepare_symbols(binary, output):
    """Copies the binary without its line tables. Backtraces keep their function names."""
    # BOLT takes a Rust path with a module `warm` or `cold` for a fragment of another function.
    module = re.compile(r"(?<=\.\.)(warm|cold)")
    names = {name for name in run("nm", "--just-symbols", binary).split() if module.search(name)}
    renames = (f"--redefine-sym={name}={module.sub(lambda found: found[0].title(), name)}" for name in names)
    run("objcopy", "--strip-debug", "--keep-file-symbols", *renames, binary, output)


def train(server, root, transactions):
    """Runs the workload with about 1.5 times `transactions` at each node of a new server."""
    scripts = []
    for number, (weight, text) in enumerate(TRANSACTIONS):
        (root / f"{number}.sql").write_text(VARIABLES + text)
        scripts += ["-f", f"{root}/{number}.sql@{weight}"]
    queries = itertools.islice(orm_queries.generate(random.Random(1), ORDERS), transactions // 100)
    reports = "".join(f"DEALLOCATE ALL; {prepare or ''}; {sql};\n" for prepare, sql in queries)
    (root / "reports.sql").write_text(reports)
    try:
        server.start()
        server.psql(*orm_queries.setup(ORDERS), SCHEMA)
        for node in server.nodes:
            node.run_file(root / "reports.sql")
            for mode, clients, share in [("prepared", 8, 1), ("prepared", 1, 4), ("extended", 4, 8), ("simple", 4, 8)]:
                node.pgbench(*scripts, "-M", mode, "-c", str(clients), "-t", str(transactions // share // clients))
        if len(server.nodes) > 1:
            server.psql(f"ALTER TABLE carts SPLIT AT VALUES ({ORDERS // 30}), ({ORDERS // 15}) WITH NEW SHARD")
            server.distribute_leases("carts")
            for node in server.nodes:
                node.pgbench(*scripts, "-M", "prepared", "-c", "8", "-t", str(transactions // 8))
        # BOLT does not write the counts since the last dump when the process ends.
        time.sleep(DUMP_SECONDS + 2)
    finally:
        server.stop()


def collect_profiles(root):
    """Returns the paths of the profiles. The nodes must have stopped."""
    # BOLT's child process does not always end with its node. Its profile is then incomplete, which
    # can cost speed but not correctness.
    writers, deadline = ["-f", root / "instrumented"], time.monotonic() + 30
    while subprocess.run(["pgrep", *writers], capture_output=True).returncode == 0:
        if time.monotonic() > deadline:
            progress("warning: ending a process that has not finished writing its profile")
            subprocess.run(["pkill", "-KILL", *writers])
        time.sleep(0.5)
    profiles = list(root.glob("run.*/profile"))
    for profile in profiles:
        os.truncate(profile, profile.read_bytes().rindex(b"\n") + 1)
    return profiles


def run(*command):
    done = subprocess.run(command, capture_output=True, text=True)
    if done.returncode != 0:
        sys.exit(f"{command[0]}: {done.stdout}{done.stderr}")
    return done.stdout


if __name__ == "__main__":
    main()
