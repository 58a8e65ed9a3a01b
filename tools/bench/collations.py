#!/usr/bin/env python3
"""Compares text keys, sorts and scans with PostgreSQL, under the collations C and en-US."""

import argparse
import os
import pathlib
import tempfile

from peers import Cairn, Postgres

# Cairn implements en_US.UTF-8 in the same way, but PostgreSQL has it only if the host does.
COLLATIONS = ["C", "en-US-x-icu"]

QUERIES = {
    "sort": "SELECT name FROM t ORDER BY name OFFSET 1000000000",
    "top 10": "SELECT name FROM t ORDER BY name LIMIT 10",
    "range filter": "SELECT count(*) FROM t WHERE name < '8'",
    "hash join": "SELECT count(*) FROM t a JOIN t b USING (name)",
}

LOOKUPS = {
    "key lookup": "SELECT name FROM t WHERE id = md5(:n::text)",
    "page of 20": "SELECT * FROM t WHERE id > md5(:n::text) ORDER BY id LIMIT 20",
}


def measure(peer, collation, root, args):
    """Returns the seconds that each operation takes."""
    text = f'text COLLATE "{collation}"'
    peer.psql("DROP TABLE IF EXISTS t", f"CREATE TABLE t (id {text} PRIMARY KEY, name {text})")
    rows = f"SELECT md5(n::text), initcap(left(md5(n || 'x'), 16)) FROM generate_series(1, {args.rows}) n"
    seconds = {"load": peer.timed(f"INSERT INTO t {rows}")}
    peer.psql("VACUUM ANALYZE t")
    for name, query in QUERIES.items():
        seconds[name] = min(peer.timed(query) for _ in range(3))
    for name, query in LOOKUPS.items():
        script = pathlib.Path(root) / "lookup.sql"
        script.write_text(f"\\set n random(1, {args.rows})\n{query};\n")
        seconds[name] = 1 / peer.pgbench("-M", "prepared", "-T", str(args.seconds), "-f", str(script))
    seconds["create index"] = peer.timed("CREATE INDEX ON t (name)")
    return seconds


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--cairn", required=True, help="the binary to measure")
    parser.add_argument("--rows", type=int, default=300_000)
    parser.add_argument("--seconds", type=int, default=3, help="duration of each pgbench run")
    args = parser.parse_args()
    # initdb takes the encoding from the environment, and ICU needs UTF-8.
    os.environ["LC_ALL"] = "C.UTF-8"
    with tempfile.TemporaryDirectory() as root:
        os.chmod(root, 0o755)
        peers = [Cairn(root, args.cairn), Postgres(root)]
        try:
            for peer in peers:
                peer.start()
            print("| Collation | Operation | Cairn, ms | PostgreSQL, ms | Speedup |\n|---|---|---|---|---|")
            for collation in COLLATIONS:
                ours, theirs = (measure(peer, collation, root, args) for peer in peers)
                for name, own in ours.items():
                    other = theirs[name]
                    print(f"| {collation} | {name} | {own * 1e3:.3f} | {other * 1e3:.3f} | {other / own:.2f} |")
        finally:
            for peer in reversed(peers):
                peer.stop()


if __name__ == "__main__":
    main()
