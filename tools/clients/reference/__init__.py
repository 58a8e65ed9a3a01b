"""Runs a tool's workflow against Cairn and against a temporary PostgreSQL server, and compares them."""

import contextlib
import difflib
import os
import pathlib
import shutil
import socket
import subprocess
import sys
import tempfile

import psycopg

SHOP = pathlib.Path(__file__).with_name("shop.sql").read_text()


def compare(workflow):
    """Exits with a diff unless `workflow(port)` yields the same values for both servers."""
    with postgresql() as port:
        expected = transcript(workflow, port)
    found = transcript(workflow, sys.argv[1])
    if found != expected:
        sys.exit("\n".join(difflib.unified_diff(expected, found, "PostgreSQL", "Cairn", n=1, lineterm="")))


def transcript(workflow, port):
    """Runs `workflow` in an empty directory, and returns the lines that it yields."""
    with tempfile.TemporaryDirectory() as directory, contextlib.chdir(directory):
        return [line for value in workflow(port) for line in str(value).splitlines()]


def url(port, database):
    return f"postgresql://postgres@127.0.0.1:{port}/{database}"


def create_database(port, name, script=SHOP):
    """Creates a database, runs `script` in it, and returns the connection, which autocommits."""
    with psycopg.connect(url(port, "postgres"), autocommit=True) as connection:
        connection.execute(f"CREATE DATABASE {name}")
    connection = psycopg.connect(url(port, name), autocommit=True)
    connection.execute(script)
    return connection


def rows(connection, table):
    """Returns the rows of a table or subquery as sorted lines of text."""
    return "\n".join(sorted(row for (row,) in connection.execute(f"SELECT r::text FROM {table} r")))


def run(program, *arguments, status=0):
    """Runs a program of this virtual environment, checks its exit status, and returns its output."""
    command = [pathlib.Path(sys.executable).with_name(program), *arguments]
    done = subprocess.run(command, capture_output=True, text=True)
    assert done.returncode == status, f"{command}: exit status {done.returncode}\n{done.stdout}{done.stderr}"
    return done.stdout


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return listener.getsockname()[1]


@contextlib.contextmanager
def postgresql():
    """Runs the pinned PostgreSQL on a new data directory, and yields its port."""
    # The server refuses to run as root.
    user = "postgres" if os.getuid() == 0 else None
    with tempfile.TemporaryDirectory(dir="/tmp") as data:
        if user:
            shutil.chown(data, user)

        def call(program, *arguments):
            command = [f"{os.environ['PG_BIN']}/{program}", "-D", data, *arguments]
            subprocess.run(command, user=user, cwd=data, check=True, stdout=subprocess.DEVNULL)

        port = free_port()
        call("initdb", "-A", "trust", "-U", "postgres", "-E", "UTF8", "--locale=C", "--no-sync")
        call("pg_ctl", "-l", "log", "-o", f"-h 127.0.0.1 -p {port} -k '' -F -c TimeZone=UTC", "start")
        try:
            yield port
        finally:
            call("pg_ctl", "-m", "immediate", "stop")
