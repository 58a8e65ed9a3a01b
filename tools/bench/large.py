#!/usr/bin/env python3
"""Loads a large table, and measures maintenance and recovery under traffic whose results are checked.

The run needs free disk space of about 3 times --gb for one node, and 7 times for three. It fails if
a row is wrong or lost, or if a node exceeds the memory bound of docs/operations/memory.md.
"""

import argparse
import contextlib
import hashlib
import itertools
import os
import pathlib
import random
import re
import shutil
import subprocess
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import psycopg

from launcher import Cluster
from peers import Cairn, memory_bound_mib, progress

SCHEMA = """
CREATE TABLE items (id bigint PRIMARY KEY, owner int, hits int DEFAULT 0, payload bytea);
CREATE INDEX ON items (owner);
CREATE TABLE ledger (id bigint PRIMARY KEY, item bigint)
"""
# 256 bytes that do not compress.
PAYLOAD = " || ".join(f"sha512(int8send(4 * id + {n}))" for n in range(4))
LOAD = f"INSERT INTO items SELECT id, id * 7919 % 1000003, 0, {PAYLOAD} FROM generate_series({{}}::bigint, {{}}) id"
WRITE = """WITH hit AS (UPDATE items SET hits = hits + 1 WHERE id = %s RETURNING id)
INSERT INTO ledger SELECT %s, id FROM hit"""
# A lower bound on the size of a row on disk, with its index entry.
ROW_BYTES = 280
BATCH_ROWS = 100_000
# The pause between two transactions of the traffic, and the longest outage that it tolerates.
PAUSE_SECONDS = 0.005
OUTAGE_SECONDS = 300
COLUMNS = ["Step", "Seconds", "Commits", "Longest write stall, s", "Peak store, GB", "Peak resident, MiB", "Read from disk, GB"]


def connect(node):
    return psycopg.connect(host="127.0.0.1", port=node.port, user="postgres", autocommit=True)


def gigabytes(path):
    # du fails if a compaction removes a file meanwhile, but still prints the total.
    return int(subprocess.run(["du", "-sk", path], capture_output=True, text=True).stdout.partition("\t")[0] or 0) * 1024 / 1e9


class Run:
    """A cluster, the traffic on its first node, and the measurements of the current step."""

    def __init__(self, args, root):
        self.args, self.root, self.names = args, root, itertools.count(1)
        self.cluster = Cluster([self.new_node() for _ in range(args.nodes)])
        self.rows, self.acknowledged, self.ids = 0, [], itertools.count()
        self.last_commit, self.stall, self.peak_mib, self.bytes_read = None, 0, 0, {}

    def new_node(self):
        node = Cairn(self.root, self.args.cairn, f"cairn-{next(self.names)}")
        node.cache_mib, node.options = self.args.cache_mib, ["--max-sql-memory", f"{self.args.sql_mib}MiB"]
        return node

    def sql(self, *statements):
        return self.cluster.nodes[0].psql(*statements).strip()

    @contextlib.contextmanager
    def background(self, work):
        """Runs `work` until the event that it receives is set, and raises its exception."""
        stop = threading.Event()
        with ThreadPoolExecutor(1) as pool:
            future = pool.submit(work, stop)
            try:
                yield future
            finally:
                stop.set()
                future.result()

    def traffic(self, stop):
        self.last_commit = time.monotonic()
        while not stop.wait(0.05):
            assert time.monotonic() - self.last_commit < OUTAGE_SECONDS, "no write has succeeded for a long time"
            with contextlib.suppress(psycopg.OperationalError), connect(self.cluster.nodes[0]) as db:
                while not stop.wait(PAUSE_SECONDS):
                    item, entry = random.randint(1, self.rows), next(self.ids)
                    payload = b"".join(hashlib.sha512((4 * item + n).to_bytes(8, "big")).digest() for n in range(4))
                    assert db.execute("SELECT payload FROM items WHERE id = %s", [item]).fetchall() == [(payload,)], item
                    assert db.execute(WRITE, [item, entry]).rowcount == 1, item
                    self.acknowledged.append(entry)
                    now = time.monotonic()
                    self.stall, self.last_commit = max(self.stall, now - self.last_commit), now
        self.last_commit = None

    def sample(self, stop):
        """Returns the largest store in GB, and the largest resident size in MiB."""
        store = resident = 0
        while True:
            is_last = stop.wait(1)
            for node in self.cluster.nodes:
                store = max(store, gigabytes(node.store))
                # The node may not have started yet, or may just have ended.
                with contextlib.suppress(OSError, TypeError, AttributeError):
                    resident, pid = max(resident, node.resident_mib("VmHWM")), node.process.pid
                    self.bytes_read[pid] = int(re.search(r"read_bytes: (\d+)", pathlib.Path(f"/proc/{pid}/io").read_text())[1])
                    node.reset_peak_memory()
            if is_last:
                return store, resident

    @contextlib.contextmanager
    def step(self, name):
        """Measures the block, and prints a row of the table."""
        begin, commits, read = time.monotonic(), len(self.acknowledged), sum(self.bytes_read.values())
        self.stall = 0
        with self.background(self.sample) as sampled:
            yield
            end = time.monotonic()
        store, resident = sampled.result()
        self.peak_mib = max(self.peak_mib, resident)
        stall = f"{max(self.stall, end - self.last_commit):.2f}" if self.last_commit else ""
        read = (sum(self.bytes_read.values()) - read) / 1e9
        print(f"| {name} | {end - begin:.1f} | {len(self.acknowledged) - commits} | {stall} | {store:.2f} | {resident:.0f} | {read:.2f} |", flush=True)

    def load(self, rows):
        while self.rows < rows:
            last = min(rows, self.rows + BATCH_ROWS)
            self.sql(LOAD.format(self.rows + 1, last))
            self.rows = last

    def check(self, acknowledged):
        """Checks every row, the sizes of the indexes, and that the ledger has `acknowledged`."""
        with connect(self.cluster.nodes[0]) as db:
            db.execute("BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY")
            totals = (self.rows, self.rows * (self.rows + 1) // 2)
            assert db.execute(f"SELECT count(*), sum(id) FROM items WHERE payload = {PAYLOAD}").fetchone() == totals
            hits = db.execute("SELECT id, hits FROM items WHERE hits <> 0 ORDER BY 1").fetchall()
            assert hits == db.execute("SELECT item, count(*) FROM ledger GROUP BY 1 ORDER BY 1").fetchall()
            lost = set(acknowledged) - {entry for [entry] in db.execute("SELECT id FROM ledger")}
            assert not lost, f"{len(lost)} commits are lost"
            db.execute("SET LOCAL enable_seqscan = off")
            for column in ("owner", "hits"):
                assert db.execute(f"SELECT count(*), sum(id) FROM items WHERE {column} >= 0").fetchone() == totals, column

    def operate(self, url):
        """Runs the steps under traffic. Returns commits that the last backup must have."""
        nodes, rows = self.cluster.nodes, int(self.args.gb * 1e9 / ROW_BYTES)
        for quarter in range(1, 5):
            with self.step(f"Load, quarter {quarter}"):
                self.load(rows * quarter // 4)
        with self.step("CREATE INDEX CONCURRENTLY"):
            self.sql("CREATE INDEX CONCURRENTLY ON items (hits, owner)")
        with self.step("CREATE UNIQUE INDEX, which blocks writes"):
            self.sql("CREATE UNIQUE INDEX ON items (substr(payload, 1, 12))")
        for name in ("Full backup", "Incremental backup"):
            saved = list(self.acknowledged)
            with self.step(name):
                self.sql(f"BACKUP INTO '{url}'")
        progress(self.sql(f"SHOW BACKUPS IN '{url}'"))
        with self.step("kill -9 and restart"):
            nodes[0].kill()
            nodes[0].launch(nodes[1:])
            nodes[0].wait_until_serving()
            self.sql("SELECT FROM items WHERE id = 1")
        if len(nodes) > 1:
            with self.step("Replace a dead node"):
                dead, new = nodes.pop(), self.new_node()
                dead.kill()
                shutil.rmtree(dead.store)
                new.launch(nodes)
                nodes.append(new)
                new.wait_until_serving()
                command = [self.args.cairn, "node", "decommission", str(dead.number), "--host", nodes[0].rpc]
                subprocess.run(command, stdout=sys.stderr, check=True)
        with self.step("Check all rows"):
            self.check(list(self.acknowledged))
        return saved

    def measure(self):
        url = f"file://{self.root}/backup"
        print(f"| {' | '.join(COLUMNS)} |\n|---|{'--:|' * (len(COLUMNS) - 1)}")
        self.cluster.start()
        self.sql(SCHEMA)
        self.load(100)
        with self.background(self.traffic):
            saved = self.operate(url)
        self.cluster.kill()
        for node in self.cluster.nodes:
            shutil.rmtree(node.store)
        self.cluster = Cluster([self.new_node() for _ in range(self.args.nodes)])
        self.cluster.start()
        with self.step("Restore into new stores"):
            self.sql(f"RESTORE FROM '{url}'")
        with self.background(self.traffic), self.step("Check all restored rows"):
            self.check(saved)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--cairn", required=True)
    parser.add_argument("--gb", type=float, default=12, help="the size of the load on disk, per replica")
    parser.add_argument("--nodes", type=int, choices=[1, 3], default=1)
    parser.add_argument("--cache-mib", type=int, default=1024)
    parser.add_argument("--sql-mib", type=int, default=512, help="the SQL memory budget")
    parser.add_argument("--directory", help="where to put the stores and the backup")
    args = parser.parse_args()
    with tempfile.TemporaryDirectory(dir=args.directory) as root:
        run = Run(args, pathlib.Path(root).resolve())
        try:
            run.measure()
        finally:
            run.cluster.kill()
    # Each row has 4 keys.
    bound = memory_bound_mib(args.cache_mib, args.sql_mib, keys=4 * run.rows)
    memory = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES") / 1e9
    print(f"\nRows: {run.rows:,}. Nodes: {args.nodes}. Cache: {args.cache_mib} MiB. Memory bound: {bound:.0f} MiB.")
    print(f"The machine has {memory:.0f} GB of memory. The last column shows the reads that its page cache did not serve.")
    if run.peak_mib > bound:
        sys.exit(f"a node used {run.peak_mib:.0f} MiB")


if __name__ == "__main__":
    main()
