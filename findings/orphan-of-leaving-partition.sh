#!/usr/bin/env bash
# PostgreSQL 15.18: while a partition is on its way out, ON DELETE CASCADE passes its rows over, and they end up as orphans under a
# foreign key that says it is valid.
#
# DETACH PARTITION … CONCURRENTLY that runs into lock_timeout leaves the partition pending until FINALIZE, which is the documented
# way to go on. Queries on the parent do not see it meanwhile, and neither does the foreign key's action. The partition keeps that
# key when it has left, and nothing checks it again.
#
# Seen (whether the detach is pending; then shops, sales of the partition that refer to none, and whether its key is validated):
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
