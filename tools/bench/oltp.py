"""sysbench's OLTP tests: transactions of up to 20 statements, sent one at a time.

75% of the accesses go to 1% of each table, which transactions both scan (100 rows at a time) and
update. Throughput therefore depends more on the isolation level than on raw speed. Both databases
run READ COMMITTED, which sysbench is designed for. The read-write test also runs under
SERIALIZABLE, where both abort some transactions. Only committed transactions count.
"""

import os
import re
import subprocess
import sys

from peers import run_in_parallel, progress

CLIENTS = 8
TABLES = 4

TESTS = [
    ("oltp_read_only", "read committed"),
    ("oltp_write_only", "read committed"),
    ("oltp_read_write", "read committed"),
    ("oltp_read_write", "serializable"),
]


def sysbench(peer, test, rows, command, *options, isolation="read committed"):
    """Runs sysbench and returns its output."""
    arguments = ["sysbench", test, "--db-driver=pgsql", "--pgsql-host=127.0.0.1", f"--pgsql-port={peer.port}"]
    arguments += ["--pgsql-user=postgres", "--pgsql-db=postgres", f"--tables={TABLES}", f"--table-size={rows // TABLES}"]
    environment = os.environ | {"PGOPTIONS": f"-c default_transaction_isolation={isolation.replace(' ', chr(92) + ' ')}"}
    done = subprocess.run([*arguments, *options, command], capture_output=True, text=True, env=environment)
    if done.returncode != 0:
        sys.exit(f"{peer.name}: sysbench {test} {command}: {done.stdout}{done.stderr}")
    return done.stdout


def measure(peers, rows, seconds, runs, compare):
    """Measures the transactions per second of each test."""
    run_in_parallel(peers, lambda peer: sysbench(peer, "oltp_read_write", rows, "prepare"))
    run_in_parallel(peers, lambda peer: peer.psql("VACUUM ANALYZE"))
    results = []
    for test, isolation in TESTS:
        rates = {peer.name: [] for peer in peers}
        for _ in range(runs):
            for peer in peers:
                options = [f"--threads={CLIENTS}", f"--time={seconds}"]
                out = sysbench(peer, test, rows, "run", *options, isolation=isolation)
                rates[peer.name].append(float(re.search(r"transactions: .*\(([\d.]+) per sec", out)[1]))
                aborted = re.search(r"ignored errors: .*\(([\d.]+) per sec", out)[1]
                progress(f"{peer.name}: {test}, {isolation}: {rates[peer.name][-1]}/s, aborted {aborted}/s")
        results.append(compare(f"sysbench {test}, {isolation}, {CLIENTS} clients", rates, less_is_better=False))
    for peer in peers:
        sysbench(peer, "oltp_read_write", rows, "cleanup")
    return results
