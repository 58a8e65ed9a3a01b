#!/usr/bin/env python3
"""Measures what a large value adds to the cost of reading and updating the other columns of its row.

Each statement runs on a table with an incompressible 200 kB value per row, and on one without.
"""

import argparse
import os
import pathlib
import statistics
import tempfile

from peers import Cairn, Postgres

ROUNDS = 3
BODY = "(SELECT string_agg(sha256(int4send(g)), '') FROM generate_series(1, 6250) g)"

SMALL_COLUMNS = {
    "read by key": "SELECT n FROM {table} WHERE id = :id",
    "scan": "SELECT sum(n) FROM {table}",
    "update by key": "UPDATE {table} SET n = n + 1 WHERE id = :id",
    "update 10 rows": "UPDATE {table} SET n = n + 1 WHERE id BETWEEN :id AND :id + 9",
}
LARGE_COLUMN = {
    "read the value": "SELECT get_byte(body, 199999) FROM {table} WHERE id = :id",
    "change the value": "UPDATE {table} SET body = body || 'x'::bytea WHERE id = :id",
}


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--cairn", required=True, help="path of a release build of cairn")
    parser.add_argument("--rows", type=int, default=500)
    parser.add_argument("--smoke", action="store_true", help="run each statement only a few times")
    args = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="cairn-large-values-") as root:
        os.chmod(root, 0o755)
        peers = [Postgres(root), Cairn(root, args.cairn)]
        try:
            for peer in peers:
                peer.start()
            theirs, ours = [measure(peer, args, pathlib.Path(root) / "script.sql") for peer in peers]
        finally:
            for peer in peers:
                peer.stop()
    print("| Statement | Cairn without, µs | Cairn with, µs | PostgreSQL without, µs | PostgreSQL with, µs |\n|---|--:|--:|--:|--:|")
    for name in ours:
        print(f"| {name} |", " | ".join(f"{micros:,.0f}" if micros else "" for micros in ours[name] + theirs[name]), "|")


def measure(peer, args, script):
    """Loads both tables. Returns each statement's latency in µs without and with the value."""
    for table, body in ("small", "NULL"), ("large", BODY):
        peer.psql(
            f"CREATE TABLE {table} (id int PRIMARY KEY, n int, body bytea)",
            f"INSERT INTO {table} SELECT i, 0, {body} FROM generate_series(1, {args.rows}) i",
            f"VACUUM ANALYZE {table}",
        )
    peer.psql("CHECKPOINT")

    def micros(sql, table, duration):
        script.write_text(f"\\set id random(1, {args.rows})\n{sql.format(table=table)}\n")
        return 1e6 / peer.pgbench("-M", "prepared", "-f", str(script), "-t20" if args.smoke else duration)

    latencies = {}
    for name, sql in SMALL_COLUMNS.items():
        rounds = [[micros(sql, table, "-T1") for table in ("small", "large")] for _ in range(ROUNDS)]
        latencies[name] = [statistics.median(times) for times in zip(*rounds)]
    return latencies | {name: [None, micros(sql, "large", "-t500")] for name, sql in LARGE_COLUMN.items()}


if __name__ == "__main__":
    main()
