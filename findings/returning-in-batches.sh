#!/usr/bin/env bash
# PostgreSQL 15.18: an INSERT of five rows reports "INSERT 0 1" when its RETURNING is read in batches.
#
# Execute can fetch the rows of a portal in batches. According to the manual's page on message
# formats, the final command tag counts the inserted rows. It actually counts the rows that the last
# Execute sent. If a batch ends exactly at the last row, the tag reports 0 rows. Drivers take the
# number of affected rows from this tag.
#
# Observed, with five rows inserted each time:
#   all at once: 5 rows, INSERT 0 5
#   2 at a time: 2 rows, suspended; 2 rows, suspended; 1 rows, INSERT 0 1
#   5 at a time: 5 rows, suspended; 0 rows, INSERT 0 0
#   rows in the table: 15
set -euo pipefail
. "$(dirname "$0")/server.sh"

cat >batches.py <<'END'
import os, socket, struct

server = socket.socket(socket.AF_UNIX)
server.connect(os.environ["PGHOST"] + "/.s.PGSQL.5432")
answers = server.makefile("rb")


def message(kind, body=b""):
    return kind + struct.pack("!i", len(body) + 4) + body


def until_ready():
    kind = b""
    while kind != b"Z":
        kind, length = struct.unpack("!ci", answers.read(5))
        body = answers.read(length - 4)
        assert kind != b"E", body
        yield kind, body


def insert(limit, executes):
    sql = b"INSERT INTO t SELECT generate_series(1, 5) RETURNING n"
    server.sendall(
        message(b"P", b"\0" + sql + b"\0\0\0")
        + message(b"B", bytes(8))
        + message(b"E", b"\0" + struct.pack("!i", limit)) * executes
        + message(b"S")
    )
    rows, batches = 0, []
    for kind, body in until_ready():
        if kind == b"D":
            rows += 1
        elif kind in b"sC":
            end = "suspended" if kind == b"s" else body[:-1].decode()
            batches.append(f"{rows} rows, {end}")
            rows = 0
    return "; ".join(batches)


server.sendall(message(b"", struct.pack("!i", 196608) + b"user\0postgres\0\0"))
list(until_ready())
print("all at once:", insert(0, 1))
print("2 at a time:", insert(2, 3))
print("5 at a time:", insert(5, 2))
END

$bin/psql -Xqc 'CREATE TABLE t (n int)'
python3 batches.py | tee seen
$bin/psql -XAtc "SELECT 'rows in the table: ' || count(*) FROM t" | tee -a seen
diff - seen <<'END'
all at once: 5 rows, INSERT 0 5
2 at a time: 2 rows, suspended; 2 rows, suspended; 1 rows, INSERT 0 1
5 at a time: 5 rows, suspended; 0 rows, INSERT 0 0
rows in the table: 15
END
