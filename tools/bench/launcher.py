"""Runs Cairn nodes and clusters as child processes, for all tools. Needs only the standard library."""

import contextlib
import json
import pathlib
import re
import socket
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request

HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))
# The limit for a node to start or stop.
TIMEOUT_SECONDS = 120
PORT_RESERVATIONS = []


def free_port():
    """Returns a free port below the ephemeral range.

    Like the test suite, reserves the TCP port by holding the UDP port with the same number.
    """
    for port in range(10_000, 16_000):
        reservation = socket.socket(type=socket.SOCK_DGRAM)
        try:
            reservation.bind(("127.0.0.1", port))
            with socket.socket() as probe:
                probe.bind(("127.0.0.1", port))
        except OSError:
            reservation.close()
            continue
        PORT_RESERVATIONS.append(reservation)
        return port
    sys.exit("no port is free")


class Node:
    """A node on the loopback interface. Its attributes may be changed before each launch.

    If `port` is given, the RPC and HTTP ports follow it. Otherwise the ports are free ones, and
    there is no HTTP. Without a path in `log`, the node writes warnings to standard error.
    """

    def __init__(self, binary, store, options=(), port=None, log=None, host="127.0.0.1"):
        self.binary, self.store, self.options, self.log = binary, pathlib.Path(store), list(options), log
        self.name, self.host, self.port = self.store.name, host, port or free_port()
        self.rpc = f"{host}:{port + 1 if port else free_port()}"
        self.http = f"{host}:{port + 2}" if port else "none"
        self.process = self.number = self.cache_mib = None

    def launch(self, join=(), options=(), **popen):
        """Starts the process without waiting for it. `join` has nodes; `popen` is for Popen."""
        command = [self.binary, "start", "--store", self.store, "--sql-addr", f"{self.host}:{self.port}"]
        command += ["--rpc-addr", self.rpc, "--http-addr", self.http, *self.options, *options]
        command += ["--join", ",".join(node.rpc for node in join)] if join else []
        command += ["--cache-size", f"{self.cache_mib}MiB"] if self.cache_mib else []
        command += [] if self.log else ["--log-level", "warn"]
        with open(self.log, "a") if self.log else contextlib.nullcontext() as log:
            self.process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=log, text=True, **popen)

    def wait_until_serving(self):
        """Raises OSError if the node exits first, or takes too long."""
        timer = threading.Timer(TIMEOUT_SECONDS, self.process.kill)
        timer.start()
        try:
            if not any("connect " in line for line in self.process.stdout):
                raise OSError(f"{self.name} did not start: {self.log.read_text()[-2000:] if self.log else 'see above'}")
        finally:
            timer.cancel()

    def get(self, page, timeout=None):
        with HTTP.open(f"http://{self.http}/{page}", timeout=timeout) as response:
            return response.read().decode()

    def metric(self, name):
        return float(re.search(rf"^cairn_{name} (\S+)$", self.get("metrics"), re.MULTILINE)[1])

    def resident_mib(self, field="VmRSS"):
        status = pathlib.Path(f"/proc/{self.process.pid}/status").read_text()
        return int(re.search(rf"{field}:\s+(\d+)", status)[1]) / 1024

    def stop(self):
        stop_nodes([self])

    def kill(self):
        if self.process:
            self.process.kill()
            self.process.wait()


class Cluster:
    """Nodes whose ids, also in `number`, count from 1. `env` is the environment of commands."""

    def __init__(self, nodes, env=None):
        self.nodes, self.env = nodes, env
        for number, node in enumerate(nodes, 1):
            node.number = number

    def start(self, **popen):
        """Starts the nodes one by one, and returns when the first shard is replicated."""
        for index, node in enumerate(self.nodes):
            node.launch(self.nodes[:index], **popen)
            node.wait_until_serving()
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while len(self.nodes) >= 3 and len(self.voters()) < 3:
            if time.monotonic() > deadline:
                raise TimeoutError("the cluster has fewer than 3 voters")
            time.sleep(0.2)

    def cli(self, *command, may_fail=False):
        """Runs a `cairn` command, and returns its output."""
        host = ["--host", self.nodes[0].rpc] if command[0] == "node" else []
        done = subprocess.run([self.nodes[0].binary, *command, *host], capture_output=True, text=True, env=self.env, timeout=600)
        assert may_fail or done.returncode == 0, f"cairn {' '.join(command)}: {done.stderr} {done.stdout[-1000:]}"
        return done.stdout

    def voters(self):
        """Returns the pairs of shard id and node id of the voters that the leaseholders report."""
        nodes = json.loads(self.cli("node", "status", "--format", "json", may_fail=True) or "[]")
        return {(r["shard_id"], node["node"]) for node in nodes for r in node["replicas"] if r["role"] == "voter"}

    def stop(self):
        stop_nodes(self.nodes)

    def kill(self):
        for node in self.nodes:
            node.kill()


def stop_nodes(nodes):
    """Shuts the nodes down. None is running afterwards, even if this fails."""
    running = [node for node in nodes if node.process]
    for node in running:
        node.process.terminate()
    try:
        failed = [node.name for node in running if node.process.wait(timeout=TIMEOUT_SECONDS) != 0]
    finally:
        for node in running:
            node.kill()
    if failed:
        sys.exit(f"{', '.join(failed)} did not shut down cleanly")


@contextlib.contextmanager
def temporary_cluster(binary, size):
    """Runs nodes on new stores, and yields the SQL port of the last. The first keeps the lease."""
    with tempfile.TemporaryDirectory() as root:
        stores = [pathlib.Path(root, f"node-{n + 1}") for n in range(size)]
        cluster = Cluster([Node(binary, store, ["--lease-rebalancing=off"], log=store.with_suffix(".log")) for store in stores])
        try:
            cluster.start()
            yield str(cluster.nodes[-1].port)
        finally:
            cluster.kill()
