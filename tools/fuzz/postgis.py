#!/usr/bin/env python3
"""Compares Cairn with PostGIS on random shapes, and its spatial indexes with sequential scans.

Prints the number of differences for each expression and kind of coordinates. Fails if an index
changes a result, or if an expression differs more often than rounding explains. PG_BIN must name a
PostgreSQL that has PostGIS.
"""

import argparse
import math
import os
import pathlib
import random
import sys
import tempfile

import psycopg

sys.path.append(str(pathlib.Path(__file__).resolve().parents[1] / "bench"))
from peers import Cairn, Postgres

# On a grid, vertices often lie on other edges. With tenths, they miss them by a rounding error.
COORDINATES = {"floats": lambda: random.uniform(-5, 5), "integers": lambda: random.randint(-3, 3), "tenths": lambda: random.randint(-4, 4) / 10}
# The fraction of results that may differ with floats, and on a grid.
EXACT, DEGENERATE, APPROXIMATE = (0, 0), (0, 0.03), (0.03, 0.05)

UNARY = "AsText AsEWKT AsGeoJSON AsEWKB NPoints NRings NumGeometries Dimension IsEmpty Multi Reverse ExteriorRing EndPoint".split()
PREDICATES = "Intersects Contains ContainsProperly Within Covers Crosses Equals Overlaps Touches Relate".split()
OVERLAYS = [f"ST_{name}(a, b)" for name in ["Intersection", "Union", "Difference"]] + ["ST_Union(ARRAY[a, b])"]
# PostGIS loses parts of the symmetric difference of a GeometryCollection, and counts the rings in a
# geography collection as its length.
OVERLAYS.append("ST_SymDifference(nullif(a, CASE GeometryType(a) WHEN 'GEOMETRYCOLLECTION' THEN a END), ST_GeometryN(b, 1))")
LENGTH = "ST_Length(ST_CollectionExtract(p::geometry, 2)::geography)"

# Each has an expression, the tolerance for numbers (absolute or relative), and the allowed fractions.
# `a` and `b` are valid, `raw` may be invalid, and `p` and `q` are geographies.
CHECKS = [
    *((f"ST_{name}(raw)", 0, EXACT) for name in UNARY),
    *((f"a {symbol} b", 0, EXACT) for symbol in "&& ~= = << &< |>>".split()),
    *((f"ST_{name}(a, b)", 0, DEGENERATE) for name in PREDICATES),
    *((f"ST_{call}", 0, DEGENERATE) for call in ["IsValid(raw)", "IsSimple(a)", "Envelope(a)", "NPoints(ST_ConvexHull(a))", "Simplify(a, 0.73)", "DWithin(a, b, 0.123)"]),
    *((f"ST_{call}", 1e-12, EXACT) for call in ["Area(a)", "Length(a)", "Perimeter(a)", "Distance(a, b)", "X(ST_Centroid(a))"]),
    ("ST_YMax(ST_Transform(p::geometry, 3857))", 1e-12, EXACT),
    *((f"ST_{name}({call})", 1e-12, DEGENERATE) for call in OVERLAYS for name in ["Area", "Length", "IsValid"]),
    *((f"ST_NPoints(ST_CollectionExtract({call}, 1))", 0, DEGENERATE) for call in OVERLAYS),
    *((f"ST_Area(ST_Buffer(a, {radius}))", 1e-3, APPROXIMATE) for radius in [0.37, -0.07]),
    ("ST_IsValid(ST_Buffer(a, 0.37))", 0, DEGENERATE),
    ("ST_IsValid(ST_MakeValid(raw))", 0, DEGENERATE),
    *((call, 1e-7, DEGENERATE) for call in ["ST_Area(p)", LENGTH, "p <-> q", "p && q", "ST_Intersects(p, q)", "ST_DWithin(p, q, 2e5)"]),
    ("ST_Distance(p, q)", 1e-7, APPROXIMATE),
]

SEARCHES = [
    *(f"WHERE {test} ORDER BY id" for test in ["a && o.b", "a ~= o.a", "ST_DWithin(a, o.b, 0.1)", "p && o.q", "ST_DWithin(p, o.q, 1e6)"]),
    *(f"ORDER BY {distance}, id LIMIT 7" for distance in ["a <-> o.b", "p <-> o.q", "a <-> ST_Translate(o.b, 1e9, 0)"]),
]


def shape(number, kinds=7):
    """Returns random WKT. `number` draws a coordinate."""
    path = lambda points: "(" + ",".join(f"{x} {y}" for x, y in points) + ")"
    points = lambda least, most: [(number(), number()) for _ in range(random.randint(least, most))]
    several = lambda item, most: "(" + ",".join(item() for _ in range(random.randint(1, most))) + ")"
    ring = lambda: path((vertices := points(3, 5)) + vertices[:1])
    bodies = {"POINT": lambda: path(points(1, 1)), "LINESTRING": lambda: path(points(2, 4)), "POLYGON": lambda: several(ring, 2)}
    bodies |= {"MULTI" + name: lambda body=body: several(body, 3) for name, body in bodies.items()}
    bodies["GEOMETRYCOLLECTION"] = lambda: several(lambda: shape(number, 3), 3)
    # Most random polygons are invalid.
    [name] = random.choices(list(bodies)[:kinds], [1, 1, 6, 1, 1, 6, 1][:kinds])
    return name + (" EMPTY" if kinds == 7 and random.random() < 0.01 else bodies[name]())


def load(ours, theirs, number, pairs):
    raw = [shape(number) for _ in range(10 * pairs)]
    valid = [row[0] for row in theirs.execute("SELECT g FROM unnest(%s::text[]) g WHERE ST_IsValid(g, 0)", [raw])]
    places = [(random.choice([0, 180, random.uniform(-180, 180)]), random.uniform(-80, 80)) for _ in range(pairs)]
    for db in (ours, theirs):
        db.execute("""DROP TABLE IF EXISTS t; CREATE TABLE t (id int PRIMARY KEY, raw geometry, a geometry, b geometry,
            x float8, y float8, p geography, q geography)""")
        with db.cursor().copy("COPY t (id, raw, a, b, x, y) FROM STDIN") as copy:
            for *row, place in zip(range(pairs), raw, valid[::2], valid[1::2], places):
                copy.write_row([*row, *place])
        db.execute("UPDATE t SET p = ST_Translate(a, x, y), q = ST_Translate(b, x, y)")


def differences(ours, theirs, expression, tolerance):
    """Returns the row number and both results of each difference."""
    query = f"SELECT {expression} FROM t ORDER BY id"
    is_close = lambda a, b: type(a) is type(b) is float and math.isclose(a, b, rel_tol=tolerance, abs_tol=tolerance)
    rows = enumerate(zip(ours.execute(query), theirs.execute(query), strict=True))
    return [(n, a, b) for n, ([a], [b]) in rows if a != b and not is_close(a, b)]


def check_indexes(db):
    queries = [f"SELECT ARRAY(SELECT id FROM t {search}) FROM t o WHERE id < 10 ORDER BY id" for search in SEARCHES]
    expected = [db.execute(query).fetchall() for query in queries]
    db.execute("CREATE INDEX spatial ON t USING gist (a, p); SET enable_seqscan = off")
    for query, rows in zip(queries, expected):
        assert "using spatial" in str(db.execute("EXPLAIN " + query).fetchall()), query
        assert db.execute(query).fetchall() == rows, query


def compare(ours, theirs, pairs):
    """Prints the differences, and returns the number of checks that have too many."""
    failures = 0
    for name, number in COORDINATES.items():
        load(ours, theirs, number, pairs)
        for expression, tolerance, fractions in CHECKS:
            if found := differences(ours, theirs, expression, tolerance):
                print(f"{name}: {expression}: {len(found)} of {pairs}", flush=True)
            if len(found) > pairs * fractions[name != "floats"]:
                failures += 1
                operands = "raw" if "raw" in expression else "ST_Collect(a, b)"
                for n, a, b in found[:2]:
                    row = theirs.execute(f"SELECT ST_AsText({operands}, 20), x, y FROM t WHERE id = {n}").fetchone()
                    print(f"    FAILED: {a}, not {b}, for {row}")
        check_indexes(ours)
    return failures


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--cairn", required=True, help="the binary to test")
    parser.add_argument("--pairs", type=int, default=1000, help="for each kind of coordinates")
    parser.add_argument("--seed", type=int, default=1)
    args = parser.parse_args()
    random.seed(args.seed)
    with tempfile.TemporaryDirectory() as root:
        os.chmod(root, 0o755)
        peers = [Cairn(root, args.cairn), Postgres(root)]
        try:
            for peer in peers:
                peer.start()
                peer.psql("CREATE EXTENSION postgis")
            connect = lambda peer: psycopg.connect(host="127.0.0.1", port=peer.port, user="postgres", client_encoding="utf8", autocommit=True)
            sys.exit(compare(*map(connect, peers), args.pairs) > 0)
        finally:
            for peer in reversed(peers):
                peer.stop()


if __name__ == "__main__":
    main()
