#!/usr/bin/env bash
# asyncpg 0.32.0 with PostgreSQL 15.18: the date 9999-12-31 is stored as infinity.
#
# Many schemas use that date to mean "no end", and a driver should store the date it is given.
# asyncpg sends Python's maximum date as infinity and its minimum date as -infinity. It converts
# them back on read, so a round trip hides the problem, but SQL that searches for the date finds
# nothing and psycopg cannot read the row. asyncpg's documentation on type conversion does not
# mention this. For timestamps only Python's exact maximum and minimum are converted, so midnight of
# the same day is preserved.
#
# Observed:
#   asyncpg reads: 9999-12-31
#   stored: infinity
#   rows WHERE until = '9999-12-31': 0
#   the same day as a timestamp: 9999-12-31 00:00:00
set -euo pipefail
. "$(dirname "$0")/server.sh"

python3 -m venv venv
venv/bin/pip install -q asyncpg==0.32.0
cat >last_day.py <<'END'
import asyncio, datetime, os
import asyncpg


async def main():
    db = await asyncpg.connect(host=os.environ["PGHOST"])
    await db.execute("CREATE TABLE price (until date, at timestamp)")
    await db.execute(
        "INSERT INTO price VALUES ($1, $2)", datetime.date(9999, 12, 31), datetime.datetime(9999, 12, 31)
    )
    print("asyncpg reads:", await db.fetchval("SELECT until FROM price"))
    await db.close()


asyncio.run(main())
END

venv/bin/python last_day.py | tee seen
$bin/psql -XAt <<'END' | tee -a seen
SELECT 'stored: ' || until FROM price;
SELECT 'rows WHERE until = ''9999-12-31'': ' || count(*) FROM price WHERE until = '9999-12-31';
SELECT 'the same day as a timestamp: ' || at FROM price;
END
diff - seen <<'END'
asyncpg reads: 9999-12-31
stored: infinity
rows WHERE until = '9999-12-31': 0
the same day as a timestamp: 9999-12-31 00:00:00
END
