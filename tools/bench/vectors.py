#!/usr/bin/env python3
"""Compares Cairn's vector index with pgvector's HNSW on the embeddings from embeddings.py.

Needs the packages in .ci/clients-benchmarks.txt. Each server runs prepared queries from one client,
at its lowest hnsw.ef_search that reaches the recall. If pgvector never does, it runs at its maximum.

With --clustered the vectors are synthetic, and Cairn also searches a sixteenth of them.
"""

import argparse
import os
import statistics
import sys
import tempfile
import time

import numpy as np
import psycopg
from pgvector.psycopg import register_vector

from peers import Cairn, Postgres, progress

MIN_RECALL = 0.95
EFFORTS = [10, 15, 20, 25, 30, 35, 40, 50, 60, 80, 120, 200, 400, 700, 1000]
ROUNDS = 5


class Table:
    """A table of embeddings, with its own connection."""

    def __init__(self, peer, name):
        self.name, self.label, self.is_peer = name, f"{peer.name} {name}", isinstance(peer, Postgres)
        self.db = psycopg.connect(host="127.0.0.1", port=peer.port, user="postgres", autocommit=True)
        self.db.execute("CREATE EXTENSION IF NOT EXISTS vector; SET maintenance_work_mem = '3GB'")
        self.db.execute(f"CREATE TABLE {name} (id int PRIMARY KEY, embedding vector(384))")
        register_vector(self.db)

    def load(self, rows, batch):
        for first in range(0, len(rows), batch):
            with self.db.cursor().copy(f"COPY {self.name} FROM STDIN (FORMAT binary)") as copy:
                copy.set_types(["int4", "vector"])
                for row in enumerate(rows[first : first + batch], first):
                    copy.write_row(row)
        self.db.execute(f"ANALYZE {self.name}")

    def build(self):
        """Creates the index and returns the seconds that it took."""
        begin = time.monotonic()
        self.db.execute(f"CREATE INDEX ON {self.name} USING hnsw (embedding vector_cosine_ops)")
        return time.monotonic() - begin

    def search(self, queries):
        """Returns the queries per second, and the IDs that each query found."""
        sql = f"SELECT id FROM {self.name} ORDER BY embedding <=> %b LIMIT 10"
        cursor, begin = self.db.cursor(), time.monotonic()
        found = [[row[0] for row in cursor.execute(sql, [query], prepare=True)] for query in queries]
        return len(queries) / (time.monotonic() - begin), found

    def tune(self, queries, neighbors):
        """Sets the lowest sufficient effort, and describes it."""
        for effort in EFFORTS:
            self.db.execute(f"SET hnsw.ef_search = {effort}")
            rate, found = self.search(queries)
            recall = np.mean([len(neighbors[n].intersection(ids)) / 10 for n, ids in enumerate(found)])
            progress(f"{self.label}: ef_search {effort}, recall {recall:.3f}, {rate:.0f} queries/s")
            if recall >= MIN_RECALL or effort == EFFORTS[-1] and self.is_peer:
                return f"ef_search {effort}, recall {recall:.3f}"
        sys.exit(f"{self.label} does not reach a recall of {MIN_RECALL}")


def clustered(count):
    """Returns unit vectors from 256 clusters, each spread over 24 directions of its own, with noise."""
    rng = np.random.default_rng(0)
    data, labels = np.empty((count, 384), np.float32), rng.integers(256, size=count)
    for label in range(256):
        members = np.flatnonzero(labels == label)
        spread = rng.normal(size=(len(members), 24)) @ rng.normal(size=(24, 384)) / np.sqrt(24)
        points = rng.normal(size=384) + spread + 0.2 * rng.normal(size=spread.shape)
        data[members] = points / np.linalg.norm(points, axis=1, keepdims=True)
    return data


def true_neighbors(rows, queries):
    """Returns for each query the set of its 10 nearest rows, with ties."""
    similarities = (row for first in range(0, len(queries), 50) for row in queries[first : first + 50] @ rows.T)
    return [set(np.flatnonzero(row >= np.partition(row, -10)[-10])) for row in similarities]


def compare(postgres, cairn, rows, queries, measures_growth):
    neighbors = true_neighbors(rows, queries)
    tables, builds = [Table(postgres, "built"), Table(cairn, "built")], []
    for table in tables:
        table.load(rows, len(rows))
        table.db.execute("CHECKPOINT")
        builds.append(table.build())
    grown = Table(cairn, "grown")
    grown.build()
    grown.load(rows, 100)
    # The background merge runs by itself; no VACUUM helps it.
    time.sleep(5)
    while grown.db.execute("SELECT FROM pg_stat_activity WHERE backend_type = 'autovacuum worker'").rowcount:
        time.sleep(1)
    tables.append(grown)
    settings = [table.tune(queries, neighbors) for table in tables]
    if measures_growth:
        small, few = Table(cairn, "small"), rows[: len(rows) // 16]
        small.load(few, len(few))
        small.build()
        tables.append(small)
        settings.append(small.tune(queries, true_neighbors(few, queries)))
    rounds = [[table.search(queries)[0] for table in tables] for _ in range(ROUNDS)]
    rates = [statistics.median(rates) for rates in zip(*rounds)]
    cells = [f"{rate:.0f} ({setting})" for rate, setting in zip(rates, settings)]
    print(f"| {len(rows)} rows | pgvector | Cairn | Speed ratio |\n|---|---|---|---|")
    for name, theirs, ours, ratio in [
        ("Index build, s", f"{builds[0]:.2f}", f"{builds[1]:.2f}", builds[0] / builds[1]),
        ("Queries/s", cells[0], cells[1], rates[1] / rates[0]),
        ("Queries/s, Cairn's index created before the rows", cells[0], cells[2], rates[2] / rates[0]),
    ]:
        print(f"| {name} | {theirs} | {ours} | {ratio:.2f} |")
    if measures_growth:
        print(f"\nOn a sixteenth of the rows, Cairn runs {cells[3]} queries/s, {rates[3] / rates[1]:.2f} times as many.")
    for table in tables:
        table.db.close()


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--cairn", required=True)
    parser.add_argument("--rows", type=int, default=50_000)
    parser.add_argument("--queries", type=int, default=500)
    parser.add_argument("--clustered", action="store_true", help="use synthetic vectors, of which there can be any number")
    args = parser.parse_args()
    if args.clustered:
        data = clustered(args.rows + args.queries)
    else:
        # It needs an inference runtime.
        import embeddings

        data = embeddings.load(args.rows + args.queries)
    with tempfile.TemporaryDirectory() as root:
        os.chmod(root, 0o755)
        peers = Postgres(root), Cairn(root, args.cairn)
        try:
            for peer in peers:
                peer.start()
            compare(*peers, data[: -args.queries], data[-args.queries :], args.clustered)
        finally:
            for peer in peers:
                peer.stop()


if __name__ == "__main__":
    main()
