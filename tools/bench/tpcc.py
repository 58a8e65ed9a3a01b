"""A workload derived from TPC-C, run directly after its load and without a manual ANALYZE.

Both databases run READ COMMITTED and collect statistics by themselves. The results are not
comparable with audited TPC-C results: there are no think times, and all five transactions count.
"""

import pathlib
import re
import subprocess
import sys

from peers import run_in_parallel, progress

HERE = pathlib.Path(__file__).resolve().parent
TABLES, LOAD = HERE / "tpcc.sql", HERE / "tpcc_load.sql"
WAREHOUSES = 2
CLIENTS = 8

# Consistency conditions 1, 2 and 4 of clause 3.3.2. Each query returns 0.
CHECKS = [
    "SELECT count(*) FROM warehouse WHERE w_ytd <> (SELECT sum(d_ytd) FROM district WHERE d_w_id = w_id)",
    "SELECT count(*) FROM district"
    " WHERE d_next_o_id - 1 <> (SELECT max(o_id) FROM orders WHERE o_w_id = d_w_id AND o_d_id = d_id)",
    "SELECT (SELECT sum(o_ol_cnt) FROM orders) - (SELECT count(*) FROM order_line)",
]


def measure(args, peers, compare):
    """Returns the result row, in transactions per second. Exits if a database is inconsistent."""
    items, customers = (1_000, 30) if args.smoke else (100_000, 3_000)
    sizes = size_options(range(1, WAREHOUSES + 1), items, customers)
    arguments = [*(f"--set={size}" for size in sizes), f"--file={TABLES}", f"--file={LOAD}"]
    run_in_parallel(peers, lambda peer: peer.psql_with(*arguments))
    rates = {peer.name: [] for peer in peers}
    for _ in range(args.runs):
        for peer in peers:
            rates[peer.name].append(run(peer, sizes, args.seconds))
            progress(f"{peer.name}: TPC-C: {rates[peer.name][-1]}/s")
    for peer in peers:
        found = peer.psql("SET search_path = tpcc", *CHECKS).split()
        if found != ["0"] * len(CHECKS):
            sys.exit(f"{peer.name}: TPC-C consistency checks failed: {found}")
        peer.psql("DROP SCHEMA tpcc CASCADE")
    name = f"TPC-C, {WAREHOUSES} warehouses, read committed, {CLIENTS} clients, no manual ANALYZE"
    return compare(name, rates, less_is_better=False)


def size_options(warehouses, items, customers):
    """Returns the NAME=VALUE pairs that the load and the clients need. `warehouses` are ids."""
    return [f"warehouses={','.join(map(str, warehouses))}", f"items={items}", f"customers={customers}"]


def client_command(port, options, clients, seconds):
    """Returns the sysbench command. `options` are NAME=VALUE pairs for sysbench or tpcc.lua."""
    command = ["sysbench", str(HERE / "tpcc.lua"), "--db-driver=pgsql", "--pgsql-host=127.0.0.1"]
    command += [f"--pgsql-port={port}", "--pgsql-user=postgres", "--pgsql-db=postgres"]
    return command + [*(f"--{option}" for option in options), f"--threads={clients}", f"--time={seconds}", "run"]


def run(peer, sizes, seconds):
    """Returns the transactions per second of one run."""
    command = client_command(peer.port, sizes, CLIENTS, seconds)
    done = subprocess.run(command, capture_output=True, text=True)
    if done.returncode != 0:
        sys.exit(f"{peer.name}: TPC-C: {done.stdout}{done.stderr}")
    return float(re.search(r"transactions: .*\(([\d.]+) per sec", done.stdout)[1])
