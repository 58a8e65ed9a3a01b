#!/usr/bin/env bash
# PostgreSQL 15.18: the CHECK constraint of a domain ignores the domain's COLLATE clause.
#
# One would expect VALUE to compare like any value of the domain. It has the collation of the base
# type instead. A case-insensitive domain that forbids 'admin' therefore accepts 'ADMIN', and the
# accepted value equals 'admin'. The manual's page on CREATE DOMAIN does not mention this.
#
# Observed:
#   accepted: ADMIN, satisfies the condition: false
set -euo pipefail
. "$(dirname "$0")/server.sh"

$bin/psql -XAtq <<'END' | tee seen
CREATE COLLATION no_case (provider = icu, locale = 'und-u-ks-level2', deterministic = false);
CREATE DOMAIN login AS text COLLATE no_case CHECK (VALUE <> 'admin');
CREATE TABLE users (name login);
INSERT INTO users VALUES ('ADMIN');
SELECT 'accepted: ' || name || ', satisfies the condition: ' || (name <> 'admin') FROM users;
END
diff - seen <<'END'
accepted: ADMIN, satisfies the condition: false
END
