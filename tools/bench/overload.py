"""Overloads three nodes with TLS, and reports throughput, errors and lease changes.

The peak is the best throughput of a closed loop over several numbers of clients. The overload has 4
times the clients of the peak, and then an open loop at 4 times its rate: alone, with bulk statements
and with reconnecting clients. Lease rebalancing is off, so every new lease replaces a lost one.

Writes overload.md and overload.json. Exits with 1 if a lease was lost.
"""

import argparse
import collections
import json
import os
import pathlib
import re
import resource
import secrets
import shlex
import subprocess
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from peers import free_port, progress
from replicated import NODES, CairnCluster, load, run_metadata

SCALE = 3
FACTOR = 4

# Numbers of clients at each node.
PEAK_CLIENTS = [2, 4, 8, 16, 32]
OPEN_LOOP_CLIENTS = 128
RECONNECTING_CLIENTS = 4

# Seconds by which a client may outlast its phase before it is killed and counted as an error.
GRACE_SECONDS = 15

# One session at each node repeats these.
BULK_STATEMENTS = [
    "SELECT count(DISTINCT md5(aid::text)) FROM pgbench_accounts",
    "INSERT INTO bulk_{node} SELECT g, md5(g::text) FROM generate_series(1, 50000) g",
    "UPDATE bulk_{node} SET body = md5(body)",
    "DELETE FROM bulk_{node}",
]


class SecureCluster(CairnCluster):
    """Three nodes that require TLS. Once they have started, clients log in with SCRAM."""

    def __init__(self, root, binary):
        super().__init__(root, binary)
        for node in self.nodes:
            node.http = f"127.0.0.1:{free_port()}"

    def start(self):
        certs = self.root / "certs"
        os.environ["CAIRN_CERTS_DIR"] = str(certs)
        for command in (["create-ca"], ["create-node", "127.0.0.1"], ["create-client", "postgres"]):
            subprocess.run([self.binary, "cert", *command], check=True, capture_output=True)
        os.environ.update(PGSSLMODE="verify-full", PGSSLROOTCERT=str(certs / "ca.crt"))
        os.environ.update(PGSSLCERT=str(certs / "client.postgres.crt"), PGSSLKEY=str(certs / "client.postgres.key"))
        super().start()
        password = secrets.token_hex(16)
        self.psql(f"ALTER ROLE postgres PASSWORD '{password}'")
        del os.environ["PGSSLCERT"], os.environ["PGSSLKEY"]
        os.environ["PGPASSWORD"] = password
        for node in self.nodes:
            node.wait_until_ready()

    def leases_acquired(self):
        return int(sum(node.metric("raft_leases_total") for node in self.nodes))


def without_priority(root, binary):
    """Returns a program that runs `binary` without the privilege to raise a thread's priority."""
    resource.setrlimit(resource.RLIMIT_NICE, (0, 0))
    if os.getuid() != 0:
        return binary
    wrapper = root / "unprivileged"
    wrapper.write_text(f'#!/bin/sh\nexec setpriv --bounding-set=-sys_nice --inh-caps=-sys_nice {shlex.quote(binary)} "$@"\n')
    wrapper.chmod(0o755)
    return str(wrapper)


def run_client(command, seconds):
    """Runs psql or pgbench, and returns its output and a list of its errors."""
    try:
        done = subprocess.run(command, capture_output=True, text=True, timeout=seconds + GRACE_SECONDS)
    except subprocess.TimeoutExpired:
        return "", [f"{command[0]} did not finish"]
    errors = re.findall(r"(?:ERROR|FATAL): +(.*)", done.stderr)
    if done.returncode != 0 and not errors:
        errors = [done.stderr.strip().partition("\n")[0]]
    failed = re.search(r"failed transactions: (\d+)", done.stdout)
    return done.stdout, errors + ["serialization failure or deadlock"] * (int(failed[1]) if failed else 0)


def run_pgbench(node, seconds, options):
    """Returns the number of transactions that ended in each second of Unix time, and the errors."""
    with tempfile.TemporaryDirectory() as logs:
        command = ["pgbench", "-n", "-T", str(seconds), "-l", f"--log-prefix={logs}/log", *options]
        _, errors = run_client([*command, *node.connection()], seconds)
        lines = (line.split() for log in pathlib.Path(logs).iterdir() for line in log.read_text().splitlines())
        # The third field is the latency, or the reason for a failure. The fifth is the end time.
        return collections.Counter(int(line[4]) for line in lines if len(line) > 5 and line[2].isdigit()), errors


def run_bulk(node, seconds, stop):
    """Repeats the bulk statements until `stop` is set. Returns how many succeeded, and the errors."""
    finished, errors = 0, []
    while not stop.is_set():
        statement = BULK_STATEMENTS[(finished + len(errors)) % len(BULK_STATEMENTS)].format(node=node.number)
        failures = run_client(["psql", "-X", "-c", statement, *node.connection()], seconds)[1]
        finished += not failures
        errors += failures
    return finished, errors


def common_rate(runs):
    """Returns the total transactions per second in the whole seconds in which all runs were active.

    Adding the rates that pgbench reports would overstate it, because some runs are still connecting
    while others have the cluster to themselves.
    """
    if not all(runs):
        return 0
    window = range(max(map(min, runs)) + 1, min(map(max, runs)))
    return sum(run[second] for run in runs for second in window) / max(len(window), 1)


def run_phase(cluster, name, seconds, clients, rate=None, bulk=False, reconnect=False):
    """Runs `clients` at each node, which together offer `rate` transactions per second if given."""
    leases, stop, nodes = cluster.leases_acquired(), threading.Event(), cluster.nodes
    options = ["-N", "-M", "prepared", "-c", str(clients), *(["-R", str(rate / NODES)] if rate else [])]
    # pgbench connects synchronously, so only its threads can log in concurrently.
    options += ["-j", "2"]
    reconnecting = ["-S", "-C", "-c", str(RECONNECTING_CLIENTS), "-j", str(RECONNECTING_CLIENTS)]
    with ThreadPoolExecutor(3 * NODES) as pool:
        try:
            runs = [pool.submit(run_pgbench, node, seconds, options) for node in nodes]
            # Otherwise the measured clients could spend the whole phase on their logins.
            while (bulk or reconnect) and not any(run.done() for run in runs):
                if all(node.metric("sessions") >= clients for node in nodes):
                    break
                time.sleep(0.2)
            statements = [pool.submit(run_bulk, node, seconds, stop) for node in nodes if bulk]
            logins = [pool.submit(run_pgbench, node, seconds, reconnecting) for node in nodes if reconnect]
            tps = common_rate([run.result()[0] for run in runs])
        finally:
            stop.set()
    # A lease that expired at the end of the phase is replaced before this commit succeeds.
    cluster.psql("INSERT INTO first DEFAULT VALUES")
    row = {
        "name": name,
        "clients": clients * NODES,
        "tps": round(tps),
        "bulk_statements": sum(run.result()[0] for run in statements),
        "logins": sum(run.result()[0].total() for run in logins),
        "errors": collections.Counter(error for run in runs + statements + logins for error in run.result()[1]),
        "lease_changes": cluster.leases_acquired() - leases,
    }
    progress(json.dumps(row))
    return row


def measure(cluster, seconds):
    load(cluster.leader_first()[0], SCALE)
    cluster.psql(*(f"CREATE TABLE bulk_{node.number} (id int, body text)" for node in cluster.nodes))
    rows = [run_phase(cluster, "closed loop", max(seconds // 2, 4), clients) for clients in PEAK_CLIENTS]
    peak = max(rows, key=lambda row: row["tps"])
    if peak["tps"] == 0:
        sys.exit("no transaction succeeded")
    rows.append(run_phase(cluster, f"{FACTOR} times the clients of the peak", seconds, FACTOR * peak["clients"] // NODES))
    for name, bulk, reconnect in [
        (f"open loop at {FACTOR} times the peak", False, False),
        ("open loop and bulk statements", True, False),
        ("open loop and reconnecting clients", False, True),
        ("open loop and both", True, True),
    ]:
        rows.append(run_phase(cluster, name, seconds, OPEN_LOOP_CLIENTS, FACTOR * peak["tps"], bulk, reconnect))
    return {"peak_tps": peak["tps"], "phases": [row | {"share": round(row["tps"] / peak["tps"], 3)} for row in rows]}


def markdown(results):
    lines = [
        "# Overload",
        "",
        f"`tools/bench/overload.py` at {results['commit']}. Three nodes and all clients share {results['cores']} cores.",
        f"The clients run `pgbench -N` at scale {SCALE} through all nodes. All connections use TLS, and clients",
        f"log in with SCRAM. The peak is {results['peak_tps']:,} transactions per second.",
        *([] if results["keep_privileges"] else ["The nodes may not raise the priority of their threads."]),
        "",
        "| load | clients | transactions/s | share of peak | bulk statements | reconnections | errors | lease changes |",
        "|---|---:|---:|---:|---:|---:|---:|---:|",
    ]
    for row in results["phases"]:
        lines.append(
            f"| {row['name']} | {row['clients']} | {row['tps']:,} | {row['share']:.0%} | {row['bulk_statements']} "
            f"| {row['logins']:,} | {row['errors'].total()} | {row['lease_changes']} |"
        )
    errors = sum((row["errors"] for row in results["phases"]), collections.Counter())
    if errors:
        lines += ["", "The most frequent errors:", "", *(f"- {count} × `{text}`" for text, count in errors.most_common(5))]
    return "\n".join(lines) + "\n"


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--cairn", required=True, type=os.path.abspath, help="the binary to measure")
    parser.add_argument("--out", required=True, type=pathlib.Path, help="the directory for the results")
    parser.add_argument("--seconds", type=int, default=14, help="the duration of each overload, with its logins")
    parser.add_argument("--keep-privileges", action="store_true", help="let the nodes raise thread priorities if this user may")
    parser.set_defaults(runs=1)
    args = parser.parse_args()
    args.out.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="cairn-overload-") as directory:
        root = pathlib.Path(directory)
        cluster = SecureCluster(root, args.cairn if args.keep_privileges else without_priority(root, args.cairn))
        try:
            cluster.start()
            results = run_metadata(args) | {"keep_privileges": args.keep_privileges} | measure(cluster, args.seconds)
            (args.out / "overload.json").write_text(json.dumps(results, indent=1) + "\n")
            (args.out / "overload.md").write_text(markdown(results))
        finally:
            cluster.stop()
    print(markdown(results))
    if any(row["lease_changes"] for row in results["phases"]):
        sys.exit("a lease was lost")


if __name__ == "__main__":
    main()
