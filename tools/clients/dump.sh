# psql, pg_dump and pg_restore: the \d commands, and dump and restore round trips, including
# parallel ones.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
export PGHOST=127.0.0.1 PGPORT=$1 PGUSER=postgres PGDATABASE=postgres
psql -X -q -v ON_ERROR_STOP=1 <<'SQL'
CREATE SCHEMA shop;
CREATE TYPE mood AS ENUM ('sad', 'ok');
CREATE DOMAIN positive AS int CHECK (VALUE > 0);
CREATE TYPE address AS (street text, zip varchar(10));
CREATE FUNCTION twice(n int DEFAULT 1) RETURNS int LANGUAGE sql IMMUTABLE AS 'SELECT n * 2';
CREATE FUNCTION same() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RETURN new; END $$;
CREATE TABLE person (
    id bigserial PRIMARY KEY, name varchar(40) NOT NULL UNIQUE, mood mood DEFAULT 'ok', age positive,
    balance numeric(12, 2) DEFAULT 0 CHECK (balance >= 0), tags text[] DEFAULT '{}', more jsonb, born timestamptz DEFAULT now()
);
CREATE TABLE shop.letter (
    id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, sender bigint REFERENCES person ON DELETE CASCADE DEFERRABLE, home address,
    price numeric, total numeric GENERATED ALWAYS AS (price * 2) STORED
);
CREATE INDEX letter_price ON shop.letter (price DESC, lower((home).zip)) WHERE price > 10;
CREATE INDEX person_more ON person USING gin (more jsonb_path_ops);
CREATE VIEW happy AS SELECT * FROM person WHERE mood = 'ok';
CREATE MATERIALIZED VIEW totals AS SELECT sender, sum(price) FROM shop.letter GROUP BY sender;
CREATE TRIGGER same BEFORE UPDATE ON person FOR EACH ROW WHEN (old.name <> new.name) EXECUTE FUNCTION same();
COMMENT ON TABLE person IS 'who''s there';
CREATE ROLE reader;
GRANT SELECT ON person TO reader;
INSERT INTO person (name, age, more) SELECT 'person ' || i, i, jsonb_build_object('n', i) FROM generate_series(1, 500) i;
INSERT INTO shop.letter (sender, price, home) SELECT i, i, ROW('street', i)::address FROM generate_series(1, 500) i;
REFRESH MATERIALIZED VIEW totals;
SQL
# Ignore the lines that intentionally differ between dumps.
plain() { grep -v -E '^\\(un)?restrict |^-- Dumped'; }
{ for what in \\d \\d+ '\d+ person' '\d+ shop.letter' '\d+ happy' \\dt+ \\di+ \\ds \\dv+ \\dm+ \\df+ '\sf twice' '\sv happy' \\dT+ \\dD+ \\dn+ \\du+ \\drg \\dp \
  \\ddp \\l+ \\dx \\dy \\do \\dc \\dC+ \\db \\dA+ '\dAc btree' '\dAf btree' \\dFd \\dO \\drds \\dP \\dX \\dRp '\dconfig work_mem' \\conninfo; do
  echo "$what"; done; } > shown.sql
"$PG_BIN/psql" -X -v ON_ERROR_STOP=1 -f shown.sql > /dev/null
"$PG_BIN/pg_dump" | plain > whole.sql
"$PG_BIN/pg_dumpall" --roles-only > roles.sql
for form in "-Fc" "-Fd -j 3"; do
  rm -rf dump back.sql
  "$PG_BIN/pg_dump" $form -f dump
  "$PG_BIN/createdb" back
  "$PG_BIN/pg_restore" -e -d back $([ "$form" = -Fc ] || echo "-j 3") dump
  "$PG_BIN/pg_dump" back | plain > back.sql
  diff whole.sql back.sql
  "$PG_BIN/dropdb" back
done
