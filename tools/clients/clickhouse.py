"""ClickHouse's MaterializedPostgreSQL: copies tables, and then polls a slot with SQL functions."""

import json
import sys
import tempfile
import time

import chdb.session
import psycopg

port = sys.argv[1]
source = psycopg.connect(f"host=127.0.0.1 port={port} user=postgres dbname=postgres", autocommit=True)
source.execute("CREATE TABLE orders (id int PRIMARY KEY, item text, price numeric(8, 2), tags int[] NOT NULL)")
source.execute("CREATE TABLE lines (name text, n bigint, note text, PRIMARY KEY (name, n))")
source.execute("INSERT INTO orders SELECT g, 'item ' || g, g / 4.0, ARRAY[g, 1] FROM generate_series(1, 100) g")
source.execute("INSERT INTO lines VALUES ('a', 1, NULL)")
QUERIES = {
    "orders": "SELECT id, item, CAST(price * 100 AS int), tags FROM {} ORDER BY id",
    "lines": "SELECT name, n, note FROM {} ORDER BY name, n",
}


def wait_for_rows(replica):
    """Waits until the replica has the rows of the source."""
    deadline = time.monotonic() + 120
    for table, query in QUERIES.items():
        expected = [list(row) for row in source.execute(query.format(table))]
        while True:
            try:
                found = json.loads(replica.query(query.format(f"replica.{table}"), "JSONCompact").bytes())["data"]
            except RuntimeError as error:
                found = [error]
            if found == expected:
                break
            assert time.monotonic() < deadline, f"{table}: {len(found)} of {len(expected)} rows: {found[:3]}"
            time.sleep(0.5)


with tempfile.TemporaryDirectory() as directory:
    replica = chdb.session.Session(directory)
    replica.query("SET allow_experimental_database_materialized_postgresql = 1")
    replica.query("SET cast_keep_nullable = 1, output_format_json_quote_64bit_integers = 0")
    replica.query(
        f"CREATE DATABASE replica ENGINE = MaterializedPostgreSQL('127.0.0.1:{port}', 'postgres', 'postgres', '') "
        "SETTINGS materialized_postgresql_tables_list = 'orders,lines', materialized_postgresql_max_block_size = 500"
    )
    wait_for_rows(replica)
    (start,) = source.execute("SELECT confirmed_flush_lsn FROM pg_replication_slots").fetchone()
    with source.transaction():
        source.execute("UPDATE orders SET item = NULL, price = price + 1 WHERE id % 3 = 0")
        source.execute("UPDATE orders SET id = -id WHERE id < 10")
        source.execute("DELETE FROM orders WHERE id > 90")
        source.execute("INSERT INTO lines SELECT 'ü', g, 'note' FROM generate_series(1, 3000) g")
    for n in range(1, 300):
        source.execute("UPDATE lines SET note = concat(note, '+') WHERE n = %s", [n % 7])
    wait_for_rows(replica)
    source.execute("DELETE FROM lines WHERE n > 5")
    wait_for_rows(replica)
    assert source.execute("SELECT confirmed_flush_lsn > %s FROM pg_replication_slots", [start]).fetchone() == (True,)
    replica.query("DROP DATABASE replica SYNC")
    assert source.execute("SELECT count(*) FROM pg_replication_slots").fetchone() == (0,)
    replica.close()
