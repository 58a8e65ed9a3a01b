#!/usr/bin/env bash
# BOLT 22.1.8: with --instrumentation-sleep-time, no profile is written when the program ends.
#
# The option's help says that 0 writes the profile only at the end, which suggests that other values
# write it periodically as well. They write it only periodically. A program that exits normally
# before the first interval leaves an empty file, and no warning.
#
# Observed, for a program that runs for 2 s:
#   interval 0: profile
#   interval 60: empty
set -euo pipefail
. "$(dirname "$0")/bolt.sh"

printf '#include <unistd.h>\nint main(void) { for (int i = 0; i < 2; i++) sleep(1); }\n' > program.c
cc -Wl,--emit-relocs -o program program.c
for interval in 0 60; do
  bolt program -o counting --instrument --instrumentation-file="$PWD/profile$interval" \
    --instrumentation-sleep-time=$interval > log 2>&1
  # The pipe stays open until the process that writes the profile has ended too.
  ./counting | cat
  echo "interval $interval: $([ -s profile$interval ] && echo profile || echo empty)"
done | tee seen
diff - seen << 'END'
interval 0: profile
interval 60: empty
END
