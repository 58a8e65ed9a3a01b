# Migration tools that take their own lock: dbmate, node-pg-migrate, Sqitch and yoyo, each run
# twice.
set -euo pipefail
# dbmate runs pg_dump, which refuses a server that is newer than itself.
export PATH=$PG_BIN:$PATH
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
make_database() {
  psql -X -q -h 127.0.0.1 -p "$port" -U postgres postgres -c "CREATE DATABASE $1"
  url="postgresql://postgres@127.0.0.1:$port/$1"
}
count() { psql -X -A -t "$url" -c "SELECT count(*) FROM information_schema.tables WHERE table_schema = 'public' AND table_name LIKE '$1'"; }
port=$1

make_database of_dbmate
mkdir -p db/migrations
printf -- '-- migrate:up\nCREATE TABLE made (id int);\n-- migrate:down\nDROP TABLE made;\n' > db/migrations/20200101000000_made.sql
dbmate() { node "$NODE_PATH/dbmate/dist/cli.js" --url "$url?sslmode=disable" "$@" > dbmate.log 2>&1 || { cat dbmate.log; exit 1; }; }
dbmate up
dbmate --no-dump-schema up
grep -q 'CREATE TABLE public.made' db/schema.sql
dbmate --no-dump-schema down
[ "$(count made)" = 0 ]

make_database of_pg_migrate
cat > 1700000000000_first.cjs <<'JS'
exports.up = (pgm) => {
  pgm.createType("mood", ["a", "b"]);
  pgm.createTable("person", { id: "id", name: { type: "varchar(50)", notNull: true, unique: true }, mood: "mood" });
  pgm.createTable("letter", { id: "id", sender: { type: "integer", references: "person", onDelete: "cascade" } });
  pgm.createIndex("letter", "sender");
  pgm.addConstraint("letter", "positive", { check: "sender > 0" });
  pgm.createView("people", {}, "SELECT * FROM person");
  pgm.createFunction("same", [], { returns: "trigger", language: "plpgsql" }, "BEGIN RETURN new; END");
  pgm.createTrigger("person", "same", { when: "BEFORE", operation: "UPDATE", function: "same", level: "ROW" });
  pgm.createDomain("positive", "int", { check: "VALUE > 0" });
};
JS
cat > migrate.mjs <<'JS'
import { createRequire } from "node:module";
const require = createRequire(`${process.env.NODE_PATH}/`);
const { runner } = require("node-pg-migrate");
const [url, direction] = process.argv.slice(2);
const options = { databaseUrl: url, dir: ".", ignorePattern: "(?!.*cjs$).*", direction, migrationsTable: "done", log: () => {} };
await runner(options);
JS
for direction in up up down up; do node migrate.mjs "$url" $direction; done
[ "$(count 'letter')" = 1 ]

make_database of_sqitch
export SQITCH_FULLNAME=someone SQITCH_EMAIL=someone@example.org
target=${url/postgresql:/db:pg:}
quietly() { "$@" > said.log 2>&1 || { cat said.log; exit 1; }; }
quietly sqitch init shop --engine pg
for change in first second; do
  quietly sqitch add $change -n "$change"
  echo "CREATE TABLE ${change}_table (id int);" > deploy/$change.sql
  echo "DROP TABLE ${change}_table;" > revert/$change.sql
  echo "SELECT * FROM ${change}_table;" > verify/$change.sql
  quietly sqitch deploy --verify "$target"
done
quietly sqitch status "$target"
quietly sqitch revert -y --to first "$target"
[ "$(count '%_table')" = 1 ]

make_database of_yoyo
mkdir steps
printf 'from yoyo import step\nsteps = [step("CREATE TABLE made (id int)", "DROP TABLE made")]\n' > steps/0001.first.py
for action in apply list rollback apply reapply; do
  quietly "$CAIRN_CLIENTS/py/bin/yoyo" $action --batch --no-config-file -d "${url/postgresql:/postgresql+psycopg:}" steps
done
[ "$(count made)" = 1 ]
