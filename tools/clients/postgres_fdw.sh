# postgres_fdw: a temporary PostgreSQL server reads, joins and modifies Cairn's tables.
set -euo pipefail
bin=$PG_BIN
folder=$(mktemp -d /tmp/cairn-fdw-XXXXXX)
as() { if [ "$(id -u)" = 0 ]; then runuser -u postgres -- "$@"; else "$@"; fi; }
[ "$(id -u)" != 0 ] || chown postgres "$folder"
trap 'as "$bin/pg_ctl" -D "$folder/data" -m immediate stop > "$folder/stop" 2>&1 || true; rm -r "$folder"' EXIT
as "$bin/initdb" -D "$folder/data" -A trust -U postgres -E UTF8 --locale=C --no-sync > /dev/null
as "$bin/pg_ctl" -D "$folder/data" -l "$folder/log" -o "-h '' -k $folder" -w start > /dev/null
psql -X -q -v ON_ERROR_STOP=1 -h 127.0.0.1 -p "$1" -U postgres postgres <<'SQL'
CREATE TABLE far (id int PRIMARY KEY, name text, amount numeric);
INSERT INTO far SELECT i, 'far ' || i, i FROM generate_series(1, 1000) i;
SQL
found=$(psql -X -q -A -t -v ON_ERROR_STOP=1 -v port="$1" -h "$folder" -U postgres postgres <<'SQL'
CREATE EXTENSION postgres_fdw;
CREATE SERVER cairn FOREIGN DATA WRAPPER postgres_fdw OPTIONS (host '127.0.0.1', port :'port', dbname 'postgres');
CREATE USER MAPPING FOR postgres SERVER cairn OPTIONS (user 'postgres');
IMPORT FOREIGN SCHEMA public LIMIT TO (far) FROM SERVER cairn INTO public;
SELECT count(*), sum(amount) FROM far WHERE id > 500;
SELECT string_agg(name, ',' ORDER BY id) FROM far JOIN generate_series(1, 3) i ON far.id = i;
INSERT INTO far VALUES (2000, 'near', 1);
UPDATE far SET amount = 0 WHERE id = 1;
DELETE FROM far WHERE id = 2;
SELECT count(*), sum(amount) FROM far;
-- These cannot be sent whole, so each row is changed by its ctid.
UPDATE far SET amount = 0 FROM generate_series(3, 4) i WHERE id = i;
DELETE FROM far WHERE id = 5 AND random() >= 0;
SELECT count(*), sum(amount) FROM far;
SQL
)
[ "$found" = "500|375250
far 1,far 2,far 3
1000|500498
999|500486" ] || { echo "$found"; exit 1; }

far() { psql -X -q -A -t -v ON_ERROR_STOP=1 -h 127.0.0.1 -p "$port" -U postgres postgres "$@"; }
near() { psql -X -q -A -t -v ON_ERROR_STOP=1 -h "$folder" -U postgres postgres "$@"; }
same() { [ "$2" = "$3" ] || { echo "$1: $2 instead of $3"; exit 1; }; }
port=$1
far -f "$(dirname "$0")/keyed_tables.sql" > /dev/null
near -c 'CREATE SCHEMA keyed; IMPORT FOREIGN SCHEMA public FROM SERVER cairn INTO keyed'
digest="SELECT count(*), md5(string_agg(n || v, ',' ORDER BY n)) FROM"
for table in $(far -c 'SELECT DISTINCT name FROM keyed'); do
  same "$table" "$(near -c "ANALYZE keyed.$table" -c "$digest keyed.$table")" "$(far -c "$digest numbered")"
  # The first three lock their rows through a cursor, and change each by its ctid.
  near <<SQL
UPDATE keyed.$table SET v = 'year ' || (now() > '2000-01-01') WHERE n % 30 = 0;
UPDATE keyed.$table SET v = 'joined' FROM generate_series(1491, 1510) i WHERE n = i;
DELETE FROM keyed.$table WHERE n % 70 = 0 AND random() >= 0;
UPDATE keyed.$table SET v = 'whole' WHERE n = 1;
DELETE FROM keyed.$table a USING keyed.$table b WHERE a.n = b.n + 1 AND b.v = 'whole';
BEGIN; DELETE FROM keyed.$table WHERE n < 50 AND random() >= 0; ROLLBACK;
SQL
  same "$table" "$(far -c "$digest $table")" "$(far -c "$digest (
    SELECT n, CASE WHEN n = 1 THEN 'whole' WHEN n BETWEEN 1491 AND 1510 THEN 'joined'
      WHEN n % 30 = 0 THEN 'year true' ELSE v END AS v FROM numbered WHERE n % 70 <> 0 AND n <> 2) expected")"
done
near -c "UPDATE keyed.text_key SET id = 'moved ' || (n + 0 * random()) WHERE n = 3" \
  -c "INSERT INTO keyed.uuid_key VALUES (gen_random_uuid(), -1, 'added')"
same "keys" "$(far -c 'SELECT id FROM text_key WHERE n = 3 UNION ALL SELECT v FROM uuid_key WHERE n = -1')" "moved 3
added"
