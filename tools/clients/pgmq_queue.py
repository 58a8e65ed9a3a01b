"""PGMQ through CREATE EXTENSION and its own client: each message arrives once, also after a dump."""

import concurrent.futures
import os
import pathlib
import subprocess
import sys
import tempfile

import pgmq
import psycopg

PORT = sys.argv[1]
DSN = f"host=127.0.0.1 port={PORT} user=postgres"


def run(*command, **options):
    return subprocess.check_output(command, text=True, **options)


def drain(queue):
    """Archives messages until none is visible, and returns their numbers."""
    numbers = []
    while batch := queue.read_batch("orders", vt=600, batch_size=7):
        numbers += [message.message["n"] for message in batch]
        queue.archive_batch("orders", [message.msg_id for message in batch])
    return numbers


# The client has the script, but not the control file.
source = pathlib.Path(pgmq.__file__).parent / "sql"
version = (source / "VERSION").read_text().strip()
with tempfile.TemporaryDirectory() as root:
    control, script = pathlib.Path(root, "pgmq.control"), pathlib.Path(root, f"pgmq--{version}.sql")
    control.write_text(f"default_version = '{version}'\nschema = pgmq\nsuperuser = false\n")
    script.symlink_to(source / "pgmq.sql")
    run(os.environ["CAIRN_BINARY"], "extension", "install", "--to", DSN, control, script)

admin = psycopg.connect(DSN, autocommit=True)
admin.execute("CREATE EXTENSION pgmq")
queue = pgmq.PGMQueue(host="127.0.0.1", port=PORT, username="postgres", database="postgres")
queue.create_queue("orders")
assert queue.send_batch("orders", [{"n": n} for n in range(200)]) == list(range(1, 201))
queue.send("orders", {"n": "late"}, delay=3600)
with concurrent.futures.ThreadPoolExecutor(4) as pool:
    assert sorted(sum(pool.map(drain, [queue] * 4), [])) == list(range(200))
assert queue.metrics("orders").queue_length == 1
queue.pool.close()

admin.execute("CREATE DATABASE restored")
dump = run(f"{os.environ['PG_BIN']}/pg_dump", DSN)
assert "CREATE FUNCTION" not in dump, dump
run(f"{os.environ['PG_BIN']}/psql", "-X", "-v", "ON_ERROR_STOP=1", f"{DSN} dbname=restored", input=dump)
restored = psycopg.connect(DSN, dbname="restored", autocommit=True)
for query, expected in [
    ("SELECT queue_name FROM pgmq.list_queues()", [("orders",)]),
    ("SELECT count(*), max(read_ct) FROM pgmq.a_orders", [(200, 1)]),
    ("SELECT message FROM pgmq.q_orders", [({"n": "late"},)]),
    ("SELECT pgmq.send('orders', '{}') > 201", [(True,)]),
    ("SELECT message FROM pgmq.pop('orders')", [({},)]),
    ("SELECT pgmq.drop_queue('orders')", [(True,)]),
]:
    assert (rows := restored.execute(query).fetchall()) == expected, (query, rows)
restored.execute("DROP EXTENSION pgmq; DROP SCHEMA pgmq")
