"""libpq, pgjdbc, asyncpg, HAProxy and PgBouncer with the settings of docs/user/failover.md.

Starts its own cluster from CAIRN_BINARY. Each client must write while the first node is frozen,
killed or drained. The nodes share a port on different addresses, as PgBouncer requires.
"""

import asyncio
import contextlib
import itertools
import os
import pathlib
import re
import signal
import subprocess
import sys
import tempfile
import time

import asyncpg
import psycopg

ROOT = pathlib.Path(__file__).resolve().parents[2]
sys.path.append(str(ROOT / "tools/bench"))
import launcher  # noqa: E402

PORT, HAPROXY_PORT, PGBOUNCER_PORT = 24432, launcher.free_port(), launcher.free_port()
DETECTION_SECONDS = 4
LIMIT_SECONDS = 14  # less than the default timeouts of PgBouncer
JAVA = """class Run { public static void main(String[] args) throws Exception {
    java.sql.DriverManager.getConnection(args[0]).createStatement().execute(args[1]); } }"""


def settings(heading):
    """Returns the code block under a heading, with the addresses of this test."""
    block = re.search(rf"## {heading}\n.*?```\w+\n(.*?)```", (ROOT / "docs/user/failover.md").read_text(), re.S)[1]
    block = block.replace(":5432", f":{HAPROXY_PORT}").replace("26432", str(PORT)).replace("26434", str(PORT + 2))
    return re.sub(r"db(\d)", r"127.0.1.\1", block).replace("shop", "postgres")


def run(*command):
    subprocess.run(command, check=True, timeout=LIMIT_SECONDS)


def with_libpq(sql):
    run("psql", "-Xqc", sql, settings("libpq").strip())


def with_pgjdbc(sql):
    run("java", "-cp", f"/usr/share/java/postgresql.jar:{folder}", "Run", settings("pgjdbc").strip(), sql)


def open_pool():
    names = {"asyncio": asyncio, "asyncpg": asyncpg}
    exec(settings("asyncpg"), names)
    return names["open_pool"]()


def with_asyncpg(sql):
    async def write():
        async with await open_pool() as pool:
            await pool.execute(sql)

    asyncio.run(asyncio.wait_for(write(), LIMIT_SECONDS))


async def drain_under_load():
    """The pool resets a connection after each write, and reports a failure of that as the write's."""
    ids, acknowledged, errors, done = itertools.count(), set(), {}, asyncio.Event()

    async def write():
        while not done.is_set():
            number = next(ids)
            try:
                await pool.execute("INSERT INTO pooled SELECT $1, inet_server_addr() FROM pg_sleep(0.05)", number)
                acknowledged.add(number)
            except (OSError, asyncpg.PostgresError, asyncpg.InterfaceError, asyncpg.InternalClientError) as error:
                errors[number] = error

    async with await open_pool() as pool:
        await pool.execute("CREATE TABLE pooled (id int PRIMARY KEY, node inet)")
        writers = asyncio.gather(*(write() for _ in range(pool.get_max_size())))
        await asyncio.sleep(1)
        await asyncio.to_thread(cluster.cli, "node", "drain", "1")
        await asyncio.sleep(1)
        done.set()
        await writers
        stored = dict(await pool.fetch("SELECT id, host(node) FROM pooled"))
    print(f"draining, asyncpg: {len(acknowledged)} writes, {len(errors)} errors", flush=True)
    assert stored.keys() == acknowledged, {number: errors.get(number) for number in stored.keys() ^ acknowledged}
    assert set(stored.values()) == {nodes[0].host, nodes[1].host}, set(stored.values())


def connect(port, host="127.0.0.1"):
    return psycopg.connect(host=host, port=port, user="postgres", connect_timeout=LIMIT_SECONDS)


def through_proxy(port, sql):
    """Keeps 3 transactions open at once, so that the proxy comes to each node."""
    with connect(port) as first, connect(port) as second, connect(port) as third:
        first.execute("SELECT")
        second.execute("SELECT")
        third.execute(sql)


def with_haproxy(sql):
    through_proxy(HAPROXY_PORT, sql)


def with_pgbouncer(sql):
    through_proxy(PGBOUNCER_PORT, sql)


def check(fault, listed):
    time.sleep(DETECTION_SECONDS)
    clients = [with_asyncpg, with_haproxy, with_libpq, with_pgbouncer, with_pgjdbc]
    for client in clients:
        began = time.monotonic()
        client(f"INSERT INTO writes VALUES ('{fault}', '{client.__name__}')")
        print(f"{fault}, {client.__name__}: {time.monotonic() - began:.1f} s", flush=True)
        assert time.monotonic() - began < LIMIT_SECONDS
    with connect(PORT, nodes[2].host) as direct:
        found = direct.execute("SELECT client FROM writes WHERE fault = %s ORDER BY 1", [fault]).fetchall()
        assert found == [(client.__name__,) for client in clients], found
        found = direct.execute("SELECT host FROM yb_servers()").fetchall()
        assert found == [(node.host,) for node in listed], found


with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as cleanup:
    folder = pathlib.Path(folder)
    folder.chmod(0o755)
    binary = os.environ["CAIRN_BINARY"]
    nodes = [launcher.Node(binary, folder / n, (), PORT, folder / f"{n}.log", f"127.0.1.{n}") for n in "123"]
    cluster = launcher.Cluster(nodes)
    cleanup.callback(cluster.kill)
    cluster.start()
    with_libpq("CREATE TABLE writes (fault text, client text)")

    (folder / "Run.java").write_text(JAVA)
    subprocess.run(["javac", folder / "Run.java"], check=True)
    (folder / "haproxy.cfg").write_text(settings("HAProxy"))
    (folder / "users").write_text('"postgres" ""\n')
    local = ["listen_addr = 127.0.0.1", f"listen_port = {PGBOUNCER_PORT}", "unix_socket_dir =", "auth_type = trust"]
    # Without a lifetime, each transaction needs a new connection.
    local += [f"auth_file = {folder}/users", "server_lifetime = 0", "user = nobody" if os.getuid() == 0 else ""]
    (folder / "pgbouncer.ini").write_text(settings("PgBouncer") + "\n".join(local))
    for command in [["haproxy", "-q", "-f", folder / "haproxy.cfg"], ["pgbouncer", "-q", folder / "pgbouncer.ini"]]:
        cleanup.callback(subprocess.Popen(command).kill)

    check("healthy", nodes)
    nodes[0].process.send_signal(signal.SIGSTOP)
    check("frozen", nodes[1:])
    nodes[0].kill()
    check("killed", nodes[1:])
    nodes[0].launch(nodes[1:])
    nodes[0].wait_until_serving()
    check("restarted", nodes)
    asyncio.run(drain_under_load())
    check("drained", nodes[1:])
