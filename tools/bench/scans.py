"""Analytical queries on TPC-H-like tables with a configurable number of line items."""

import random
from datetime import date, timedelta

from peers import run_in_parallel

SCHEMA = """
CREATE TABLE customer (c_custkey int PRIMARY KEY, c_mktsegment char(10) NOT NULL);
CREATE TABLE orders (o_orderkey int PRIMARY KEY, o_custkey int NOT NULL, o_orderdate date NOT NULL, o_shippriority int NOT NULL);
CREATE TABLE lineitem (l_orderkey int NOT NULL, l_linenumber int NOT NULL, l_partkey int NOT NULL, l_suppkey int NOT NULL,
  l_quantity numeric(15,2) NOT NULL, l_extendedprice numeric(15,2) NOT NULL, l_discount numeric(15,2) NOT NULL,
  l_tax numeric(15,2) NOT NULL, l_returnflag char(1) NOT NULL, l_linestatus char(1) NOT NULL, l_shipdate date NOT NULL,
  l_shipinstruct char(25) NOT NULL, l_shipmode char(10) NOT NULL, l_comment varchar(44) NOT NULL,
  PRIMARY KEY (l_orderkey, l_linenumber))
"""

QUERIES = {
    "count": "SELECT count(*) FROM lineitem",
    "sum": "SELECT sum(l_quantity) FROM lineitem",
    "TPC-H Q1": """SELECT l_returnflag, l_linestatus, sum(l_quantity), sum(l_extendedprice),
        sum(l_extendedprice * (1 - l_discount)), sum(l_extendedprice * (1 - l_discount) * (1 + l_tax)),
        avg(l_quantity), avg(l_extendedprice), avg(l_discount), count(*)
        FROM lineitem WHERE l_shipdate <= date '1998-12-01' - interval '90 day' GROUP BY 1, 2 ORDER BY 1, 2""",
    "TPC-H Q6": """SELECT sum(l_extendedprice * l_discount) FROM lineitem WHERE l_shipdate >= date '1994-01-01'
        AND l_shipdate < date '1994-01-01' + interval '1 year' AND l_discount BETWEEN 0.05 AND 0.07 AND l_quantity < 24""",
    "TPC-H Q3": """SELECT l_orderkey, sum(l_extendedprice * (1 - l_discount)) AS revenue, o_orderdate, o_shippriority
        FROM customer, orders, lineitem WHERE c_mktsegment = 'BUILDING' AND c_custkey = o_custkey AND l_orderkey = o_orderkey
        AND o_orderdate < date '1995-03-15' AND l_shipdate > date '1995-03-15'
        GROUP BY l_orderkey, o_orderdate, o_shippriority ORDER BY revenue DESC, o_orderdate, l_orderkey LIMIT 10""",
    "top 100": "SELECT * FROM lineitem ORDER BY l_extendedprice DESC, l_orderkey, l_linenumber LIMIT 100",
}

SEGMENTS = ["AUTOMOBILE", "BUILDING", "FURNITURE", "MACHINERY", "HOUSEHOLD"]
INSTRUCTIONS = ["DELIVER IN PERSON", "COLLECT COD", "NONE", "TAKE BACK RETURN"]
MODES = ["REG AIR", "AIR", "RAIL", "SHIP", "TRUCK", "MAIL", "FOB"]


def write(root, lines):
    """Writes a deterministic input file for each table. Returns their paths by table."""
    rng = random.Random(1)
    customers = max(lines // 40, 1)
    paths = {table: root / f"{table}.tsv" for table in ["customer", "orders", "lineitem"]}
    with open(paths["customer"], "w") as out:
        for key in range(1, customers + 1):
            out.write(f"{key}\t{rng.choice(SEGMENTS)}\n")
    with open(paths["orders"], "w") as orders, open(paths["lineitem"], "w") as lineitem:
        order = written = 0
        while written < lines:
            order += 1
            ordered = date(1992, 1, 1) + timedelta(days=rng.randrange(2255))
            orders.write(f"{order}\t{rng.randint(1, customers)}\t{ordered}\t0\n")
            for number in range(1, min(rng.randint(1, 7), lines - written) + 1):
                written += 1
                quantity, part = rng.randint(1, 50), rng.randint(1, 200_000)
                cents = (90_000 + part // 10 % 20_001 + 100 * (part % 1000)) * quantity
                shipped = ordered + timedelta(days=rng.randint(1, 121))
                old = shipped <= date(1995, 6, 17)
                lineitem.write(
                    f"{order}\t{number}\t{part}\t{rng.randint(1, 10_000)}\t{quantity}\t{cents / 100:.2f}\t0.{rng.randint(0, 10):02}"
                    f"\t0.{rng.randint(0, 8):02}\t{rng.choice('RA') if old else 'N'}\t{'F' if old else 'O'}\t{shipped}"
                    f"\t{rng.choice(INSTRUCTIONS)}\t{rng.choice(MODES)}\t{'x' * rng.randint(10, 43)}\n"
                )
    return paths


def measure(peers, root, lines, runs, compare):
    """Checks that both databases return the same results, then times each query with warm caches.
    """
    paths = write(root, lines)
    loads = [f"\\copy {table} from '{path}'" for table, path in paths.items()]
    run_in_parallel(peers, lambda peer: peer.psql(SCHEMA, *loads, "ANALYZE"))
    results = []
    for name, query in QUERIES.items():
        answers = {peer.psql(query) for peer in peers}
        if len(answers) != 1:
            raise SystemExit(f"{name}: the results differ: {answers}")
        times = {peer.name: [] for peer in peers}
        for _ in range(runs):
            for peer in peers:
                times[peer.name].append(peer.timed(query))
        results.append(compare(f"{name} over {lines:,} rows, seconds", times, less_is_better=True))
    return results
