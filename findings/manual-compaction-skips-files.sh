#!/usr/bin/env bash
# RocksDB 11.8.1: a manual compaction of all keys can leave files of the last level untouched.
#
# The last level has a file with the key a and one with z, and level 0 has m. The compaction filter
# drops a and z. Each of the three modes below promises to compact the last level, so only m should
# remain. However, the two modes that skip the compaction's own output stop at the new file with m.
#
# Observed:
#   kIfHaveCompactionFilter: m z
#   kForce: m
#   kForceOptimized: m z
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
micromamba create -q -y -p "$work/env" --override-channels -c conda-forge 'rocksdb=11.8.1=*_default'

cat > main.c <<'END'
#include <rocksdb/c.h>
#include <stdio.h>

static int is_filtering;
static unsigned char filter(void *state, int level, const char *key, size_t key_size, const char *value,
                            size_t size, char **new_value, size_t *new_size, unsigned char *changed) {
  return is_filtering && *key != 'm';
}
static const char *name(void *state) { return "filter"; }

int main(void) {
  const char *modes[] = {"kSkip", "kIfHaveCompactionFilter", "kForce", "kForceOptimized"};
  char *error = NULL;
  for (int mode = 1; mode < 4; mode++) {
    rocksdb_options_t *options = rocksdb_options_create();
    rocksdb_options_set_create_if_missing(options, 1);
    rocksdb_options_set_compaction_filter(options, rocksdb_compactionfilter_create(NULL, NULL, filter, name));
    rocksdb_t *db = rocksdb_open(options, modes[mode], &error);
    rocksdb_compactoptions_t *compaction = rocksdb_compactoptions_create();
    for (const char *key = "azm"; *key; key++) {
      is_filtering = *key == 'm';
      rocksdb_put(db, rocksdb_writeoptions_create(), key, 1, "", 0, &error);
      rocksdb_compactoptions_set_bottommost_level_compaction(compaction, is_filtering ? mode : 0);
      rocksdb_compact_range_opt(db, compaction, NULL, 0, NULL, 0);
    }
    printf("%s:", modes[mode]);
    rocksdb_iterator_t *keys = rocksdb_create_iterator(db, rocksdb_readoptions_create());
    size_t size;
    for (rocksdb_iter_seek_to_first(keys); rocksdb_iter_valid(keys); rocksdb_iter_next(keys))
      printf(" %c", *rocksdb_iter_key(keys, &size));
    puts("");
    rocksdb_iter_destroy(keys);
    rocksdb_close(db);
  }
  return error != NULL;
}
END
cc main.c -Ienv/include -Lenv/lib -Wl,-rpath,"$work/env/lib" -lrocksdb
./a.out | tee seen
diff - seen <<'END'
kIfHaveCompactionFilter: m z
kForce: m
kForceOptimized: m z
END
