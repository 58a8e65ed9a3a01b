"""pgvector's Python client: the text and binary formats of all types, over psycopg and asyncpg."""

import asyncio
import sys

import asyncpg
import pgvector.asyncpg
import pgvector.psycopg
import psycopg

try:
    from pgvector import HalfVector, SparseVector, Vector
except ImportError:
    # langchain-postgres requires version 0.3.
    from pgvector.utils import HalfVector, SparseVector, Vector

URL = f"postgresql://postgres@127.0.0.1:{sys.argv[1]}/postgres"
VALUES = [1.5, 0, -3]
ROW = [Vector(VALUES), HalfVector(VALUES), SparseVector(VALUES)]


def check(rows, count):
    found = [value.to_list() if hasattr(value, "to_list") else value.tolist() for row in rows for value in row]
    assert found == [VALUES] * 3 * count, found


with psycopg.connect(URL, autocommit=True) as db:
    db.execute("CREATE EXTENSION IF NOT EXISTS vector")
    pgvector.psycopg.register_vector(db)
    db.execute("CREATE TABLE items (v vector(3), h halfvec(3), s sparsevec(3))")
    db.execute("CREATE INDEX ON items USING hnsw (v vector_l2_ops)")
    db.execute("INSERT INTO items VALUES (%t, %t, %t), (%b, %b, %b)", ROW * 2)
    with db.cursor().copy("COPY items FROM STDIN (FORMAT binary)") as copy:
        copy.set_types(["vector", "halfvec", "sparsevec"])
        copy.write_row(ROW)
    for binary in (False, True):
        check(db.execute("SELECT * FROM items ORDER BY v <-> %s LIMIT %s", [ROW[0], 5], binary=binary), 3)


async def main():
    db = await asyncpg.connect(URL)
    await pgvector.asyncpg.register_vector(db)
    await db.execute("INSERT INTO items VALUES ($1, $2, $3)", *ROW)
    check(await db.fetch("SELECT * FROM items ORDER BY v <-> $1 LIMIT $2", VALUES, 5), 4)
    await db.close()


asyncio.run(main())
