"""Three nodes beside PostgreSQL with two synchronous standbys: what `bench.py --nodes 3` runs.

All six servers share one machine, and a run of pgbench goes to one of the two sides at a time. PostgreSQL commits when
one of its two standbys has the record on disk (`ANY 1 (s1,s2)`), Cairn when two of its three nodes have the entry.
Writes of PostgreSQL go to the primary; those of Cairn to the node with the lease, or spread over all three. At last
the accounts are split into ranges that all three lead. Leases stay where they are put. Transactions that
fail with 40001 or 40P01 are counted, and not tried again.
"""

import os
import pathlib
import re
import signal
import statistics
import subprocess
import sys
import time

from peers import Cairn, Peer, Postgres, Run, bounded, check_balances, counted, free_port, progress, quarter_of_memory_mib, verdict

NODES = 3

# Script, clients, whether they are spread over Cairn's nodes, and the ratio wanted.
WORK = [
    ("tpcb-like", 8, False, 1.2),
    ("tpcb-like", 8, True, 1.0),
    ("simple-update", 1, False, 1 / 0.9),
]
SCRIPTS = {"simple-update": "-N", "tpcb-like": "-b tpcb-like"}

# Ranges of the accounts where different nodes lead them, and the ratio wanted then.
APART, WANTED_APART = 12, 0.7

# Rows in each range of the table whose rows are changed in pairs.
PAIRED_ROWS = 10_000

TICKS = os.sysconf("SC_CLK_TCK")


def cpu_seconds(pid):
    """Of a process, its live descendants and those that it has waited for."""
    stats = {}
    # Not by a glob, which fails where a process ends while it looks.
    for other in filter(str.isdigit, os.listdir("/proc")):
        try:
            # The name, in parentheses, may contain anything.
            fields = pathlib.Path(f"/proc/{other}/stat").read_bytes().rsplit(b")", 1)[1].split()
        except (FileNotFoundError, ProcessLookupError):
            continue
        stats[int(other)] = (int(fields[1]), sum(map(int, fields[11:13])), sum(map(int, fields[13:15])))
    if pid not in stats:
        sys.exit(f"process {pid} has ended")
    family, ticks = [pid], stats[pid][2]
    for member in family:
        ticks += stats[member][1]
        family += [child for child, (parent, _, _) in stats.items() if parent == member]
    return ticks / TICKS


class Standby(Postgres):
    """Follows a primary."""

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
        sys.exit("the standbys do not follow")

    def stop(self):
        for server in [*self.standbys, super()]:
            server.stop()

    def endpoints(self, _spread):
        return [self]

    def processes(self):
        servers = [self, *self.standbys]
        return [int((server.data / "postmaster.pid").read_text().split()[0]) for server in servers]


class CairnNode(Cairn):
    """A node of a cluster, which is not awaited by itself."""

    def __init__(self, root, binary, number):
        super().__init__(root, binary)
        self.name = f"cairn {number}"
        self.store = pathlib.Path(root) / f"cairn-{number}"
        self.rpc = f"127.0.0.1:{free_port()}"
        self.number = None
        self.cache_mib //= NODES
        self.options += ["--keep-leases"]

    def launch(self, nodes):
        command = [self.binary, "start", "--store", str(self.store), "--http-addr", self.http, "--log-level", "warn"]
        command += ["--sql-addr", f"127.0.0.1:{self.port}", "--rpc-addr", self.rpc]
        command += ["--join", ",".join(node.rpc for node in nodes)]
        command += ["--cache-size", f"{self.cache_mib}MiB", *self.options]
        self.process = subprocess.Popen(command, stdout=subprocess.DEVNULL)


class CairnCluster(Peer):
    name = "cairn"

    def __init__(self, root, binary):
        self.root, self.binary = root, binary
        self.nodes = [CairnNode(root, binary, number) for number in range(1, NODES + 1)]

    @property
    def port(self):
        return self.nodes[0].port

    def start(self):
        for node in self.nodes:
            node.launch(self.nodes)
        self.ask("init")
        for node in self.nodes:
            node.wait_until_ready()
        for _ in range(1000):
            status = self.status()
            if [row["replica"] for row in status] == ["voter"] * NODES:
                for node in self.nodes:
                    node.number = next(row["node"] for row in status if row["address"] == node.rpc)
                return self.psql("CREATE TABLE first ()")
            time.sleep(0.02)
        sys.exit(f"not all nodes vote: {self.status()}")

    def replace_last(self):
        """A new node joins, and the last one is decommissioned."""
        old, new = self.nodes[-1], CairnNode(self.root, self.binary, len(self.nodes) + 1)
        new.cache_mib, new.options = old.cache_mib, old.options
        self.nodes.append(new)
        new.launch(self.nodes)
        new.wait_until_ready()
        self.ask("node", "decommission", old.number)

    def ask(self, *command):
        done = subprocess.run([self.binary, *command, "--host", self.nodes[0].rpc], capture_output=True, text=True)
        if done.returncode != 0:
            sys.exit(f"cairn {command}: {done.stderr}")
        return done.stdout

    def status(self):
        rows = [re.split(r"\s{2,}", line.strip()) for line in self.ask("node", "status").splitlines()]
        return [dict(zip(rows[0], row)) for row in rows[1:]]

    def stop(self):
        for node in self.nodes:
            if node.process:
                node.process.send_signal(signal.SIGTERM)
        for node in self.nodes:
            if node.process and node.process.wait(timeout=120) != 0:
                sys.exit(f"{node.name} did not end cleanly")

    def leader_first(self):
        """The leader is who has the lease of the catalog, with which new tables go."""
        holder = self.ranges("first")[0]["lease_holder"]
        return sorted(self.nodes, key=lambda node: node.number != holder)

    def lead_in_turn(self, table):
        """Has each crew of a table led by the node behind that of the one before; the first stays where it is."""
        nodes = self.leader_first()
        crews = list(dict.fromkeys(row["crew"] for row in self.ranges(table)))
        for turn, crew in enumerate(crews):
            self.psql(f"ALTER RANGE {crew} RELOCATE LEASE TO {nodes[turn % NODES].number}")
        return len(crews)

    def endpoints(self, spread):
        return self.leader_first()[: NODES if spread else 1]

    def processes(self):
        return [node.process.pid for node in self.leader_first()]


def measure(args, root):
    peers = [ReplicatedPostgres(root), CairnCluster(root, args.cairn)]
    results = heading(args) | {"scale": args.scale, "pgbench": []}
    try:
        for peer in peers:
            peer.start()
        results["idle"] = idle(peers, 2 * args.seconds)
        results["load"] = {peer.name: load(peer.endpoints(False)[0], args.scale) for peer in peers}
        for script, clients, spread, wanted in WORK:
            for mode in args.modes.split(","):
                results["pgbench"].append(pgbench(args, peers, script, mode, clients, spread, wanted))
        results["latency"] = latency(args, peers[1], pathlib.Path(root))
        split_accounts(peers[1], args.scale)
        for mode in args.modes.split(","):
            how = f", accounts in {APART} ranges led by different nodes"
            results["pgbench"].append(pgbench(args, peers, "tpcb-like", mode, 8, True, WANTED_APART, how))
        for peer in peers:
            check_balances(peer)
        results["load"]["cairn at a node without the lease"] = load(peers[1].leader_first()[-1], args.scale)
    finally:
        for peer in peers:
            peer.stop()
    return results


def heading(args):
    """What all results begin with."""
    commit = subprocess.run(["git", "describe", "--always", "--dirty"], capture_output=True, text=True).stdout.strip()
    today = time.strftime("%Y-%m-%d")
    return {"commit": commit, "date": today, "cores": os.cpu_count(), "seconds": args.seconds, "runs": args.runs}


def load(endpoint, scale):
    """Seconds of `pgbench -i`."""
    # What the other side has left to write would hold up this one's syncs, perhaps for longer than a lease lasts.
    os.sync()
    begin = time.monotonic()
    done = subprocess.run(["pgbench", "-i", "-q", "-s", str(scale), *endpoint.connection()], capture_output=True, text=True)
    if done.returncode != 0:
        sys.exit(f"pgbench -i at {endpoint.name}: {done.stderr}")
    seconds = time.monotonic() - begin
    progress(f"{endpoint.name}: pgbench -i -s {scale}: {seconds:.1f} s")
    return seconds


def split_accounts(cairn, scale):
    firsts = ", ".join(f"({part * scale * 100_000 // APART})" for part in range(1, APART))
    cairn.psql(f"ALTER TABLE pgbench_accounts SPLIT AT VALUES {firsts} APART")
    if cairn.lead_in_turn("pgbench_accounts") != APART:
        sys.exit(f"not {APART} crews: {cairn.ranges('pgbench_accounts')}")


def latency(args, cairn, root):
    """One client at the leader changes two rows in a transaction: of one range, of two of a crew, of two that different nodes lead."""
    cairn.psql(
        "CREATE TABLE paired (id int PRIMARY KEY, n int)",
        f"INSERT INTO paired SELECT generate_series(0, {3 * PAIRED_ROWS - 1}), 0",
        f"ALTER TABLE paired SPLIT AT VALUES ({PAIRED_ROWS})",
        f"ALTER TABLE paired SPLIT AT VALUES ({2 * PAIRED_ROWS}) APART",
    )
    cairn.lead_in_turn("paired")
    times = {}
    for part in range(3):
        script = root / f"paired-{part}.sql"
        draw = lambda name, first: f"\\set {name} random({first}, {first + PAIRED_ROWS - 1})"
        changes = [f"UPDATE paired SET n = n + 1 WHERE id = :{name};" for name in "ab"]
        script.write_text("\n".join([draw("a", 0), draw("b", part * PAIRED_ROWS), "BEGIN;", *changes, "END;"]))
        times[script] = []
    leader = cairn.endpoints(False)[0]
    for _ in range(args.runs):
        for script, found in times.items():
            found.append(1000 / leader.pgbench("-f", str(script), "-M", "prepared", "-T", str(max(args.seconds // 3, 1))))
    one, *two = map(statistics.median, times.values())
    return [
        bounded(f"latency over two ranges {how}, against one", ms / one, f"{ms:.2f} and {one:.2f} ms", most=1.5)
        for how, ms in zip(["of one crew", "led by different nodes"], two)
    ]


def idle(peers, seconds):
    """Share of a core that all nodes of each peer together take while nobody asks anything."""
    pids = {peer.name: peer.processes() for peer in peers}
    before = {name: sum(map(cpu_seconds, own)) for name, own in pids.items()}
    time.sleep(seconds)
    shares = {name: (sum(map(cpu_seconds, own)) - before[name]) / seconds for name, own in pids.items()}
    progress(f"of a core while idle: {shares}")
    return shares


def pgbench(args, peers, script, mode, clients, spread, wanted, how=""):
    rates = {peer.name: [] for peer in peers}
    cpu, failed = {peer.name: [] for peer in peers}, 0
    for _ in range(args.runs):
        for peer in peers:
            pids = peer.processes()
            before = [cpu_seconds(pid) for pid in pids]
            rate, count, lost = run(args, peer, script, mode, clients, spread)
            failed += lost
            used = [cpu_seconds(pid) - was for pid, was in zip(pids, before)]
            rates[peer.name].append(rate)
            # The leader, and one follower on average.
            cpu[peer.name].append((used[0] / count * 1e6, sum(used[1:]) / (NODES - 1) / count * 1e6))
    where = "spread over the nodes" if spread else "at the leader"
    name = f"{script}, {mode}, {clients} client{'s' if clients > 1 else ''} {where}{how}"
    result = {"name": name, "wanted": wanted, "failed": failed}
    for peer in peers:
        result[peer.name] = statistics.median(rates[peer.name])
        result[f"{peer.name}_cpu"] = [statistics.median(part) for part in zip(*cpu[peer.name])]
    result["ratio"] = round(result["cairn"] / result["postgres"], 3)
    progress(f"{result}")
    return result


def run(args, peer, script, mode, clients, spread):
    """The sum of as many runs of pgbench as there are nodes to go to."""
    endpoints = peer.endpoints(spread)
    running = []
    for turn, endpoint in enumerate(endpoints):
        share = clients // len(endpoints) + (turn < clients % len(endpoints))
        arguments = [*SCRIPTS[script].split(), "-M", mode, "-c", str(share), "-j", str(min(share, 2))]
        running.append(endpoint.begin_pgbench(*arguments, "-T", str(args.seconds)))
    return Run(*map(sum, zip(*(counted(process, may_fail=True) for process in running))))


def table_of_bounded(rows):
    """The lines of a table of what `peers.bounded` makes."""
    lines = ["| what | Cairn | wanted | measured |", "|---|---:|---:|---|"]
    for row in rows:
        value, least, most = row["value"], row["least"], row["most"]
        wanted, holds = (f"≥ {least:,}", value >= least) if most is None else (f"≤ {most:,}", value <= most)
        lines.append(f"| {row['name']} | {value:,.2f} | {wanted}{'' if holds else ', **missed**'} | {row['detail']} |")
    return lines


def report(results):
    lines = [
        f"# Three nodes beside PostgreSQL 15 with two synchronous standbys, {results['date']}",
        "",
        f"`make bench BENCH='--nodes 3'` at {results['commit']}: all six servers on {results['cores']} cores, scale "
        f"{results['scale']}, {results['seconds']} s a run, median of {results['runs']}, interleaved.",
        "Transactions per second; ratios above 1: Cairn is faster. CPU in µs a transaction: leader / follower.",
        "",
        "| what | PostgreSQL | Cairn | ratio | wanted | CPU, PostgreSQL | CPU, Cairn | failed |",
        "|---|---:|---:|---:|---:|---:|---:|---:|",
    ]
    for row in results["pgbench"]:
        cpu = [" / ".join(f"{part:,.0f}" for part in row[f"{name}_cpu"]) for name in ("postgres", "cairn")]
        rates = f"{row['postgres']:,.0f} | {row['cairn']:,.0f} | {verdict(row)}"
        lines.append(f"| {row['name']} | {rates} | {cpu[0]} | {cpu[1]} | {row['failed']} |")
    shares = ", ".join(f"{name} {share:.1%}" for name, share in results["idle"].items())
    lines += ["", *table_of_bounded(results["latency"])]
    loads = ", ".join(f"{name} {seconds:.1f} s" for name, seconds in results["load"].items())
    lines += ["", f"`pgbench -i`: {loads}."]
    lines += ["", f"Idle, all three servers together, of one core: {shares}.", ""]
    return "\n".join(lines)
