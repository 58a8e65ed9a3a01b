#!/usr/bin/env bash
# pg8000 1.31.8 with PostgreSQL 15.18: reads the interval -01:30:00 as minus 30 minutes.
#
# The server writes one sign before the time part of an interval, and it applies to the hours,
# minutes and seconds. pg8000 applies it only to the hours and adds the rest. Every negative time
# that is not a whole number of hours is therefore wrong, and one shorter than an hour becomes
# positive. Subtracting two timestamps is enough to produce such a value.
#
# Observed (the interval, its seconds according to the server, and according to pg8000):
#   -02:00:00 -7200 -7200
#   -01:30:00 -5400 -1800
#   -00:30:00 -1800 1800
set -euo pipefail
. "$(dirname "$0")/server.sh"

python3 -m venv venv
venv/bin/pip install -q pg8000==1.31.8
cat >negative.py <<'END'
import os
import pg8000.native

db = pg8000.native.Connection("postgres", unix_sock=os.environ["PGHOST"] + "/.s.PGSQL.5432")
for text, seconds, value in db.run("""
    SELECT late::text, extract(epoch FROM late)::int, late
    FROM (SELECT timestamp '2024-01-01 10:00' - at AS late
          FROM unnest('{2024-01-01 12:00, 2024-01-01 11:30, 2024-01-01 10:30}'::timestamp[]) at) t
"""):
    print(text, seconds, round(value.total_seconds()))
db.close()
END

venv/bin/python negative.py | tee seen
diff - seen <<'END'
-02:00:00 -7200 -7200
-01:30:00 -5400 -1800
-00:30:00 -1800 1800
END
