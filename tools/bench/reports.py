#!/usr/bin/env python3
"""Measures what reports over distributed tables cost the busiest node of a cluster.

    reports.py PATH_TO_CAIRN [PATH_TO_OTHER_CAIRN ...] [--nodes 9] [--tenants 2000]

Each binary gets its own cluster, one after the other. The columns are the CPU time of one execution
at the busiest node and at all nodes, less that of idling, and the elapsed time. All nodes share this
machine, so only the first shows what separate machines would gain. The exit code is 1 if the
binaries return different rows.
"""
import argparse
import statistics
import sys
import tempfile
import time

import psycopg
from scaling import Cluster, dsn

SCHEMA = """
    CREATE TABLE products (id int PRIMARY KEY, category int, price int);
    CREATE TABLE customers (tenant int, id int, region int, name text, PRIMARY KEY (tenant, id));
    CREATE TABLE orders (tenant int, id int, customer int, product int, amount int, PRIMARY KEY (tenant, id));
    SELECT create_distributed_table('customers', 'tenant'), create_distributed_table('orders', 'tenant');
    SELECT rebalance_table_shards();
    INSERT INTO products SELECT p, p % 20, p FROM generate_series(1, 1000) p"""
LOAD = """
    INSERT INTO customers SELECT t, c, t * c % 50, md5(c::text) FROM generate_series({0}, {1}) t, generate_series(1, 20) c;
    INSERT INTO orders SELECT t, o, 1 + o % 20, 1 + t * o % 1000, (t + 7 * o) % 500
        FROM generate_series({0}, {1}) t, generate_series(1, 200) o"""
TENANTS_PER_STATEMENT = 100

JOIN = "orders o JOIN customers c ON (c.tenant, c.id) = (o.tenant, o.customer)"
QUERIES = {
    "join, aggregate": f"SELECT region, count(*), sum(amount) FROM {JOIN} GROUP BY 1 ORDER BY 1",
    "with a lookup table": f"""SELECT category, avg(amount * price) FROM {JOIN} JOIN products p ON p.id = product
        WHERE region < 25 GROUP BY 1 ORDER BY 1""",
    "join, top 10": f"SELECT o.tenant, o.id, name FROM {JOIN} ORDER BY amount + region DESC, 1, 2 LIMIT 10",
    "anti join": """SELECT count(*) FROM customers c WHERE NOT EXISTS
        (SELECT FROM orders o WHERE (o.tenant, o.customer) = (c.tenant, c.id) AND amount > 450)""",
    "aggregate": "SELECT tenant % 10, sum(amount) FROM orders GROUP BY 1 ORDER BY 1",
}


def timed(cluster, action):
    """Returns the elapsed seconds of `action`, and the CPU seconds of each node."""
    start, before = time.monotonic(), cluster.cpu_seconds()
    action()
    return time.monotonic() - start, [after - cpu for after, cpu in zip(cluster.cpu_seconds(), before)]


def measure(cluster, args):
    """Prints a row for each query, and returns their results."""
    for statement in SCHEMA.split(";"):
        cluster.sql(statement)
    for first in range(1, args.tenants + 1, TENANTS_PER_STATEMENT):
        for statement in LOAD.format(first, min(args.tenants, first + TENANTS_PER_STATEMENT - 1)).split(";"):
            cluster.sql(statement)
    cluster.sql("ANALYZE")
    time.sleep(10)  # for flushes and the cleanup of commits
    cluster.sql("SELECT rebalance_table_shards()")  # leases have followed the loading client
    idle_seconds, idle = timed(cluster, lambda: time.sleep(3))
    results = {}
    with psycopg.connect(dsn(cluster.ports[-1]), autocommit=True) as connection:
        for name, query in QUERIES.items():
            results[name], runs = connection.execute(query).fetchall(), []
            for _ in range(args.runs):
                seconds, cpu = timed(cluster, lambda: connection.execute(query).fetchall())
                cpu = [used - rate * seconds / idle_seconds for used, rate in zip(cpu, idle)]
                runs.append((max(cpu), sum(cpu), seconds))
            print(f"| {name} |", " | ".join(f"{statistics.median(column) * 1000:.0f}" for column in zip(*runs)), "|")
    return results


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binaries", nargs="+")
    parser.add_argument("--nodes", type=int, default=9)
    parser.add_argument("--tenants", type=int, default=2000, help="each has 20 customers and 200 orders")
    parser.add_argument("--runs", type=int, default=5)
    parser.add_argument("--port", type=int, default=25000, help="the first of 50 ports")
    parser.add_argument("--dir", default="/dev/shm", help="where to put the stores")
    args = parser.parse_args()
    results = []
    for binary in args.binaries:
        print(f"\n{binary}\n\n| Query | Busiest node, ms | All nodes, ms | Elapsed, ms |\n|---|--:|--:|--:|")
        with tempfile.TemporaryDirectory(dir=args.dir) as root:
            cluster = Cluster(f"{args.nodes}:declared", binary, root, args.port)
            try:
                cluster.start()
                results.append(measure(cluster, args))
            finally:
                cluster.stop()
    sys.exit(any(other != results[0] for other in results))


if __name__ == "__main__":
    main()
