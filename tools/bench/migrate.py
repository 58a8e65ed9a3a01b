#!/usr/bin/env python3
"""Migrates pgbench's database from PostgreSQL to Cairn and back under load, and reports the pauses.

The cutover's pause is measured from outside: from the last transaction on the source to the first
on the target. Every transaction that pgbench saw commit must be on the target.
"""

import argparse
import os
import re
import subprocess
import sys
import tempfile
import time

from peers import Cairn, Postgres, check_balances


def move(args, source, target):
    """Returns the cells of a result row."""
    urls = [f"postgresql://postgres@127.0.0.1:{peer.port}/postgres" for peer in (source, target)]
    migrate = [args.cairn, "migrate", "--from", urls[0], "--to", urls[1], "--pg-dump", args.pg_dump]
    totals = "SELECT count(*), max(mtime) FROM pgbench_history"
    before = int(source.psql(totals).split("|")[0])
    load = source.start_pgbench("-c4", "-T600", f"-R{args.rate}")
    try:
        begin = time.monotonic()
        subprocess.run([*migrate, "--detach"], check=True)
        copied = time.monotonic() - begin
        with subprocess.Popen([*migrate, "cutover"], stdout=subprocess.PIPE, text=True) as cutover:
            for line in cutover.stdout:
                print(line, end="", flush=True)
                if line.startswith("verify:"):
                    verify_pause = float(line.split()[-2])
                if "point your applications" in line:
                    target.pgbench("-t10")
        if cutover.returncode != 0:
            sys.exit("the cutover failed")
        acknowledged = int(re.search(r"processed: (\d+)", load.communicate(timeout=10)[0])[1])
    finally:
        load.kill()
    count, last = source.psql(totals).strip().split("|")
    assert int(target.psql(totals).split("|")[0]) - 10 == int(count) >= before + acknowledged
    check_balances(target)
    gap = float(target.psql(f"SELECT extract(epoch FROM min(mtime) - '{last}') FROM pgbench_history WHERE mtime > '{last}'"))
    return f"{copied:.1f} | {verify_pause:.2f} | {gap:.2f}"


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--cairn", required=True, help="the cairn binary")
    parser.add_argument("--scale", type=int, default=5, help="pgbench's scale factor")
    parser.add_argument("--rate", type=int, default=500, help="transactions per second")
    args = parser.parse_args()
    os.environ["PGTZ"] = "UTC"
    with tempfile.TemporaryDirectory() as root:
        os.chmod(root, 0o755)
        old, cairn, back = peers = Postgres(root), Cairn(root, args.cairn), Postgres(root)
        back.data = back.data.with_name("back")
        args.pg_dump = old.bin / "pg_dump"
        try:
            for peer in peers:
                peer.memory_mib = peer.cache_mib = 256
                peer.start()
            old.psql("ALTER SYSTEM SET wal_level = logical")
            old.run(old.bin / "pg_ctl", "-D", old.data, "-l", old.data / "log", "-w", "restart")
            subprocess.run(["pgbench", "-iq", f"-s{args.scale}", *old.connection()], check=True, capture_output=True)
            old.psql("ALTER TABLE pgbench_history REPLICA IDENTITY FULL")
            inward, outward = move(args, old, cairn), move(args, cairn, back)
        finally:
            for peer in peers:
                peer.stop()
    print("| Direction | Copy, s | Pause to verify, s | Pause to switch, s |\n|---|--:|--:|--:|")
    print(f"| PostgreSQL to Cairn | {inward} |\n| Cairn to PostgreSQL | {outward} |")


if __name__ == "__main__":
    main()
