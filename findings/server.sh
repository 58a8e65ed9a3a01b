# Sourced by the other scripts in this directory. Changes to a temporary directory, starts
# PostgreSQL there and sets the PG* variables. Both are removed when the script exits. The server
# is release conda_version from conda-forge, by default 15.18.
dir=$(mktemp -d)
bin=$dir/conda/bin
micromamba create -q -y -p "$dir/conda" -c conda-forge "postgresql=${conda_version:-15.18}" >&2
as=()
if [ "$(id -u)" = 0 ]; then as=(runuser -u postgres --) && chown postgres "$dir"; fi
trap '"${as[@]}" $bin/pg_ctl -D "$dir/data" -m immediate stop >"$dir/stop" || :; rm -rf "$dir"' EXIT
cd "$dir"
export PGHOST=$dir PGPORT=5432 PGUSER=postgres PGDATABASE=postgres
"${as[@]}" $bin/initdb -D "$dir/data" -U postgres -A trust -E UTF8 --no-locale >"$dir/initdb"
"${as[@]}" $bin/pg_ctl -D "$dir/data" -l "$dir/log" -o "-k $dir -c listen_addresses=" -w start >"$dir/start"
