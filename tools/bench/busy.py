"""A table that is larger than the cache and in use. Run by `bench.py --busy`; needs psycopg 3.

A row has about 250 bytes, a random UUID key and two secondary indexes, so 6 million rows take about
2.5 GB in PostgreSQL. The servers run one after the other, so that neither pays for the background
work of the other. The phases:

    load      COPY in batches of 50,000 rows into the indexed table; the first and the last tenth
    oltp      reads by key, pages by secondary index, updates and inserts, from 8 clients
    reports   three reports on the idle table, while random rows change, and after many have
    queue     a job queue's rate: fresh, and after a long transaction has been open for a while
    bulk      an UPDATE of a tenth of the rows, then a DELETE; the p99 of other writers, also afterwards
    reload    the load again, until idle; after the first one, the reads must not get a quiet start

Reports are compared with a scan that bypasses the column cache, at the same snapshot. Steps "until
idle" include the work that follows the commit: intent resolution and compactions in Cairn, VACUUM
and a checkpoint in PostgreSQL. They do not count towards the mean. The run fails if Cairn exceeds
the memory bound of docs/operations/memory.md.
"""

import contextlib
import hashlib
import os
import pathlib
import statistics
import sys
import tempfile
import time

from launcher import free_port
from peers import Cairn, Postgres, memory_bound_mib, progress, wait_for_pgbench
from replicated import cpu_seconds

BATCH = 50_000
# The SQL memory budget. The default depends on the machine, and would make the memory bound loose.
SQL_MIB = 1024
UNTIL_IDLE = ", until idle"
SCHEMA = """
DROP TABLE IF EXISTS payments;
CREATE TABLE payments (id uuid PRIMARY KEY, account int, at bigint, kind int, amount numeric(12,2), state text, memo text);
CREATE INDEX ON payments (account, at); CREATE INDEX ON payments (at)"""
KEY = "\\set n random(:rows / 5, :rows - 1)\n"
UPDATE = KEY + "UPDATE payments SET amount = amount + 1 WHERE id = md5(:n::text)::uuid"
OLTP = {
    "read by key": KEY + "SELECT * FROM payments WHERE id = md5(:n::text)::uuid",
    "page of 20 by index": KEY + "SELECT * FROM payments WHERE account = :n::int % (:rows::int / 50) ORDER BY at DESC LIMIT 20",
    "update by key": UPDATE,
    "insert": KEY + "INSERT INTO payments VALUES (gen_random_uuid(), :n::int % (:rows::int / 50), :rows, 1, 1, 'new', repeat('x', 160))",
}
REPORTS = [
    "SELECT kind, state, count(*), sum(amount) FROM payments GROUP BY 1, 2",
    "SELECT account, sum(amount) FROM payments WHERE kind = 3 GROUP BY 1 ORDER BY 2 DESC, 1 LIMIT 10",
    "SELECT count(*) FROM payments WHERE amount > 990 AND state = 'failed'",
]
QUEUE = """INSERT INTO jobs (payload) VALUES ('work');
DELETE FROM jobs WHERE id = (SELECT id FROM jobs ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED)"""


def measure(args, root, compare):
    """Returns a result row for each step, in milliseconds, and the conditions of the runs."""
    cache_mib, times, peak_mib = args.cache_mib or 1024, {}, 0
    # Each row has 3 keys, and the store keeps the first table while the second is loaded.
    bound_mib = memory_bound_mib(cache_mib, SQL_MIB, keys=2 * 3 * args.busy_rows)
    for _ in range(args.runs):
        with tempfile.TemporaryDirectory(dir=root) as directory:
            os.chmod(directory, 0o755)
            postgres, cairn = Postgres(directory), Cairn(directory, args.cairn)
            postgres.memory_mib = cairn.cache_mib = cache_mib
            cairn.http, cairn.options = f"127.0.0.1:{free_port()}", ["--max-sql-memory", f"{SQL_MIB}MiB"]
            for peer in (postgres, cairn):
                try:
                    peer.start()
                    for name, milliseconds in steps(peer, args):
                        progress(f"{peer.name}: {name}: {milliseconds:.1f} ms")
                        times.setdefault(name, {}).setdefault(peer.name, []).append(milliseconds)
                    if peer is cairn:
                        peak_mib = max(peak_mib, cairn.resident_mib("VmHWM"))
                finally:
                    peer.stop()
        if peak_mib > bound_mib:
            sys.exit(f"the node used {peak_mib:.0f} MiB, but its memory bound is {bound_mib:.0f} MiB")
    rows = [compare(name, found, less_is_better=True) for name, found in times.items()]
    return {"busy": rows, "table_rows": args.busy_rows, "cache_mib": cache_mib, "peak_mib": peak_mib}


def report(results):
    """Returns the lines that follow the table of steps."""
    ratios = [row["postgres"] / row["cairn"] for row in results["busy"] if not row["name"].endswith(UNTIL_IDLE)]
    return [
        "",
        f"Without the steps until idle, the geometric mean is {statistics.geometric_mean(ratios):.2f} and the worst step {min(ratios):.2f}.",
        f"The table has {results['table_rows']:,} rows, and each cache {results['cache_mib']:,} MiB.",
        f"Cairn's resident memory peaks at {results['peak_mib']:,.0f} MiB.",
    ]


def steps(peer, args):
    with connect(peer) as conn:
        for phase in (load, oltp, reports, queue, bulk, reload):
            yield from phase(conn, peer, args)


def connect(peer):
    # The other workloads of bench.py run without this module.
    import psycopg

    return psycopg.connect(host="127.0.0.1", port=peer.port, user="postgres", autocommit=True, prepare_threshold=None)


def wait_until_idle(conn, peer):
    """Returns the milliseconds until the server has finished the work that earlier writes left."""
    if peer.name == "postgres":
        return timed(conn, "VACUUM payments") + timed(conn, "CHECKPOINT")
    start = time.monotonic()
    while (now := time.monotonic()) < start + 600:
        is_resolved, before = peer.metric("transactions_with_intents") == 0, cpu_seconds(peer.process.pid)
        time.sleep(0.25)
        if is_resolved and cpu_seconds(peer.process.pid) - before < 0.015:
            return (now - start) * 1e3
    sys.exit("the node did not become idle")


@contextlib.contextmanager
def pgbench(peer, args, script, seconds, *flags):
    """Runs the script beside the block. The yielded dictionary then has `tps` and `p99` (ms)."""
    result = {}
    with tempfile.TemporaryDirectory() as folder:
        pathlib.Path(folder, "script").write_text(script)
        options = ["-M", "prepared", "-f", f"{folder}/script", "-l", f"--log-prefix={folder}/pgbench_log"]
        with peer.start_pgbench(*options, "-T", str(seconds), "-D", f"rows={args.busy_rows}", *flags) as process:
            yield result
            rate = wait_for_pgbench(process).rate
        latencies = sorted(int(line.split()[2]) for log in pathlib.Path(folder).glob("pgbench_log*") for line in log.open())
        result.update(tps=rate, p99=latencies[len(latencies) * 99 // 100] / 1e3)


def cost(peer, args, script):
    """Returns the milliseconds per 1,000 transactions at full speed."""
    with pgbench(peer, args, script, args.seconds, "-c", "8") as result:
        pass
    return 1e6 / result["tps"]


def timed(conn, statement):
    start = time.monotonic()
    conn.execute(statement)
    return (time.monotonic() - start) * 1e3


def load_batches(conn, args):
    """Recreates the table, loads it, and returns the milliseconds of each batch."""

    def line(n):
        key = hashlib.md5(str(n).encode()).hexdigest()
        state = "failed" if n % 23 == 0 else "paid"
        return f"{key}\t{int(key[:8], 16) % (args.busy_rows // 50)}\t{n}\t{n % 11}\t{n % 997}.25\t{state}\t{hashlib.sha512(key.encode()).hexdigest()}{key}\n"

    conn.execute(SCHEMA)
    times = []
    for first in range(0, args.busy_rows, BATCH):
        data, start = "".join(map(line, range(first, min(first + BATCH, args.busy_rows)))), time.monotonic()
        with conn.cursor().copy("COPY payments FROM STDIN") as copy:
            copy.write(data)
        times.append((time.monotonic() - start) * 1e3)
    return times


def load(conn, peer, args):
    times = load_batches(conn, args)
    tenth = max(1, len(times) // 10)
    yield "load a batch, first tenth", statistics.mean(times[:tenth])
    yield "load a batch, last tenth", statistics.mean(times[-tenth:])
    conn.execute("VACUUM ANALYZE payments")


def oltp(conn, peer, args):
    for name, script in OLTP.items():
        yield f"1,000 times: {name}", cost(peer, args, script)


def reports(conn, peer, args):
    def total(is_checked=True):
        conn.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
        start = time.monotonic()
        answers = [conn.execute(query).fetchall() for query in REPORTS]
        milliseconds = (time.monotonic() - start) * 1e3
        if is_checked:
            # Only parallel scans use the column cache.
            conn.execute("SET LOCAL max_parallel_workers_per_gather = 0")
            for query, answer in zip(REPORTS, answers):
                if sorted(answer) != sorted(conn.execute(query)):
                    sys.exit(f"{peer.name}: a serial scan has another answer to {query}")
        conn.execute("COMMIT")
        return milliseconds

    yield "reports, first run", total()
    yield "reports, idle table", min(total() for _ in range(3))
    with pgbench(peer, args, UPDATE, args.seconds + 5, "-c", "2", "-R", "200"):
        time.sleep(5)
        end, runs = time.monotonic() + args.seconds, [total()]
        while time.monotonic() + runs[-1] / 1e3 < end:
            # A check takes far longer than the reports.
            runs.append(total(is_checked=len(runs) % 16 == 0))
    yield "reports, 200 updates per second", statistics.median(runs)
    for batch in range(100):
        keys = f"SELECT md5(({args.busy_rows - 1} - {batch} * 100 - g)::text)::uuid FROM generate_series(0, 99) g"
        conn.execute(f"UPDATE payments SET amount = amount + 1 WHERE id = ANY (ARRAY({keys}))")
    yield "reports, after 10,000 updates", total()


def queue(conn, peer, args):
    conn.execute("DROP TABLE IF EXISTS jobs; CREATE TABLE jobs (id bigserial PRIMARY KEY, payload text)")
    conn.execute("INSERT INTO jobs (payload) SELECT 'work' FROM generate_series(1, 5000); ANALYZE jobs")
    yield "1,000 jobs", cost(peer, args, QUEUE)
    with connect(peer) as reader:
        reader.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT count(*) FROM jobs")
        cost(peer, args, QUEUE)
        yield "1,000 jobs, beside an old snapshot", cost(peer, args, QUEUE)


def bulk(conn, peer, args):
    with pgbench(peer, args, UPDATE, args.seconds * 3, "-c", "4", "-R", "200") as others:
        yield "update a tenth", timed(conn, f"UPDATE payments SET state = 'archived' WHERE at < {args.busy_rows // 10}")
        yield "delete that tenth", timed(conn, f"DELETE FROM payments WHERE at < {args.busy_rows // 10}")
        yield "find the oldest row", timed(conn, "SELECT min(at) FROM payments")
    yield "p99 of other writers", others["p99"]
    # Other writers would keep the server from becoming idle, so the second tenth has none.
    wait_until_idle(conn, peer)
    committed = update_and_delete(conn, args.busy_rows // 5)
    yield "update and delete a tenth alone" + UNTIL_IDLE, committed + wait_until_idle(conn, peer)
    # The second expression cannot use the index.
    for oldest in ("min(at)", "min(at + 0)"):
        if conn.execute(f"SELECT {oldest} FROM payments").fetchone() != (args.busy_rows // 5,):
            sys.exit(f"{peer.name}: {oldest} is wrong after the DELETE")


def update_and_delete(conn, end):
    """Updates and then deletes the rows before row number `end`. Returns the milliseconds of both."""
    statements = "UPDATE payments SET state = 'archived'", "DELETE FROM payments"
    return sum(timed(conn, f"{statement} WHERE at < {end}") for statement in statements)


def reload(conn, peer, args):
    yield "load all batches" + UNTIL_IDLE, sum(load_batches(conn, args)) + wait_until_idle(conn, peer)
