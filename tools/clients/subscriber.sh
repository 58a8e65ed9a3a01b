# Logical replication to pg_recvlogical and to a temporary PostgreSQL server, which PG_BIN selects.
set -euo pipefail
port=$1
bin=$PG_BIN
folder=$(mktemp -d /tmp/cairn-subscriber-XXXXXX)
as() { if [ "$(id -u)" = 0 ]; then runuser -u postgres -- "$@"; else "$@"; fi; }
cairn() { psql -XqAt -v ON_ERROR_STOP=1 -h 127.0.0.1 -p "$port" -U postgres postgres "$@"; }
subscriber() { psql -XqAt -v ON_ERROR_STOP=1 -h "$folder" -U postgres postgres "$@"; }
await() {
    for _ in $(seq 150); do [ "$("$1" -c "$2")" != "$3" ] || return 0; sleep 0.2; done
    echo "timed out: $2"; tail "$folder/log"; exit 1
}
[ "$(id -u)" != 0 ] || chown postgres "$folder"
trap 'as "$bin/pg_ctl" -D "$folder/data" -m immediate stop > "$folder/stop" 2>&1 || true; rm -r "$folder"' EXIT
as "$bin/initdb" -D "$folder/data" -A trust -U postgres -E UTF8 --locale=C --no-sync > /dev/null
as "$bin/pg_ctl" -D "$folder/data" -l "$folder/log" -o "-h '' -k $folder" -w start > /dev/null

cairn <<'SQL'
CREATE TYPE mood AS ENUM ('sad', 'ok');
CREATE TABLE t (id int PRIMARY KEY, u text UNIQUE, m mood, at timestamptz, j jsonb, a numeric[]);
CREATE TABLE narrow (id int PRIMARY KEY, secret text, v text);
CREATE TABLE root (id int PRIMARY KEY) PARTITION BY RANGE (id);
CREATE TABLE leaf PARTITION OF root DEFAULT;
CREATE TABLE keyless (v int);
ALTER TABLE keyless REPLICA IDENTITY FULL;
CREATE PUBLICATION p FOR TABLE t, narrow (id, v) WHERE (id > 1), root, keyless WITH (publish_via_partition_root);
INSERT INTO t VALUES (1, 'é', 'ok', now(), '{"a": 1}', '{1.50}'), (2, 'b', NULL, NULL, NULL, NULL);
INSERT INTO narrow VALUES (1, 's', 'a'), (2, 's', 'b');
INSERT INTO root VALUES (1);
INSERT INTO keyless VALUES (1), (1);
CREATE ROLE reader LOGIN REPLICATION IN ROLE pg_read_all_data;
SQL
"$bin/pg_dump" -s -h 127.0.0.1 -p "$port" -U postgres postgres | subscriber > /dev/null 2>&1
published='SELECT * FROM pg_publication_tables ORDER BY 3'
await subscriber "$published" "$(cairn -c "$published")"
subscriber -c "DROP PUBLICATION p" -c "CREATE SUBSCRIPTION s CONNECTION 'host=127.0.0.1 port=$port user=reader dbname=postgres' PUBLICATION p"
await subscriber "SELECT count(*) FROM pg_subscription_rel WHERE srsubstate = 'r'" 4

receive() { "$bin/pg_recvlogical" -h 127.0.0.1 -p "$port" -U reader -d postgres -S raw "$@"; }
receive --create-slot -P pgoutput
cairn <<'SQL'
BEGIN; UPDATE t SET u = id; UPDATE t SET u = translate(u, '12', 'bé'); COMMIT;
BEGIN; INSERT INTO t (id) VALUES (3); ALTER TABLE t ALTER u TYPE varchar(9) USING u || '!'; COMMIT;
UPDATE narrow SET v = 'changed';
UPDATE keyless SET v = 2;
SQL
seq 5000 | cairn -1 -c 'TRUNCATE root' -c 'COPY root FROM STDIN'
end=$(cairn -c 'SELECT pg_current_wal_lsn()')
receive --start --no-loop -E "$end" -o proto_version=1 -o publication_names=p -f "$folder/raw"
[ "$(grep -ac changed "$folder/raw")" = 1 ]
await cairn "SELECT count(*) FROM pg_replication_slots WHERE slot_name = 's' AND confirmed_flush_lsn >= '$end'" 1
receive --drop-slot
# A rewrite is not sent.
subscriber -c "ALTER TABLE t ALTER u TYPE varchar(9) USING u || '!'"
state='SET timezone = UTC; TABLE t ORDER BY id; TABLE keyless; SELECT sum(id) FROM root'
[ "$(subscriber -c "$state" -c 'TABLE narrow')" = "$(cairn -c "$state" -c "SELECT '2||changed'")" ]

# A worker that restarts at once can find the slot still in use, and logs an error.
subscriber -c 'ALTER SUBSCRIPTION s DISABLE'
await cairn "SELECT active FROM pg_replication_slots WHERE slot_name = 's'" f
subscriber -c 'ALTER SUBSCRIPTION s SET (binary)' -c 'ALTER SUBSCRIPTION s ENABLE' -c 'ALTER SUBSCRIPTION s REFRESH PUBLICATION'
await cairn "SELECT count(*) FROM pg_stat_replication JOIN pg_stat_activity USING (pid) WHERE query ~ 'binary'" 1
cairn -c "UPDATE t SET m = 'sad'"
await subscriber "$state" "$(cairn -c "$state")"
subscriber -c 'DROP SUBSCRIPTION s'
await cairn 'SELECT count(*) FROM pg_replication_slots' 0
! grep ERROR "$folder/log"
