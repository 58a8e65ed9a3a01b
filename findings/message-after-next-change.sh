#!/usr/bin/env bash
# PostgreSQL 18.6: logical decoding outputs a transactional message after a change that followed it.
#
# A transaction's changes and messages should be decoded in the order in which it made them, and
# outbox designs rely on that. If pg_logical_emit_message is the last write of a subtransaction,
# such as a savepoint or a PL/pgSQL block with an EXCEPTION clause, the next row change can
# overtake it. The message is reported at the end of its WAL record, which is also the position of
# that change, and the merge of the subtransactions breaks the tie the wrong way.
#
# Observed, for INSERT 1, message, INSERT 2:
#   table public.t: INSERT: id[integer]:1
#   table public.t: INSERT: id[integer]:2
#   message: transactional: 1 prefix: p, sz: 7 content:between
set -euo pipefail
conda_version=18.6
. "$(dirname "$0")/server.sh"

$bin/psql -Xqc 'ALTER SYSTEM SET wal_level = logical'
"${as[@]}" $bin/pg_ctl -D "$dir/data" -l "$dir/log" -w restart >"$dir/restart"
$bin/psql -Xq -v ON_ERROR_STOP=1 >setup <<'END'
CREATE TABLE t (id int);
SELECT pg_create_logical_replication_slot('s', 'test_decoding');
BEGIN;
INSERT INTO t VALUES (1);
SAVEPOINT a;
SELECT pg_logical_emit_message(true, 'p', 'between');
RELEASE a;
INSERT INTO t VALUES (2);
COMMIT;
END
$bin/psql -XAtc "SELECT data FROM pg_logical_slot_get_changes('s', NULL, NULL) WHERE data ~ ':'" | tee seen
diff - seen <<'END'
table public.t: INSERT: id[integer]:1
table public.t: INSERT: id[integer]:2
message: transactional: 1 prefix: p, sz: 7 content:between
END
