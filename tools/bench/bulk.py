"""Bulk operations: loading a table, building an index, updating and deleting half the rows, and
updating all rows beside another writer.
"""

import subprocess
import sys
import time

from peers import progress

WRITES_PER_SECOND = 200


def write(root, rows):
    """Writes a deterministic input file and returns its path."""
    path = root / "rows.tsv"
    with open(path, "w") as out:
        for i in range(rows):
            out.write(f"{i}\t{i * 7919 % 1000003}\t{i / 7:.6f}\tname {i % 977} {'x' * (i % 20)}\n")
    return path


def measure(peers, root, rows, runs, compare):
    """Measures the duration of each step, on a new table for each run."""
    path = write(root, rows)
    copy, first_read = f"COPY of {rows:,} rows", f"COPY of {rows:,} rows and the first count(*) of them"
    steps = {
        f"CREATE INDEX on {rows:,} rows": "CREATE INDEX ON copied{run} (a)",
        f"UPDATE of {rows // 2:,} rows": "UPDATE copied{run} SET a = a + 1 WHERE id % 2 = 1",
        f"DELETE of {rows // 2:,} rows": "DELETE FROM copied{run} WHERE id % 2 = 1",
    }
    times = {name: {peer.name: [] for peer in peers} for name in [copy, first_read, *steps]}
    for run in range(runs):
        for peer in peers:
            peer.psql(f"CREATE TABLE copied{run} (id bigint PRIMARY KEY, a int, b double precision, c text)")
            seconds = peer.timed(f"\\copy copied{run} from '{path}'")
            times[copy][peer.name].append(seconds)
            # Cairn resolves intents after the COPY returns, and the first read waits for that.
            times[first_read][peer.name].append(seconds + peer.timed(f"SELECT count(*) FROM copied{run}"))
            expect(peer, run, rows, "COPY")
            for name, statement in steps.items():
                times[name][peer.name].append(peer.timed(statement.format(run=run)))
                if name.startswith("CREATE INDEX"):
                    # Measure UPDATE and DELETE without index maintenance.
                    peer.psql(f"DROP INDEX copied{run}_a_idx")
            expect(peer, run, rows - rows // 2, "DELETE")
            peer.psql(f"DROP TABLE copied{run}")
    return [compare(f"{name}, seconds", found, less_is_better=True) for name, found in times.items()]


def expect(peer, run, rows, after):
    found = peer.psql(f"SELECT count(*) FROM copied{run}").strip()
    if found != str(rows):
        sys.exit(f"{peer.name}: {found} rows after {after}, not {rows}")


def update_beside_writer(peers, root, rows, runs, compare):
    """Measures an UPDATE of all rows under READ COMMITTED while pgbench updates random ones.

    The ratio to PostgreSQL must be at least 0.7, and the target is 2. On both, the writer waits for
    the commit once it meets a row that the UPDATE has changed.
    """
    script = root / "writer.sql"
    script.write_text(f"\\set id random(1, {rows})\nUPDATE contended SET w = w + 1 WHERE id = :id;\n")
    times = {peer.name: [] for peer in peers}
    for _ in range(runs):
        for peer in peers:
            peer.psql(
                "CREATE TABLE contended (id int PRIMARY KEY, v int, w int)",
                f"INSERT INTO contended SELECT g, 0, 0 FROM generate_series(1, {rows}) g",
                "VACUUM ANALYZE contended",
            )
            writer = peer.start_pgbench("-f", str(script), "-R", str(WRITES_PER_SECOND), "-T", "3600")
            try:
                time.sleep(0.5)
                times[peer.name].append(peer.timed("UPDATE contended SET v = v + 1"))
                if writer.poll() is not None:
                    sys.exit(f"{peer.name}: the writer has failed: {writer.stderr.read()}")
            finally:
                writer.terminate()
                writer.communicate()
            found = peer.psql("SELECT count(*), sum(w) > 0 FROM contended WHERE v = 1", "DROP TABLE contended").strip()
            if found != f"{rows}|t":
                sys.exit(f"{peer.name}: {found} after the UPDATE beside a writer, not {rows}|t")
    name = f"UPDATE of {rows:,} rows beside {WRITES_PER_SECOND} writes per second, seconds"
    return compare(name, times, less_is_better=True)


def initialize(peers, scale, runs, compare):
    """Measures `pgbench -i` and leaves the tables of the last run in place."""
    times = {peer.name: [] for peer in peers}
    for _ in range(runs):
        for peer in peers:
            begin = time.monotonic()
            subprocess.run(["pgbench", "-i", "-q", "-s", str(scale), *peer.connection()], check=True, capture_output=True)
            times[peer.name].append(time.monotonic() - begin)
            progress(f"{peer.name}: pgbench -i -s {scale}: {times[peer.name][-1]:.1f} s")
    return compare(f"pgbench -i, scale {scale}, seconds", times, less_is_better=True)
