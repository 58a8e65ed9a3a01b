#!/usr/bin/env bash
# PostgreSQL 18.6: a dump silently loses a CHECK constraint that is enforced in the source.
#
# If a parent drops a column that a child also declares, the child keeps the column and the CHECK
# that it inherited for it. One would expect that constraint to become the child's own. It stays
# marked as inherited from a parent that no longer has it. So it cannot be dropped, and pg_dump
# leaves it out.
#
# Observed:
#   source:   ERROR:  new row for relation "child" violates check constraint "positive"
#   source:   ERROR:  cannot drop inherited constraint "positive" of relation "child"
#   restored: the same row is accepted
set -euo pipefail
conda_version=18.6
. "$(dirname "$0")/server.sh"

$bin/psql -XAtq <<'END'
CREATE DATABASE restored;
SET client_min_messages = warning;
CREATE TABLE parent (id int, amount int CONSTRAINT positive CHECK (amount > 0));
CREATE TABLE child (amount int) INHERITS (parent);
ALTER TABLE parent DROP COLUMN amount;
END
$bin/pg_dump | $bin/psql -XAtq -v ON_ERROR_STOP=1 -d restored >restore
negative='INSERT INTO child VALUES (1, -5) RETURNING amount'
{
  $bin/psql -XAtq -c "$negative" -c 'ALTER TABLE child DROP CONSTRAINT positive' 2>&1 | grep ERROR || :
  $bin/psql -XAtq -d restored -c "$negative"
} | tee seen
diff - seen <<'END'
ERROR:  new row for relation "child" violates check constraint "positive"
ERROR:  cannot drop inherited constraint "positive" of relation "child"
-5
END
