#!/usr/bin/env python3
"""Measures the time from commit to delivery of logical replication, on PostgreSQL and on Cairn.

With --faults, it instead checks a PostgreSQL subscriber of a bank on three nodes, while nodes are
killed, shards split and the subscriber crashes. PG_BIN selects the PostgreSQL installation.
"""

import argparse
import os
import pathlib
import random
import socket
import struct
import subprocess
import sys
import tempfile
import time

from peers import Cairn, Postgres, progress, wait_for_pgbench
from replicated import CairnCluster

POSTGRES_EPOCH = 946_684_800
TABLES = """CREATE TABLE accounts (id int PRIMARY KEY, balance bigint);
CREATE TABLE transfers (source int, target int, amount int)"""
TRANSFER = r"""\set source random(1, 500)
\set target random(501, 1000)
\set amount random(-99, 99)
BEGIN;
UPDATE accounts SET balance = balance - :amount WHERE id = :source;
UPDATE accounts SET balance = balance + :amount WHERE id = :target;
INSERT INTO transfers VALUES (:source, :target, :amount);
COMMIT;
"""


class Consumer:
    """A minimal client of the replication protocol."""

    def __init__(self, port):
        self.socket = socket.create_connection(("127.0.0.1", port), timeout=30)
        self.input = self.socket.makefile("rb")
        self.send(b"", b"\0\3\0\0user\0postgres\0replication\0database\0\0")
        self.receive(b"Z")
        self.send(b"Q", b"CREATE_REPLICATION_SLOT s TEMPORARY LOGICAL pgoutput\0")
        self.receive(b"Z")
        self.send(b"Q", b"START_REPLICATION SLOT s LOGICAL 0/0 (proto_version '1', publication_names 'p')\0")
        self.receive(b"W")

    def send(self, kind, body):
        self.socket.sendall(kind + struct.pack("!i", len(body) + 4) + body)

    def receive(self, wanted):
        while True:
            kind, length = struct.unpack("!ci", self.input.read(5))
            body = self.input.read(length - 4)
            if kind == b"E":
                sys.exit(str(body))
            if kind == wanted:
                return body

    def next_delay_ms(self):
        """Waits for the next transfer, which is the last change of its commit. Returns the age of that commit."""
        while True:
            frame = self.receive(b"d")
            if frame[:1] == b"k":
                self.send(b"d", b"r" + frame[1:9] * 3 + bytes(9))
            elif frame[25:26] == b"B":
                (self.commit_micros,) = struct.unpack("!q", frame[34:42])
            elif frame[25:26] == b"I":
                return (time.time() - POSTGRES_EPOCH) * 1000 - self.commit_micros / 1000


def create_bank(peer):
    peer.psql(TABLES, "INSERT INTO accounts SELECT generate_series(1, 1000), 0", "CREATE PUBLICATION p FOR TABLE accounts, transfers")
    if isinstance(peer, CairnCluster):
        peer.psql("ALTER TABLE accounts SPLIT AT VALUES (501) WITH NEW SHARD")
        peer.distribute_leases("accounts")


def restart(postgres):
    postgres.stop()
    postgres.run(postgres.bin / "pg_ctl", "-D", postgres.data, "-l", postgres.data / "log", "-w", "start")


def measure(peer, args, script):
    """Returns the sorted delays in milliseconds, and the commit rate."""
    if isinstance(peer, Postgres):
        peer.psql("ALTER SYSTEM SET wal_level = logical")
        restart(peer)
    create_bank(peer)
    consumer, each = Consumer(peer.port), args.rate * args.seconds // 4
    load = peer.start_pgbench("-f", script, "-M", "prepared", "-c", "4", "-R", str(args.rate), "-t", str(each), "--max-tries=100")
    delays = [consumer.next_delay_ms() for _ in range(4 * each)]
    return sorted(delays), wait_for_pgbench(load).rate


def check_faults(cluster, subscriber, args, script):
    create_bank(cluster)
    subscriber.psql(TABLES, "ALTER SYSTEM SET wal_retrieve_retry_interval = '200ms'", "SELECT pg_reload_conf()")
    hosts, ports = ",".join(["127.0.0.1"] * 3), ",".join(str(node.port) for node in cluster.nodes)
    deadline, faults, checks = time.monotonic() + args.seconds, 0, 0
    while time.monotonic() < deadline:
        loads = [node.start_pgbench("-f", script, "-R", str(args.rate / 3), "-T", "3") for node in cluster.nodes]
        time.sleep(random.random())
        victim = cluster.nodes[faults // 2 % 3] if faults % 2 else None
        if faults == 0:
            subscriber.psql(f"CREATE SUBSCRIPTION s CONNECTION 'host={hosts} port={ports} user=postgres' PUBLICATION p")
        elif victim:
            victim.process.kill()
            victim.process.wait()
        elif faults % 4:
            split = f"ALTER TABLE accounts SPLIT AT VALUES ({random.randrange(1000)}) WITH NEW SHARD"
            subprocess.run(["psql", "-Xq", *cluster.connection(), "-c", split], check=False)
        else:
            restart(subscriber)
        while any(load.poll() is None for load in loads):
            total = subscriber.psql("SELECT coalesce(sum(balance), 0) FROM accounts")
            assert int(total) == 0, f"the subscriber's total is {total}"
            checks += 1
            time.sleep(0.1)
        if victim:
            victim.launch(cluster.nodes)
            victim.wait_until_ready()
        faults += 1
    state = ["SELECT count(*) FROM transfers", "TABLE accounts ORDER BY id", "TABLE transfers ORDER BY 1, 2, 3"]
    expected, deadline = cluster.psql(*state), time.monotonic() + 60
    while subscriber.psql(*state) != expected:
        assert time.monotonic() < deadline, (subscriber.data / "log").read_text()[-3000:]
        time.sleep(0.5)
    progress(f"{expected.split()[0]} transfers arrived once; {checks} totals were right; {faults - 1} faults")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--cairn", required=True, help="the binary")
    parser.add_argument("--seconds", type=int, default=15, help="duration of each run")
    parser.add_argument("--rate", type=int, default=500, help="transactions per second")
    parser.add_argument("--faults", action="store_true")
    args = parser.parse_args()
    with tempfile.TemporaryDirectory() as root:
        os.chmod(root, 0o755)
        script = pathlib.Path(root) / "transfer.sql"
        script.write_text(TRANSFER)
        postgres, cluster = Postgres(root), CairnCluster(root, args.cairn)
        if args.faults:
            try:
                postgres.start()
                cluster.start()
                return check_faults(cluster, postgres, args, script)
            finally:
                postgres.stop()
                cluster.stop()
        print("| Publisher | Commits/s | p50, ms | p99, ms | Maximum, ms |\n|---|--:|--:|--:|--:|")
        for name, peer in [("PostgreSQL", postgres), ("Cairn, 1 node", Cairn(root, args.cairn)), ("Cairn, 3 nodes", cluster)]:
            try:
                peer.start()
                delays, rate = measure(peer, args, script)
            finally:
                peer.stop()
            p50, p99 = (delays[len(delays) * percent // 100] for percent in (50, 99))
            print(f"| {name} | {rate:.0f} | {p50:.1f} | {p99:.1f} | {delays[-1]:.1f} |", flush=True)


if __name__ == "__main__":
    main()
