#!/usr/bin/env python3
"""Splits shards, merges them and transfers their leases under load, and counts the clients' errors.

Every node of a three-node cluster runs READ COMMITTED transfers, without retries in the client. COPY
and pg_dump run in a loop and change nodes each time. Every dump must have balanced accounts and
only whole COPY statements. Needs pg_dump and psycopg 3. The exit code is 1 after any error.
"""
import argparse
import collections
import concurrent.futures
import itertools
import random
import re
import subprocess
import sys
import tempfile
import threading
import time

import psycopg
from scaling import Cluster, dsn

ACCOUNTS = 1000
COPY_ROWS = 5000  # enough to be written as intents


def transfer(port):
    with psycopg.connect(dsn(port)) as connection:
        for _ in range(20):
            for account, amount in zip(sorted(random.sample(range(ACCOUNTS), 2)), [-1, 1]):
                connection.execute("UPDATE accounts SET balance = balance + %s WHERE id = %s", [amount, account])
            assert connection.execute("SELECT sum(balance), count(*) FROM accounts").fetchone() == (0, ACCOUNTS)
            connection.commit()
            time.sleep(0.02)


def copy(port):
    with psycopg.connect(dsn(port)) as connection:
        deleted = connection.execute("DELETE FROM events").rowcount
        assert deleted == COPY_ROWS, deleted
        with connection.cursor().copy("COPY events FROM STDIN") as rows:
            for first in range(0, COPY_ROWS, 500):
                rows.write("".join(f"{n}\n" for n in range(first, first + 500)))
                time.sleep(0.05)


def dump(port):
    result = subprocess.run(["pg_dump", dsn(port)], capture_output=True, text=True)
    assert result.returncode == 0, result.stderr
    tables = dict(re.findall(r"^COPY public\.(\w+) .*?\n(.*?)^\\\.", result.stdout, re.M | re.S))
    balances = [int(line.split("\t")[1]) for line in tables["accounts"].splitlines()]
    assert (sum(balances), len(balances), tables["events"].count("\n")) == (0, ACCOUNTS, COPY_ROWS)
    time.sleep(0.5)


def moves(cluster):
    """Yields the statements of an endless series of moves."""

    def relocate(table):
        shard, _, leaseholder = random.choice(cluster.sql(f"SHOW RANGES FROM TABLE {table}"))[2:5]
        return f"ALTER RANGE {shard} RELOCATE LEASE TO {random.choice([n for n in (1, 2, 3) if n != leaseholder])}"

    for table, rows in itertools.cycle([("accounts", ACCOUNTS), ("events", COPY_ROWS)]):
        key = random.randrange(1, rows)
        yield f"ALTER TABLE {table} SPLIT AT VALUES ({key}) WITH NEW SHARD"
        yield relocate(table)
        yield f"ALTER TABLE {table} MERGE AT VALUES ({key})"
        yield relocate(table)


def run(cluster, count):
    cluster.sql("CREATE TABLE accounts (id int PRIMARY KEY, balance int); CREATE TABLE events (id int PRIMARY KEY)")
    cluster.sql(f"INSERT INTO accounts SELECT generate_series(0, {ACCOUNTS - 1}), 0")
    cluster.sql(f"INSERT INTO events SELECT generate_series(0, {COPY_ROWS - 1})")
    is_done, outcomes = threading.Event(), []

    def attempt(name, action, argument):
        try:
            action(argument)
            outcomes.append((name, "ok"))
        except (psycopg.Error, AssertionError) as error:
            outcomes.append((name, " ".join(f"{type(error).__name__}: {error}".split())[:200]))

    def repeat(action, ports):
        for port in itertools.takewhile(lambda _: not is_done.is_set(), itertools.cycle(ports)):
            attempt(action.__name__, action, port)

    clients = [(transfer, [port]) for port in cluster.ports] + [(copy, cluster.ports), (dump, cluster.ports)]
    with concurrent.futures.ThreadPoolExecutor(len(clients)) as pool:
        running = [pool.submit(repeat, *client) for client in clients]
        try:
            for statement in itertools.islice(moves(cluster), count):
                attempt("move", cluster.sql, statement)
                time.sleep(random.uniform(0, 0.05))
        finally:
            is_done.set()
    for client in running:
        client.result()
    for (name, outcome), times in sorted(collections.Counter(outcomes).items()):
        print(f"{times:6} {name}: {outcome}")
    return all(outcome == "ok" for _, outcome in outcomes)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    parser.add_argument("--moves", type=int, default=1000)
    parser.add_argument("--port", type=int, default=25000, help="the first of 9 ports")
    args = parser.parse_args()
    with tempfile.TemporaryDirectory() as root:
        cluster = Cluster("3:manual", args.binary, root, args.port)
        try:
            cluster.start()
            sys.exit(not run(cluster, args.moves))
        finally:
            cluster.stop()


if __name__ == "__main__":
    main()
