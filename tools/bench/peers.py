"""Starts and controls the PostgreSQL and Cairn servers that the benchmarks compare."""

import collections
import os
import pathlib
import re
import shutil
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

from launcher import Node, free_port

START_TIME = time.monotonic()

# Cairn is started with certificates, so clients would use TLS by default.
os.environ["PGSSLMODE"] = "disable"

# The programs of the peer: the pinned release, unless PG_BIN names another. Its psql and pgbench
# drive both databases.
INSTALL = [pathlib.Path(__file__).resolve().parents[2] / ".ci" / "postgresql", "install"]
PG_BIN = pathlib.Path(os.environ.get("PG_BIN") or subprocess.check_output(INSTALL, text=True).strip())
PG_VERSION = subprocess.check_output([PG_BIN / "postgres", "--version"], text=True).split()[2]
os.environ["PATH"] = f"{PG_BIN}{os.pathsep}{os.environ['PATH']}"


def ticks():
    """Returns the stolen and the total CPU ticks of all cores since boot (see proc_stat(5))."""
    with open("/proc/stat") as stat:
        counts = [int(count) for count in stat.readline().split()[1:9]]
    return counts[-1], sum(counts)


def progress(line):
    print(f"{time.monotonic() - START_TIME:4.0f} s  {line}", file=sys.stderr, flush=True)


def measurement(name, value, detail):
    """Returns a result row that has no counterpart on PostgreSQL."""
    progress(f"{name}: {value:.2f} ({detail})")
    return {"name": name, "value": round(value, 3), "detail": detail}


def measurement_table(rows):
    """Formats rows from `measurement` as the lines of a Markdown table."""
    lines = [f"| {row['name']} | {row['value']:,.2f} | {row['detail']} |" for row in rows]
    return ["| Measurement | Result | Detail |", "|---|--:|---|", *lines]


# Result of a pgbench run: transactions per second, and the numbers of commits and failures.
Run = collections.namedtuple("Run", "rate commits failed")


def wait_for_pgbench(process, may_fail=False):
    """Waits for pgbench and parses its result. Only conflicts count as failed transactions, because
    any other error aborts the run.
    """
    out, errors = process.communicate()
    found = [re.search(f"{what} ?[:=] ?([\\d.]+)", out) for what in ("tps", "processed", "failed transactions")]
    if process.returncode != 0 or None in found or found[2][1] != "0" and not may_fail:
        sys.exit(f"{process.args}: {out}{errors}")
    return Run(float(found[0][1]), int(found[1][1]), int(found[2][1]))


def run_in_parallel(peers, work):
    """Runs unmeasured `work` on all peers in parallel."""
    with ThreadPoolExecutor() as pool:
        list(pool.map(work, peers))


def quarter_of_memory_mib():
    return os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES") // 4 >> 20


def memory_bound_mib(cache_mib, sql_mib, keys):
    """Returns the bound of docs/operations/memory.md on a node's resident memory, without the
    allowance for connections. `keys` counts rows and index entries.
    """
    return 1.25 * cache_mib + 2 * sql_mib + 768 + 2 * keys / 2**20


class Peer:
    """A server that psql and pgbench connect to."""

    def connection(self, database="postgres"):
        # The database is positional, because pgbench 15 interprets -d as --debug and logs every
        # message.
        return ["-h", "127.0.0.1", "-p", str(self.port), "-U", "postgres", database]

    def psql(self, *commands):
        return self.psql_with(*(argument for command in commands for argument in ("-c", command)))

    def psql_with(self, *arguments):
        args = ["psql", "-X", "-q", "-A", "-t", "-v", "ON_ERROR_STOP=1", *self.connection(), *arguments]
        done = subprocess.run(args, capture_output=True, text=True)
        if done.returncode != 0:
            sys.exit(f"{self.name}: {arguments}: {done.stderr}")
        return done.stdout

    def timed(self, command):
        """Returns the duration that psql reports for a command, in seconds."""
        out = self.psql("\\timing on", command)
        milliseconds = re.search(r"Time: ([\d.]+) ms", out)
        if not milliseconds:
            sys.exit(f"{self.name}: no time in {out!r}")
        return float(milliseconds[1]) / 1000

    def run_file(self, path):
        """Runs a file with psql and returns the elapsed seconds."""
        begin = time.monotonic()
        self.psql_with("-f", str(path))
        return time.monotonic() - begin

    def pgbench(self, *arguments, sslmode="disable"):
        """Returns the transactions per second of a run. Exits if any transaction failed."""
        return wait_for_pgbench(self.start_pgbench(*arguments, sslmode=sslmode)).rate

    def start_pgbench(self, *arguments, sslmode="disable"):
        command, env = ["pgbench", "-n", *arguments, *self.connection()], os.environ | {"PGSSLMODE": sslmode}
        return subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, env=env)

    def ranges(self, table):
        """Returns the rows of SHOW RANGES as dictionaries. Cairn only."""
        lines = self.psql_with("-P", "tuples_only=off", "-P", "footer=off", "-c", f"SHOW RANGES FROM TABLE {table}")
        names, *rows = (line.split("|") for line in lines.splitlines())
        return [dict(zip(names, row)) for row in rows]

    def wait_until_ready(self):
        for _ in range(2000):
            probe = subprocess.run(["psql", "-X", *self.connection(), "-A", "-t", "-c", "SELECT 1"], capture_output=True)
            if probe.stdout.strip() == b"1":
                return
            time.sleep(0.02)
        sys.exit(f"{self.name} did not become ready")


class Postgres(Peer):
    name = "postgres"

    def __init__(self, root):
        self.data = pathlib.Path(root) / "postgres"
        self.bin = PG_BIN
        self.port = free_port()
        self.memory_mib = quarter_of_memory_mib()

    def as_postgres(self, command):
        """PostgreSQL refuses to run as root."""
        return ["runuser", "-u", "postgres", "--", *command] if os.getuid() == 0 else command

    def run(self, *command):
        done = subprocess.run(self.as_postgres([str(c) for c in command]), capture_output=True, text=True, cwd="/")
        if done.returncode != 0:
            sys.exit(f"{command}: {done.stdout}{done.stderr}")

    def make_directory(self):
        self.data.mkdir(mode=0o700)
        if os.getuid() == 0:
            shutil.chown(self.data, "postgres")

    def start(self):
        self.make_directory()
        self.run(self.bin / "initdb", "-D", self.data, "-A", "trust", "-U", "postgres")
        with open(self.data / "postgresql.conf", "a") as conf:
            conf.write(
                f"port = {self.port}\nlisten_addresses = '127.0.0.1'\nunix_socket_directories = ''\nfsync = on\n"
                f"shared_buffers = {self.memory_mib}MB\nmax_wal_size = 4GB\n"
            )
        self.run(self.bin / "pg_ctl", "-D", self.data, "-l", self.data / "log", "-w", "start")
        self.wait_until_ready()

    def stop(self):
        if (self.data / "postmaster.pid").exists():
            self.run(self.bin / "pg_ctl", "-D", self.data, "-m", "immediate", "stop")


class Cairn(Node, Peer):
    def __init__(self, root, binary, name="cairn"):
        super().__init__(binary, pathlib.Path(root) / name)
        self.cache_mib, self.first_row = quarter_of_memory_mib(), None

    @property
    def nodes(self):
        return [self]

    def start(self):
        certs = ["--certs-dir", str(self.store.with_name("certs"))]
        for made in (["create-ca"], ["create-node", "127.0.0.1"]):
            subprocess.run([self.binary, "cert", *made, *certs], check=True, capture_output=True)
        begin = time.monotonic()
        # Like the PostgreSQL peer, the node trusts its clients. TLS is used only on request.
        self.launch(options=["--insecure", *certs])
        self.wait_until_ready()
        self.first_row = time.monotonic() - begin

    def reset_peak_memory(self):
        """Resets the peak resident size (VmHWM)."""
        pathlib.Path(f"/proc/{self.process.pid}/clear_refs").write_text("5")


def check_balances(peer):
    """Checks that the account total matches the history, and the teller total the branch total."""
    sums = peer.psql(
        "SELECT (SELECT sum(abalance) FROM pgbench_accounts) - (SELECT coalesce(sum(delta), 0) FROM pgbench_history)",
        "SELECT (SELECT sum(tbalance) FROM pgbench_tellers) - (SELECT sum(bbalance) FROM pgbench_branches)",
    ).split()
    if sums != ["0", "0"]:
        sys.exit(f"{peer.name}: balances do not agree: {sums}")
