#!/usr/bin/env python3
"""Runs SQLsmith's random statements on a new node. Run by `make sqlsmith`.

Fails if the node panics, loses a connection, ignores the statement timeout, or reports SQLSTATE
XX000. Prints each distinct failure with its shortest statement.

SQLsmith only generates the statements, because it does not report SQLSTATEs. It calls any function
in the catalog, so they run as an unprivileged role, in transactions that are rolled back.
"""

import argparse
import collections
import contextlib
import pathlib
import random
import re
import select
import subprocess
import sys
import tempfile
import time

from psycopg import OperationalError, pq

sys.path.append(str(pathlib.Path(__file__).resolve().parents[1] / "bench"))
import launcher

SCHEMA = pathlib.Path(__file__).with_suffix(".sql")
STATEMENT_TIMEOUT_SECONDS = 1
HANG_SECONDS = 60
# An unprivileged role may end its own session, which would look like a crash.
ENDS_SESSION = re.compile(r"\bpg_terminate_backend\b")


class Node(launcher.Node):
    """A node in `directory`, with the schema loaded and a session of the role smith."""

    def __init__(self, binary, directory):
        super().__init__(binary, f"{directory}/store", ["--log-level", "warn"], log=pathlib.Path(directory) / "log")
        self.launch()
        self.session = None

    def prepare(self):
        self.wait_until_serving()
        if error := execute(pq.PGconn.connect(self.address("postgres").encode()), SCHEMA.read_text()):
            sys.exit(f"{SCHEMA}: {error}")
        options = f"options='-c statement_timeout={STATEMENT_TIMEOUT_SECONDS}s'"
        self.session = pq.PGconn.connect(f"{self.address('smith')} {options}".encode())
        if self.session.status != pq.ConnStatus.OK:
            sys.exit(self.session.error_message.decode())

    def address(self, user):
        return f"host=127.0.0.1 port={self.port} user={user} dbname=postgres sslmode=disable"

    def run(self, sql):
        """Runs a statement and rolls it back. Returns the same as `execute`."""
        error = execute(self.session, f"BEGIN; {sql}")
        return error if is_lost(error) else execute(self.session, "ROLLBACK") or error

    def panics(self):
        """Returns the location and reason of each panic in the log."""
        return re.findall(r'location="([^"]*)" reason=(.*)', self.log.read_text(errors="replace"))


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("cairn", help="the binary")
    parser.add_argument("--statements", type=int, default=100_000)
    parser.add_argument("--seed", type=int, default=random.randrange(2**31))
    parser.add_argument("--catalog", help="connection string of a server whose catalog SQLsmith reads instead")
    options = parser.parse_args()
    print(f"seed {options.seed}", flush=True)

    start, outcomes, failures = time.monotonic(), collections.Counter(), collections.defaultdict(list)
    statements, is_done = None, False
    # A node that has lost a connection may be in any state, so a new one replaces it.
    while not is_done:
        with running_node(options.cairn, failures) as node:
            statements = statements or generate(options.catalog or node.address("smith"), options)
            is_done = run_until_lost(node, statements, outcomes, failures)

    for failure, examples in failures.items():
        print(f"\n-- {len(examples)} times: {failure}\n{min(examples, key=len)}")
    common = ", ".join(f"{outcome} {count}" for outcome, count in outcomes.most_common(12))
    print(f"ran {outcomes.total()} statements in {time.monotonic() - start:.0f} s: {common}")
    print(f"{len(failures)} distinct failures")
    return int(bool(failures))


@contextlib.contextmanager
def running_node(binary, failures):
    """Yields a new node. Afterwards, adds its panics to `failures`."""
    with tempfile.TemporaryDirectory() as directory:
        node = Node(binary, directory)
        try:
            node.prepare()
            yield node
        finally:
            node.kill()
            for location, reason in node.panics():
                failures[f"panic at {location}"].append(reason)


def generate(address, options):
    """Yields statements for the catalog at `address`. Exits if SQLsmith fails."""
    command = ["sqlsmith", "--dry-run", f"--target={address}", f"--seed={options.seed}"]
    # Otherwise most statements would fail early, on TABLESAMPLE of a system table.
    command += ["--exclude-catalog", f"--max-queries={options.statements}"]
    with tempfile.TemporaryFile("w+") as log:
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=log, text=True) as process:
            lines, count = [], 0
            for line in process.stdout:
                lines.append(line)
                if line.endswith(";\n"):
                    yield "".join(lines)
                    lines, count = [], count + 1
        if process.returncode != 0 or count < options.statements:
            log.seek(0)
            sys.exit(f"sqlsmith failed after {count} statements: {log.read()}")


def run_until_lost(node, statements, outcomes, failures):
    """Counts outcomes by SQLSTATE and collects failures. Returns False if the connection is lost."""
    for sql in statements:
        if ENDS_SESSION.search(sql):
            outcomes["skipped"] += 1
            continue
        error = node.run(sql)
        outcomes[error[0] if error else "ok"] += 1
        if error and error[0] in ("XX000", "lost"):
            # Numbers and quoted names would make each occurrence distinct.
            message = re.sub(r'\d+|"[^"]*"', "_", error[1])
            cause = "".join(f", after a panic at {location}" for location, _ in node.panics()[-1:])
            failures[f"{error[0]}: {message}{cause}"].append(sql)
        if is_lost(error):
            return False
    return True


def execute(connection, sql):
    """Returns None, or the SQLSTATE and message of the error. The state "lost" means no answer."""
    error = None
    try:
        connection.send_query(sql.encode())
        while True:
            while connection.is_busy():
                if not select.select([connection.socket], [], [], HANG_SECONDS)[0]:
                    return "lost", "the statement timeout had no effect"
                connection.consume_input()
            if (result := connection.get_result()) is None:
                break
            if result.status == pq.ExecStatus.FATAL_ERROR and not error:
                error = tuple((result.error_field(field) or b"lost").decode(errors="replace") for field in b"CM")
    except OperationalError:
        pass
    if connection.status != pq.ConnStatus.OK:
        return "lost", error[1] if error else "the connection was closed"
    return error


def is_lost(error):
    return error is not None and error[0] == "lost"


if __name__ == "__main__":
    sys.exit(main())
