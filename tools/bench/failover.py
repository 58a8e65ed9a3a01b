#!/usr/bin/env python3
"""Tabulates the time without writes after each kind of fault, from runs of `cairn-jepsen real`.

Fails if a run finds an anomaly or its cluster does not recover.
"""

import argparse
import re
import subprocess
import sys

# The description of each kind of fault, and how often it hits the cluster without workloads.
FAULTS = {
    "kill": ("SIGKILL", 30),
    "pause": ("SIGSTOP", 10),
    "drain": ("SIGTERM (lease transfer)", 20),
    "hang": ("hung disk", 6),
    "partition": ("network partition", 8),
    "deaf": ("inbound traffic dropped", 8),
    "mute": ("outbound traffic dropped", 6),
    "flap": ("flapping link", 6),
    "skew": ("clock offsets within the limit", 0),
    "stray": ("larger clock offset, until the node stops", 10),
}
CLUSTERS = {
    "three nodes, one shard": "--single-shard",
    "three nodes": "--nodes=3",
    "three nodes, distributed tables": "--distributed",
    "five nodes": "--nodes=5",
}


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--jepsen", required=True, help="path of cairn-jepsen")
    parser.add_argument("--out", default="jepsen-out", help="directory for the stores and logs")
    parser.add_argument("--loaded", action="store_true", help="run the workloads, on several kinds of cluster")
    parser.add_argument("--smoke", action="store_true", help="inject only one fault")
    args = parser.parse_args()
    limit = 1 if args.smoke else None
    if args.loaded:
        found = {name: gaps(args, limit or 25, option, "--seed=1000") for name, option in list(CLUSTERS.items())[:limit]}
        print(f"| fault | {' | '.join(found)} |\n|---|{'--:|' * len(found)}")
        for kind, (name, _) in FAULTS.items():
            print(f"| {name} |", " | ".join(run[kind][-1] if kind in run else "" for run in found.values()), "|")
        return
    print("| fault | count | median gap, ms | longest gap, ms |\n|---|--:|--:|--:|")
    for kind, (name, count) in list(FAULTS.items())[:limit]:
        if count:
            run = gaps(args, limit or count, "--probe-only", "--single-shard", f"--kinds={kind}", "--seed=11")
            print(f"| {name} | {' | '.join(run[kind])} |")


def gaps(args, faults, *options):
    """Runs one cluster. Returns the count, median gap and longest gap in ms, by kind of fault."""
    command = [args.jepsen, "real", f"--out={args.out}", f"--faults={faults}", *options]
    done = subprocess.run(command, stdout=subprocess.PIPE, text=True)
    print(done.stdout, file=sys.stderr)
    done.check_returncode()
    rows = re.findall(r"^([a-z]+) +(\d+) +(\d+) +(\d+)$", done.stdout, re.MULTILINE)
    return {kind: [f"{int(cell):,}" for cell in cells] for kind, *cells in rows}


if __name__ == "__main__":
    main()
