#!/usr/bin/env python3
"""Compares box, radius and nearest-neighbor searches with PostGIS, on points around 1,000 towns."""

import argparse
import os
import pathlib
import re
import subprocess
import tempfile

os.environ["PG_BIN"] = subprocess.check_output([pathlib.Path(__file__).resolve().parents[2] / ".ci/postgis"], text=True).strip()

from peers import Cairn, Postgres  # noqa: E402

# A search starts at a point that is distributed like the rows, and returns a column outside the index.
POINT = "ST_Point(:x, :y, 4326)"
SEARCHES = {
    "Box": f"WHERE geom && ST_Expand({POINT}, 0.02)",
    "Radius, geometry": f"WHERE ST_DWithin(geom, {POINT}, 0.02)",
    "Radius, geography": f"WHERE ST_DWithin(geog, {POINT}::geography, 2000)",
    "Nearest, geometry": f"ORDER BY geom <-> {POINT} LIMIT 10",
    "Nearest, geography": f"ORDER BY geog <-> {POINT}::geography LIMIT 10",
}
CHECKED_SEARCHES = 50


def position(n):
    """Returns the longitude and latitude of point `n`, as expressions of both SQL and pgbench."""
    uniform = lambda number, prime: f"((({number} * 7919 + 13) % {prime}) * (({number} * 104729 + 7) % {prime}) % {prime}) / {prime}.0"
    offset = lambda a, b: f"({uniform(n, a)} - {uniform(n, b)}) * 0.15"
    town = f"({n} % 1000)"
    return (
        f"{uniform(town, 100003)} * 359 - 179.5 + {offset(10000019, 15485863)}",
        f"{uniform(town, 200003)} * 120 - 55 + {offset(32452843, 49979687)}",
    )


def load(peer, rows):
    """Returns the seconds that building both indexes takes."""
    x, y = position("n")
    peer.psql(
        "CREATE EXTENSION postgis",
        "CREATE TABLE places (id bigint PRIMARY KEY, name text, geom geometry(Point, 4326), geog geography(Point))",
        f"""INSERT INTO places SELECT n, 'place ' || n, p, p
            FROM (SELECT n, ST_Point({x}, {y}, 4326) AS p FROM generate_series(1::bigint, {rows}) n OFFSET 0) s""",
    )
    seconds = sum(peer.timed(f"CREATE INDEX ON places USING gist ({column})") for column in ["geom", "geog"])
    peer.psql("VACUUM ANALYZE places")
    return seconds


def check(peers, query, rows):
    """Checks that both use an index and return the same rows. Returns the mean number of those."""
    points = [position(f"{rows + n}::bigint") for n in range(1, CHECKED_SEARCHES + 1)]
    queries = [query.replace(":x", x).replace(":y", y) for x, y in points]
    assert all(re.search("places_geo[mg]_idx", peer.psql("EXPLAIN " + queries[0])) for peer in peers), query
    ours, theirs = (sorted(peer.psql(*queries).splitlines()) for peer in peers)
    assert ours == theirs, query
    return len(ours) / CHECKED_SEARCHES


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--cairn", required=True, help="the binary to measure")
    parser.add_argument("--rows", type=int, default=1_000_000)
    parser.add_argument("--seconds", type=int, default=3, help="duration of each pgbench run, and of its warm-up")
    args = parser.parse_args()
    with tempfile.TemporaryDirectory() as root:
        os.chmod(root, 0o755)
        peers, script = [Cairn(root, args.cairn), Postgres(root)], pathlib.Path(root) / "search.sql"
        try:
            for peer in peers:
                peer.start()
            ours, theirs = (load(peer, args.rows) for peer in peers)
            print(f"| {args.rows:,} points | Rows found | PostGIS | Cairn | Speed ratio |\n|---|--:|--:|--:|--:|")
            print(f"| Building both indexes, s | | {theirs:.1f} | {ours:.1f} | {theirs / ours:.2f} |")
            for name, search in SEARCHES.items():
                query, (x, y) = f"SELECT id, name FROM places {search}", position(":n")
                found = check(peers, query, args.rows)
                script.write_text(f"\\set n {args.rows} + random(1, {args.rows})\n\\set x {x}\n\\set y {y}\n{query};\n")
                for _ in ("warm-up", "measurement"):
                    ours, theirs = (peer.pgbench("-M", "prepared", "-T", str(args.seconds), "-f", str(script)) for peer in peers)
                print(f"| {name}, queries/s | {found:.0f} | {theirs:,.0f} | {ours:,.0f} | {ours / theirs:.2f} |", flush=True)
        finally:
            for peer in reversed(peers):
                peer.stop()


if __name__ == "__main__":
    main()
