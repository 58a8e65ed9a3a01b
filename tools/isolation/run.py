#!/usr/bin/env python3
"""Runs PostgreSQL's isolation specs with isolationtester and compares with the expected output.

Usage: run.py [--no-retries] [--shipping MODE] BINARY FOLDER [SPEC…]

FOLDER is src/test/isolation in the sources of the release that `.ci/postgresql` pins, and
`make postgresql` installs its tester. Sessions default to READ COMMITTED, as in PostgreSQL.
Output that differs is saved in FOLDER/results, for `diff` with FOLDER/expected.

`differing.txt` lists the specs that differ, with reasons. The run fails if that list is out of
date. `--no-retries` turns off automatic retries, and then the specs marked `*` must match.
`--shipping` connects to a node without the lease, with that value of `cairn.statement_shipping`.
"""

import argparse
import functools
import os
import pathlib
import re
import subprocess
import sys

sys.path.append(str(pathlib.Path(__file__).resolve().parents[1] / "bench"))
import launcher

ROOT = pathlib.Path(__file__).resolve().parents[2]
DIFFERING = pathlib.Path(__file__).with_name("differing.txt")
# Some specs refer to the database by name.
DATABASE = "isolation_regression"
# Timeouts in seconds. A step may wait for twice STEP_LIMIT.
SPEC_LIMIT = 20
STEP_LIMIT = 3


@functools.cache
def tester():
    """Returns the path of the pinned release's isolationtester."""
    programs = subprocess.check_output([ROOT / ".ci/postgresql"], text=True).strip()
    libraries = subprocess.check_output([f"{programs}/pg_config", "--pkglibdir"], text=True).strip()
    return f"{libraries}/pgxs/src/test/isolation/isolationtester"


def output(port, spec, retries, shipping):
    """Runs a spec in a new database and returns the tester's output."""
    server = f"host=127.0.0.1 port={port} user=postgres"
    recreate = ["-c", f"DROP DATABASE IF EXISTS {DATABASE} WITH (FORCE)", "-c", f"CREATE DATABASE {DATABASE}"]
    subprocess.run(["psql", "-qX", f"{server} dbname=postgres", *recreate], check=True, capture_output=True)
    environment = os.environ | {
        "PGOPTIONS": r"-c default_transaction_isolation=read\ committed -c datestyle=Postgres,MDY"
        f" -c cairn.retry_conflicts={retries} -c cairn.statement_shipping={shipping or 'auto'}",
        "PG_TEST_TIMEOUT_DEFAULT": str(STEP_LIMIT),
    }
    streams = {"input": spec.read_bytes(), "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    try:
        return subprocess.run([tester(), f"{server} dbname={DATABASE}"], env=environment, timeout=SPEC_LIMIT, **streams).stdout
    except subprocess.TimeoutExpired as timeout:
        return (timeout.stdout or b"") + b"timed out\n"


def is_as_expected(folder, name, found):
    """Returns whether `found` matches one of the spec's expected outputs, and saves it if not."""
    expected = [path for pattern in (f"{name}.out", f"{name}_[0-9].out") for path in (folder / "expected").glob(pattern)]
    result = folder / "results" / f"{name}.out"
    result.unlink(missing_ok=True)
    if any(path.read_bytes() == found for path in expected):
        return True
    result.write_bytes(found)
    return False


def reasons(retries, is_remote):
    """Returns the reason for each known difference, by spec name."""
    lines = [line for line in DIFFERING.read_text().splitlines() if line and not line.startswith("#")]
    listed = (line.split(maxsplit=1) for line in lines)
    applies = {"*": retries, "+": is_remote}
    return {name.rstrip("*+"): why for name, why in listed if applies.get(name[-1], True)}


def main():
    parser = argparse.ArgumentParser(usage=__doc__)
    parser.add_argument("--no-retries", action="store_true")
    parser.add_argument("--shipping", choices=["auto", "off", "force", "random"])
    parser.add_argument("binary")
    parser.add_argument("folder", type=pathlib.Path)
    parser.add_argument("names", nargs="*")
    args = parser.parse_args()
    retries, folder, names = not args.no_retries, args.folder, args.names
    names = names or re.findall(r"^test: (\S+)", (folder / "isolation_schedule").read_text(), re.M)
    (folder / "results").mkdir(exist_ok=True)
    known, same, surprises = reasons(retries, bool(args.shipping)), 0, []
    with launcher.temporary_cluster(args.binary, 2 if args.shipping else 1) as port:
        for name in names:
            is_same = is_as_expected(folder, name, output(port, folder / "specs" / f"{name}.spec", retries, args.shipping))
            same += is_same
            if is_same == (name in known):
                surprises.append(name)
                verdict = "UNEXPECTED MATCH" if is_same else "UNEXPECTED DIFFERENCE"
            else:
                verdict = "ok" if is_same else f"differs: {known[name]}"
            print(f"{name}: {verdict}", flush=True)
    print(f"{same} of {len(names)} specs match")
    if surprises:
        sys.exit(f"results disagree with {DIFFERING.name}: {', '.join(surprises)}")


if __name__ == "__main__":
    main()
