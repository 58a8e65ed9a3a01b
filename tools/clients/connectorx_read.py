"""ConnectorX: a partitioned query, read with binary COPY and with a cursor."""

import pathlib
import sys

import connectorx
import psycopg

url = f"postgresql://postgres@127.0.0.1:{sys.argv[1]}/postgres"
with psycopg.connect(url) as connection:
    connection.execute("CREATE TABLE reading (id int PRIMARY KEY, at timestamptz, value float8, text text)")
    connection.execute("INSERT INTO reading SELECT i, '2026-01-01 00:00Z'::timestamptz + i * '1 min'::interval, i / 2.0, 'r' || i"
                       " FROM generate_series(1, 3000) i")
for protocol in ["binary", "csv", "cursor", "simple"]:
    table = connectorx.read_sql(url, "SELECT * FROM reading", partition_on="id", partition_num=3, protocol=protocol,
                                return_type="arrow")
    assert table.num_rows == 3000, protocol
    assert sum(table["value"].to_pylist()) == 3000 * 3001 / 4, protocol

# It divides a table into ranges between the minimum and the maximum of a column.
with psycopg.connect(url, autocommit=True) as connection:
    connection.execute(pathlib.Path(__file__).with_name("keyed_tables.sql").read_text())
    for (name,) in connection.execute("SELECT DISTINCT name FROM keyed"):
        table = connectorx.read_sql(url, f"SELECT n, v FROM {name}", partition_on="n", partition_num=3, return_type="arrow")
        assert sorted(zip(*table.to_pydict().values())) == [(n, f"row {n}") for n in range(1, 3001)], name
