"""A typical application workload with asyncpg. Usage: python day_asyncpg.py PORT"""
import asyncio
import datetime
import decimal
import io
import sys

import asyncpg


async def work():
    pool = await asyncpg.create_pool(
        host="127.0.0.1", port=int(sys.argv[1]), user="postgres", database="postgres", min_size=2, max_size=4
    )
    async with pool.acquire() as db:
        await db.execute("DROP TABLE IF EXISTS readings")
        await db.execute(
            "CREATE TABLE readings (sensor int, at timestamptz, value float8, price numeric, PRIMARY KEY (sensor, at))"
        )
        start = datetime.datetime(2026, 12, 24, tzinfo=datetime.timezone.utc)
        rows = [
            (n % 10, start + datetime.timedelta(minutes=n), n / 3, decimal.Decimal(n) / 8 if n % 5 else None)
            for n in range(2000)
        ]
        await db.executemany("INSERT INTO readings VALUES ($1, $2, $3, $4)", rows[:500])
        copied = await db.copy_records_to_table("readings", records=rows[500:])
        assert copied == "COPY 1500", copied
        found = await db.fetch("SELECT * FROM readings ORDER BY at")
        assert [tuple(row) for row in found] == rows

        # COPY TO from a parameterized query.
        out = io.BytesIO()
        await db.copy_from_query("SELECT sensor FROM readings WHERE sensor < $1", 3, output=out, format="csv")
        assert len(out.getvalue().split()) == 600

        async with db.transaction(isolation="repeatable_read", readonly=True):
            seen = 0
            async for row in db.cursor("SELECT value FROM readings WHERE sensor = $1", 4, prefetch=50):
                seen += 1
            assert seen == 200

        statement = await db.prepare("SELECT sensor, max(value) FROM readings WHERE sensor = ANY($1) GROUP BY 1 ORDER BY 1")
        assert [row["sensor"] for row in await statement.fetch([7, 2])] == [2, 7]
        assert [column.name for column in statement.get_attributes()] == ["sensor", "max"]

        try:
            async with db.transaction():
                await db.execute("DELETE FROM readings")
                await db.execute("INSERT INTO readings VALUES (1, NULL, 1, 1)")
            raise AssertionError("a NULL in a key")
        except asyncpg.NotNullViolationError as error:
            assert error.column_name == "at"
        assert await db.fetchval("SELECT count(*) FROM readings") == 2000

        try:
            await db.execute("SELECT pg_sleep(30)", timeout=0.2)
            raise AssertionError("a canceled statement")
        except asyncio.TimeoutError:
            pass

        # Utility statements take parameters.
        await db.execute("CREATE TABLE sums AS SELECT $1::int + 1 AS n", 1)
        await db.execute("CREATE PROCEDURE add_to(m int, OUT total int) LANGUAGE sql AS 'UPDATE sums SET n = n + m RETURNING n'")
        assert await db.fetchval("CALL add_to($1, $2)", 3, None) == 5
        await db.execute("DROP PROCEDURE add_to; DROP TABLE sums")

    # Ten concurrent updates of one row.
    async def add(n):
        async with pool.acquire() as db:
            await db.execute("UPDATE readings SET value = value + $1 WHERE sensor = 0 AND at = $2", float(n), start)

    await asyncio.gather(*(add(n) for n in range(10)))
    assert await pool.fetchval("SELECT value FROM readings WHERE sensor = 0 AND at = $1", start) == 45
    await pool.execute("DROP TABLE readings")
    await pool.close()


asyncio.run(work())
print("done")
