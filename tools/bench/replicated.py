"""Compares three nodes with PostgreSQL and two synchronous standbys (`bench.py --nodes 3`).

All six servers share one machine, and pgbench runs against one system at a time. PostgreSQL commits
when one of its two standbys has the record on disk (`ANY 1 (s1,s2)`), and Cairn when two of its
three nodes have the entry. PostgreSQL's clients connect to the primary. Cairn's connect to the
leaseholder or are spread over all nodes. In the last phase the accounts table is split into shards
with leases on all three nodes. Lease rebalancing is off. Transactions that fail with 40001 or 40P01
are counted and not retried.
"""

import copy
import os
import pathlib
import statistics
import subprocess
import sys
import time

from launcher import Cluster
from peers import Cairn, Peer, Postgres, Run, check_balances, measurement, measurement_table, progress, quarter_of_memory_mib, wait_for_pgbench

NODES = 3

# Script, clients, and whether they are spread over Cairn's nodes.
WORKLOADS = [("tpcb-like", 8, False), ("tpcb-like", 8, True), ("simple-update", 1, False)]
SCRIPTS = {"simple-update": "-N", "tpcb-like": "-b tpcb-like"}

# Number of shards of the accounts table in the last phase.
SHARDS = 12

# The shortest run of that phase. One compaction or ANALYZE can fill most of a run of a few seconds.
MIN_SHARDED_SECONDS = 12

# Rows per range of the table in the two-row latency benchmark.
PAIRED_ROWS = 10_000

# Git pathspecs of the files that are compiled into the server.
SERVER_SOURCES = ".cargo Cargo.* kv raft txn sql server/Cargo.toml server/build.rs server/proto server/src :!*/tests/* :!*.md".split()

TICKS = os.sysconf("SC_CLK_TCK")


def cpu_seconds(pid):
    """Returns the CPU seconds of a process, its live descendants and its reaped children."""
    stats = {}
    # A glob would fail if a process exited during the scan.
    for other in filter(str.isdigit, os.listdir("/proc")):
        try:
            # The name, in parentheses, may contain anything.
            fields = pathlib.Path(f"/proc/{other}/stat").read_bytes().rsplit(b")", 1)[1].split()
        except (FileNotFoundError, ProcessLookupError):
            continue
        stats[int(other)] = (int(fields[1]), sum(map(int, fields[11:13])), sum(map(int, fields[13:15])))
    if pid not in stats:
        sys.exit(f"process {pid} has exited")
    tree, ticks = [pid], stats[pid][2]
    for member in tree:
        ticks += stats[member][1]
        tree += [child for child, (parent, _, _) in stats.items() if parent == member]
    return ticks / TICKS


class Standby(Postgres):
    """A streaming replica of a PostgreSQL primary."""

    def __init__(self, root, name, primary):
        super().__init__(root)
        self.name, self.primary = name, primary
        self.data = pathlib.Path(root) / name

    def start(self):
        self.make_directory()
        source = f"host=127.0.0.1 port={self.primary.port} user=postgres application_name={self.name}"
        self.run(self.bin / "pg_basebackup", "-D", self.data, "-d", source, "-R", "-X", "stream", "-c", "fast")
        with open(self.data / "postgresql.conf", "a") as conf:
            conf.write(f"port = {self.port}\n")
        self.run(self.bin / "pg_ctl", "-D", self.data, "-l", self.data / "log", "-w", "start")
        self.wait_until_ready()


class ReplicatedPostgres(Postgres):
    """A primary that waits for one of two standbys."""

    def __init__(self, root):
        super().__init__(root)
        self.memory_mib = quarter_of_memory_mib() // NODES
        self.standbys = [Standby(root, name, self) for name in ("s1", "s2")]

    def start(self):
        super().start()
        for standby in self.standbys:
            standby.start()
        self.psql("ALTER SYSTEM SET synchronous_standby_names = 'ANY 1 (s1,s2)'", "SELECT pg_reload_conf()")
        for _ in range(500):
            if self.psql("SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'quorum'").strip() == "2":
                return
            time.sleep(0.02)
        sys.exit("the standbys did not become synchronous")

    def stop(self):
        for server in [*self.standbys, super()]:
            server.stop()

    def endpoints(self, _spread):
        return [self]

    def processes(self):
        servers = [self, *self.standbys]
        return [int((server.data / "postmaster.pid").read_text().split()[0]) for server in servers]


class CairnCluster(Cluster, Peer):
    name = "cairn"

    def __init__(self, root, binary):
        super().__init__([Cairn(root, binary, f"cairn-{n + 1}") for n in range(NODES)])
        self.root, self.binary, self.port = root, binary, self.nodes[0].port
        for node in self.nodes:
            node.cache_mib //= NODES
            node.options += ["--lease-rebalancing=off"]

    def start(self):
        super().start()
        self.psql("CREATE TABLE first ()")

    def replace_last(self):
        """A new node joins, and the last one is decommissioned."""
        old, new = self.nodes[-1], Cairn(self.root, self.binary, f"cairn-{len(self.nodes) + 1}")
        new.cache_mib, new.options = old.cache_mib, old.options
        self.nodes.append(new)
        new.launch(self.nodes)
        new.wait_until_ready()
        self.cli("node", "decommission", str(old.number))

    def leader_first(self):
        """Returns the nodes, starting with the catalog's leaseholder, which also serves new tables.
        """
        holder = self.ranges("first")[0]["lease_holder"]
        return sorted(self.nodes, key=lambda node: node.number != int(holder))

    def distribute_leases(self, table):
        """Assigns the leases of a table's shards round-robin, starting with the current leader.

        Returns the number of shards.
        """
        nodes = self.leader_first()
        shards = list(dict.fromkeys(row["shard_id"] for row in self.ranges(table)))
        for index, shard in enumerate(shards):
            self.psql(f"ALTER RANGE {shard} RELOCATE LEASE TO {nodes[index % NODES].number}")
        return len(shards)

    def endpoints(self, spread):
        return self.leader_first()[: NODES if spread else 1]

    def processes(self):
        return [node.process.pid for node in self.leader_first()]


def measure(args, root):
    peers = [ReplicatedPostgres(root), CairnCluster(root, args.cairn)]
    results = {"scale": args.scale, "pgbench": []}
    try:
        for peer in peers:
            peer.start()
        results["idle"] = idle(peers, 2 * args.seconds)
        results["load"] = {peer.name: load(peer.endpoints(False)[0], args.scale) for peer in peers}
        for script, clients, spread in WORKLOADS:
            for mode in args.modes.split(","):
                results["pgbench"].append(pgbench(args, peers, script, mode, clients, spread))
        results["latency"] = latency(args, peers[1], pathlib.Path(root))
        split_accounts(peers[1], args.scale)
        longer = copy.copy(args)
        longer.seconds = results["sharded_seconds"] = args.seconds if args.smoke else max(args.seconds, MIN_SHARDED_SECONDS)
        for mode in args.modes.split(","):
            how = f", accounts in {SHARDS} ranges led by different nodes"
            results["pgbench"].append(pgbench(longer, peers, "tpcb-like", mode, 8, True, how))
        for peer in peers:
            check_balances(peer)
        results["load"]["cairn at a node without the lease"] = load(peers[1].leader_first()[-1], args.scale)
    finally:
        for peer in peers:
            peer.stop()
    return results


def run_metadata(args):
    """Returns the metadata that all result files share."""
    today = time.strftime("%Y-%m-%d")
    return {"commit": server_commit(), "date": today, "cores": os.cpu_count(), "seconds": args.seconds, "runs": args.runs}


def server_commit():
    """Returns the last commit that changes the server, with "-dirty" if its sources differ from it."""
    root = pathlib.Path(__file__).resolve().parents[2]
    git = lambda *command: subprocess.run(["git", *command, "--", *SERVER_SOURCES], cwd=root, capture_output=True, text=True).stdout
    commit = git("log", "-1", "--format=%H")[:8] or "unknown"
    return commit + ("-dirty" if git("status", "--porcelain") else "")


def load(endpoint, scale):
    """Returns the duration of `pgbench -i` in seconds."""
    # The other system's dirty pages would delay this one's syncs, possibly until a lease expires.
    os.sync()
    begin = time.monotonic()
    done = subprocess.run(["pgbench", "-i", "-q", "-s", str(scale), *endpoint.connection()], capture_output=True, text=True)
    if done.returncode != 0:
        sys.exit(f"pgbench -i at {endpoint.name}: {done.stderr}")
    seconds = time.monotonic() - begin
    progress(f"{endpoint.name}: pgbench -i -s {scale}: {seconds:.1f} s")
    return seconds


def split_accounts(cairn, scale):
    split_keys = ", ".join(f"({part * scale * 100_000 // SHARDS})" for part in range(1, SHARDS))
    cairn.psql(f"ALTER TABLE pgbench_accounts SPLIT AT VALUES {split_keys} WITH NEW SHARD")
    if cairn.distribute_leases("pgbench_accounts") != SHARDS:
        sys.exit(f"expected {SHARDS} shards: {cairn.ranges('pgbench_accounts')}")


def latency(args, cairn, root):
    """Measures the latency of a two-row transaction from one client at the leader.

    The rows are in one range, in two ranges of one shard, or in shards led by different nodes.
    """
    cairn.psql(
        "CREATE TABLE paired (id int PRIMARY KEY, n int)",
        f"INSERT INTO paired SELECT generate_series(0, {3 * PAIRED_ROWS - 1}), 0",
        f"ALTER TABLE paired SPLIT AT VALUES ({PAIRED_ROWS})",
        f"ALTER TABLE paired SPLIT AT VALUES ({2 * PAIRED_ROWS}) WITH NEW SHARD",
    )
    cairn.distribute_leases("paired")
    times = {}
    for part in range(3):
        script = root / f"paired-{part}.sql"
        set_random = lambda name, first: f"\\set {name} random({first}, {first + PAIRED_ROWS - 1})"
        changes = [f"UPDATE paired SET n = n + 1 WHERE id = :{name};" for name in "ab"]
        script.write_text("\n".join([set_random("a", 0), set_random("b", part * PAIRED_ROWS), "BEGIN;", *changes, "END;"]))
        times[script] = []
    leader = cairn.endpoints(False)[0]
    for _ in range(args.runs):
        for script, found in times.items():
            found.append(1000 / leader.pgbench("-f", str(script), "-M", "prepared", "-T", str(max(args.seconds // 3, 1))))
    one, *two = map(statistics.median, times.values())
    return [
        measurement(f"latency over two ranges {how}, relative to one range", ms / one, f"{ms:.2f} vs. {one:.2f} ms")
        for how, ms in zip(["of one shard", "led by different nodes"], two)
    ]


def idle(peers, seconds):
    """Returns the fraction of a core that all servers of each peer use together while idle."""
    pids = {peer.name: peer.processes() for peer in peers}
    before = {name: sum(map(cpu_seconds, own)) for name, own in pids.items()}
    time.sleep(seconds)
    shares = {name: (sum(map(cpu_seconds, own)) - before[name]) / seconds for name, own in pids.items()}
    progress(f"idle CPU, in cores: {shares}")
    return shares


def pgbench(args, peers, script, mode, clients, spread, how=""):
    rates = {peer.name: [] for peer in peers}
    cpu, failed = {peer.name: [] for peer in peers}, 0
    for _ in range(args.runs):
        for peer in peers:
            pids = peer.processes()
            before = [cpu_seconds(pid) for pid in pids]
            rate, count, failures = run(args, peer, script, mode, clients, spread)
            failed += failures
            used = [cpu_seconds(pid) - was for pid, was in zip(pids, before)]
            rates[peer.name].append(rate)
            # The leader, and one follower on average.
            cpu[peer.name].append((used[0] / count * 1e6, sum(used[1:]) / (NODES - 1) / count * 1e6))
    where = "spread over the nodes" if spread else "at the leader"
    name = f"{script}, {mode}, {clients} client{'s' if clients > 1 else ''} {where}{how}"
    result = {"name": name, "failed": failed}
    for peer in peers:
        result[peer.name] = statistics.median(rates[peer.name])
        result[f"{peer.name}_cpu"] = [statistics.median(part) for part in zip(*cpu[peer.name])]
    result["ratio"] = round(result["cairn"] / result["postgres"], 3)
    progress(f"{result}")
    return result


def run(args, peer, script, mode, clients, spread):
    """Runs one pgbench per endpoint concurrently and returns the summed results."""
    endpoints = peer.endpoints(spread)
    running = []
    for index, endpoint in enumerate(endpoints):
        share = clients // len(endpoints) + (index < clients % len(endpoints))
        arguments = [*SCRIPTS[script].split(), "-M", mode, "-c", str(share), "-j", str(min(share, 2))]
        running.append(endpoint.start_pgbench(*arguments, "-T", str(args.seconds)))
    return Run(*map(sum, zip(*(wait_for_pgbench(process, may_fail=True) for process in running))))


def report(results):
    lines = [
        f"Scale {results['scale']}, {results['seconds']} s per run ({results['sharded_seconds']} s with {SHARDS} ranges), median of {results['runs']}, interleaved.",
        "Transactions per second; ratios above 1: Cairn is faster. CPU in µs per transaction: leader / follower.",
        "",
        "| benchmark | PostgreSQL | Cairn | ratio | CPU, PostgreSQL | CPU, Cairn | failed |",
        "|---|---:|---:|---:|---:|---:|---:|",
    ]
    for row in results["pgbench"]:
        cpu = [" / ".join(f"{part:,.0f}" for part in row[f"{name}_cpu"]) for name in ("postgres", "cairn")]
        rates = f"{row['postgres']:,.0f} | {row['cairn']:,.0f} | {row['ratio']:.2f}"
        lines.append(f"| {row['name']} | {rates} | {cpu[0]} | {cpu[1]} | {row['failed']} |")
    shares = ", ".join(f"{name} {share:.1%}" for name, share in results["idle"].items())
    lines += ["", *measurement_table(results["latency"])]
    loads = ", ".join(f"{name} {seconds:.1f} s" for name, seconds in results["load"].items())
    lines += ["", f"`pgbench -i`: {loads}."]
    lines += ["", f"Idle CPU of all three servers, as a share of one core: {shares}.", ""]
    return "\n".join(lines)
