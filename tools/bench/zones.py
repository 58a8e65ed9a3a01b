#!/usr/bin/env python3
"""Compares Cairn with replicated PostgreSQL when every server is in its own zone.

A proxy (delay.c) delays all traffic between zones. PostgreSQL commits when one of two standbys has
the record. A client reaches the Cairn node of its own zone without delay, but must cross zones to
reach PostgreSQL's primary. Leases stay where they are unless the tables are distributed, because a
lone client would attract them. Needs a C compiler and psycopg.
"""

import argparse
import contextlib
import json
import pathlib
import signal
import statistics
import subprocess
import sys
import tempfile

import everyday
import helpdesk
import job_queue
from launcher import Cluster, free_port
from peers import Cairn, Peer
from replicated import ReplicatedPostgres

ZONES = {"near": slice(0, 1), "far": slice(-1, None), "all": slice(None)}


class Proxy(Peer):
    """A port that leads to `target` in another zone."""

    def __init__(self, target):
        self.name, self.port, self.target = f"proxy for port {target}", free_port(), target


def start_servers(args, cleanup):
    """Returns what a client connects to in each zone, by database."""
    root = pathlib.Path(cleanup.enter_context(tempfile.TemporaryDirectory()))
    root.chmod(0o755)
    postgres, cairn = ReplicatedPostgres(root), Cluster([Cairn(root, args.cairn, f"cairn-{n + 1}") for n in range(args.nodes)])
    proxies, postgres.memory_mib = [Proxy(postgres.port)], args.cache_mib
    for standby in postgres.standbys:
        standby.primary = proxies[0]
    for node in cairn.nodes:
        proxies.append(Proxy(node.rpc.split(":")[1]))
        node.cache_mib = args.cache_mib
        node.options += ["--advertise-addr", f"127.0.0.1:{proxies[-1].port}", f"--lease-rebalancing={'on' if args.distribute else 'off'}"]
    subprocess.run(["cc", "-O2", "-pthread", "-o", root / "delay", pathlib.Path(__file__).with_name("delay.c")], check=True)
    routes = (f"{proxy.port}:{proxy.target}" for proxy in proxies)
    delay = cleanup.enter_context(subprocess.Popen([root / "delay", str(int(args.rtt * 500)), *routes]))
    for stop in delay.kill, postgres.stop, cairn.kill:
        cleanup.callback(stop)
    postgres.start()
    cairn.start()
    return {"postgres": [postgres] + proxies[:1] * (args.nodes - 1), "cairn": cairn.nodes}


def check_leases(args, nodes):
    """Ends the run if the leases are not where the comparison assumes."""
    table = {"everyday": "events", "queue": "jobs"}.get(args.workload, "helpdesk.tickets")
    holders = list({row["shard_id"]: row["lease_holder"] for row in nodes[0].ranges(table)}.values())
    counts = [holders.count(str(node.number)) for node in nodes]
    is_misplaced = counts[-1] > 0 if args.zone == "far" else counts[0] < len(holders)
    if max(counts) - min(counts) > 1 or min(counts) == 0 if args.distribute else is_misplaced:
        sys.exit(f"the run is void: the nodes hold {counts} leases of {table}")


def measure(args, servers):
    """Returns seconds by measurement and database."""
    if args.workload == "everyday":
        return everyday.run_steps({name: zones[-1] for name, zones in servers.items()}, everyday.STEPS)
    ports = {name: [peer.port for peer in zones] for name, zones in servers.items()}
    if args.workload == "queue":
        for own in ports.values():
            job_queue.load(own[0])
        return helpdesk.measure_latency(ports, args.count, job_queue.REQUESTS)
    for name, own in ports.items():
        helpdesk.load(own[0], args.distribute and name == "cairn")
    if args.workload == "helpdesk":
        return helpdesk.measure_latency(ports, args.count)
    intervals, tails = {}, {}
    for name, own in ports.items():
        rate, tails[name], retries = helpdesk.measure_mix(own, args.clients, args.seconds)
        intervals[name] = 1 / rate
        print(f"{name}: {rate:,.0f} requests per second, {retries} retries")
    return {"1 / throughput": intervals, "99th percentile": tails}


def run(args):
    """Returns the result of `measure` on new servers."""
    with contextlib.ExitStack() as cleanup:
        servers = start_servers(args, cleanup)
        seconds = measure(args, {name: zones[ZONES[args.zone]] for name, zones in servers.items()})
        check_leases(args, servers["cairn"])
    return seconds


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("workload", nargs="?", default="helpdesk", choices=["helpdesk", "mix", "everyday", "queue"], help="mix runs the help desk with concurrent clients")
    parser.add_argument("--cairn", required=True, help="the binary")
    parser.add_argument("--zone", choices=ZONES, default="far", help="where the clients are; near is at the leaseholder and the primary")
    parser.add_argument("--rtt", type=float, default=1, help="round trip between zones, in ms")
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--cache-mib", type=int, default=1024)
    parser.add_argument("--distribute", action="store_true", help="distribute the help desk by tenant")
    parser.add_argument("--count", type=int, default=180, help="helpdesk and queue: requests of each kind")
    parser.add_argument("--clients", type=int, default=16, help="for mix")
    parser.add_argument("--seconds", type=float, default=20, help="for mix")
    parser.add_argument("--runs", type=int, default=1, help="runs on new servers; the median times are compared")
    parser.add_argument("--json", type=pathlib.Path, help="a file for the results")
    parser.add_argument("--min-speedup", type=float, default=0, help="fail if the geometric mean is lower")
    parser.add_argument("--floor", type=float, default=0, help="fail if any ratio is lower")
    args = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    runs, rows = [run(args) for _ in range(args.runs)], []
    print("| Measurement | PostgreSQL, ms | Cairn, ms | Ratio |\n|---|--:|--:|--:|")
    for name in runs[0]:
        postgres, cairn = (statistics.median(seconds[name][peer] for seconds in runs) for peer in ("postgres", "cairn"))
        rows.append({"name": name, "postgres": postgres, "cairn": cairn, "ratio": round(postgres / cairn, 3)})
        print(f"| {name} | {postgres * 1e3:,.2f} | {cairn * 1e3:,.2f} | {postgres / cairn:.2f} |")
    ratios = [row["postgres"] / row["cairn"] for row in rows]
    mean = statistics.geometric_mean(ratios)
    if args.workload != "mix":
        print(f"| **Geometric mean** | | | **{mean:.2f}** |\n| **Worst** | | | **{min(ratios):.2f}** |")
    if args.json:
        args.json.write_text(json.dumps({"runs": args.runs, "zones": rows}, indent=1) + "\n")
    return mean < args.min_speedup or min(ratios) < args.floor


if __name__ == "__main__":
    sys.exit(main())
