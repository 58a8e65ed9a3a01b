"""psqlODBC: server-side cursors (UseDeclareFetch), bound parameters, ODBC catalog functions."""

import sys

import pyodbc

options = "UseDeclareFetch=1;Fetch=100;UpdatableCursors=0"
driver = "PostgreSQL Unicode"
connection = pyodbc.connect(
    f"DRIVER={{{driver}}};SERVER=127.0.0.1;PORT={sys.argv[1]};UID=postgres;DATABASE=postgres;{options}", autocommit=False
)
cursor = connection.cursor()
cursor.execute("CREATE TABLE account (id int PRIMARY KEY, owner varchar(40) NOT NULL, balance numeric(12, 2))")
cursor.executemany("INSERT INTO account VALUES (?, ?, ?)", [(i, f"owner {i}", i * 10) for i in range(500)])
connection.commit()
cursor.execute("SELECT id, owner, balance FROM account ORDER BY id")
assert len(cursor.fetchmany(150)) == 150
assert len(cursor.fetchall()) == 350
cursor.execute("UPDATE account SET balance = balance - ? WHERE id = ?", 5, 7)
assert cursor.rowcount == 1
connection.rollback()
assert cursor.execute("SELECT balance FROM account WHERE id = ?", 7).fetchval() == 70
assert [row.column_name for row in cursor.columns("account")] == ["id", "owner", "balance"]
assert [row.column_name for row in cursor.primaryKeys("account")] == ["id"]
assert [row.table_name for row in cursor.tables("account")] == ["account"]
assert cursor.statistics("account").fetchall()
connection.commit()
