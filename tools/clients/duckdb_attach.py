"""DuckDB: attaches the database, reads its tables with binary COPY, and writes to them."""

import importlib.resources
import pathlib
import subprocess
import sys

import duckdb


def psql(*arguments):
    command = ["psql", "-XqAt", "-v", "ON_ERROR_STOP=1", "-h", "127.0.0.1", "-p", sys.argv[1], "-U", "postgres"]
    return subprocess.check_output([*command, *arguments], text=True).splitlines()


psql("-f", pathlib.Path(__file__).with_name("keyed_tables.sql"))
psql("-c", "CREATE TABLE large (id uuid PRIMARY KEY, n int, a text, b text, c text, d text, e text, f text)",
     "-c", "INSERT INTO large SELECT md5(n::text)::uuid, n FROM generate_series(1, 80000) n; ANALYZE large")

# DuckDB verifies the extension's signature.
extension = importlib.resources.files("duckdb_extension_postgres_scanner") / "extensions" / f"v{duckdb.__version__}"
database = duckdb.connect()
database.execute(f"LOAD '{extension}/postgres_scanner.duckdb_extension'")
database.execute(f"ATTACH 'host=127.0.0.1 port={sys.argv[1]} user=postgres dbname=postgres' AS server (TYPE postgres)")
database.execute("CREATE TABLE server.duck (id INTEGER, name VARCHAR, weight DOUBLE)")
database.execute("INSERT INTO server.duck SELECT i, 'duck ' || i, i / 4 FROM range(5000) t(i)")
assert database.execute("SELECT count(*), sum(weight) FROM server.duck WHERE id >= 1000").fetchone() == (4000, 2999500.0)
assert "duck" in str(database.execute("SHOW ALL TABLES").fetchall())

# It reads an analyzed table in ranges of 1,000 pages, on connections that share a snapshot.
database.execute("SET threads = 4")
assert int(psql("-c", "SELECT relpages FROM pg_class WHERE relname = 'large'")[0]) > 2000
assert database.execute("SELECT count(*), count(DISTINCT id) FROM server.large").fetchone() == (80000, 80000)

for table in psql("-c", "SELECT DISTINCT name FROM keyed"):
    rows = {n: f"row {n}" for n in range(1, 3001)}
    for pages in [1, 1000]:
        database.execute(f"SET pg_pages_per_task = {pages}")
        assert database.execute(f"SELECT n, v FROM server.{table} ORDER BY n").fetchall() == list(rows.items()), table
    # UPDATE joins a temporary table of ctids, and DELETE sends them in lists.
    assert database.execute(f"UPDATE server.{table} SET v = 'new ' || n WHERE n % 3 = 0").fetchone() == (1000,), table
    assert database.execute(f"DELETE FROM server.{table} WHERE n % 5 = 0 AND n < 2900").fetchone() == (579,), table
    database.execute(f"BEGIN; DELETE FROM server.{table}; ROLLBACK")
    expected = [f"{n}|{'row' if n % 3 else 'new'} {n}" for n in rows if n % 5 or n >= 2900]
    assert psql("-c", f"SELECT n, v FROM {table} ORDER BY n") == expected, table

database.execute("UPDATE server.text_key SET id = 'moved ' || n WHERE n < 4")
assert psql("-c", "SELECT id FROM text_key WHERE n < 4 ORDER BY n") == ["moved 1", "moved 2", "moved 3"]
database.execute("UPDATE server.large SET n = -n")
assert psql("-c", "SELECT count(*) FROM large WHERE id = md5((-n)::text)::uuid") == ["80000"]
