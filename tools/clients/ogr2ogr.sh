# ogr2ogr: loads a file with COPY and reads it back with a cursor.
set -euo pipefail
export PG_USE_COPY=YES
folder=$(mktemp -d)
trap 'rm -r "$folder"' EXIT
server="PG:host=127.0.0.1 port=$1 user=postgres dbname=postgres"
{ echo name,height; for i in $(seq 1000); do echo "tree $i,$i"; done; } > "$folder/trees.csv"
ogr2ogr -f PostgreSQL "$server" "$folder/trees.csv" -oo AUTODETECT_TYPE=YES
ogr2ogr -f CSV "$folder/back.csv" "$server" trees -where 'height > 900'
[ "$(wc -l < "$folder/back.csv")" = 101 ]
