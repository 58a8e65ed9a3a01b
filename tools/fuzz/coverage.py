#!/usr/bin/env python3
"""Measures which lines of the replication and transaction code the simulator's search executes.

Usage: coverage.py CPU_MINUTES

It needs `llvm-profdata` and `llvm-cov` of the LLVM version that `rustc -vV` shows, for example from
conda-forge's `llvm-tools`. The lines that were not executed are marked in jepsen-out/coverage.txt.
"""

import json
import os
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
DIRECTORIES = ["raft/src", "txn/src", "server/src/cluster"]
LISTED_FILES = 25


def build():
    """Returns an instrumented simulator.

    Cargo runs this script again as the wrapper of rustc for the crates of the workspace, and keeps
    their artifacts apart. All of them are instrumented, because generic and async functions are
    compiled in the crate that calls them.
    """
    environment = {**os.environ, "RUSTC_WORKSPACE_WRAPPER": str(Path(__file__).resolve())}
    command = [ROOT / ".ci/cargo", "build", "--profile", "measure", "-p", "cairn-jepsen", "--bin", "cairn-jepsen"]
    command += ["--features", "injected-bugs", "--message-format", "json-render-diagnostics"]
    output = subprocess.run(command, cwd=ROOT, env=environment, check=True, stdout=subprocess.PIPE).stdout
    return next(path for line in output.splitlines() if (path := json.loads(line).get("executable")))


def report(binary, profile, out):
    """Prints the coverage of each directory, and of the files with the most lines that did not run."""
    sources = [f"-instr-profile={profile}", binary, *(str(ROOT / directory) for directory in DIRECTORIES)]
    with open(out / "coverage.txt", "w") as listing:
        subprocess.run(["llvm-cov", "show", "-show-instantiations=false", *sources], check=True, stdout=listing)
    summary = json.loads(subprocess.check_output(["llvm-cov", "export", "-summary-only", *sources]))
    files = {os.path.relpath(file["filename"], ROOT): file["summary"]["lines"] for file in summary["data"][0]["files"]}
    most_missed = sorted(files, key=lambda name: files[name]["covered"] - files[name]["count"])[:LISTED_FILES]
    for prefix in ["", *DIRECTORIES, *most_missed]:
        selected = [lines for name, lines in files.items() if name.startswith(prefix)]
        count, covered = (sum(lines[key] for lines in selected) for key in ("count", "covered"))
        print(f"{covered / count:6.1%} of {count:6} lines  {prefix or 'total'}")


def main():
    if len(sys.argv) > 2 and Path(sys.argv[1]).name == "rustc":
        is_build_script = "build_script_build" in sys.argv or "proc-macro" in sys.argv
        flags = [] if is_build_script else ["-Cinstrument-coverage", "-Copt-level=1"]
        os.execvp(sys.argv[1], sys.argv[1:] + flags)
    if len(sys.argv) != 2 or not sys.argv[1].isdigit():
        sys.exit(__doc__)
    binary, out = build(), ROOT / "jepsen-out"
    out.mkdir(exist_ok=True)
    raw, profile = out / "coverage.profraw", out / "coverage.profdata"
    search = [binary, "search", "--revision", "coverage", "--cpu-minutes", sys.argv[1]]
    searched = subprocess.run(search, cwd=ROOT, env={**os.environ, "LLVM_PROFILE_FILE": str(raw)})
    subprocess.run(["llvm-profdata", "merge", "-sparse", raw, "-o", profile], check=True)
    report(binary, profile, out)
    sys.exit(searched.returncode)


if __name__ == "__main__":
    main()
