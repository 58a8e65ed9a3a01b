#!/usr/bin/env python3
"""Compares Cairn and PostgreSQL as subscribers of one PostgreSQL publisher.

Each subscriber in turn works through the same backlog, with default options. The time runs from
its first row to its last commit, so it excludes the start of the worker.
"""

import argparse
import contextlib
import pathlib
import subprocess
import tempfile

from peers import Cairn, Postgres, check_balances, progress

TPCB = """DO $$ DECLARE account int; BEGIN FOR n IN 1..{count} LOOP
    account := 1 + floor(random() * {accounts});
    UPDATE pgbench_accounts SET abalance = abalance + 7 WHERE aid = account;
    UPDATE pgbench_tellers SET tbalance = tbalance + 7 WHERE tid = n % 100;
    UPDATE pgbench_branches SET bbalance = bbalance + 7 WHERE bid = n % 10;
    INSERT INTO pgbench_history VALUES (n % 100, n % 10, account, 7, now());
    COMMIT;
END LOOP; END $$"""

ACCOUNTS = "INSERT INTO pgbench_accounts SELECT generate_series({}, {}), 0, 0, ''"


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--cairn", required=True, help="path of the binary")
    parser.add_argument("--transactions", type=int, default=100_000)
    parser.add_argument("--rows", type=int, default=500_000)
    args = parser.parse_args()
    with tempfile.TemporaryDirectory() as root, contextlib.ExitStack() as running:
        root = pathlib.Path(root)
        root.chmod(0o755)
        (root / "publisher").mkdir()
        publisher, subscribers = Postgres(root / "publisher"), [Postgres(root), Cairn(root, args.cairn)]
        for peer in [publisher, *subscribers]:
            running.callback(peer.stop)
            peer.start()
            subprocess.run(["pgbench", "-i", "-Itp", *peer.connection()], check=True, capture_output=True)
        measure(args, publisher, subscribers)


def measure(args, publisher, subscribers):
    publisher.psql("ALTER SYSTEM SET wal_level = logical", "ALTER SYSTEM SET fsync = off")
    publisher.run(publisher.bin / "pg_ctl", "-D", publisher.data, "-l", publisher.data / "log", "-w", "restart")
    publisher.psql(
        ACCOUNTS.format(1, args.rows),
        "INSERT INTO pgbench_tellers SELECT generate_series(0, 99), 0, 0",
        "INSERT INTO pgbench_branches SELECT generate_series(0, 9), 0",
        "CREATE TABLE marks (id int); CREATE PUBLICATION p FOR ALL TABLES",
    )
    print("| Workload | PostgreSQL, per s | Cairn, per s | Ratio |\n|---|---|---|---|")
    seconds = []
    for peer in subscribers:
        peer.psql(
            "CREATE TABLE marks (id int, applied timestamptz DEFAULT clock_timestamp())",
            f"CREATE SUBSCRIPTION s CONNECTION 'host=127.0.0.1 port={publisher.port} user=postgres' "
            f"PUBLICATION p WITH (slot_name = '{peer.name}')",
            wait_for("EXISTS (SELECT FROM pg_subscription_rel WHERE srsubstate <> 'i')"),
        )
        seconds.append(peer.timed(wait_for("EXISTS (SELECT FROM pg_subscription_rel WHERE srsublsn IS NOT NULL "
                                           "AND srrelid = 'pgbench_accounts'::regclass)")))
        peer.psql(wait_for("NOT EXISTS (SELECT FROM pg_subscription_rel WHERE srsubstate <> 'r')"))
        peer.psql("ALTER SUBSCRIPTION s DISABLE")
    report("Initial copy, rows", args.rows, seconds)
    workloads = [
        ("TPC-B, transactions", args.transactions, TPCB.format(count=args.transactions, accounts=args.rows)),
        ("One large INSERT, rows", args.rows, ACCOUNTS.format(args.rows + 1, 2 * args.rows)),
    ]
    for mark, (name, count, sql) in enumerate(workloads, 1):
        progress(name)
        publisher.psql(f"INSERT INTO marks VALUES ({mark})", sql, f"INSERT INTO marks VALUES (-{mark})")
        report(name, count, [catch_up(peer, mark) for peer in subscribers])
    for peer in subscribers:
        check_balances(peer)
        assert int(peer.psql("SELECT count(*) FROM pgbench_history")) == args.transactions
    print(f"\nCairn's peak memory: {subscribers[1].resident_mib('VmHWM'):.0f} MiB")


def catch_up(peer, mark):
    """Returns the seconds that a subscriber needs from the row `mark` to the row `-mark`."""
    return float(peer.psql(
        "ALTER SUBSCRIPTION s ENABLE",
        wait_for(f"EXISTS (SELECT FROM marks WHERE id = -{mark})"),
        f"SELECT extract(epoch FROM clock_timestamp() - applied) FROM marks WHERE id = {mark}",
        "ALTER SUBSCRIPTION s DISABLE",
    ))


def wait_for(condition):
    # Without COMMIT, the snapshot of this block would keep PostgreSQL from pruning updated rows.
    return f"DO $$ BEGIN WHILE NOT {condition} LOOP PERFORM pg_sleep(0.01); COMMIT; END LOOP; END $$"


def report(name, count, seconds):
    postgres, cairn = (count / elapsed for elapsed in seconds)
    print(f"| {name} | {postgres:,.0f} | {cairn:,.0f} | {cairn / postgres:.2f} |", flush=True)


if __name__ == "__main__":
    main()
