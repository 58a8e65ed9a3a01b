#!/usr/bin/env python3
"""Measures what a transaction costs as the cluster grows: weak scaling on one small machine.

    scaling.py PATH_TO_CAIRN [--cases read tenant ...] [--clusters 3 1 6 9 ...]
    scaling.py PATH_TO_CAIRN --clusters 3 9:declared --load 0.3 --runs 3 --json FILE
    scaling.py PATH_TO_CAIRN --baseline OTHER_CAIRN --clusters 3 1 --load 0.3 --runs 3

Every node gets the same amount of data and the same low rate of transactions, to avoid saturating
the machine. All clusters of a case are measured at the same time, so noise affects them alike. What a
cluster does while idle is subtracted. Needs Linux, pgbench 15 or later, psql, sysbench, ss and psycopg 3.

Cases (scaling/NAME.sql is the pgbench script; prepared statements, default isolation level)
    read, update   one uniformly chosen row
    read-follower  like read, with cairn.follower_reads
    insert         a bigserial key and a secondary index
    ledger         a transaction within one tenant and one table, which can be placed perfectly by hand
    tenant         the same over two tables and an index, with foreign keys and a shared lookup table
    schema         the same with a schema per tenant and a serial key; every cluster has --schemas
  Any node serves any tenant, as behind a load balancer. With the suffix -affinity, all clients of a
  tenant use one node: the one that has its lease if placement is manual or declared.
    tpcc           tpcc.lua on small warehouses, each with one client, which has affinity likewise

Clusters
    3              the reference, which is always measured and must have exactly one shard
    9              automatic placement, after --warmup seconds of load if there are over 3 nodes
    9:manual       tables and indexes are split into one shard per node, and leases are moved by hand
    9:declared     placed by create_distributed_table and create_reference_table, or by distributed schemas

Columns (medians of the runs, except that errors and moves are totals)
    done           completed transactions, as a share of those offered; distrust a row far below 100%
    CPU            microseconds per transaction, summed over all nodes ("by node" lists the terms)
    skew           CPU of the busiest node over the mean; 1 is perfect
    capacity       transactions per CPU-second of the busiest node, relative to the reference
    messages       TCP data segments between nodes per transaction; frames sent together count once
    entries        Raft entries applied per transaction, over 3 replicas; 1 is a one-phase commit
    errors         failed transactions and aborted clients, including those of the warm-up
    moves          new leases during the measurement; if not 0, placement had not settled
    idle           CPU of an idle node, as a share of one core

With --baseline, another binary runs each cluster in the same measurements. A further table compares
the CPU of the busiest nodes over all runs together, so that it includes rare background work.

Use an otherwise idle machine: starved nodes lose their leases. A run takes about 40 seconds.
Entries are the steadiest column; compare CPU only within one table.
Low rates leave little to batch, and stores are in memory unless --dir says otherwise, so
capacity is an estimate and not a measured throughput.
The exit code is 1 if a client saw an error or the data is inconsistent afterwards.
"""
import argparse
import collections
import contextlib
import dataclasses
import itertools
import json
import pathlib
import random
import re
import signal
import statistics
import subprocess
import sys
import tempfile
import time

import launcher
import psycopg
import tpcc

SCRIPTS = pathlib.Path(__file__).parent / "scaling"
REFERENCE = "3"
BASELINE = "baseline "  # precedes the names of the clusters of --baseline
CLIENTS_PER_NODE = 2
SPLIT_LOAD = 100  # operations per second: about the load of one node, and the lowest value allowed
LEAD_SECONDS = 5  # for connecting and planning, before the measurement
IDLE_SECONDS = 8
FOLLOWER_READS = " options='-c default_transaction_read_only=on -c cairn.follower_reads=on'"
FOLLOWER_LAG_SECONDS = 5  # until follower reads see the loaded data

Shard = collections.namedtuple("Shard", "range_id leaseholder replicas")


@dataclasses.dataclass
class Workload:
    """A case whose clients are pgbench."""

    rate: float  # transactions per second and node
    keys: int  # values of :key per node
    schema: str
    split: list  # the relations that begin with :key
    distributed: dict  # the distribution column of each table; all are co-located
    reference_tables: tuple = ()
    check: str = "SELECT true"

    def load(self, cluster):
        """Creates and places the data. Returns the keys that belong to the clients of each node."""
        total = self.keys * cluster.size
        for statement in self.schema.format(keys=total).split(";") + ["ANALYZE"]:
            cluster.sql(statement)
        if cluster.placement == "declared":
            return place_by_declaration(cluster, self, total)
        homes = consecutive_keys(cluster, self)
        return place_manually(cluster, self, homes) if cluster.placement == "manual" else homes

    def client_command(self, cluster, case, node, seconds):
        """Returns the command for the clients of a node. They log to the files `client.*`."""
        name, _, variant = case.partition("-")
        port, keys = cluster.ports[node], cluster.homes[node]
        choice = f"\\set key random(1, {sum(map(len, cluster.homes))})\n"
        if variant == "affinity":
            arms = " ".join(f"WHEN :pick = {n} THEN {key}" for n, key in enumerate(keys, 1))
            choice = f"\\set pick random(1, {len(keys)})\n\\set key CASE {arms} END\n"
        script = cluster.dir / f"{port}.sql"
        script.write_text(choice + (SCRIPTS / f"{name}.sql").read_text())
        command = ["pgbench", "-n", "-Mprepared", f"-c{CLIENTS_PER_NODE}", f"-R{self.rate}", f"-T{seconds}"]
        target = dsn(port) + (FOLLOWER_READS if variant == "follower" else "")
        return command + ["--random-seed=rand", "--log", f"--log-prefix={cluster.dir}/client", f"-f{script}", target]

    def is_consistent(self, cluster):
        return cluster.sql(self.check) == [(True,)]


class Schemas(Workload):
    """A schema per tenant. `keys` is their number in the whole cluster."""

    LOGGED_VALUES = 32  # that a sequence logs at a time
    PER_TRANSACTION = 25
    SETTLE_SECONDS = 30  # until the allocator has forgotten the load of the schema changes

    def load(self, cluster):
        if cluster.placement == "manual":
            sys.exit("schemas have no manual placement")
        keys, is_declared = range(1, self.keys + 1), cluster.placement == "declared"
        cluster.sql("CREATE TABLE products (id int PRIMARY KEY, price int)")
        cluster.sql("INSERT INTO products SELECT p, p FROM generate_series(1, 1000) p")
        self.in_each(cluster, f"SET citus.enable_schema_based_sharding = {is_declared}; {self.schema}")
        cluster.sql("ANALYZE")
        homes = [keys[n :: cluster.size] for n in range(cluster.size)]
        if is_declared:
            time.sleep(self.SETTLE_SECONDS)
            cluster.sql("SELECT rebalance_table_shards()")
            ports = dict(cluster.sql("SELECT table_name::text, nodeport FROM citus_shards"))
            homes = [[key for key in keys if ports[f"tenant{key}.orders"] == port] for port in cluster.ports]
            print(f"{cluster.name}: schemas by leaseholder:", *map(len, homes), flush=True)
            if not all(homes):
                sys.exit(f"{cluster.name}: a node has no lease after rebalance_table_shards()")
        # A run uses each sequence only a few times. As after a long one, they are at all stages
        # between two writes.
        for port, own in zip(cluster.ports, homes):
            calls = (f"SELECT nextval('tenant{key}.orders_id_seq');" * (1 + key % self.LOGGED_VALUES) for key in own)
            cluster.sql("".join(calls), port)
        return homes

    def in_each(self, cluster, sql):
        for first in range(1, self.keys + 1, self.PER_TRANSACTION):
            keys = range(first, min(first + self.PER_TRANSACTION, self.keys + 1))
            cluster.sql(";".join(f"SET search_path = tenant{key}, public; {sql.format(key=key)}" for key in keys))

    def is_consistent(self, cluster):
        with psycopg.connect(dsn(cluster.ports[0]), autocommit=True) as connection:
            return all(connection.execute(self.check.format(key=n + 1)).fetchone()[0] for n in range(self.keys))


class Tpcc(Workload):
    """TPC-C, whose keys are warehouse ids. A warehouse has 1 % of the standard number of rows."""

    ITEMS, CUSTOMERS = 1000, 30
    CANDIDATE_IDS = 2000

    def load(self, cluster):
        cluster.sql(self.schema)
        homes = consecutive_keys(cluster, self)
        if cluster.placement == "declared":
            # Hashing consecutive ids would give the nodes unequal numbers of warehouses.
            homes = [keys[: self.keys] for keys in place_by_declaration(cluster, self, self.CANDIDATE_IDS)]
        variables = [f"--set={option}" for option in ["ON_ERROR_STOP=1", *self.sizes(homes)]]
        subprocess.run(["psql", "-Xq", *variables, f"--file={tpcc.LOAD}", dsn(cluster.ports[0])], check=True)
        cluster.sql("ANALYZE")
        return place_manually(cluster, self, homes) if cluster.placement == "manual" else homes

    def sizes(self, homes):
        return tpcc.size_options(sorted(key for keys in homes for key in keys), self.ITEMS, self.CUSTOMERS)

    def client_command(self, cluster, case, node, seconds):
        port, keys = cluster.ports[node], cluster.homes[node]
        options = [f"homes={','.join(map(str, keys))}", f"interval={len(keys) / self.rate}"]
        # The default seed is the time in seconds, which would be equal on all nodes.
        options += [f"log_prefix={cluster.dir}/client.{port}", f"rand-seed={random.randrange(1, 2**31)}"]
        return tpcc.client_command(port, self.sizes(cluster.homes) + options, len(keys), seconds)

    def is_consistent(self, cluster):
        with psycopg.connect(dsn(cluster.ports[0]), autocommit=True) as connection:
            connection.execute("SET search_path = tpcc")
            return all(connection.execute(check).fetchall() == [(0,)] for check in tpcc.CHECKS)


WAREHOUSE_COLUMNS = {
    "tpcc.warehouse": "w_id",
    "tpcc.district": "d_w_id",
    "tpcc.customer": "c_w_id",
    "tpcc.history": "h_w_id",
    "tpcc.orders": "o_w_id",
    "tpcc.new_order": "no_w_id",
    "tpcc.order_line": "ol_w_id",
    "tpcc.stock": "s_w_id",
}

KEY_VALUE = dict(
    keys=2000,
    schema="""CREATE TABLE kv (k int PRIMARY KEY, v int);
        INSERT INTO kv SELECT k, 0 FROM generate_series(1, {keys}) k""",
    split=["TABLE kv"],
    distributed={"kv": "k"},
)
WORKLOADS = {
    "read": Workload(rate=120, **KEY_VALUE),
    "update": Workload(rate=60, **KEY_VALUE),
    "insert": Workload(
        rate=60,
        keys=2000,
        schema="""CREATE TABLE events (id bigserial PRIMARY KEY, account int, note text);
            CREATE INDEX events_account ON events (account);
            INSERT INTO events (account) SELECT generate_series(1, {keys})""",
        split=["INDEX events_account"],  # no split point spreads ascending keys
        distributed={"events": "id"},
    ),
    "ledger": Workload(
        rate=24,
        keys=100,
        schema="""CREATE TABLE accounts (tenant int, id int, balance int, PRIMARY KEY (tenant, id));
            INSERT INTO accounts SELECT t, a, 0 FROM generate_series(1, {keys}) t, generate_series(1, 10) a""",
        split=["TABLE accounts"],
        distributed={"accounts": "tenant"},
        check="SELECT sum(balance) = 0 FROM accounts",
    ),
    "tenant": Workload(
        rate=12,
        keys=100,
        schema="""CREATE TABLE products (id int PRIMARY KEY, price int);
            CREATE TABLE customers (tenant int, id int, spent int, PRIMARY KEY (tenant, id));
            CREATE TABLE orders (tenant int, id bigint, customer int, product int REFERENCES products,
                amount int, PRIMARY KEY (tenant, id), FOREIGN KEY (tenant, customer) REFERENCES customers);
            CREATE INDEX orders_customer ON orders (tenant, customer);
            INSERT INTO products SELECT p, p FROM generate_series(1, 1000) p;
            INSERT INTO customers SELECT t, c, 1 FROM generate_series(1, {keys}) t, generate_series(1, 10) c;
            INSERT INTO orders SELECT tenant, -id, id, 1, 1 FROM customers""",
        split=["TABLE customers", "TABLE orders", "INDEX orders_customer"],
        distributed={"customers": "tenant", "orders": "tenant"},
        reference_tables=("products",),
        check="SELECT (SELECT sum(spent) FROM customers) = (SELECT sum(amount) FROM orders)",
    ),
    "schema": Schemas(
        rate=12,
        keys=500,
        schema="""CREATE SCHEMA tenant{key};
            CREATE TABLE customers (id int PRIMARY KEY, spent int);
            CREATE TABLE orders (id bigserial PRIMARY KEY, customer int REFERENCES customers,
                product int REFERENCES products, amount int);
            CREATE INDEX ON orders (customer);
            INSERT INTO customers SELECT c, 1 FROM generate_series(1, 10) c;
            INSERT INTO orders SELECT -id, id, 1, 1 FROM customers""",
        split=[],
        distributed={},
        check="SELECT (SELECT sum(spent) FROM tenant{key}.customers) = (SELECT sum(amount) FROM tenant{key}.orders)",
    ),
    "tpcc": Tpcc(
        rate=8,
        keys=CLIENTS_PER_NODE,
        schema=tpcc.TABLES.read_text(),
        split=[f"TABLE {table}" for table in WAREHOUSE_COLUMNS if table != "tpcc.history"],  # it has no key
        distributed=WAREHOUSE_COLUMNS,
        reference_tables=("tpcc.item",),
    ),
}
CASES = ["read", "read-follower", "update", "insert", "ledger", "ledger-affinity", "tenant", "tenant-affinity", "schema", "schema-affinity", "tpcc"]


class Cluster(launcher.Cluster):
    """Cairn processes on loopback. A node's RPC and HTTP ports follow its SQL port."""

    def __init__(self, name, binary, root, first_port, case=None):
        size, _, self.placement = name.removeprefix(BASELINE).partition(":")
        if self.placement not in ("", "manual", "declared"):
            sys.exit(f"unknown placement: {name}")
        self.name, self.binary, self.size, self.case = name, binary, int(size), case
        self.dir = pathlib.Path(tempfile.mkdtemp(dir=root))
        self.ports = [first_port + 3 * n for n in range(self.size)]
        flags = ["--cache-size=64MiB", "--disk-reserve=16MiB"]
        flags += ["--lease-rebalancing=off" if self.placement == "manual" else f"--shard-max-load={SPLIT_LOAD}"]
        super().__init__([launcher.Node(binary, self.dir / str(port), flags, port, self.dir / f"{port}.log") for port in self.ports])
        self.clients, self.errors = [], 0
        self.homes = []  # the keys that belong to the clients of each node
        self.segments = {}  # sent by each socket, including closed ones

    def start(self):
        super().start(start_new_session=True)  # see `spawn`

    def stop(self):
        for process in self.clients:
            process.kill()
            process.wait()
        self.kill()

    def sql(self, statement, port=None):
        with psycopg.connect(dsn(port or self.ports[0]), autocommit=True) as connection:
            cursor = connection.execute(statement)
            return cursor.fetchall() if cursor.description else []

    def cpu_seconds(self):
        return [time.clock_gettime(~node.process.pid << 3 | 2) for node in self.nodes]  # clock_getcpuclockid

    def messages(self):
        ports = " or ".join(f"{side} = :{port + 1}" for port in self.ports for side in ["sport", "dport"])
        sockets = subprocess.check_output(["ss", "-HOtin", ports], text=True)
        self.segments.update(re.findall(r"(127\S+ 127\S+).* data_segs_out:(\d+)", re.sub(" +", " ", sockets)))
        return sum(map(int, self.segments.values()))

    def metrics(self, *names):
        text = "".join(node.get("metrics") for node in self.nodes)
        return [sum(map(float, re.findall(rf"^cairn_{name} (\S+)", text, re.M))) for name in names]


def spawn(command, **options):
    """Starts a process in its own session, which Linux schedules as a group, like a separate machine."""
    return subprocess.Popen(command, start_new_session=True, **options)


def dsn(port):
    return f"host=127.0.0.1 port={port} user=postgres dbname=postgres"


def consecutive_keys(cluster, workload):
    return [range(1 + n * workload.keys, 1 + (n + 1) * workload.keys) for n in range(cluster.size)]


def place_by_declaration(cluster, workload, total):
    """Declares the tables. Returns, for each node, those of the keys 1 to `total` whose lease it has."""
    cluster.sql("CREATE EXTENSION IF NOT EXISTS citus")
    for table in workload.reference_tables:
        cluster.sql(f"SELECT create_reference_table('{table}')")
    first, *_ = workload.distributed
    for table, column in workload.distributed.items():
        colocation = "" if table == first else f", colocate_with => '{first}'"
        cluster.sql(f"SELECT create_distributed_table('{table}', '{column}'{colocation})")
    # The declarations have rewritten the tables. Leases follow this client while it reads them.
    cluster.sql("ANALYZE")
    cluster.sql("SELECT rebalance_table_shards()")
    ports = dict(cluster.sql("SELECT shardid, nodeport FROM citus_shards"))
    shard_of_key = f"get_shard_id_for_distribution_column('{table}', k)"
    shards = cluster.sql(f"SELECT k, {shard_of_key} FROM generate_series(1, {total}) k")
    homes = [[key for key, shard in shards if ports[shard] == port] for port in cluster.ports]
    print(f"{cluster.name}: keys by leaseholder:", *map(len, homes), flush=True)
    if not all(homes):
        sys.exit(f"{cluster.name}: a node has no lease after rebalance_table_shards()")
    return homes


def place_manually(cluster, workload, slices):
    """Gives each node one slice. SPLIT AT can neither move a replica nor put parts of two relations
    in one shard, so this matches slices to the nodes that happen to have their replicas."""
    points = ", ".join(f"({keys[0]})" for keys in slices)
    for relation in workload.split:
        cluster.sql(f"ALTER {relation} SPLIT AT VALUES {points} WITH NEW SHARD")

    def find_shards():
        rows = [row for relation in workload.split for row in cluster.sql(f"SHOW RANGES FROM {relation}")]
        found = [(row[0], Shard(row[2], row[4], [*map(int, re.findall(r"\d+", row[5]))])) for row in rows]
        return {keys: [shard for start, shard in found if start == str(keys[0])] for keys in slices}

    def intended(order):
        return [(node, shard) for node, keys in enumerate(order, 1) for shard in shards[keys]]

    for _ in range(3):  # replicas move again after their leases have
        time.sleep(12)
        shards = find_shards()
        for _ in range(2000):
            swapped, (a, b) = slices[:], random.sample(range(cluster.size), 2)
            swapped[a], swapped[b] = swapped[b], swapped[a]
            slices = max(swapped, slices, key=lambda order: sum(n in s.replicas for n, s in intended(order)))
        for node, shard in intended(slices):
            if len(shard.replicas) == 3:  # otherwise a replica is moving
                target = node if node in shard.replicas else random.choice(shard.replicas)
                with contextlib.suppress(psycopg.Error):
                    cluster.sql(f"ALTER RANGE {shard.range_id} RELOCATE LEASE TO {target}")
    shards = find_shards()
    placed = [node == shard.leaseholder for node, shard in intended(slices)]
    print(f"{cluster.name}: {sum(placed)} of {len(placed)} leases are on the intended node")
    return slices


def workload_of(case):
    return WORKLOADS[case.partition("-")[0]]


def start_clients(cluster, seconds):
    for node in range(cluster.size):
        command = workload_of(cluster.case).client_command(cluster, cluster.case, node, seconds)
        cluster.clients.append(spawn(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True))


def finish_clients(cluster):
    """Waits for the clients and counts their errors. Returns the end times of their transactions."""
    times = []
    for client in cluster.clients:
        output = client.communicate()[0]
        if client.returncode:
            cluster.errors += max(1, len(re.findall(r"client \d+ .*aborted", output)))
            print(output, file=sys.stderr)
    for log in cluster.dir.glob("client.*"):
        for _, _, latency, _, seconds, micros, *_ in map(str.split, log.read_text().splitlines()):
            if latency.isdigit():
                times.append(int(seconds) + int(micros) / 1e6)
            else:
                cluster.errors += 1
        log.unlink()
    cluster.clients = []
    return times


def observe(clusters, seconds):
    """Returns, for each cluster, the start and end of the observation and its counters' rates."""

    def sample(cluster):
        counts = [*cluster.metrics("raft_leases_total", "commits_total"), cluster.messages()]
        return time.time(), counts + cluster.cpu_seconds()

    before = [sample(cluster) for cluster in clusters]
    time.sleep(seconds)
    pairs = zip(before, map(sample, clusters))
    return [(start, end, [(b - a) / (end - start) for a, b in zip(old, new)]) for (start, old), (end, new) in pairs]


def measure(clusters, seconds):
    """Runs the cases of all clusters at once. Returns the columns of each, by its case and name."""
    for cluster in clusters:
        start_clients(cluster, LEAD_SECONDS + seconds + 3)
    time.sleep(LEAD_SECONDS)
    busy = observe(clusters, seconds)
    commits = [finish_clients(cluster) for cluster in clusters]
    idle = observe(clusters, IDLE_SECONDS)

    rows = {}
    for cluster, times, (start, end, rates), (_, _, idle_rates) in zip(clusters, commits, busy, idle):
        rate = sum(start <= at < end for at in times) / (end - start)
        if not rate:
            sys.exit(f"{cluster.name}: no transaction of {cluster.case} completed")
        _, entries, messages, *cpu = [max(0, a - b) / rate for a, b in zip(rates, idle_rates)]
        rows[cluster.case, cluster.name] = {
            "done": rate / (workload_of(cluster.case).rate * cluster.size),
            "cpu_us": sum(cpu) * 1e6,
            "skew": max(cpu) * cluster.size / sum(cpu),
            "messages": messages,
            "entries": entries / min(3, cluster.size),
            "errors": cluster.errors,
            "moves": round(rates[0] * (end - start)),
            "shards": round(cluster.metrics("leases")[0]),
            "idle": sum(idle_rates[3:]) / cluster.size,
            "node_cpu_us": [part * 1e6 for part in cpu],
        }
        cluster.errors = 0
    for (case, name), row in rows.items():
        if name in ("1", REFERENCE) and row["shards"] != 1:
            sys.exit(f"cluster {name} must have exactly one shard, but has {row['shards']}")
        row["capacity"] = max(rows[case, REFERENCE]["node_cpu_us"]) / max(row["node_cpu_us"])
    return rows


def summarize(runs):
    """Combines the rows that the runs gave for one cluster, and keeps the capacity of each run."""
    columns = {column: [run[column] for run in runs] for column in runs[0]}
    nodes = [round(statistics.median(node)) for node in zip(*columns.pop("node_cpu_us"))]
    totals = {column: sum(columns.pop(column)) for column in ["errors", "moves"]}
    medians = {column: round(statistics.median(values), 4) for column, values in columns.items()}
    return medians | totals | {"node_cpu_us": nodes, "capacities": [round(each, 2) for each in columns["capacity"]]}


def print_table(case, rows):
    print(f"\n| {case} | done | CPU | skew | capacity | messages | entries | errors | moves | shards | idle | by node |")
    print("|---" * 12 + "|")
    for name, row in rows.items():
        cells = (
            "{done:.0%} | {cpu_us:.0f} | {skew:.2f} | {capacity:.2f} | {messages:.1f} | {entries:.2f} | {errors}"
            " | {moves} | {shards:.0f} | {idle:.1%}"
        )
        print(f"| {name} | {cells.format(**row)} | {' '.join(map(str, row['node_cpu_us']))} |")
    print(flush=True)


def print_comparison(case, runs, names):
    """Prints the capacity of each cluster relative to the same one of the baseline."""

    def busiest(name, runs):
        return max(map(statistics.mean, zip(*(run[case, name]["node_cpu_us"] for run in runs))))

    print(f"| {case} | CPU of the busiest node | in the baseline | capacity | by run |\n" + "|---" * 5 + "|")
    for name in names:
        own, other = busiest(name, runs), busiest(BASELINE + name, runs)
        ratios = " ".join(f"{busiest(BASELINE + name, [run]) / busiest(name, [run]):.2f}" for run in runs)
        print(f"| {name} | {own:.0f} | {other:.0f} | {other / own:.2f} | {ratios} |")
    print(flush=True)


def save(case, rows, args):
    """Replaces the rows of these clusters in the JSON file, and keeps those of other cases and clusters."""
    results = json.loads(args.json.read_text()) if args.json.exists() else {}
    for name, row in rows.items():
        results.setdefault(case, {})[name] = row | args.metadata
    args.json.write_text(json.dumps(results, indent=1) + "\n")


def report(case, clusters, runs, args):
    """Prints and saves the results of a case. Returns whether it was free of errors."""
    rows = {name: summarize([run[case, name] for run in runs]) for name in args.clusters}
    print_table(case, rows)
    if args.baseline:
        print_comparison(case, runs, args.clusters)
    own = [cluster for cluster in clusters if cluster.case == case]
    inconsistent = [cluster.name for cluster in own if not workload_of(case).is_consistent(cluster)]
    if inconsistent:
        print("INCONSISTENT:", *inconsistent)
    elif args.json:
        save(case, rows, args)
    return not inconsistent and not any(row["errors"] for row in rows.values())


def run(cases, args):
    """Runs cases at the same time, each on new clusters. Returns whether all were free of errors."""
    with tempfile.TemporaryDirectory(dir=args.dir) as root, contextlib.ExitStack() as cleanup:
        binaries = {name: args.binary for name in args.clusters}
        binaries |= {BASELINE + name: args.baseline for name in args.clusters if args.baseline}
        pairs = enumerate(itertools.product(cases, binaries))
        clusters = [Cluster(name, binaries[name], root, args.port + 50 * n, case) for n, (case, name) in pairs]
        automatic = [cluster for cluster in clusters if cluster.size > 3 and not cluster.placement]
        for cluster in sorted(clusters, key=lambda cluster: cluster not in automatic):
            cleanup.callback(cluster.stop)
            cluster.start()
            cluster.homes = workload_of(cluster.case).load(cluster)
            if cluster in automatic:
                start_clients(cluster, args.warmup)
        for cluster in automatic:
            finish_clients(cluster)
        if "read-follower" in cases:
            time.sleep(FOLLOWER_LAG_SECONDS)
        runs = [measure(clusters, args.seconds) for _ in range(args.runs)]
        return all([report(case, clusters, runs, args) for case in cases])


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary")
    parser.add_argument("--baseline", help="a binary to compare with")
    parser.add_argument("--cases", nargs="+", choices=CASES, default=CASES)
    parser.add_argument("--clusters", nargs="+", default=["3", "1", "9"], help="of up to 16 nodes")
    parser.add_argument("--load", type=float, default=1, help="scales the rates; automatic splits need 1")
    parser.add_argument("--schemas", type=int, default=WORKLOADS["schema"].keys, help="in the case of that name")
    parser.add_argument("--warmup", type=int, default=180, help="seconds")
    parser.add_argument("--seconds", type=int, default=20, help="of one run")
    parser.add_argument("--runs", type=int, default=1, help="measurements on the same clusters")
    parser.add_argument("--parallel", type=int, default=1, help="cases at a time; each needs a core at --load 0.3")
    parser.add_argument("--json", type=pathlib.Path, help="merge the results into this file, by case and cluster")
    parser.add_argument("--port", type=int, default=25000, help="the first of 50 ports per cluster")
    parser.add_argument("--dir", default="/dev/shm", help="where to put the stores")
    args = parser.parse_args()
    args.clusters = list(dict.fromkeys([REFERENCE, *args.clusters]))
    args.metadata = {"seconds": args.seconds, "load": args.load}
    WORKLOADS["schema"].keys = args.schemas
    for workload in WORKLOADS.values():
        workload.rate *= args.load
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # stop the nodes
    groups = [args.cases[n : n + args.parallel] for n in range(0, len(args.cases), args.parallel)]
    sys.exit(not all([run(cases, args) for cases in groups]))


if __name__ == "__main__":
    main()
