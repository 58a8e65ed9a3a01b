#!/usr/bin/env bash
# RocksDB through rocksdict 0.3.29: a file that is ingested by a move is not in the page cache. A
# flushed file of the same size is.
#
# Both are written with buffered I/O and default options, so both should be cached afterwards.
# However, SstFileWriter tells Linux to drop its pages. Only an argument of the C++ constructor
# turns that off. The C API, and thus the bindings on it, have no such argument. The first scan
# after a bulk load therefore reads from the disk. Run this on a file system other than tmpfs.
#
# Observed:
#   flushed: cached
#   ingested: not cached
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
python3 -m pip install --quiet --disable-pip-version-check --target lib rocksdict==0.3.29

PYTHONPATH=lib python3 - <<'END' | tee seen
import glob, os, subprocess
from rocksdict import IngestExternalFileOptions, Rdict, SstFileWriter

def fill(target):
    for n in range(20000):
        target[b"%08d" % n] = os.urandom(1000)

def report(name):
    [file] = glob.glob(f"{name}/*.sst")
    resident = int(subprocess.check_output(["fincore", "-bno", "RES", file]))
    print(f"{name}:", "cached" if resident > os.path.getsize(file) / 2 else "not cached")

db = Rdict("flushed")
fill(db)
db.flush()
report("flushed")

writer, options, db = SstFileWriter(), IngestExternalFileOptions(), Rdict("ingested")
writer.open("rows.sst")
fill(writer)
writer.finish()
options.set_move_files(True)
db.ingest_external_file(["rows.sst"], options)
report("ingested")
END
diff - seen <<'END'
flushed: cached
ingested: not cached
END
