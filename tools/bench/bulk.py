"""Bulk operations: loading a table, building an index, and updating and deleting half the rows."""

import subprocess
import sys
import time

from peers import progress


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
