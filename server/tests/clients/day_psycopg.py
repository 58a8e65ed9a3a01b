"""A typical application workload with psycopg 3. Usage: python day_psycopg.py PORT"""
import datetime
import decimal
import sys
import uuid

import psycopg
from psycopg.rows import dict_row

conninfo = f"host=127.0.0.1 port={sys.argv[1]} user=postgres dbname=postgres"

with psycopg.connect(conninfo, autocommit=True) as db:
    db.execute("DROP TABLE IF EXISTS orders")
    db.execute(
        "CREATE TABLE orders (id uuid PRIMARY KEY, customer text NOT NULL, total numeric(12, 2) NOT NULL,"
        " placed timestamptz NOT NULL, due date, tags text[], note bytea)"
    )
    db.execute("CREATE INDEX orders_by_customer ON orders (customer, placed)")

noon = datetime.datetime(2026, 12, 24, 12, tzinfo=datetime.timezone.utc)
orders = [
    (uuid.UUID(int=n), f"customer {n % 7}", decimal.Decimal(n) / 4, noon, noon.date(), ["new", "a,b"], bytes([n % 256]))
    for n in range(500)
]

with psycopg.connect(conninfo) as db:
    with db.cursor() as cursor:
        cursor.executemany("INSERT INTO orders VALUES (%s, %s, %s, %s, %s, %s, %s)", orders[:100])
        assert cursor.rowcount == 100
        for binary in (False, True):
            kind = "(FORMAT BINARY)" if binary else ""
            some = orders[100:300] if binary else orders[300:]
            with cursor.copy(f"COPY orders FROM STDIN {kind}") as copy:
                copy.set_types(["uuid", "text", "numeric", "timestamptz", "date", "text[]", "bytea"])
                for order in some:
                    copy.write_row(order)
    db.commit()

    # Values round-trip in text and binary format.
    for binary in (False, True):
        rows = db.execute("SELECT * FROM orders ORDER BY id", binary=binary).fetchall()
        assert rows == orders, f"binary: {binary}"

    # A scrollable server-side cursor.
    with db.cursor("found", scrollable=True) as cursor:
        cursor.execute("SELECT id FROM orders WHERE customer = %s ORDER BY id", ["customer 3"])
        first = cursor.fetchmany(10)
        cursor.scroll(0, mode="absolute")
        assert cursor.fetchmany(10) == first
        assert len(first) + len(cursor.fetchall()) == 71

    # An error rolls the transaction back to its savepoint.
    with db.transaction():
        db.execute("UPDATE orders SET total = total + 1 WHERE customer = 'customer 1'")
        try:
            with db.transaction():
                db.execute("INSERT INTO orders VALUES (%s, %s, %s, %s, %s, %s, %s)", orders[0])
            raise AssertionError("a duplicate key")
        except psycopg.errors.UniqueViolation as error:
            assert error.diag.constraint_name == "orders_pkey"
    total = db.execute("SELECT sum(total) FROM orders").fetchone()[0]
    assert total == sum(order[2] for order in orders) + 71 + (500 % 7 > 1), total

    with db.pipeline():
        cursors = [db.execute("SELECT %s::int + 1 AS next", [n]) for n in range(50)]
    assert [cursor.fetchone()[0] for cursor in cursors] == list(range(1, 51))

    with db.cursor(row_factory=dict_row) as cursor:
        cursor.execute("SELECT customer, array_agg(total ORDER BY total DESC) AS totals FROM orders GROUP BY 1 ORDER BY 1")
        found = cursor.fetchall()
        assert len(found) == 7 and all(row["totals"] == sorted(row["totals"], reverse=True) for row in found)
    db.rollback()

    # Advisory locks, as migration tools use them for mutual exclusion.
    with psycopg.connect(conninfo) as other:
        db.execute("SELECT pg_advisory_lock(42)")
        assert other.execute("SELECT pg_try_advisory_lock(42)").fetchone() == (False,)
        assert db.execute("SELECT pg_advisory_unlock(42)").fetchone() == (True,)
        assert other.execute("SELECT pg_try_advisory_xact_lock(42)").fetchone() == (True,)
    db.execute("DROP TABLE orders")
# The client encoding applies to all text, in both formats.
with psycopg.connect(conninfo, autocommit=True, client_encoding="latin9") as db:
    db.execute('CREATE TEMP TABLE "prix €" (t text, a text[], n int)')
    row = ("5 €", ["œ", None, "é"], -2)
    db.execute('INSERT INTO "prix €" VALUES (%t, %t, %t), (%b, %b, %b)', row + row)
    for kind in ("", "(FORMAT BINARY)"):
        with db.cursor().copy(f'COPY "prix €" FROM STDIN {kind}') as copy:
            copy.set_types(["text", "text[]", "int4"])
            copy.write_row(row)
        with db.cursor().copy(f'COPY "prix €" TO STDOUT {kind}') as copy:
            copy.set_types(["text", "text[]", "int4"])
            assert all(copied == row for copied in copy.rows())
    for binary in (False, True):
        assert db.execute('TABLE "prix €"', binary=binary).fetchall() == [row] * 4
    assert db.execute("SELECT DISTINCT (t, n), ascii(right(t, 1)) FROM \"prix €\"", binary=True).fetchall() == [(("5 €", -2), 0x20AC)]

print("done")
