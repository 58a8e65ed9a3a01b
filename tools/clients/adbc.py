"""ADBC: writes and reads Arrow tables with binary COPY."""

import sys

import adbc_driver_postgresql.dbapi as adbc
import pyarrow as pa

with adbc.connect(f"postgresql://postgres@127.0.0.1:{sys.argv[1]}/postgres") as connection:
    with connection.cursor() as cursor:
        count = 5000
        table = pa.table({
            "id": pa.array(range(count), pa.int64()),
            "name": pa.array([None if i % 7 == 0 else f"name {i}" for i in range(count)]),
            "part": pa.array([i / 8 for i in range(count)], pa.float64()),
        })
        cursor.adbc_ingest("measured", table, mode="create")
        connection.commit()
        cursor.execute("SELECT id, name, part FROM measured ORDER BY id")
        assert cursor.fetch_arrow_table().equals(table)
        cursor.execute("SELECT count(*), sum(part) FROM measured WHERE id < $1", (100,))
        assert cursor.fetchone() == (100, 618.75)
        cursor.adbc_ingest("measured", table.slice(0, 10), mode="append")
        connection.commit()
        schema = connection.adbc_get_table_schema("measured")
        assert schema.names == ["id", "name", "part"], schema
    found = connection.adbc_get_objects(depth="tables", table_name_filter="measured").read_all().to_pylist()
    assert "measured" in str(found)
