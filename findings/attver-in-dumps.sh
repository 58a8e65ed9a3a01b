#!/usr/bin/env bash
# Debian's PostgreSQL 15.20 with pg_dump 18.6: a plain table's dump does not restore into 18.6.
#
# The manual recommends the newer pg_dump for an upgrade, and a minor release is not expected to
# change what it writes. But 15.20 stores an option pg_attver for every column of a new table. Its
# own pg_dump hides the option. That of 18.6 prints it, and the 18.6 server rejects the statement,
# together with any real option of the same column.
#
# Observed, with N for the number:
#   pg_dump 15.20: ALTER TABLE ONLY public.t ALTER COLUMN a SET (n_distinct=5);
#   pg_dump 18.6:  ALTER TABLE ONLY public.t ALTER COLUMN a SET (pg_attver=N, n_distinct=5);
#   restore:       ERROR:  unrecognized parameter "pg_attver"
set -euo pipefail
conda_version=18.6
. "$(dirname "$0")/server.sh"

apt-get download -qq postgresql{,-client}-15=15.20-0+deb12u1 2> download
for package in ./*.deb; do dpkg -x "$package" debian; done
old=$dir/debian/usr/lib/postgresql/15/bin
"${as[@]}" $old/initdb -D old -U postgres -A trust -E UTF8 --no-locale > initdb
(
  trap '"${as[@]}" $old/pg_ctl -D old -m immediate stop > stop' EXIT
  "${as[@]}" $old/pg_ctl -D old -l old/log -o "-k $dir -p 5433 -c listen_addresses=" -w start > start
  $bin/psql -Xq -p 5433 -c "CREATE TABLE t (a int); ALTER TABLE t ALTER a SET (n_distinct = 5)"
  $old/pg_dump -p 5433 | grep 'SET ('
  $bin/pg_dump -p 5433 | tee dump | grep 'SET ('
  $bin/psql -Xq < dump 2>&1 | grep ERROR
) | sed 's/pg_attver=[0-9]*/pg_attver=N/' | tee seen
diff - seen <<'END'
ALTER TABLE ONLY public.t ALTER COLUMN a SET (n_distinct=5);
ALTER TABLE ONLY public.t ALTER COLUMN a SET (pg_attver=N, n_distinct=5);
ERROR:  unrecognized parameter "pg_attver"
END
