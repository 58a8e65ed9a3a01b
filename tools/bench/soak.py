#!/usr/bin/env python3
"""Runs five nodes with TLS under checked workloads, faults and moves, and then restores their backup.

The test records failures and continues. It writes soak.md, its charts, journal.jsonl and the servers'
logs to the output directory, and exits with 1 after any failure. The stores are in TMPDIR. Needs
Linux and psycopg 3. docs/contributing/testing.md lists the checks.
"""

import argparse
import contextlib
import os
import pathlib
import random
import secrets
import shutil
import signal
import sys
import tempfile
import threading
import time

import psycopg
from peers import Postgres, ticks
from soak_cluster import MIB, Cluster, Nemesis, disk_mib, wait_for
from soak_features import FEATURES, ROUTINES, Listener
from soak_report import MIN_DATA_TO_CACHE, Journal, report
from soak_workloads import Bank, Client, SchemaChanges, Values, Vectors

RECORD_BYTES = 2048
# The size of the table `records` over the cache size. The average node has three fifths of it.
RECORDS_TO_CACHE = 26
# Shards of this size are balanced by their number, and the dozen other shards count as about 21,
# because those with buckets count several times. With this many, even a node that has a replica of
# each of them gets enough records.
RECORD_SHARDS = 50
SAMPLE_SECONDS = 10
MAX_STALL_SECONDS = 120


class Soak:
    def __init__(self, args, root):
        self.args, self.root, self.seconds = args, root, 60 * args.minutes
        self.journal, self.is_done = Journal(args.out), threading.Event()
        self.cluster = Cluster("node", 5, root, args.port, args)
        self.restored = Cluster("restored", 3, root, args.port + 15, args)
        self.subscriber = Postgres(root)
        self.subscriber.port, self.subscriber.memory_mib = args.port + 24, 64
        self.repository = f"file://{root}/backups"
        self.bank, self.vectors, self.ddl = Bank(), Vectors(), SchemaChanges()
        rows = RECORDS_TO_CACHE * args.cache_mib * MIB // RECORD_BYTES
        self.records = Values("records", rows, RECORD_SHARDS, [RECORD_BYTES], scan_rows=40)
        self.documents = Values("documents", 40, 1, [16 << 10, 64 << 10, 256 << 10, 512 << 10, 2 * MIB], scan_rows=1)
        self.published = [self.bank, self.documents, self.vectors]
        self.workloads = [*self.published, self.records]
        # The time of each workload's latest success, and the live MiB on each node.
        self.last_progress, self.live_mib = {}, {}
        self.ticks = ticks()

    def run(self):
        version = self.cluster.cli("--version").strip()
        run = {"version": version, "cores": os.cpu_count(), "minutes": self.args.minutes, "cache_mib": self.args.cache_mib}
        self.journal.write("run", run)
        if not all(self.attempt(step.__name__, step) for step in (self.load, self.subscribe, self.start_backup)):
            return
        self.attempt("placement", lambda: wait_for("enough data on every node", self.is_spread, 300))
        self.run_workloads()
        is_intact = self.check("The cluster has exactly the acknowledged rows", lambda: self.verify(self.cluster))
        self.check("Every notification has arrived", self.listener.receive)
        self.check("The tablespace is in place", lambda: self.verify_placement(self.cluster))
        is_intact &= self.check("The subscriber has the same rows", self.verify_subscriber)
        is_intact &= self.check("The replicas are identical", self.verify_replicas)
        self.check("The archive has the last commit", self.wait_for_archive)
        for node in self.cluster.nodes:
            if node.process.poll() is not None:
                self.journal.fail(node.name, f"exited by itself with code {node.process.returncode}")
        self.cluster.kill()
        if is_intact:
            for node in self.cluster.nodes:
                shutil.rmtree(node.store)
        self.check("The backups are undamaged", lambda: self.cluster.cli("backup", "verify", self.repository))
        if self.check("A new cluster of three nodes restores the backup", self.restore):
            self.check("The restored cluster has the same rows", lambda: self.verify(self.restored))
            self.check("The restored tablespace is in place", lambda: self.verify_placement(self.restored))
            self.check("The restored features accept writes", self.write_restored)
        self.journal.write("finished", True)

    def stop(self):
        self.is_done.set()
        self.cluster.kill()
        self.restored.kill()
        self.subscriber.stop()
        with contextlib.suppress(FileNotFoundError):
            shutil.copyfile(self.subscriber.data / "log", self.args.out / "subscriber.log")

    def spawn(self, name, work, *arguments):
        """Starts a thread that cannot keep the test from ending, even if a server hangs."""

        def run():
            with self.journal.checking(name):
                work(*arguments)
                thread.has_succeeded = True

        thread = threading.Thread(target=run, name=name, daemon=True)
        thread.has_succeeded = False
        thread.start()
        return thread

    def join(self, threads, seconds):
        deadline = time.monotonic() + seconds
        for thread in threads:
            thread.join(deadline - time.monotonic())
            if thread.is_alive():
                self.journal.fail(thread.name, f"did not finish within {seconds} s")
        return all(thread.has_succeeded for thread in threads)

    def attempt(self, name, work):
        self.journal.event(name)
        return self.join([self.spawn(name, work)], 1200)

    def check(self, claim, work):
        begin, holds = time.monotonic(), self.attempt(f"check: {claim}", work)
        self.journal.write("check", [claim, "passed" if holds else "**failed**", round(time.monotonic() - begin)])
        return holds

    def load(self):
        self.cluster.start()
        client = Client("load", self.cluster, self.journal)
        client.retry(lambda connection: connection.execute(Client.schema))
        client.retry(lambda connection: connection.execute("CREATE TABLESPACE eu WITH (regions = 'eu')"))
        # The oldest tables stay in the first shard, where a shipped routine can also take its
        # advisory lock and write its notification.
        for feature in FEATURES:
            feature.load(client)
        for workload in self.workloads:
            client.retry(lambda connection: connection.execute(workload.schema))
        for workload in self.workloads:
            keys = ", ".join(f"({workload.rows * n // workload.shards & ~1})" for n in range(workload.shards))
            client.retry(lambda c: c.execute(f"ALTER TABLE {workload.table} SPLIT AT VALUES {keys} WITH NEW SHARD"))
        for workload in self.workloads:
            workload.load(client)
        client.connection.close()

    def subscribe(self):
        password = secrets.token_hex()
        self.cluster.sql(
            f"""CREATE ROLE subscriber LOGIN REPLICATION PASSWORD '{password}' IN ROLE pg_read_all_data;
            CREATE PUBLICATION soak FOR TABLE clients, accounts, transfers, documents, embeddings"""
        )
        # The subscriber prefers the nodes that get stopped.
        ports = [str(node.port) for node in reversed(self.cluster.nodes)]
        source = f"host={','.join(['127.0.0.1'] * len(ports))} port={','.join(ports)} sslmode=require"
        self.subscriber.start()
        self.subscriber.psql(
            "ALTER SYSTEM SET max_wal_size = '256MB'",
            "SELECT pg_reload_conf()",
            Client.schema,
            *(workload.schema for workload in self.published),
            f"CREATE SUBSCRIPTION soak CONNECTION '{source} dbname=postgres user=subscriber password={password}'"
            " PUBLICATION soak",
        )
        copying = "SELECT 1 FROM pg_subscription_rel WHERE srsubstate <> 'r'"
        wait_for("the subscriber's initial copy", lambda: not self.subscriber.psql(copying), 300)

    def connect_subscriber(self):
        return psycopg.connect(host="127.0.0.1", port=self.subscriber.port, user="postgres", autocommit=True)

    def start_backup(self):
        # The repository levels off after 2 retention periods, which must fit in the first quarter.
        retention = max(60, int(self.seconds / 8))
        self.cluster.sql(f"BACKUP INTO '{self.repository}' WITH (continuous, retention = '{retention} s')", "15min")

    def is_spread(self):
        """Updates `live_mib` from the placement of `records`, and returns whether all nodes have enough."""
        live_mib = {node.number: 0 for node in self.cluster.nodes}
        for row in self.cluster.ranges("records"):
            for number in row.replicas:
                live_mib[number] += (int(row.end_key or self.records.rows) - int(row.start_key or 0)) * RECORD_BYTES / MIB
        self.live_mib = live_mib
        return min(live_mib.values()) >= MIN_DATA_TO_CACHE * self.args.cache_mib

    def run_workloads(self):
        self.journal.start = time.monotonic()
        self.journal.event("workloads")
        # The name, operation and rate per second of each client. One keeps its session throughout.
        clients = [
            ("transfer-1", self.bank.transfer, 4, self.cluster.nodes[0]),
            ("transfer-2", self.bank.transfer, 4),
            ("transfer-3", self.bank.transfer, 4),
            ("audit", self.bank.audit, 1),
            ("records", self.records.step, 20),
            ("documents", self.documents.step, 0.5),
            ("vectors", self.vectors.step, 3),
            ("ddl", self.ddl.step, 0.2),
        ]
        self.listener = Listener(ROUTINES, self.cluster.nodes[0])
        clients.append(("features/listener", self.listener.receive, 1))
        for feature in FEATURES:
            clients += [(f"features/{feature.table}-{n + 1}", feature.step, feature.rate) for n in range(feature.clients)]
        nemesis = Nemesis(self.cluster, self.journal, {workload.table: workload.rows for workload in self.workloads})
        threads = [self.spawn(client[0], self.repeat, *client) for client in clients]
        threads.append(self.spawn("nemesis", nemesis.run, self.is_done, self.seconds))
        threads.append(self.spawn("subscriber", self.watch_subscriber))
        threads.append(self.spawn("placement", self.watch_placement))
        while self.journal.now() < self.seconds and not self.is_done.wait(SAMPLE_SECONDS):
            with self.journal.checking("sample"):
                self.sample()
        self.is_done.set()
        self.join(threads, 720)
        for name in [*self.last_progress, "move_replica"]:
            if not self.journal.outcomes[name]["ok"]:
                self.journal.fail(name, "made no progress")
        self.journal.write("outcomes", self.journal.outcomes)

    def repeat(self, name, operation, rate, node=None):
        client = Client(name, self.cluster, self.journal, node)
        begin = self.last_progress[name] = self.journal.now()
        while not self.is_done.wait(begin + random.uniform(0, 2 / rate / self.args.load) - self.journal.now()):
            begin = self.journal.now()
            with self.journal.checking(name):
                operation(client)
                self.last_progress[name] = self.journal.now()
                self.journal.count(name, "ok", self.journal.now() - begin)

    def watch_subscriber(self):
        self.last_progress["subscriber"], previous = self.journal.now(), {}
        with self.connect_subscriber() as connection:
            while not self.is_done.wait(1):
                with self.journal.checking("subscriber"):
                    if (versions := self.bank.check_snapshot(connection)) != previous:
                        self.last_progress["subscriber"], previous = self.journal.now(), versions
                        self.journal.count("subscriber", "ok")

    def watch_placement(self):
        previous = set()
        while not self.is_done.wait(SAMPLE_SECONDS):
            with self.journal.checking("placement"):
                voters = self.cluster.voters()
                for shard, _ in voters - previous:
                    if shard in dict(previous):
                        self.journal.count("move_replica", "ok")
                previous = voters
                with contextlib.suppress(psycopg.OperationalError):
                    self.is_spread()

    def sample(self):
        sources = {node.name: node.sample() | {"live_mib": self.live_mib.get(node.number, 0)} for node in self.cluster.nodes}
        stores_mib, backups_mib = sum(node["disk_mib"] for node in sources.values()), disk_mib(self.root / "backups")
        before, self.ticks = self.ticks, ticks()
        stolen, elapsed = (now - was for now, was in zip(self.ticks, before))
        sources["machine"] = {"steal_percent": 100 * stolen / elapsed}
        self.journal.sample(sources | {"cluster": {"stores_mib": stores_mib}, "backups": {"disk_mib": backups_mib}})
        for name, latest in list(self.last_progress.items()):
            if self.journal.now() - latest > MAX_STALL_SECONDS:
                self.journal.fail(name, f"made no progress for {MAX_STALL_SECONDS} s")
                self.last_progress[name] = self.journal.now()
        if (stores_mib + backups_mib + disk_mib(self.subscriber.data)) * MIB > self.args.max_disk_gb * 1e9:
            self.journal.fail("disk", f"stopped the workloads after {self.journal.now():.0f} s at --max-disk-gb")
            self.is_done.set()

    def verify(self, cluster):
        def verify(connection):
            connection.execute("SET statement_timeout = '10min'")
            for workload in [*self.workloads, self.ddl, *FEATURES]:
                workload.verify(connection)
            self.vectors.verify_index(connection)

        Client("verify", cluster, self.journal).retry(verify)

    def verify_placement(self, cluster):
        query = "SELECT bool_and(problem IS NULL) FROM cairn_internal.placement WHERE tablespace = 'eu'"
        wait_for("the replicas of the tablespace", lambda: cluster.sql(query)[0].bool_and, 300)

    def write_restored(self):
        client = Client("restored", self.restored, self.journal)
        for feature in FEATURES:
            feature.step(client)

    def verify_subscriber(self):
        Client("last", self.cluster, self.journal).commit(lambda _: None)
        last = "SELECT 1 FROM clients WHERE id = 'last' AND version = 1"
        wait_for("the subscriber to apply the last commit", lambda: self.subscriber.psql(last), 300)
        with self.connect_subscriber() as connection:
            for workload in self.published:
                workload.verify(connection)

    def verify_replicas(self):
        def is_complete():
            output = self.cluster.cli("node", "check", may_fail=True)
            problems = [line for line in output.splitlines() if line.startswith("PROBLEM")]
            # The command skips a shard whose lease moves.
            assert all("not checked" in line or "no stable lease" in line for line in problems), problems
            return output.count("all SST files are intact") == len(self.cluster.nodes) and not problems

        wait_for("a check of all shards", is_complete, 600)

    def wait_for_archive(self):
        def is_archived():
            (job,) = (job for job in self.cluster.sql("SHOW JOBS") if job.kind == "continuous backup")
            assert job.state == "running", job
            return job.archived_until >= end

        end = self.cluster.sql("SELECT now()")[0].now
        wait_for("the archive", is_archived, 300)

    def restore(self):
        self.restored.start()
        self.restored.sql(f"RESTORE FROM '{self.repository}'", timeout="0")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("binary", type=os.path.abspath)
    parser.add_argument("--minutes", type=float, default=60, help="the duration, without loading and restoring")
    parser.add_argument("--out", type=pathlib.Path, default="target/soak", help="the output directory")
    parser.add_argument("--cache-mib", type=int, default=32, help="each node's cache, which also sizes the data")
    parser.add_argument("--load", type=float, default=1, help="a factor for the rates of all workloads")
    parser.add_argument("--max-disk-gb", type=float, default=12, help="fail and stop the workloads at this usage")
    parser.add_argument("--port", type=int, default=32000, help="the first of 25 ports")
    args = parser.parse_args()
    args.out.mkdir(parents=True, exist_ok=True)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    root = pathlib.Path(tempfile.mkdtemp(prefix="cairn-soak-"))
    # PostgreSQL may run as another user.
    root.chmod(0o711)
    soak = Soak(args, root)
    try:
        with contextlib.suppress(KeyboardInterrupt):
            soak.run()
    finally:
        soak.stop()
    if failures := report(args.out):
        sys.exit("\n".join([*failures, f"failed: see {args.out / 'soak.md'}; the remaining data is in {root}"]))
    shutil.rmtree(root)
    print(f"passed: see {args.out / 'soak.md'}")


if __name__ == "__main__":
    main()
