#!/usr/bin/env bash
# PostgreSQL 18.6: the dump of a view that compares a row with a subquery does not restore if the
# operators of its columns are in different schemas, as those of citext and integer are.
#
# Each column has its own operator, but the syntax has room for one. pg_dump runs with an empty
# search path and qualifies the operator of the first column, which then applies to all. With the
# columns in the other order, the dump restores without an error, but the view compares citext as
# text and returns other rows.
#
# Observed:
#   source:   name_first 1, id_first 1
#   restore:  ERROR:  operator does not exist: integer public.= integer
#   restored: id_first 0
set -euo pipefail
conda_version=18.6
. "$(dirname "$0")/server.sh"

$bin/psql -XAtq <<'END'
CREATE DATABASE restored;
CREATE EXTENSION citext;
CREATE TABLE account (id int, name citext);
CREATE TABLE invited (id int, name citext);
INSERT INTO account VALUES (1, 'Ann');
INSERT INTO invited VALUES (1, 'ANN');
CREATE VIEW name_first AS SELECT * FROM account WHERE (name, id) IN (SELECT name, id FROM invited);
CREATE VIEW id_first AS SELECT * FROM account WHERE (id, name) IN (SELECT id, name FROM invited);
END
$bin/pg_dump --no-owner >dump
{
  $bin/psql -XAtq -c "SELECT 'name_first', count(*) FROM name_first" -c "SELECT 'id_first', count(*) FROM id_first"
  $bin/psql -XAtq -d restored <dump 2>&1 | grep ERROR
  $bin/psql -XAtq -d restored -c "SELECT 'id_first', count(*) FROM id_first"
} | tee seen
diff - seen <<'END'
name_first|1
id_first|1
ERROR:  operator does not exist: integer public.= integer
id_first|0
END
