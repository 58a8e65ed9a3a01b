# ogr2ogr: loads a file with COPY and reads it back with a cursor, without and with postgis.
set -euo pipefail
export PG_USE_COPY=YES PATH=$GDAL_BIN:$PATH
folder=$(mktemp -d)
trap 'rm -r "$folder"' EXIT
server="PG:host=127.0.0.1 port=$1 user=postgres dbname=postgres"
{ echo name,height; for i in $(seq 1000); do echo "tree $i,$i"; done; } > "$folder/trees.csv"
ogr2ogr -f PostgreSQL "$server" "$folder/trees.csv" -oo AUTODETECT_TYPE=YES
ogr2ogr -f CSV "$folder/back.csv" "$server" trees -where 'height > 900'
[ "$(wc -l < "$folder/back.csv")" = 101 ]

psql -q "${server#PG:}" -c 'CREATE EXTENSION postgis'
{ echo WKT,name; for i in $(seq 80); do echo "\"POLYGON (($i 0,$i 1,$((i + 1)) 0,$i 0))\",plot $i"; done; } > "$folder/plots.csv"
load() { ogr2ogr -f PostgreSQL "$server" "$folder/plots.csv" -oo KEEP_GEOM_COLUMNS=NO -nlt POLYGON -overwrite "$@"; }
read_back() { ogr2ogr -f CSV /vsistdout/ "$server" -lco GEOMETRY=AS_WKT "$@" | sed 1d | sort; }
# GDAL adds a reference system that is missing from spatial_ref_sys.
for options in '-a_srs EPSG:4326 -lco GEOM_TYPE=geography' '-a_srs EPSG:4326 --config PG_USE_COPY NO' '-a_srs EPSG:2154'; do
  load $options
  diff <(read_back plots) <(sed 1d "$folder/plots.csv" | sort)
  diff <(read_back plots -spat 10.5 0 11.5 1) <(grep 'plot 1[01]$' "$folder/plots.csv" | sort)
done
summary=$(ogrinfo -so "$server" plots 2>&1)
[[ $summary = *'Extent: (1.000000, 0.000000) - (81.000000, 1.000000)'*Lambert-93* && $summary != *ERROR* ]]
[[ $(ogrinfo "$server") = *'plots (Polygon)'* ]]
[[ $(read_back -sql 'SELECT ST_Envelope(ST_Union(wkb_geometry)), count(*) FROM plots') = *'POLYGON ((1 0,1 1,81 1,81 0,1 0))'* ]]
