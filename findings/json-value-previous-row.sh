#!/usr/bin/env bash
# PostgreSQL 18.6: the result of JSON_VALUE depends on the previous row.
#
# Equal arguments should give equal results. But with RETURNING jsonb, a row that follows a NULL
# result is NULL too. And a NULL document, which normally gives NULL, gives the ON EMPTY default if
# the previous row did. In both queries, the first and the third row have the same input.
#
# Observed:
#   {1,NULL,NULL}
#   {NULL,0,0}
#
# Needs micromamba.
set -euo pipefail
conda_version=18.6
. "$(dirname "$0")/server.sh"

psql -XAtq <<'END' | tee seen
SELECT ARRAY(SELECT JSON_VALUE(v, '$' RETURNING jsonb)
             FROM (VALUES ('1'::jsonb), ('null'), ('1')) t (v));
SELECT ARRAY(SELECT JSON_VALUE(v, '$.a' RETURNING int DEFAULT 0 ON EMPTY)
             FROM (VALUES (NULL::jsonb), ('{}'), (NULL)) t (v));
END
diff - seen <<'END'
{1,NULL,NULL}
{NULL,0,0}
END
