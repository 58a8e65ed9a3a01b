#!/usr/bin/env python3
"""Measures the two costs that involve every node: store liveness, and global snapshots.

It starts a cluster of each size, and observes it while it is idle. Unless --clients is empty, the
cluster has a distributed table, of which the clients of one node then read single rows as fast as they
can. Messages are counted as in scaling.py, which has the same prerequisites.
"""

import argparse
import re
import subprocess
import tempfile
import time

from scaling import SCRIPTS, WORKLOADS, Cluster, dsn

LEVELS = ["read committed", "repeatable read"]


def idle(cluster, seconds):
    """Returns the share of a core and the messages per second of the average node."""
    cpu, messages = sum(cluster.cpu_seconds()), cluster.messages()
    time.sleep(seconds)
    node_seconds = cluster.size * seconds
    return (sum(cluster.cpu_seconds()) - cpu) / node_seconds, (cluster.messages() - messages) / node_seconds


def read(cluster, level, clients, seconds):
    """Returns the transactions per second, and the messages per transaction."""
    keys = WORKLOADS["read"].keys * cluster.size
    script = f"\\set key random(1, {keys})\nBEGIN ISOLATION LEVEL {level};\n{(SCRIPTS / 'read.sql').read_text()}COMMIT;"
    command = ["pgbench", "-n", "-Mprepared", f"-c{clients}", f"-T{seconds}", "-f-", dsn(cluster.ports[-1])]
    before = cluster.messages()
    output = subprocess.run(command, input=script, capture_output=True, text=True, check=True).stdout
    count = int(re.search(r"actually processed: (\d+)", output)[1])
    return count / seconds, (cluster.messages() - before) / count


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--cairn", required=True, help="path of a release build of cairn")
    parser.add_argument("--nodes", type=int, nargs="+", default=[3, 9])
    parser.add_argument("--clients", type=int, nargs="*", default=[1, 32])
    parser.add_argument("--seconds", type=int, default=5, help="of each measurement")
    args = parser.parse_args()
    for size in args.nodes:
        with tempfile.TemporaryDirectory() as root:
            cluster = Cluster(f"{size}:declared", args.cairn, root, 25000)
            try:
                cluster.start()
                if args.clients:
                    WORKLOADS["read"].load(cluster)
                time.sleep(args.seconds)
                cpu, messages = idle(cluster, args.seconds)
                print(f"{size} nodes, idle: {cpu:.1%} of a core and {messages:.0f} messages per second on each")
                for clients in args.clients:
                    for level in LEVELS:
                        rate, messages = read(cluster, level, clients, args.seconds)
                        print(f"{size} nodes, {clients} clients, {level}: {rate:,.0f} per second, {messages:.1f} messages each")
            finally:
                cluster.stop()


if __name__ == "__main__":
    main()
