"""Packages a Linux binary of this machine as a Python wheel, and prints the wheel's file name.

Usage: build_wheel.py BINARY VERSION OUTPUT_DIRECTORY [LICENSE_FILE...]

The wheel (PEP 427) has no Python code: pip copies the binary to the environment's `bin` directory.
Needs readelf, and SOURCE_DATE_EPOCH for the time of the files.
"""

import base64
import hashlib
import os
import platform
import re
import stat
import subprocess
import sys
import time
import zipfile
from pathlib import Path

# Libraries that every manylinux system has.
SYSTEM_LIBRARY = re.compile(r"(lib(c|m|dl|rt|pthread|gcc_s|stdc\+\+)|ld-linux[\w-]*)\.so\.\d+")

# The newest symbol versions that a binary with each tag may use (PEP 600), oldest tag first. The
# limits are within those of auditwheel's policies for x86-64 and AArch64.
MAX_SYMBOL_VERSIONS = {
    "manylinux_2_34": {"GLIBC": (2, 34), "GLIBCXX": (3, 4, 29), "CXXABI": (1, 3, 13), "GCC": (7, 0, 0)},
    "manylinux_2_35": {"GLIBC": (2, 35), "GLIBCXX": (3, 4, 30), "CXXABI": (1, 3, 13), "GCC": (7, 0, 0)},
    "manylinux_2_36": {"GLIBC": (2, 36), "GLIBCXX": (3, 4, 30), "CXXABI": (1, 3, 13), "GCC": (7, 0, 0)},
}


def main(binary, version, output, *licenses):
    # Cargo's 1.0.0-rc.1 is Python's 1.0.0rc1 (PEP 440).
    version = re.sub(r"-(a|b|rc)(?:lpha|eta)?\.?", r"\1", version)
    if not re.fullmatch(r"[\d.]+((a|b|rc)\d+)?", version):
        sys.exit(f"version {version} is not a release or a numbered alpha, beta or rc")
    name, tag = f"cairn_db-{version}", f"py3-none-{platform_tag(binary)}"
    program, info = f"{name}.data/scripts/cairn", f"{name}.dist-info"
    files = {
        program: Path(binary).read_bytes(),
        **{f"{info}/licenses/{path.name}": path.read_bytes() for path in map(Path, licenses)},
        f"{info}/METADATA": (
            f"Metadata-Version: 2.1\nName: cairn-db\nVersion: {version}\nLicense: Apache-2.0\n"
            "Summary: Distributed SQL database compatible with PostgreSQL\n"
        ).encode(),
        f"{info}/WHEEL": f"Wheel-Version: 1.0\nGenerator: cairn\nRoot-Is-Purelib: false\nTag: {tag}\n".encode(),
    }
    record = "".join(f"{path},sha256={digest(data)},{len(data)}\n" for path, data in files.items())
    files[f"{info}/RECORD"] = f"{record}{info}/RECORD,,\n".encode()

    # ZIP cannot represent earlier times.
    modified = max(time.gmtime(int(os.environ["SOURCE_DATE_EPOCH"]))[:6], (1980, 1, 1, 0, 0, 0))
    wheel = Path(output, f"{name}-{tag}.whl")
    with zipfile.ZipFile(wheel, "w") as archive:
        for path, data in files.items():
            entry = zipfile.ZipInfo(path, modified)
            entry.external_attr = (stat.S_IFREG | (0o755 if path == program else 0o644)) << 16
            archive.writestr(entry, data, zipfile.ZIP_DEFLATED)
    print(wheel.name)


def platform_tag(binary):
    """Returns the oldest known manylinux tag that fits, or else a tag that promises no portability."""
    command = ["readelf", "--wide", "--dynamic", "--version-info", binary]
    elf = subprocess.check_output(command, text=True, env={**os.environ, "LC_ALL": "C"})
    libraries = re.findall(r"\(NEEDED\).*\[(.*)\]", elf)
    versions = re.findall(r"Name: (\S+) +Flags:", elf)
    if all(map(SYSTEM_LIBRARY.fullmatch, libraries)):
        for tag, limits in MAX_SYMBOL_VERSIONS.items():
            if all(is_within(version, limits) for version in versions):
                return f"{tag}_{platform.machine()}"
    print("no manylinux tag fits; the wheel is only for systems like this one", file=sys.stderr)
    return f"linux_{platform.machine()}"


def is_within(symbol_version, limits):
    match = re.fullmatch(r"([A-Z]+)_([\d.]+)", symbol_version)
    return match and tuple(map(int, match[2].split("."))) <= limits.get(match[1], ())


def digest(data):
    return base64.urlsafe_b64encode(hashlib.sha256(data).digest()).decode().rstrip("=")


if __name__ == "__main__":
    if len(sys.argv) < 4:
        sys.exit(__doc__)
    main(*sys.argv[1:])
