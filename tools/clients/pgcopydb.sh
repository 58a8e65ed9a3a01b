# pgcopydb: clones a database from Cairn to a temporary PostgreSQL server and back, with a large
# table split among processes, and once more with a filter. Between two PostgreSQL 18 servers too,
# version 0.10 omits large objects, and the rows of a split table with a generated column.
set -euo pipefail
export PATH=$PG_BIN:$PATH
folder=$(mktemp -d /tmp/cairn-pgcopydb-XXXXXX)
as() { if [ "$(id -u)" = 0 ]; then runuser -u postgres -- "$@"; else "$@"; fi; }
[ "$(id -u)" != 0 ] || chown postgres "$folder"
trap 'as "$PG_BIN/pg_ctl" -D "$folder/data" -m immediate stop > "$folder/stop" 2>&1 || true; rm -r "$folder"' EXIT
as "$PG_BIN/initdb" -D "$folder/data" -A trust -U postgres -E UTF8 --locale=C --no-sync > /dev/null
as "$PG_BIN/pg_ctl" -D "$folder/data" -l "$folder/log" -o "-h '' -k $folder -c wal_level=logical -c fsync=off" -w start > /dev/null
cairn() { echo "host=127.0.0.1 port=$port user=postgres dbname=$1"; }
peer() { echo "host=$folder user=postgres dbname=$1"; }
sql() { psql -X -q -A -t -v ON_ERROR_STOP=1 "$@"; }
port=$1
sql "$(cairn postgres)" -c 'CREATE DATABASE original' -c 'CREATE DATABASE returned'
sql "$(peer postgres)" -c 'CREATE ROLE reader' -c 'CREATE DATABASE copied' -c 'CREATE DATABASE filtered'
sql "$(cairn original)" -f "$(dirname "$0")/schema.sql" > /dev/null
sql "$(cairn original)" -c "CREATE TABLE ledger (id int PRIMARY KEY, entry text)" \
  -c "INSERT INTO ledger SELECT i, md5(i::text) || md5(i || 'x') FROM generate_series(1, 20000) i; ANALYZE ledger"

clone() {
  # After a failure, it terminates its process group.
  setsid --wait pgcopydb clone --dir "$(mktemp -d -p "$folder")" --source "$1" --target "$2" --table-jobs 2 --index-jobs 2 \
    "${@:3}" > "$folder/said" 2>&1 || { grep -v ' INFO ' "$folder/said"; exit 1; }
}
contents() {
  for table in person shop.letter badge booking visit happy mail totals ledger; do
    sql "$1" -c "SELECT t::text FROM $table t ORDER BY 1"
  done
  sql "$1" -c 'SELECT sequencename, last_value FROM pg_sequences ORDER BY 1' \
    -c "SELECT indexdef FROM pg_indexes WHERE schemaname IN ('public', 'shop') ORDER BY 1" \
    -c "SELECT conname, pg_get_constraintdef(oid) FROM pg_constraint WHERE contype <> 'n'
        AND connamespace::regnamespace::text IN ('public', 'shop') ORDER BY 1"
}
contents "$(cairn original)" > "$folder/expected"
[ "$(wc -l < "$folder/expected")" -gt 25000 ]
clone "$(cairn original)" "$(peer copied)" --split-tables-larger-than 500kB
if grep " ERROR " "$folder/said"; then exit 1; fi
grep -q '"ledger" is .* COPY processes' "$folder/said"
contents "$(peer copied)" | diff "$folder/expected" -
clone "$(peer copied)" "$(cairn returned)" --split-tables-larger-than 500kB
grep -q '"ledger" is .* COPY processes' "$folder/said"
contents "$(cairn returned)" | diff "$folder/expected" -

printf '[exclude-table]\npublic.badge\n' > "$folder/filter"
# Filters write temporary tables in a transaction that has imported a snapshot.
clone "$(cairn original)" "$(peer filtered)" --filters "$folder/filter"
[ "$(sql "$(peer filtered)" -c "SELECT to_regclass('badge') IS NULL, count(*) FROM person")" = 't|2000' ]
