"""sysbench's OLTP tests: transactions of up to twenty statements, sent one by one.

Three of four rows that they choose are of the same hundredth of a table, which transactions both read, a hundred rows at a
time, and write. So what a database does depends on its isolation level more than on its speed: both run READ COMMITTED,
for which sysbench is made, and the test that reads and writes at SERIALIZABLE as well, where either refuses what
would not be as if one came after the other. Only what committed counts.
"""

import os
import re
import subprocess
import sys

from peers import at_once, progress

CLIENTS = 8
TABLES = 4

TESTS = [
    ("oltp_read_only", "read committed"),
    ("oltp_write_only", "read committed"),
    ("oltp_read_write", "read committed"),
    ("oltp_read_write", "serializable"),
]


def sysbench(peer, test, rows, command, *options, isolation="read committed"):
    """What sysbench prints."""
    arguments = ["sysbench", test, "--db-driver=pgsql", "--pgsql-host=127.0.0.1", f"--pgsql-port={peer.port}"]
    arguments += ["--pgsql-user=postgres", "--pgsql-db=postgres", f"--tables={TABLES}", f"--table-size={rows // TABLES}"]
    environment = os.environ | {"PGOPTIONS": f"-c default_transaction_isolation={isolation.replace(' ', chr(92) + ' ')}"}
    done = subprocess.run([*arguments, *options, command], capture_output=True, text=True, env=environment)
    if done.returncode != 0:
        sys.exit(f"{peer.name}: sysbench {test} {command}: {done.stdout}{done.stderr}")
    return done.stdout


def measure(peers, rows, seconds, runs, compared):
    """Transactions per second of each test."""
    at_once(peers, lambda peer: sysbench(peer, "oltp_read_write", rows, "prepare"))
    at_once(peers, lambda peer: peer.psql("VACUUM ANALYZE"))
    results = []
    for test, isolation in TESTS:
        rates = {peer.name: [] for peer in peers}
        for _ in range(runs):
            for peer in peers:
                options = [f"--threads={CLIENTS}", f"--time={seconds}"]
                out = sysbench(peer, test, rows, "run", *options, isolation=isolation)
                rates[peer.name].append(float(re.search(r"transactions: .*\(([\d.]+) per sec", out)[1]))
                refused = re.search(r"ignored errors: .*\(([\d.]+) per sec", out)[1]
                progress(f"{peer.name}: {test}, {isolation}: {rates[peer.name][-1]}/s, refused {refused}/s")
        results.append(compared(f"sysbench {test}, {isolation}, {CLIENTS} clients", rates, less_is_better=False))
    for peer in peers:
        sysbench(peer, "oltp_read_write", rows, "cleanup")
    return results
