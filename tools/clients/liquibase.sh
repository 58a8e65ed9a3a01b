# Liquibase: applies a changelog with data, rolls part of it back, derives a changelog from the
# database, applies that to another one, compares the two, and drops everything.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
port=$1
url=jdbc:postgresql://127.0.0.1:$port
sql() { psql -X -q -A -t -v ON_ERROR_STOP=1 -h 127.0.0.1 -p "$port" -U postgres "$1" -c "$2"; }
expect() { found=$(sql "$1" "$2"); [ "$found" = "$3" ] || { echo "$2: $found"; exit 1; }; }
liquibase() {
  JAVA_OPTS=-XX:TieredStopAtLevel=1 bash "$NODE_PATH/liquibase/dist/liquibase/liquibase" "${@:2}" \
    --url "$url/$1" --username postgres > said.log 2>&1 || { cat said.log; exit 1; }
}
sql postgres 'CREATE DATABASE shop'
sql postgres 'CREATE DATABASE twin'
printf 'id,name,born\n1,Ann,2001-02-03\n2,Bob,NULL\n' > people.csv
cat > changes.yaml <<'YAML'
databaseChangeLog:
  - changeSet:
      id: tables
      author: a
      changes:
        - createTable:
            tableName: person
            remarks: people
            columns:
              - column: {name: id, type: bigint, autoIncrement: true, constraints: {primaryKey: true}}
              - column: {name: name, type: varchar(40), constraints: {nullable: false, unique: true}}
              - column: {name: born, type: date}
              - column: {name: balance, type: "decimal(12,2)", defaultValueNumeric: 0}
        - createTable:
            tableName: letter
            columns:
              - column: {name: id, type: uuid, constraints: {primaryKey: true}}
              - column: {name: sender, type: bigint}
        - addForeignKeyConstraint: {constraintName: letter_sender, baseTableName: letter, baseColumnNames: sender,
            referencedTableName: person, referencedColumnNames: id, onDelete: CASCADE}
        - createIndex: {indexName: by_sender, tableName: letter, columns: [column: {name: sender}]}
        - createSequence: {sequenceName: ticket, startValue: 100, incrementBy: 5}
        - createView: {viewName: names, selectQuery: SELECT name FROM person}
  - changeSet:
      id: rows
      author: a
      preConditions: [tableExists: {tableName: person}, indexExists: {indexName: by_sender},
        foreignKeyConstraintExists: {foreignKeyName: letter_sender, foreignKeyTableName: letter}, sequenceExists: {sequenceName: ticket}]
      changes:
        - loadUpdateData: {tableName: person, file: people.csv, primaryKey: id}
        - update: {tableName: person, columns: [column: {name: balance, valueNumeric: 2.5}], where: id = 1}
        - modifyDataType: {tableName: person, columnName: balance, newDataType: "decimal(14,3)"}
  - changeSet: {id: tag, author: a, changes: [tagDatabase: {tag: first}]}
  - changeSet:
      id: later
      author: a
      changes:
        - addColumn: {tableName: person, columns: [column: {name: active, type: boolean, defaultValueBoolean: true}]}
        - renameColumn: {tableName: person, oldColumnName: born, newColumnName: birthday}
YAML
liquibase shop update --changelog-file changes.yaml
expect shop 'SELECT id, name, birthday, balance, active FROM person ORDER BY id' $'1|Ann|2001-02-03|2.500|t\n2|Bob||0.000|t'
liquibase shop rollback-count 1 --changelog-file changes.yaml
expect shop 'SELECT * FROM person WHERE born IS NOT NULL' '1|Ann|2001-02-03|2.500'
expect shop "SELECT string_agg(id, ',' ORDER BY orderexecuted) FROM databasechangelog" 'tables,rows,tag'

liquibase shop generate-changelog --changelog-file derived.yaml \
  --diff-types tables,columns,indexes,foreignkeys,primarykeys,uniqueconstraints,views,sequences,data
liquibase twin update --changelog-file derived.yaml
for query in 'SELECT * FROM person ORDER BY id' 'SELECT * FROM names ORDER BY 1' "SELECT nextval('ticket')" \
  "SELECT indexdef FROM pg_indexes WHERE tablename IN ('person', 'letter') ORDER BY 1" \
  "SELECT pg_get_constraintdef(oid) FROM pg_constraint WHERE contype = 'f'"; do
  expect twin "$query" "$(sql shop "$query")"
done
sql twin 'ALTER TABLE letter ADD extra int'
liquibase twin diff --reference-url "$url/shop" --reference-username postgres
grep -A1 'Unexpected Column' said.log | grep -q public.letter.extra || { cat said.log; exit 1; }
grep -q 'Changed Column(s): NONE' said.log || { cat said.log; exit 1; }
liquibase twin drop-all
expect twin "SELECT count(*) FROM pg_class WHERE relnamespace = 'public'::regnamespace" 0
