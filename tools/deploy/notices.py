#!/usr/bin/env python3
"""Prints the license notices of the third-party code and data in the `cairn` binary.

Cargo names the crates that the server depends on, and downloads any that are missing. Each is listed
with its authors, its license and all its license files, including those of the code that it bundles.
"""

import json
import pathlib
import re
import subprocess

ROOT = pathlib.Path(__file__).resolve().parents[2]
VENDORED = {
    "PostgreSQL": "sql/types/src/bootstrap/LICENSE",
    "uPlot": "server/src/http/console/assets/uplot/LICENSE",
}
LICENSE_FILE = re.compile(r"(un)?licen[sc]e|notice|copying|copyright", re.IGNORECASE)


def main():
    for name, path in VENDORED.items():
        print(f"==> {name} <==\n{(ROOT / path).read_text()}")
    crates = dependencies()
    for crate in crates:
        print(f"==> {crate['name']} {crate['version']} <==\nLicense: {crate['license']}")
        print("".join(f"Author: {author}\n" for author in crate["authors"]))
        # Some projects package their license with only one of their crates.
        siblings = [other for other in crates if crate["repository"] and origin(other) == origin(crate)]
        # Others have it only in another repository of the same authors.
        siblings += [other for other in crates if crate["authors"] and all(other[key] == crate[key] for key in ("authors", "license"))]
        files = next(filter(None, map(license_files, [crate, *siblings])), {})
        if not files and "Apache-2.0" not in crate["license"]:
            raise SystemExit(f"{crate['name']} has no license text")
        if not files:
            print("Used under the Apache License, Version 2.0, which is also Cairn's license.\n")
        for name, text in files.items():
            print(f"--- {name} ---\n{text}")


def dependencies():
    """Returns Cargo's metadata for the third-party crates that are linked into the server."""
    cargo = lambda command: subprocess.check_output(["cargo", *command.split(), "--locked"], cwd=ROOT, text=True)
    tree = cargo("tree -p cairn-server -e normal,no-proc-macro --prefix none")
    linked = {tuple(line.split()[:2]) for line in tree.splitlines()}
    crates = json.loads(cargo("metadata --format-version 1"))["packages"]
    return [crate for crate in crates if crate["source"] and (crate["name"], f"v{crate['version']}") in linked]


def origin(crate):
    return crate["repository"], crate["license"]


def license_files(crate):
    """Returns the text of each license file of a crate, by relative path."""
    directory = pathlib.Path(crate["manifest_path"]).parent
    paths = sorted(path for path in directory.rglob("*") if LICENSE_FILE.match(path.name) and path.is_file())
    texts = {path.relative_to(directory.parent): path.read_text(errors="replace") for path in paths if path.suffix != ".rs"}
    # RocksDB offers the GPL as an alternative, and LZ4 uses it for programs that are not linked.
    return {name: text for name, text in texts.items() if not text.lstrip().startswith("GNU ")}


if __name__ == "__main__":
    main()
