"""Backup and restore against pg_dump and pg_restore, and the cost of a continuous backup."""

import shutil
import statistics
import subprocess
import time

from peers import bounded_result, check_balances, progress, run_in_parallel, wait_for_pgbench

# Rows like those of TPC-H's lineitem, which compress less well than pgbench's.
ITEMS = """
CREATE TABLE items AS
SELECT g / 4 AS orderkey, g % 4 AS line, (g * 7919::bigint % 200000)::int AS partkey,
       (g * 104729::bigint % 10000000 / 100.0)::numeric(15, 2) AS price, date '1992-01-01' + g * 31 % 2500 AS shipped,
       (ARRAY['AIR', 'MAIL', 'RAIL', 'SHIP', 'TRUCK'])[g % 5 + 1] AS mode, 'note ' || left(md5(g::text), 20) AS comment
FROM generate_series(1, {rows}) g;
ALTER TABLE items ADD PRIMARY KEY (orderkey, line);
CREATE INDEX ON items (partkey)
"""


def measure(args, peers, root, compare):
    """Returns the rows of the comparison, and those about archiving."""
    postgres, cairn = peers
    rows = args.scale * 100_000
    run_in_parallel(peers, lambda peer: peer.psql(ITEMS.format(rows=rows), "VACUUM items"))
    saved, restored = ({peer.name: [] for peer in peers} for _ in range(2))
    for _ in range(args.runs):
        dump, url = root / "dump", f"file://{root}/backup"
        saved["postgres"].append(run(postgres.bin / "pg_dump", "-Fd", "-j2", "-f", dump, *postgres.connection()))
        saved["cairn"].append(cairn.timed(f"BACKUP DATABASE postgres INTO '{url}'"))
        postgres.psql("CREATE DATABASE restored")
        restored["postgres"].append(run(postgres.bin / "pg_restore", "-j2", *postgres.connection("--dbname=restored"), dump))
        restored["cairn"].append(cairn.timed(f"RESTORE DATABASE postgres FROM '{url}' WITH (new_name = 'restored')"))
        for peer in peers:
            found = peer.psql("\\connect restored", "SELECT count(*) FROM items", "\\connect postgres", "DROP DATABASE restored")
            assert int(found) == rows, f"{peer.name} restored {found} rows"
        shutil.rmtree(dump)
        shutil.rmtree(root / "backup")
    postgres.stop()
    cairn.psql("DROP TABLE items", "VACUUM (PURGE_HISTORY)")
    compared = [
        compare(f"BACKUP of {rows:,} rows against pg_dump -Fd -j2, seconds", saved, less_is_better=True),
        compare(f"RESTORE of {rows:,} rows against pg_restore -j2, seconds", restored, less_is_better=True),
    ]
    return {"backup": compared, "archiving": archiving(args, cairn, f"file://{root}/archive")}


def archiving(args, cairn, url):
    """Runs TPC-B with and without a continuous backup, alternating their order."""
    run("pgbench", "-i", "-q", "-s", args.scale, *cairn.connection())
    rates, lags = {False: [], True: []}, []
    for number in range(args.runs):
        for archives in sorted(rates, reverse=number % 2 == 1):
            # A restart ends the buffering of changes, which otherwise outlasts the job.
            cairn.stop()
            shutil.rmtree(cairn.store.with_name("certs"))
            cairn.start()
            # Both kinds of backup warm the cache equally.
            job = cairn.psql(f"BACKUP INTO '{url}'{' WITH (continuous)' if archives else ''}").split("|")[0]
            load = cairn.start_pgbench("-M", "prepared", "-c", "8", "-j", "2", "-T", str(args.seconds))
            rates[archives].append(wait_for_pgbench(load).rate)
            if archives:
                now, *_, last = cairn.psql("SELECT now()", f"SHOW BACKUPS IN '{url}'").splitlines()
                lags.append(float(cairn.psql(f"SELECT extract(epoch FROM timestamptz '{now}' - '{last.split('|')[6]}')")))
                cairn.psql(f"CANCEL JOB {job}")
                while "canceling" in cairn.psql("SHOW JOBS"):
                    time.sleep(0.1)
    check_balances(cairn)
    progress(f"transactions/s without and with archiving: {rates}")
    plain, archived = (statistics.median(found) for found in rates.values())
    detail = f"scale {args.scale}, 8 clients: {archived:.0f} and {plain:.0f} transactions/s"
    return [
        bounded_result("TPC-B with a continuous backup, relative to without", archived / plain, detail, least=0.9),
        bounded_result("Seconds not yet archived when TPC-B ends", max(lags), f"maximum of {len(lags)} runs", most=5),
    ]


def report(rows):
    """Returns the lines of the table about archiving."""
    lines = ["", "| Measurement | Result | Target | Detail |", "|---|--:|--:|---|"]
    for row in rows:
        is_met = row["value"] >= row["least"] if row["least"] else row["value"] <= row["most"]
        target = f"at least {row['least']}" if row["least"] else f"at most {row['most']}"
        lines.append(f"| {row['name']} | {row['value']:.2f} | {target}{'' if is_met else ', **missed**'} | {row['detail']} |")
    return lines


def run(*command):
    """Runs a program and returns the elapsed seconds."""
    begin = time.monotonic()
    subprocess.run([str(part) for part in command], check=True, capture_output=True)
    return time.monotonic() - begin
