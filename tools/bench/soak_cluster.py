"""The cluster of the soak test, and the faults and moves that are injected into it."""

import contextlib
import os
import pathlib
import random
import re
import signal
import time

import launcher
import psycopg
from psycopg.rows import namedtuple_row

MIB = 1 << 20


def wait_for(what, condition, seconds=120):
    """Polls until `condition` returns a true value. Raises AssertionError after `seconds`."""
    deadline, last_error = time.monotonic() + seconds, ""
    while time.monotonic() < deadline:
        try:
            if condition():
                return
        except (OSError, psycopg.OperationalError) as error:
            last_error = error
        time.sleep(1)
    raise AssertionError(f"waited {seconds} s for {what} {last_error}")


def disk_mib(directory):
    """Returns the space allocated to the files in a directory that may be changing."""
    blocks = 0
    for parent, _, names in os.walk(directory):
        for name in names:
            with contextlib.suppress(FileNotFoundError):
                blocks += os.stat(f"{parent}/{name}").st_blocks
    return blocks * 512 / MIB


class Node(launcher.Node):
    """A node that requires TLS and authentication. It listens on 3 ports, starting at `port`."""

    def __init__(self, cluster, name, port):
        # The summary of changed keys grows with the budget. With 512 MiB or more, it would take
        # most of the run to fill, and look like a leak.
        options = ["--certs-dir", cluster.certs, "--max-sql-memory", "256MiB"]
        # With the defaults, the store would take much of the run to reach its steady size.
        options += ["--history-retention", "1min", "--dead-node-timeout", "1min"]
        # With one region and a zone for each node, a tablespace can exist, and any placement is valid.
        options += ["--locality", f"region=eu,zone={name}"]
        super().__init__(cluster.args.binary, cluster.root / name, options, port, cluster.args.out / f"{name}.log")
        self.cluster, self.cache_mib = cluster, cluster.args.cache_mib
        # False from just before an intended exit until the next start.
        self.should_run = False
        self.pauses = 0
        self.log.write_text("")

    def start(self):
        self.launch(self.cluster.nodes[:1] if self.number > 1 else [], env=os.environ | {"RUST_BACKTRACE": "1"})
        self.should_run = True
        wait_for(f"{self.name} to be ready", lambda: self.get("ready", timeout=2) is not None)

    def kill(self):
        self.should_run = False
        super().kill()

    def connect(self, timeout="60s"):
        certs = self.cluster.certs
        return psycopg.connect(
            f"host=127.0.0.1 port={self.port} user=postgres connect_timeout=20 sslmode=verify-full",
            sslrootcert=str(certs / "ca.crt"),
            sslcert=str(certs / "client.postgres.crt"),
            sslkey=str(certs / "client.postgres.key"),
            options=f"-c statement_timeout={timeout}",
            autocommit=True,
        )

    def sample(self):
        """Returns the node's resource usage and metrics, as far as it is running and responding."""
        sample = {"disk_mib": disk_mib(self.store), "log_mib": disk_mib(self.store / "log")}
        # The status of a process that has exited lacks the memory fields.
        with contextlib.suppress(OSError, TypeError):
            process = pathlib.Path(f"/proc/{self.process.pid}")
            sample["memory_mib"] = self.resident_mib("RssAnon")
            sample["descriptors"] = len(os.listdir(process / "fd"))
            sample["threads"] = len(os.listdir(process / "task"))
            for name, value in re.findall(r'^cairn_(\w+)(?:\{\w+="soak"\})? (\S+)$', self.get("metrics", timeout=2), re.M):
                sample[name] = float(value)
        return sample


class Cluster(launcher.Cluster):
    def __init__(self, name, size, root, port, args):
        self.name, self.root, self.args, self.certs = name, root, args, root / f"{name}-certs"
        nodes = [Node(self, f"{name}-{n + 1}", port + 3 * n) for n in range(size)]
        super().__init__(nodes, os.environ | {"CAIRN_CERTS_DIR": str(self.certs)})

    def start(self):
        for command in ["create-ca"], ["create-node", "127.0.0.1"], ["create-client", "postgres"]:
            self.cli("cert", *command)
        # One at a time, so that each node's id is its number.
        for node in self.nodes:
            node.start()

    def sql(self, statement, timeout="5min"):
        """Runs a statement on the first node, and returns its rows as named tuples."""
        with self.nodes[0].connect(timeout) as connection:
            cursor = connection.cursor(row_factory=namedtuple_row).execute(statement)
            return cursor.fetchall() if cursor.description else []

    def ranges(self, table):
        rows = self.sql(f"SHOW RANGES FROM TABLE {table}")
        return [row._replace(replicas=[int(node) for node in row.replicas[1:-1].split(",")]) for row in rows]


class Nemesis:
    """Injects one fault or move at a time. It never stops the first node, so that leaks show there."""

    def __init__(self, cluster, journal, tables):
        """`tables` maps the tables that may be split to their numbers of rows."""
        self.cluster, self.journal, self.tables = cluster, journal, tables
        self.frequent = [self.kill, self.pause, self.restart, self.move_lease, self.split_range, self.split_shard]
        # These copy all replicas of a node, so each runs once, after this fraction of the run.
        self.rare = [(0.15, self.decommission), (0.45, self.outage)]

    def run(self, is_done, seconds):
        rare, pending = list(self.rare), []
        while not is_done.wait(min(20, seconds / 100)):
            pending = pending or random.sample(self.frequent, len(self.frequent))
            action = rare.pop(0)[1] if rare and self.journal.now() > rare[0][0] * seconds else pending.pop()
            with self.journal.checking(action.__name__):
                self.restart_crashed()
                try:
                    action()
                    self.journal.count(action.__name__, "ok")
                except psycopg.Error as error:
                    # Rebalancing can remove the replica that was to get a lease.
                    if "has no vote" not in str(error):
                        self.journal.error(action.__name__, error)
        self.restart_crashed()
        for action in self.frequent + [action for _, action in self.rare]:
            if not self.journal.outcomes[action.__name__]["ok"]:
                self.journal.fail(action.__name__, "never succeeded")

    def restart_crashed(self):
        for node in self.cluster.nodes:
            if node.process.poll() is not None:
                self.journal.fail(node.name, f"exited by itself with code {node.process.returncode}")
                node.start()

    @contextlib.contextmanager
    def stopping(self, fault):
        """Yields a node to stop, and starts it again afterwards."""
        node = random.choice(self.cluster.nodes[1:])
        self.journal.event(f"{fault} of {node.name}")
        node.should_run = False
        try:
            yield node
        finally:
            node.kill()
            node.start()

    def kill(self):
        with self.stopping("kill") as node:
            node.kill()
            time.sleep(random.uniform(0, 10))

    def restart(self):
        with self.stopping("graceful restart") as node:
            node.stop()

    def pause(self):
        node, seconds = random.choice(self.cluster.nodes), random.uniform(1, 8)
        self.journal.event(f"pause of {node.name} for {seconds:.1f} s")
        node.process.send_signal(signal.SIGSTOP)
        time.sleep(seconds)
        node.pauses += 1
        node.process.send_signal(signal.SIGCONT)

    def decommission(self):
        with self.stopping("decommission") as node:
            try:
                self.cluster.cli("node", "decommission", str(node.number))
                assert node.process.wait(timeout=120) == 0, f"{node.name} did not shut down cleanly"
            finally:
                self.cluster.cli("node", "recommission", str(node.number))

    def outage(self):
        def is_replaced():
            return all(node.number not in row.replicas for table in self.tables for row in self.cluster.ranges(table))

        with self.stopping("outage") as node:
            node.kill()
            wait_for(f"the replacement of the replicas of {node.name}", is_replaced, 600)

    def move(self, statement):
        self.journal.event(statement)
        self.cluster.sql(statement)

    def move_lease(self):
        row = random.choice(self.cluster.ranges(random.choice(list(self.tables))))
        voters = self.cluster.voters()
        # The catalog's lease moves too, or it would stay on the node that is never stopped.
        catalog = self.cluster.sql("SELECT max(node_id) FROM cairn_internal.replicas WHERE shard_id = 1 AND has_lease")
        for range_id, shard_id, holder in (1, 1, catalog[0].max), (row.range_id, row.shard_id, row.lease_holder):
            targets = [node for shard, node in voters if shard == shard_id and node != holder]
            assert targets, f"shard {shard_id} has no leaseholder"
            self.move(f"ALTER RANGE {range_id} RELOCATE LEASE TO {random.choice(targets)}")

    def split_range(self, clause=""):
        table, rows = random.choice(list(self.tables.items()))
        # The permanent split points are even.
        key = random.randrange(1, rows, 2)
        self.move(f"ALTER TABLE {table} SPLIT AT VALUES ({key}){clause}")
        time.sleep(random.uniform(0, 10))
        self.move(f"ALTER TABLE {table} MERGE AT VALUES ({key})")

    def split_shard(self):
        self.split_range(" WITH NEW SHARD")
