#!/usr/bin/env python3
"""Measures what distribution costs row-by-row routines, a load into partitions, and VACUUM.

Like `cliffs.py --distributed`, it compares distributed with plain tables on three nodes, from a node
without any lease. The time of a routine is the best of 3 runs.
"""

import argparse
import pathlib
import re
import tempfile
import time

from cliffs import RUNS, schema_sessions
from launcher import free_port
from replicated import CairnCluster
from tenant_queries import SCHEMAS

ROWS, TENANTS, ITERATIONS, PARTITIONS = 20_000, 100, 200, 30

# The body of each loop over `i`. A row's tenant is its id modulo TENANTS.
ROUTINES = {
    "Read rows of one tenant": f"PERFORM total FROM orders WHERE tenant = 0 AND id = i * {TENANTS}",
    "Update rows of one tenant": f"UPDATE orders SET total = total + 1 WHERE tenant = 0 AND id = i * {TENANTS}",
    "Read a row of each tenant in turn": f"PERFORM total FROM orders WHERE tenant = i % {TENANTS} AND id = i",
    "Update a row of each tenant in turn": f"UPDATE orders SET total = total + 1 WHERE tenant = i % {TENANTS} AND id = i",
    "Read rows without naming the tenant": "PERFORM total FROM orders WHERE id = i",
    "Update rows without naming the tenant": "UPDATE orders SET total = total + 1 WHERE id = i",
}


def setup(schema):
    placed = "WITH (distribution_column = tenant)" if schema == "distributed" else ""
    columns = "(tenant int, id int, total int, PRIMARY KEY (tenant, id))"
    bounds = (f"_{n} PARTITION OF events FOR VALUES WITH (MODULUS {PARTITIONS}, REMAINDER {n})" for n in range(PARTITIONS))
    return [
        f"CREATE SCHEMA {schema}; SET search_path = {schema}",
        f"CREATE TABLE orders {columns} {placed}; CREATE INDEX ON orders (id); {insert('orders', ROWS)}",
        f"CREATE TABLE small {columns} {placed}; {insert('small', 1_000)}",
        f"CREATE TABLE events {columns} PARTITION BY HASH (id) {placed}",
        ";".join(f"CREATE TABLE events{bound}" for bound in bounds),
        "VACUUM ANALYZE orders",
    ]


def insert(table, rows):
    return f"INSERT INTO {table} SELECT g % {TENANTS}, g, 0 FROM generate_series(1, {rows}) g"


def micros_per_row(session, body):
    runs = [session.run(f"DO $$BEGIN FOR i IN 1..{ITERATIONS} LOOP {body}; END LOOP; END$$") for _ in range(RUNS)]
    assert not any(run.lines for run in runs), runs
    return min(run.milliseconds for run in runs) * 1e3 / ITERATIONS


def increase(counter, session, sql):
    """Returns how much a counter grows during a statement and the second after it."""
    before = counter()
    session.execute(sql)
    time.sleep(1)
    return counter() - before


def measure(cluster):
    def syncs():
        return sum(node.metric("log_syncs_total") for node in cluster.nodes)

    def written_kib():
        files = (pathlib.Path(f"/proc/{node.process.pid}/io") for node in cluster.nodes)
        return sum(int(re.search(r"wchar: (\d+)", file.read_text())[1]) for file in files) / 1024

    def report(name, figure):
        print(f"| {name} |", *(f"{figure(session):,.0f} |" for session in sessions), flush=True)

    sessions = schema_sessions(cluster)
    print("| Measurement | Plain | Distributed |\n|---|--:|--:|")
    for name, body in ROUTINES.items():
        report(f"{name}, µs per row", lambda session: micros_per_row(session, body))
    for session in sessions:
        session.execute("UPDATE small SET total = 1")
    report("VACUUM of 1,000 updated rows, KiB written", lambda session: increase(written_kib, session, "VACUUM small"))
    load = insert("events", 36_500)
    report(f"Load 36,500 rows into {PARTITIONS} partitions, log syncs", lambda session: increase(syncs, session, load))


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--cairn", required=True, help="path of a release build of cairn")
    with tempfile.TemporaryDirectory() as root:
        cluster = CairnCluster(root, parser.parse_args().cairn)
        for node in cluster.nodes:
            node.http = f"{node.host}:{free_port()}"
        try:
            cluster.start()
            for schema in SCHEMAS:
                cluster.psql(*setup(schema))
            measure(cluster)
        finally:
            cluster.stop()


if __name__ == "__main__":
    main()
