#!/usr/bin/env python3
"""Runs every property test once for each of ROUNDS consecutive seeds. Run by `make properties`.

Usage: properties.py FIRST_SEED ROUNDS
"""

import os
import pathlib
import re
import subprocess
import sys

ROOT = pathlib.Path(__file__).resolve().parents[2]
# The indentation, name and remainder of a test function.
TEST = re.compile(r"^( *)#\[test\].*?fn (\w+)(\(.*?^\1\})", re.MULTILINE | re.DOTALL)


def property_tests():
    """Yields the names of the tests that have parameters, as in `proptest!`, or call a runner."""
    for top in "kv", "raft", "txn", "sql", "server", "jepsen":
        for path in (ROOT / top).rglob("*.rs"):
            for _, name, rest in TEST.findall(path.read_text()):
                if not rest.startswith("()") or "proptest!" in rest or "TestRunner" in rest:
                    yield name


def main():
    first, rounds = map(int, sys.argv[1:]) if len(sys.argv) == 3 else sys.exit(__doc__)
    selection = f"test(/(^|::)({'|'.join(property_tests())})$/)"
    # `--lib` adds the unit tests that a plain `cargo test` omits.
    options = "--workspace --lib --tests --run-ignored all --no-fail-fast --status-level fail"
    command = f".ci/cargo nextest run {options} -E".split()
    failed = []
    for seed in map(str, range(first, first + rounds)):
        print(f"PROPTEST_RNG_SEED={seed}", flush=True)
        if subprocess.run([*command, selection], cwd=ROOT, env=os.environ | {"PROPTEST_RNG_SEED": seed}).returncode:
            failed.append(seed)
    if failed:
        sys.exit(f"failed seeds: {' '.join(failed)}")


if __name__ == "__main__":
    main()
