# PgBouncer: transaction pooling of many pgbench and psql clients over a few sessions.
set -euo pipefail
folder=$(mktemp -d /tmp/cairn-pgbouncer-XXXXXX)
pooled=$((20000 + RANDOM % 10000))
trap 'kill "$pooler" 2> /dev/null || true; rm -rf "$folder"' EXIT
cat > "$folder/ini" <<INI
[databases]
postgres = host=127.0.0.1 port=$1 user=postgres
[pgbouncer]
listen_addr = 127.0.0.1
listen_port = $pooled
unix_socket_dir =
auth_type = any
pool_mode = transaction
default_pool_size = 3
ignore_startup_parameters = extra_float_digits
INI
chmod -R a+rX "$folder"
pgbouncer $([ "$(id -u)" != 0 ] || echo -u nobody) "$folder/ini" > "$folder/log" 2>&1 &
pooler=$!
export PGHOST=127.0.0.1 PGPORT=$pooled PGUSER=postgres PGDATABASE=postgres
for _ in $(seq 50); do psql -X -c 'SELECT 1' > /dev/null 2>&1 && break; sleep 0.1; done
pgbench -i -q > /dev/null 2>&1
pgbench -n -c 10 -t 50 > "$folder/bench" 2>&1
grep -q 'actually processed: 500/500' "$folder/bench" || { cat "$folder/bench"; exit 1; }
[ "$(psql -X -A -t -c 'SELECT sum(abalance) = (SELECT sum(delta) FROM pgbench_history) FROM pgbench_accounts')" = t ]
