"""Zero: copies tables into its SQLite replica, and follows changes of their rows and definitions."""

import json
import os
import signal
import subprocess
import sys
import tempfile
import time

from reference import create_database, free_port, url

SCHEMA = """
CREATE TABLE issues (id int PRIMARY KEY, title text);
INSERT INTO issues SELECT g, 'issue ' || g FROM generate_series(1, 100) g
"""
# A change, and a query whose result must then reach the replica.
STEPS = [
    ("", "SELECT id, title FROM issues"),
    (
        "DELETE FROM issues WHERE id > 90; UPDATE issues SET id = -id WHERE id < 5; INSERT INTO issues VALUES (0, NULL)",
        "SELECT id, title FROM issues",
    ),
    ("ALTER TABLE issues ADD votes int DEFAULT 3; CREATE INDEX ON issues (votes)", "SELECT id, votes FROM issues"),
    # Zero copies the values of such a column from the table.
    ("ALTER TABLE issues ADD token text DEFAULT md5(random()::text)", "SELECT id, token FROM issues"),
    ("CREATE TABLE labels (id int PRIMARY KEY); INSERT INTO labels VALUES (1), (2)", "SELECT id FROM labels"),
    ("TRUNCATE labels", "SELECT id FROM labels"),
]
# Only Zero's own build of SQLite can read the journal of the replica.
READER = """
const Database = require('@rocicorp/zero-sqlite3');
require('readline').createInterface({input: process.stdin}).on('line', query => {
  let replica;
  try {
    replica = new Database(process.argv[1], {readonly: true});
    console.log(JSON.stringify(replica.prepare(query).raw().all()));
  } catch (error) {
    console.log(JSON.stringify(error.message));
  }
  replica?.close();
})
"""

connection = create_database(sys.argv[1], "zero", SCHEMA)
with tempfile.TemporaryDirectory() as directory:
    environment = os.environ | {
        "ZERO_UPSTREAM_DB": url(sys.argv[1], "zero"),
        "ZERO_REPLICA_FILE": f"{directory}/replica",
        "ZERO_PORT": str(free_port()),
        "ZERO_ADMIN_PASSWORD": "unused",
        "ZERO_NUM_SYNC_WORKERS": "1",
        "ZERO_ENABLE_TELEMETRY": "false",
        "ZERO_LOG_LEVEL": "warn",
    }
    zero = subprocess.Popen([f"{os.environ['NODE_PATH']}/.bin/zero-cache"], env=environment, start_new_session=True)
    reader = subprocess.Popen(["node", "-e", READER, f"{directory}/replica"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
    try:
        for change, query in STEPS:
            connection.execute(change)
            expected, found = [list(row) for row in connection.execute(f"{query} ORDER BY id")], None
            deadline = time.monotonic() + 60
            while found != expected:
                assert zero.poll() is None and time.monotonic() < deadline, f"after {change!r}, the replica has {found}"
                time.sleep(0.5)
                print(f"{query} ORDER BY id", file=reader.stdin, flush=True)
                found = json.loads(reader.stdout.readline())
    finally:
        reader.communicate()
        if zero.poll() is None:
            os.killpg(zero.pid, signal.SIGKILL)
        zero.wait()
