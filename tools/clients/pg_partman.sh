# pg_partman through CREATE EXTENSION, maintained by pg_cron, and then dumped and restored.
# It downloads the files of Debian 12, unless PARTMAN_DIR has those of another version.
set -euo pipefail
export PGHOST=127.0.0.1 PGPORT=$1 PGUSER=postgres PGDATABASE=postgres PATH=$PG_BIN:$PATH
files=${PARTMAN_DIR:-}
if [ -z "$files" ]; then
  # Only unpack the package, because installing it would also install a server.
  unpacked=$(mktemp -d)
  trap 'rm -r "$unpacked"' EXIT
  (cd "$unpacked" && apt-get download -qq postgresql-15-partman && dpkg -x ./*.deb .) || true
  files=$unpacked/usr/share/postgresql/15/extension
fi
if [ ! -e "$files/pg_partman.control" ]; then
  echo "set PARTMAN_DIR to a directory with pg_partman.control, or run apt-get update on Debian 12"
  exit 1
fi

sql() { psql -X -q -A -t -v ON_ERROR_STOP=1 "$@"; }
expect() {
  found=$(sql -c "$1" | paste -s -d ,)
  [ "$found" = "$2" ] || { echo "$1: $found instead of $2"; exit 1; }
}

"$CAIRN_BINARY" extension install --to "host=$PGHOST port=$PGPORT user=$PGUSER" "$files"/pg_partman*
sql <<'SQL'
CREATE SCHEMA partman;
CREATE EXTENSION pg_partman SCHEMA partman;
CREATE EXTENSION pg_cron;
SELECT CASE WHEN extversion < '5' THEN 'native' ELSE 'range' END AS type
FROM pg_extension WHERE extname = 'pg_partman' \gset

CREATE TABLE orders (id bigint NOT NULL, code int) PARTITION BY RANGE (id);
CREATE TABLE model (LIKE orders, PRIMARY KEY (code));
SELECT partman.create_parent('public.orders', 'id', p_type := :'type', p_interval := '10', p_premake := 2,
    p_template_table := 'public.model');
INSERT INTO orders SELECT n, n FROM generate_series(0, 34) n;
CALL partman.partition_data_proc('public.orders', p_wait := 0);

CREATE TABLE events (at timestamptz NOT NULL) PARTITION BY RANGE (at);
SELECT partman.create_parent('public.events', 'at', p_type := :'type', p_interval := '1 day');
INSERT INTO events VALUES (now()), (now() - interval '3 days');
UPDATE partman.part_config SET retention = '1 day', retention_keep_table = false WHERE control = 'at';

GRANT SELECT ON partman.part_config TO pg_monitor;
SELECT cron.schedule('partman', '2 seconds', 'CALL partman.run_maintenance_proc()');
SQL
first_run='SELECT status, return_message FROM cron.job_run_details WHERE runid = 1 AND end_time IS NOT NULL'
for _ in $(seq 120); do [ -z "$(sql -c "$first_run")" ] || break; sleep 0.5; done
expect "$first_run" 'succeeded|CALL'
sql -c 'SELECT cron.alter_job(1, active := false)' -c 'CREATE DATABASE restored'
pg_dump | sql -d restored

partitions="SELECT partition_tablename FROM partman.show_partitions('public.orders') ORDER BY 1 DESC LIMIT 1"
for PGDATABASE in postgres restored; do
  expect 'SELECT tableoid::regclass::text, sum(id) FROM orders GROUP BY 1 ORDER BY 1' \
    'orders_p0|45,orders_p10|145,orders_p20|245,orders_p30|160'
  expect "$partitions" orders_p50
  expect "SELECT count(*) FROM pg_index WHERE indrelid = 'orders_p50'::regclass AND indisprimary" 1
  expect 'SELECT count(*) FROM events' 1
  expect "SELECT jobname, has_table_privilege('pg_monitor', 'partman.part_config', 'SELECT') FROM cron.job" 'partman|t'
done
sql -c 'INSERT INTO orders VALUES (55, 55)' -c 'SELECT partman.run_maintenance()'
expect "$partitions" orders_p70
sql -c 'DROP EXTENSION pg_partman, pg_cron'
expect "SELECT count(*) FROM pg_proc WHERE pronamespace = 'partman'::regnamespace" 0
