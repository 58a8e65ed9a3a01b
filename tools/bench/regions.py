#!/usr/bin/env python3
"""Checks tablespaces on nine nodes in three regions, with the schema of `cairn demo --regions`.

Measures logins and transactions, moves a tablespace under load, cuts off a region and then kills
it. Fails on a needless trip to another region in more than 1 of 20 runs, a client error or a lost
commit. A proxy in front of each node delays the streams from other regions. Admin requests, which
only join nodes and poll their load, are neither delayed nor cut. Needs psycopg.
"""

import argparse
import collections
import contextlib
import pathlib
import resource
import selectors
import signal
import socket
import statistics
import sys
import tempfile
import threading
import time

import psycopg

from launcher import Cluster, Node, free_port

REGIONS = ["eu", "us", "ap"]
SCHEMA = pathlib.Path(__file__).parents[2] / "server/src/cli/demo/regions.sql"
# The catalog and the lookup table start in `eu`, so the measured client is in `us`.
MORE_SCHEMA = [
    "CREATE TABLESPACE west WITH (regions = 'us,ap,eu', survive = 'region')",
    "CREATE TABLE invoices (name text PRIMARY KEY, plan text REFERENCES plans) TABLESPACE west",
    "CREATE TABLE notes (node text PRIMARY KEY) TABLESPACE eu",
]
ADD_USER = "INSERT INTO users (name) VALUES (%(name)s)"
ADD_PAYMENT = "INSERT INTO payments (amount) VALUES (1)"
OWN_ROW = "region = %(region)s AND users.name = %(name)s"

# The trips to other regions, and the statements of each measurement.
WORK = {
    "Login": (0, []),
    "Read a lookup table": (0, ["SELECT price FROM plans WHERE name = 'team'"]),
    "Insert a row that references it": (0, [ADD_USER]),
    "Join and update in a transaction block": (0, [
        "BEGIN",
        f"SELECT price FROM users JOIN plans ON plans.name = plan WHERE {OWN_ROW}",
        f"UPDATE users SET plan = 'team' WHERE {OWN_ROW}",
        "COMMIT",
    ]),
    "Insert a row that survives a region": (1, ["INSERT INTO invoices VALUES (%(name)s)"]),
    "The same if it references a lookup table": (1, ["INSERT INTO invoices VALUES ('for ' || %(name)s, 'team')"]),
    "Read a row of another region": (1, ["SELECT * FROM users WHERE region = 'ap' AND name = 'yuki'"]),
}


class Network(threading.Thread):
    """The proxies. `isolated` is the region that is cut off, if any."""

    def __init__(self):
        super().__init__(daemon=True)
        self.delay, self.isolated, self.selector = 0, None, selectors.DefaultSelector()
        self.in_flight, self.held = collections.deque(), []

    def add(self, node):
        listener = socket.create_server(("127.0.0.1", free_port()))
        self.selector.register(listener, selectors.EVENT_READ, (self.accept, node))
        node.options += ["--advertise-addr", f"127.0.0.1:{listener.getsockname()[1]}"]

    def run(self):
        while True:
            for key, _ in self.selector.select(max(0, self.in_flight[0][0] - time.monotonic()) if self.in_flight else 0.1):
                key.data[0](key.fileobj, *key.data[1:])
            if self.held and not self.isolated:
                self.in_flight.extendleft(reversed(self.held))
                self.held.clear()
            while self.in_flight and self.in_flight[0][0] <= time.monotonic():
                _, target, data, regions = packet = self.in_flight.popleft()
                if self.isolated in regions or self.held and not self.isolated:
                    self.held.append(packet)
                else:
                    self.deliver(target, data)

    def accept(self, listener, node):
        with contextlib.suppress(OSError):
            ends, regions = (listener.accept()[0], socket.create_connection(tuple(node.rpc.split(":")))), {node.region}
            for source, target in ends, ends[::-1]:
                source.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                self.selector.register(source, selectors.EVENT_READ, (self.forward, target, regions))

    def forward(self, source, target, regions):
        try:
            data = source.recv(16384)
        except OSError:
            data = b""
        if not data:
            self.selector.unregister(source)
        elif data.startswith(b"\xcairn"):
            # The sender's id is field 2 of the hello, after the 16 bytes of the cluster id.
            regions.add(REGIONS[(data[data.index(b"\x0a\x10") + 19] - 1) % 3])
        if len(regions) > 1:
            self.in_flight.append((time.monotonic() + self.delay, target, data, regions))
        else:
            self.deliver(target, data)

    def deliver(self, target, data):
        try:
            target.sendall(data) if data else target.shutdown(socket.SHUT_RDWR)
        except OSError:
            pass


class Writer(threading.Thread):
    """Repeats an INSERT that returns a key, and records the time of each commit by key."""

    def __init__(self, node, statement):
        super().__init__(daemon=True)
        self.client, self.statement, self.commits, self.errors, self.done = connect(node), statement, {}, [], threading.Event()
        self.start()

    def run(self):
        while not self.done.wait(0.02) and not self.client.closed:
            try:
                key = self.client.execute(self.statement, {"name": str(time.monotonic_ns())}).fetchone()[0]
                self.commits[key] = time.monotonic()
            except psycopg.Error as error:
                self.errors.append(error)


@contextlib.contextmanager
def writing(label, nodes, statement, table, key):
    """Inserts rows at `nodes` during the block, and checks that the acknowledged ones are stored.

    The first node must report no error, and its longest pause is printed. The others may fail.
    """
    def keys():
        return {row[0] for row in connect(nodes[0]).execute(f"SELECT {key} FROM {table}")}

    before, writers = keys(), [Writer(node, f"{statement} RETURNING {key}") for node in nodes]
    time.sleep(1)
    assert all(writer.commits for writer in writers), f"{label}: a writer has not started"
    yield
    for writer in writers:
        writer.done.set()
        writer.join()
    assert not writers[0].errors, f"{label}: {writers[0].errors}"
    added, acknowledged = keys() - before, {key for writer in writers for key in writer.commits}
    assert acknowledged <= added, f"{label}: lost {acknowledged - added}"
    unknown = [error for writer in writers for error in writer.errors if error.sqlstate in (None, "40003")]
    assert len(added - acknowledged) <= len(unknown), f"{label}: failed inserts have stored {added - acknowledged}"
    times = list(writers[0].commits.values())
    print(f"| Longest pause: {label} | {max(b - a for a, b in zip(times, times[1:])) * 1e3:,.0f} |", flush=True)


def connect(node):
    return psycopg.connect(host="127.0.0.1", port=node.port, user="postgres", autocommit=True)


def wait_for_placement(client):
    for _ in range(120):
        time.sleep(1)
        if not (problems := client.execute("SELECT * FROM cairn_internal.placement WHERE problem IS NOT NULL").fetchall()):
            return
    sys.exit(f"the placement is not satisfied: {problems}")


def wait_for_lookup_shard(client):
    """Waits until the lookup table has left the first shard, and its new shard has kept a leaseholder.

    That happens once, about 30 s after the nodes have joined. Each step ends the read leases.
    """
    places = []
    while len(places) < 8 or len(set(places[-8:])) > 1 or places[-1][0] == 1:
        assert len(places) < 120, f"the lookup table does not settle: {places}"
        time.sleep(1)
        places.append(client.execute("SHOW RANGES FROM TABLE plans").fetchone()[3:5])


def check_distant_leases(nodes):
    """Fails if one of `nodes` leads the catalog or the lookup table, which then needs no trip."""
    for node in nodes:
        with connect(node) as client:
            leased = client.execute("SELECT shard_id FROM cairn_internal.replicas WHERE has_lease AND is_here").fetchall()
            plans = client.execute("SHOW RANGES FROM TABLE plans").fetchone()[3]
        assert not {(1,), (plans,)} & set(leased), f"{node.name} leads shard 1, or shard {plans} with the lookup table"


def measure(node, statements):
    """Returns the median and the 95th percentile in ms, once the node has obtained its read leases."""
    client, times = connect(node), []
    for number in range(115):
        # With the pauses, the run spans several renewals of those leases.
        time.sleep(0.01)
        start = time.monotonic()
        for statement in statements:
            client.execute(statement, {"region": node.region, "name": str(number)})
        if not statements:
            connect(node).close()
        times.append((time.monotonic() - start) * 1e3)
    return statistics.median(times[15:]), statistics.quantiles(times[15:], n=20)[-1]


def run(cluster, network, rtt):
    """Returns the measurements with too many trips."""
    gateways, slow = {node.region: node for node in cluster.nodes}, []
    admin = connect(gateways["us"])
    for statement in SCHEMA.read_text().split(";\n")[:-1] + MORE_SCHEMA:
        admin.execute(statement)
    network.delay = rtt / 2e3
    wait_for_placement(admin)
    wait_for_lookup_shard(admin)
    print("| Measurement | ms |\n|---|--:|")
    for name, (trips, statements) in WORK.items():
        median, high = measure(gateways["us"], statements)
        check_distant_leases(cluster.nodes[1::3])
        print(f"| {name} | {median:.1f} |", flush=True)
        slow += [f"{name} ({high:.0f} ms at the 95th percentile)"] * (high // rtt > trips)
    with writing("the tablespace moves to another region", [gateways["ap"]], ADD_USER, "users_ap", "name"):
        admin.execute("ALTER TABLESPACE ap SET (regions = 'us')")
        wait_for_placement(admin)
    payments = [gateways["us"], gateways["eu"]], ADD_PAYMENT, "payments", "id"
    with writing("the first region is cut off, and returns", *payments):
        network.isolated = "eu"
        time.sleep(5)
        for node in cluster.nodes[::3]:
            connect(node).execute("INSERT INTO notes VALUES (%s)", [node.name])
        network.isolated = None
        wait_for_placement(admin)
    assert admin.execute("TABLE notes ORDER BY 1").fetchall() == [(node.name,) for node in cluster.nodes[::3]]
    admin.execute("INSERT INTO users VALUES ('eu', 'last'); CREATE ROLE ann LOGIN")
    with writing("the first region is killed", *payments):
        for node in cluster.nodes[::3]:
            node.process.kill()
        time.sleep(5)
    admin.execute("ALTER ROLE ann NOLOGIN")
    for node in cluster.nodes[1::3] + cluster.nodes[2::3]:
        with contextlib.suppress(psycopg.OperationalError):
            psycopg.connect(host="127.0.0.1", port=node.port, user="ann", dbname="postgres")
            sys.exit(f"{node.name} accepts a login that was revoked")
    for node in cluster.nodes[::3]:
        node.kill()
        node.launch(cluster.nodes[1:3])
    wait_for_placement(admin)
    assert admin.execute("SELECT name FROM users_eu ORDER BY 1").fetchall() == [("ada",), ("last",)]
    return slow


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--cairn", required=True, help="the binary")
    parser.add_argument("--rtt", type=float, default=70, help="round trip between regions, in ms")
    parser.add_argument("--logs", type=pathlib.Path, help="an existing directory in which to keep the logs")
    args = parser.parse_args()
    # The proxies have two sockets for each of about 400 streams.
    resource.setrlimit(resource.RLIMIT_NOFILE, (4096, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    with tempfile.TemporaryDirectory() as root, contextlib.ExitStack() as cleanup:
        network, cluster = Network(), Cluster([Node(args.cairn, f"{root}/node-{n + 1}") for n in range(9)])
        for n, node in enumerate(cluster.nodes):
            node.region, node.cache_mib, node.log = REGIONS[n % 3], 64, pathlib.Path(args.logs or root, f"{node.name}.log")
            node.options.append(f"--locality=region={node.region},zone={n // 3 + 1}")
            network.add(node)
        cleanup.callback(cluster.kill)
        network.start()
        cluster.start()
        slow = run(cluster, network, args.rtt)
    return f"too many trips: {', '.join(slow)}" if slow else 0


if __name__ == "__main__":
    sys.exit(main())
