#!/usr/bin/env bash
# pgbench 15.18: a script with the literal '{"paid":true}' runs by default and fails with -M prepared.
#
# pgbench variables are written :name. psql does not substitute variables in quoted text, and the
# protocol chosen by -M should not change the meaning of a statement. However, pgbench substitutes
# inside literals. By default it replaces only defined variables, and none is named "true". With -M
# extended or prepared it turns every :name into a parameter, so the server receives '{"paid"$1}'. A
# space after the colon avoids this. The pgbench manual does not mention literals.
#
# Observed:
#   simple   {"paid":true}   ok
#   extended {"paid":true}   ERROR:  invalid input syntax for type json
#   prepared {"paid":true}   ERROR:  invalid input syntax for type json
#   prepared {"paid": true}  ok
set -euo pipefail
. "$(dirname "$0")/server.sh"

run() {
  echo "SELECT '$2'::json;" >script.sql
  if $bin/pgbench -n -t 1 -M "$1" -f script.sql >out 2>&1; then echo ok >result; else
    grep -om 1 'ERROR: .*' out >result
  fi
  printf '%-8s %-15s %s\n' "$1" "$2" "$(cat result)"
}
{
  run simple '{"paid":true}'
  run extended '{"paid":true}'
  run prepared '{"paid":true}'
  run prepared '{"paid": true}'
} | tee seen
diff - seen <<'END'
simple   {"paid":true}   ok
extended {"paid":true}   ERROR:  invalid input syntax for type json
prepared {"paid":true}   ERROR:  invalid input syntax for type json
prepared {"paid": true}  ok
END
