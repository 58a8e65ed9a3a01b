#!/usr/bin/env bash
# PostgreSQL 15.18: ON DELETE CASCADE skips a partition whose detach is pending, which leaves
# orphaned rows under a foreign key that is marked valid.
#
# If DETACH PARTITION … CONCURRENTLY hits lock_timeout, the detach stays pending until FINALIZE, the
# documented way to complete it. Until then neither queries on the parent nor foreign key actions
# see the partition. The detached table keeps the foreign key, which is not validated again.
#
# Observed (whether the detach is pending; then the number of shops, the number of orphaned sales,
# and whether the foreign key is validated):
#   t
#   0|1|t
set -euo pipefail
. "$(dirname "$0")/server.sh"

psql -XAtq <<'END' | tee seen
CREATE TABLE shops (id int PRIMARY KEY);
CREATE TABLE sales (day int, shop int REFERENCES shops ON DELETE CASCADE) PARTITION BY RANGE (day);
CREATE TABLE early PARTITION OF sales FOR VALUES FROM (0) TO (10);
INSERT INTO shops VALUES (1);
INSERT INTO sales VALUES (3, 1);
BEGIN;
SELECT count(*) FROM sales \gset
\! psql -Xq -c 'SET lock_timeout = 500' -c 'ALTER TABLE sales DETACH PARTITION early CONCURRENTLY' 2> timeout
COMMIT;
SELECT inhdetachpending FROM pg_inherits;
DELETE FROM shops;
ALTER TABLE sales DETACH PARTITION early FINALIZE;
SELECT (SELECT count(*) FROM shops), (SELECT count(*) FROM early WHERE shop = 1), convalidated
  FROM pg_constraint WHERE conrelid = 'early'::regclass AND contype = 'f';
END
diff - seen <<'END'
t
0|1|t
END
