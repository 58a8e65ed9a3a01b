#!/usr/bin/env bash
# sqlglot 30.41.0 with PostgreSQL 15.18: transpiling a statement to the same dialect swaps two
# casts.
#
# In numeric '4'::int the literal is a numeric, which is then cast to int. With PostgreSQL as both
# the input and the output dialect, sqlglot treats '4'::int as the operand of numeric. Parsing and
# printing a statement should preserve its meaning, but these two statements silently return a
# different value and type.
#
# Observed (each statement and its result, before and after sqlglot):
#   SELECT 10 / numeric '4'::int  -->  2
#   SELECT 10 / CAST(CAST('4' AS INT) AS DECIMAL)  -->  2.5000000000000000
#   SELECT timestamp '2024-01-31 15:00'::date  -->  2024-01-31
#   SELECT CAST(CAST('2024-01-31 15:00' AS DATE) AS TIMESTAMP)  -->  2024-01-31 00:00:00
set -euo pipefail
. "$(dirname "$0")/server.sh"

python3 -m venv venv
venv/bin/pip install -q sqlglot==30.41.0
for sql in "SELECT 10 / numeric '4'::int" "SELECT timestamp '2024-01-31 15:00'::date"; do
  again=$(venv/bin/python -c '
import sqlglot, sys
print(sqlglot.transpile(sys.argv[1], read="postgres", write="postgres")[0])' "$sql")
  for each in "$sql" "$again"; do
    echo "$each  -->  $($bin/psql -XAtc "$each")"
  done
done | tee seen
diff - seen <<'END'
SELECT 10 / numeric '4'::int  -->  2
SELECT 10 / CAST(CAST('4' AS INT) AS DECIMAL)  -->  2.5000000000000000
SELECT timestamp '2024-01-31 15:00'::date  -->  2024-01-31
SELECT CAST(CAST('2024-01-31 15:00' AS DATE) AS TIMESTAMP)  -->  2024-01-31 00:00:00
END
