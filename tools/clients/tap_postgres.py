"""Meltano's tap-postgres: discovers a table, copies it, and reads its changes through wal2json."""

import json
import pathlib
import subprocess
import sys
import tempfile
import time

import psycopg

port = sys.argv[1]
source = psycopg.connect(f"host=127.0.0.1 port={port} user=postgres dbname=postgres", autocommit=True)
source.execute("CREATE TABLE orders (id int PRIMARY KEY, item text, price numeric(8, 2), tags text[], paid bool)")
source.execute("CREATE TABLE other (id int PRIMARY KEY)")
source.execute("INSERT INTO orders SELECT g, 'item ' || g, g / 4.0, '{a,\"b c\"}', g > 5 FROM generate_series(1, 10) g")
source.execute("SELECT pg_create_logical_replication_slot('tappostgres', 'wal2json')")
CONFIG = {
    "host": "127.0.0.1", "port": int(port), "user": "postgres", "password": "unused", "database": "postgres",
    "filter_schemas": ["public"], "replication_idle_exit_seconds": 3, "replication_max_run_seconds": 200,
}


def tap(*arguments, **files):
    """Runs the tap, with each keyword argument as a JSON file. Returns its output."""
    with tempfile.TemporaryDirectory() as directory:
        for name, contents in (files | {"config": CONFIG}).items():
            path = pathlib.Path(directory) / f"{name}.json"
            path.write_text(json.dumps(contents))
            arguments += (f"--{name}", path)
        program = pathlib.Path(sys.executable).with_name("tap-postgres")
        return subprocess.check_output([program, *arguments], text=True)


def sync(method, state):
    """Applies the records of one run to `rows`, and checks them. Returns their count and the state."""
    (stream,) = [stream for stream in catalog["streams"] if stream["table_name"] == "orders"]
    stream["replication_method"] = method
    stream["replication_key"] = "_sdc_lsn" if method == "LOG_BASED" else None
    for entry in stream["metadata"]:
        entry["metadata"]["selected"] = True
    count, start = 0, time.monotonic()
    for message in map(json.loads, tap(catalog={"streams": [stream]}, state=state).splitlines()):
        if message["type"] == "STATE":
            state = message["value"]
        elif message["type"] == "RECORD":
            record, count = message["record"], count + 1
            if record.get("_sdc_deleted_at"):
                del rows[record["id"]]
            else:
                rows[record["id"]] = tuple(record[name] for name in ("id", "item", "price", "tags", "paid"))
    assert time.monotonic() - start < CONFIG["replication_max_run_seconds"], "the tap did not notice an idle stream"
    expected = source.execute("SELECT id, item, price::float8, tags, paid FROM orders ORDER BY id").fetchall()
    assert sorted(rows.values()) == expected, (sorted(rows.values())[:5], expected[:5])
    return count, state


catalog, rows = json.loads(tap("--discover")), {}
assert sync("FULL_TABLE", {})[0] == 10
with source.transaction():
    source.execute("INSERT INTO orders (id, item) SELECT g, E'\"ü\\n' FROM generate_series(11, 3010) g")
    source.execute("UPDATE orders SET price = price * 2, tags = '{}' WHERE id < 4")
    source.execute("DELETE FROM orders WHERE id IN (2, 11)")
    source.execute("INSERT INTO other VALUES (1)")
_, bookmarks = sync("LOG_BASED", {})
source.execute("UPDATE orders SET paid = NULL WHERE id = 7")
source.execute("DELETE FROM orders WHERE id = 8")
count, bookmarks = sync("LOG_BASED", bookmarks)
assert count == 2, count
assert sync("LOG_BASED", bookmarks)[0] == 0
