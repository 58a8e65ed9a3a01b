#!/usr/bin/env bash
# PostgreSQL 15.18: SET timezone = '+05' and SET timezone = '+05:00' are ten hours apart.
#
# By ISO 8601 both offsets are east of Greenwich. By the POSIX rules, which PostgreSQL uses for
# offsets in time zone names, both are west. In fact a plain number counts hours to the east, while
# a value with a colon follows the POSIX rules. A client that sends its offset in hours therefore
# works until it has to add minutes. The manual gives the sign for numbers and for POSIX names, but
# does not say that a colon selects between them. SET TIME ZONE INTERVAL '+05:30' HOUR TO MINUTE
# counts to the east.
#
# Observed, for midnight UTC:
#   +05     2024-01-01 05:00:00+05
#   +05:00  2023-12-31 19:00:00-05
#   +05:30  2023-12-31 18:30:00-05:30
#   +5.5    2024-01-01 05:30:00+05:30
set -euo pipefail
. "$(dirname "$0")/server.sh"

for zone in +05 +05:00 +05:30 +5.5; do
  $bin/psql -XqAt -F ' ' -c "SET timezone = '$zone'" \
    -c "SELECT rpad('$zone', 7), timestamptz '2024-01-01 00:00Z'"
done | tee seen
diff - seen <<'END'
+05     2024-01-01 05:00:00+05
+05:00  2023-12-31 19:00:00-05
+05:30  2023-12-31 18:30:00-05:30
+5.5    2024-01-01 05:30:00+05:30
END
