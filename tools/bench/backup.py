"""Backup and restore against pg_dump and pg_restore, and the cost and lag of a continuous backup."""

import contextlib
import itertools
import shutil
import statistics
import subprocess
import time

from peers import check_balances, measurement, measurement_table, progress, run_in_parallel, wait_for_pgbench
from replicated import CairnCluster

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

# The low bits of a timestamp, which follow its microseconds.
LOGICAL_BITS = 12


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
    cost = archiving(args, cairn, f"file://{root}/archive")
    cairn.stop()
    return {"backup": compared, "archiving": cost + archive_lag(args, root)}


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
        measurement("TPC-B with a continuous backup, relative to without", archived / plain, detail),
        measurement("Seconds not yet archived when TPC-B ends", max(lags), f"maximum of {len(lags)} runs"),
    ]


def archive_lag(args, root):
    """Returns a row for each large statement on three otherwise idle nodes, with the greatest age
    in seconds that the end of the archive reaches until it has caught up again.
    """
    rows, repository = 3_000 if args.smoke else 300_000, root / "lag"
    steps = {
        "TRUNCATE": ["TRUNCATE events"],
        f"INSERT of {rows:,} rows": [f"INSERT INTO events SELECT g, g::bigint * 7919 % 100000, md5(g::text) FROM generate_series(1, {rows}) g"],
        f"DELETE of {rows // 3:,} rows": ["DELETE FROM events WHERE id % 3 = 0"],
        f"UPDATE of {rows - rows // 3:,} rows": ["UPDATE events SET account = account + 1, note = upper(note)"],
    }
    steps["all four without a pause"] = [statement for [statement] in steps.values()]
    cluster, lags = CairnCluster(root, args.cairn), {name: [] for name in steps}
    for node in cluster.nodes:
        node.options.clear()
    try:
        cluster.start()
        cluster.psql("CREATE TABLE events (id int PRIMARY KEY, account int, note text)", "CREATE INDEX ON events (account)")
        cluster.psql("INSERT INTO events VALUES (0)", f"BACKUP INTO 'file://{repository}' WITH (continuous)")
        for _, (name, statements) in itertools.product(range(args.runs), steps.items()):
            begin = time.time()
            cluster.psql(*statements)
            end = time.time()
            pairs = itertools.pairwise(wait_for_archive(repository, end))
            lags[name].append(max(written - upto for (upto, _), (_, written) in pairs if written > begin))
            progress(f"{name} took {end - begin:.2f} s, with a lag of {lags[name][-1]:.2f} s")
        cluster.psql(f"RESTORE DATABASE postgres FROM 'file://{repository}' WITH (new_name = 'restored')")
        checks = ["SELECT count(*), md5(string_agg(e::text, '' ORDER BY id)) FROM events e", "SET enable_seqscan = off"]
        checks.append("SELECT count(*), sum(account) FROM events WHERE account > 0")
        original, restored = cluster.psql(*checks), cluster.psql("\\connect restored", *checks)
        assert restored == original and original.startswith(f"{rows - rows // 3}|"), f"restored {restored} from {original}"
    finally:
        cluster.stop()
    detail = f"3 nodes, a table with a secondary index, maximum of {args.runs} runs"
    return [measurement(f"Archive lag in seconds: {name}", max(found), detail) for name, found in lags.items()]


def wait_for_archive(repository, moment):
    """Waits until the archive reaches a Unix time and lags by less than 1 s. Returns, for each of
    its records in order, the Unix times at which it ends and at which it was written.

    Polling with SQL would miss the peaks, and the cluster would not be idle. The names of the
    records are described in sql/src/backup/archive/log.rs.
    """
    seen = set()
    for _ in range(1200):
        # An unfinished upload has a suffix that starts with "#". Merged records repeat others.
        paths = (path for path in repository.glob("log/*/*") if "#" not in path.name and path.name[-16:-8] != "0" * 8)
        for path in paths:
            with contextlib.suppress(FileNotFoundError):
                seen.add(((int(path.name.split("-")[2], 16) >> LOGICAL_BITS) / 1e6, path.stat().st_mtime))
        records = sorted(seen)
        if records and records[-1][0] >= max(moment, time.time() - 1):
            return records
        time.sleep(0.1)
    raise TimeoutError("the archive has stopped")


def report(rows):
    """Returns the lines of the table about archiving."""
    return ["", *measurement_table(rows)]


def run(*command):
    """Runs a program and returns the elapsed seconds."""
    begin = time.monotonic()
    subprocess.run([str(part) for part in command], check=True, capture_output=True)
    return time.monotonic() - begin
