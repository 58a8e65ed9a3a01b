#!/usr/bin/env bash
# PostgreSQL 18.6: REFRESH MATERIALIZED VIEW CONCURRENTLY can succeed with fewer rows than its query.
#
# The query returns one row twice, which the view's unique index does not allow, so the refresh
# should fail. However, it succeeds if that row has a null outside the key and is already in the
# view. A plain refresh of the same data fails.
#
# Observed (the SQLSTATE of the concurrent refresh; the rows of the query and of the view; the
# SQLSTATE of the plain refresh):
#   00000
#   2|1
#   23505
set -euo pipefail
conda_version=18.6
. "$(dirname "$0")/server.sh"

psql -XAtq <<'END' | tee seen
CREATE TABLE t AS SELECT 1 k, NULL::int v;
CREATE MATERIALIZED VIEW m AS TABLE t;
CREATE UNIQUE INDEX ON m (k);
INSERT INTO t TABLE t;
REFRESH MATERIALIZED VIEW CONCURRENTLY m;
\echo :SQLSTATE
SELECT (SELECT count(*) FROM t), (SELECT count(*) FROM m);
REFRESH MATERIALIZED VIEW m;
\echo :SQLSTATE
END
diff - seen <<'END'
00000
2|1
23505
END
