#!/usr/bin/env python3
"""Runs the client compatibility tests, each against a new node.

Usage: run.py BINARY [CLIENT…]

Each test is a file in this directory that takes the node's port. .ci/clients installs the packages
from PyPI and npm, and .ci/postgresql the servers. The others come from Debian, and a missing one
fails its test:
apt install gdal-bin golang-github-jackc-pgx-v4-dev golang-github-jinzhu-gorm-dev golang-go
libdbd-pg-perl libhibernate3-java libjavassist-java libpostgresql-jdbc-java libpq-dev libslf4j-java
odbc-postgresql pgbouncer php-cli php-doctrine-dbal php-pgsql postgresql ruby-activerecord ruby-pg
ruby-sequel sqitch
"""

import os
import pathlib
import re
import subprocess
import sys
import tempfile

HERE = pathlib.Path(__file__).resolve().parent
JARS = """postgresql hibernate3 hibernate-core hibernate-commons-annotations slf4j-api slf4j-nop dom4j
javassist antlr commons-collections3 geronimo-jta-1.2-spec geronimo-jpa_2.0_spec""".split()
CLASSES = ":".join(f"/usr/share/java/{jar}.jar" for jar in JARS)
VECTOR_CLIENTS = {"langchain_store", "llama_index_store", "pgvector_codecs"}
PROGRAMS = {
    ".py": ["{clients}/py/bin/python"],
    ".mjs": ["node"],
    ".cjs": ["node"],
    ".rb": ["ruby"],
    ".pl": ["perl"],
    ".php": ["php"],
    ".java": ["java", "--add-opens", "java.base/java.lang=ALL-UNNAMED", "-cp", CLASSES],
    ".go": ["go", "run"],
    ".sh": ["bash"],
}


def files():
    """Returns the paths of the tests by client name."""
    found = {path.stem.lower(): path for path in HERE.iterdir() if path.suffix in PROGRAMS and path.name != "run.py"}
    return dict(sorted(found.items()))


def run_client(binary, path, environment, clients):
    """Runs one test. Returns its output if it failed, otherwise None."""
    with tempfile.TemporaryDirectory() as store:
        start = [binary, "start", "--store", store, "--sql-addr", "127.0.0.1:0", "--rpc-addr", "127.0.0.1:0"]
        node = subprocess.Popen([*start, "--http-addr", "none"], stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True)
        try:
            banner = next(line for line in node.stdout if "connect " in line)
            port = re.search(r"-p (\d+)", banner).group(1)
            program = [word.format(clients=clients) if "{clients}" in word else word for word in PROGRAMS[path.suffix]]
            command = [*program, str(path), port]
            done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=900)
            return done.stdout + done.stderr + f"exit status {done.returncode}" if done.returncode else None
        except (OSError, subprocess.TimeoutExpired) as error:
            return str(error)
        finally:
            node.terminate()
            node.wait()


def install(script, *arguments):
    """Runs an installation script of .ci, and returns the directory that it prints."""
    return subprocess.check_output([HERE.parents[1] / ".ci" / script, *arguments], text=True).strip()


def main():
    binary, *names = sys.argv[1:]
    failed = 0
    for name, path in files().items():
        if names and name not in names:
            continue
        packages = "vector" if name in VECTOR_CLIENTS else "all"
        clients = install("clients", packages)
        environment = os.environ | {
            "CAIRN_CLIENTS": clients,
            "PG15_BIN": install("postgresql", "install", "15"),
            "PG18_BIN": install("postgresql", "install", "18"),
            "NODE_PATH": f"{clients}/node/node_modules",
            "GO111MODULE": "off",
            "GOPATH": "/usr/share/gocode",
        }
        failure = run_client(binary, path, environment, clients)
        print(f"{name}: {'ok' if failure is None else 'FAILED'}", flush=True)
        if failure is not None:
            failed += 1
            print("\n".join("    " + line for line in failure.splitlines()[-30:]), flush=True)
    sys.exit(1 if failed else 0)


if __name__ == "__main__":
    main()
