#!/usr/bin/env python3
"""Runs the client compatibility tests, each against a new node.

Usage: run.py BINARY [--cluster] [CLIENT…]

With --cluster, each test gets a new cluster of three nodes, and connects to one without a lease.

Each test is a file in this directory that takes the node's port. .ci/clients installs the packages
from PyPI and npm, .ci/postgresql the server, and .ci/postgis GDAL. The others come from Debian, and
a missing one fails its test:
apt install golang-github-jackc-pgx-v4-dev golang-github-jinzhu-gorm-dev golang-go haproxy
libdbd-pg-perl libhibernate3-java libjavassist-java libpostgresql-jdbc-java libpq-dev libslf4j-java
odbc-postgresql pgbouncer pgcopydb php-cli php-doctrine-dbal php-pgsql postgresql ruby-activerecord ruby-pg
ruby-sequel sqitch
"""

import os
import pathlib
import subprocess
import sys

sys.path.append(str(pathlib.Path(__file__).resolve().parents[1] / "bench"))
import launcher

HERE = pathlib.Path(__file__).resolve().parent
JARS = """postgresql hibernate3 hibernate-core hibernate-commons-annotations slf4j-api slf4j-nop dom4j
javassist antlr commons-collections3 geronimo-jta-1.2-spec geronimo-jpa_2.0_spec""".split()
CLASSES = ":".join(f"/usr/share/java/{jar}.jar" for jar in JARS)
VECTOR_CLIENTS = {"langchain_store", "llama_index_store", "pgvector_codecs"}
SPATIAL_CLIENTS = {"geoalchemy", "geodjango", "ogr2ogr"}
TOOL_CLIENTS = {"liquibase", "pgadmin4_browser", "pgcopydb", "postgrest"}
STREAM_CLIENTS = {"clickhouse", "tap_postgres"}
DATA_CLIENTS = {"dbt_build", "ibis_frames", "pgqueuer_jobs", "postgraphile", "results_dbdiff"}
# Applications whose dependencies need an environment of their own.
APPLICATIONS = {
    "n8n_workflow": "n8n",
    "pg_anon_dump": "anonymizer",
    "pgmq_queue": "extensions",
    "smart_drivers": "yugabyte",
    "zero_replica": "zero",
}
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


def run_client(server, path, environment, clients):
    """Runs one test against `server`. Returns "ok", or the output of a failure."""
    try:
        with server as port:
            program = [word.format(clients=clients) if "{clients}" in word else word for word in PROGRAMS[path.suffix]]
            command = [*program, str(path), port]
            done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=900)
            return done.stdout + done.stderr + f"exit status {done.returncode}" if done.returncode else "ok"
    except (OSError, subprocess.TimeoutExpired) as error:
        return str(error)


def install(script, *arguments):
    """Runs an installation script of .ci, and returns the directory that it prints."""
    return subprocess.check_output([HERE.parents[1] / ".ci" / script, *arguments], text=True).strip()


def main():
    binary, *names = [word for word in sys.argv[1:] if word != "--cluster"]
    failed = 0
    for name, path in files().items():
        if names and name not in names:
            continue
        packages = "vector" if name in VECTOR_CLIENTS else "tools" if name in TOOL_CLIENTS else APPLICATIONS.get(name, "all")
        packages = "spatial" if name in SPATIAL_CLIENTS else packages
        clients = install("clients", "streams" if name in STREAM_CLIENTS else "data" if name in DATA_CLIENTS else packages)
        environment = os.environ | {
            "CAIRN_BINARY": binary,
            "CAIRN_CLIENTS": clients,
            "PG_BIN": install("postgresql", "install"),
            "GDAL_BIN": install("postgis") if name in SPATIAL_CLIENTS else "",
            "NODE_PATH": f"{clients}/node/node_modules",
            "PATH": f"{clients}/nodejs/bin:{os.environ['PATH']}",
            "GO111MODULE": "off",
            "GOPATH": "/usr/share/gocode",
        }
        server = launcher.temporary_cluster(binary, 3 if "--cluster" in sys.argv else 1)
        outcome = run_client(server, path, environment, clients)
        is_failure = outcome != "ok"
        print(f"{name}: {'FAILED' if is_failure else outcome}", flush=True)
        if is_failure:
            failed += 1
            print("\n".join("    " + line for line in outcome.splitlines()[-30:]), flush=True)
    sys.exit(1 if failed else 0)


if __name__ == "__main__":
    main()
