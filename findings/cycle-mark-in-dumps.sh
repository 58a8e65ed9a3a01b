#!/usr/bin/env bash
# PostgreSQL 15.18: pg_dump writes a view with CYCLE … TO … DEFAULT that PostgreSQL cannot restore.
#
# The grammar accepts only bare constants as the two cycle marks. pg_get_viewdef prints them as it
# prints any constant, so a string gets a cast, and the cast is a syntax error in that place.
# Integer marks need no cast and are restored.
#
# Observed (the marks in the dump, the error of the restore, the views that were restored):
#   TO 1 DEFAULT 0
#   TO 'y'::text DEFAULT 'n'::text
#   ERROR:  syntax error at or near "::"
#   numbered
set -euo pipefail
. "$(dirname "$0")/server.sh"

psql -XAtq <<'END'
CREATE DATABASE restored;
CREATE VIEW numbered AS
  WITH RECURSIVE r (n) AS (SELECT 0 UNION ALL SELECT (n + 1) % 3 FROM r)
  CYCLE n SET seen TO 1 DEFAULT 0 USING path SELECT n, seen FROM r;
CREATE VIEW worded AS
  WITH RECURSIVE r (n) AS (SELECT 0 UNION ALL SELECT (n + 1) % 3 FROM r)
  CYCLE n SET seen TO 'y' DEFAULT 'n' USING path SELECT n, seen FROM r;
END
$bin/pg_dump --no-owner >dump
{
  grep -o 'TO .* DEFAULT [^ ]*' dump
  psql -XAtq -d restored <dump 2>&1 | grep ERROR
  psql -XAtq -d restored -c "SELECT viewname FROM pg_views WHERE schemaname = 'public'"
} | tee seen
diff - seen <<'END'
TO 1 DEFAULT 0
TO 'y'::text DEFAULT 'n'::text
ERROR:  syntax error at or near "::"
numbered
END
