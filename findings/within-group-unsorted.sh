#!/usr/bin/env bash
# PostgreSQL 15.18: WITHIN GROUP (ORDER BY …) does not sort the input of a user-defined aggregate.
#
# An ordered-set aggregate can only be called with WITHIN GROUP and a sort order. The built-in ones
# (percentile_disc, mode) sort in their own C functions. The executor passes the rows unsorted, so
# an aggregate built from SQL functions accepts ASC and DESC and returns the same result for both. A
# plain aggregate with the same transition function, called with ORDER BY inside the parentheses,
# does receive sorted rows.
#
# Observed (the first of 3, 1, 2 in ascending and descending order; then with the plain aggregate):
#   3|3
#   1|3
set -euo pipefail
. "$(dirname "$0")/server.sh"

psql -XAtq <<'END' | tee seen
CREATE TABLE t (n int);
INSERT INTO t VALUES (3), (1), (2);
CREATE FUNCTION element(int[], int) RETURNS int LANGUAGE sql AS 'SELECT $1[$2]';
CREATE AGGREGATE nth (int ORDER BY int) (sfunc = array_append, stype = int[], finalfunc = element);
CREATE AGGREGATE gathered (int) (sfunc = array_append, stype = int[]);
SELECT nth(1) WITHIN GROUP (ORDER BY n), nth(1) WITHIN GROUP (ORDER BY n DESC) FROM t;
SELECT (gathered(n ORDER BY n))[1], (gathered(n ORDER BY n DESC))[1] FROM t;
END
diff - seen <<'END'
3|3
1|3
END
