#!/usr/bin/env bash
# conda-forge's PostgreSQL 15.18 has no ICU collations, although its environment contains ICU.
#
# Debian's 15.18 and conda-forge's 18.6 both have them, and installing this package also installs
# the `icu` package, so one would expect the same here. But ICU comes in only for other libraries:
# the server is configured without --with-icu, which became the default in version 16. A test suite
# that moves from one build of 15.18 to the other loses every "…-x-icu" collation.
#
# Observed:
#   icu is installed
#   0
#   ERROR:  ICU is not supported in this build
set -euo pipefail
conda_version=15.18
. "$(dirname "$0")/server.sh"

{
  ls conda/conda-meta/icu-* > /dev/null && echo "icu is installed"
  $bin/psql -XqAt -c "SELECT count(*) FROM pg_collation WHERE collprovider = 'i'" \
    -c "CREATE COLLATION english (provider = icu, locale = 'en')" 2>&1 || :
} | tee seen
diff - seen <<'END'
icu is installed
0
ERROR:  ICU is not supported in this build
END
