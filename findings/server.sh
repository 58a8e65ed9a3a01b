# Sourced by the other scripts in this directory. Changes to a temporary directory, starts
# PostgreSQL 15 there and sets the PG* variables. Both are removed when the script exits.
# If conda_version is set, that version is installed from conda-forge instead.
dir=$(mktemp -d)
if [ -n "${conda_version:-}" ]; then
  bin=$dir/conda/bin
  micromamba create -q -y -p "$dir/conda" -c conda-forge "postgresql=$conda_version" >&2
else
  bin=/usr/lib/postgresql/15/bin
  [ -x $bin/initdb ] || { apt-get update && apt-get install -y postgresql-15; } >&2
fi
as=()
if [ "$(id -u)" = 0 ]; then as=(runuser -u postgres --) && chown postgres "$dir"; fi
trap '"${as[@]}" $bin/pg_ctl -D "$dir/data" -m immediate stop >"$dir/stop" || :; rm -rf "$dir"' EXIT
cd "$dir"
export PGHOST=$dir PGPORT=5432 PGUSER=postgres PGDATABASE=postgres
"${as[@]}" $bin/initdb -D "$dir/data" -U postgres -A trust -E UTF8 --no-locale >"$dir/initdb"
"${as[@]}" $bin/pg_ctl -D "$dir/data" -l "$dir/log" -o "-k $dir -c listen_addresses=" -w start >"$dir/start"
