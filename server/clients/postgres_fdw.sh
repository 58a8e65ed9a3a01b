# postgres_fdw: a temporary PostgreSQL server reads, joins and modifies Cairn's tables.
set -euo pipefail
bin=${PG_BIN:-$PG18_BIN}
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
