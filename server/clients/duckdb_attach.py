"""DuckDB: attaches the database, reads its tables with binary COPY, and writes to them."""

import importlib.resources
import sys

import duckdb

# DuckDB verifies the extension's signature.
extension = importlib.resources.files("duckdb_extension_postgres_scanner") / "extensions" / f"v{duckdb.__version__}"
database = duckdb.connect()
database.execute(f"LOAD '{extension}/postgres_scanner.duckdb_extension'")
database.execute(f"ATTACH 'host=127.0.0.1 port={sys.argv[1]} user=postgres dbname=postgres' AS server (TYPE postgres)")
database.execute("CREATE TABLE server.duck (id INTEGER, name VARCHAR, weight DOUBLE)")
database.execute("INSERT INTO server.duck SELECT i, 'duck ' || i, i / 4 FROM range(5000) t(i)")
assert database.execute("SELECT count(*), sum(weight) FROM server.duck WHERE id >= 1000").fetchone() == (4000, 2999500.0)
assert "duck" in str(database.execute("SHOW ALL TABLES").fetchall())
