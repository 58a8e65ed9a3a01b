#!/usr/bin/env bash
# PostgreSQL 18.6: a partitioned table that is attached to a table with an identity column cannot be
# detached again.
#
# Since version 17, partitions share the identity columns of their partitioned table, at every
# level. ATTACH PARTITION marks the column only in the table that it names, and not in that table's
# own partitions. An insert into one of those gets no value, and DETACH PARTITION and DROP IDENTITY
# fail when they reach it.
#
# Observed:
#   leaf|
#   middle|a
#   top|a
#   ERROR:  null value in column "id" of relation "leaf" violates not-null constraint
#   ERROR:  column "id" of relation "leaf" is not an identity column
set -euo pipefail
conda_version=18.6
. "$(dirname "$0")/server.sh"

$bin/psql -XqAt -v VERBOSITY=terse 2>&1 <<'END' | tee seen
CREATE TABLE top (k int, id int GENERATED ALWAYS AS IDENTITY) PARTITION BY LIST (k);
CREATE TABLE middle (k int, id int NOT NULL) PARTITION BY LIST (k);
CREATE TABLE leaf PARTITION OF middle DEFAULT;
ALTER TABLE top ATTACH PARTITION middle FOR VALUES IN (1);
SELECT attrelid::regclass::text, attidentity FROM pg_attribute WHERE attname = 'id' ORDER BY 1;
INSERT INTO leaf VALUES (1);
ALTER TABLE top DETACH PARTITION middle;
END
diff - seen <<'END'
leaf|
middle|a
top|a
ERROR:  null value in column "id" of relation "leaf" violates not-null constraint
ERROR:  column "id" of relation "leaf" is not an identity column
END
