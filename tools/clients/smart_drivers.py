"""YugabyteDB's forks of psycopg and psycopg2, which find the nodes with yb_servers().

Starts its own cluster from CAIRN_BINARY. The drivers tell nodes apart only by their hosts.
"""

import contextlib
import os
import pathlib
import sys
import tempfile

import psycopg
import psycopg2

sys.path.append(str(pathlib.Path(__file__).resolve().parents[1] / "bench"))
import launcher  # noqa: E402

PORT = 24442
DRIVERS = {psycopg: "load_balance_hosts=true", psycopg2: "load_balance=true"}


def check(driver, options, expected):
    """Writes a row through each of 6 connections, which must be spread evenly over `expected`."""
    settings = f"host={nodes[0].host} port={PORT} user=postgres dbname=postgres {DRIVERS[driver]} {options}"
    clients = [driver.connect(settings) for _ in range(6)]
    for client in clients:
        client.cursor().execute("INSERT INTO writes VALUES (host(inet_server_addr()))")
        client.commit()
    for client in clients:
        client.close()
    found = admin.execute("SELECT host, count(*) FROM writes GROUP BY 1 ORDER BY 1").fetchall()
    assert found == [(node.host, 6 // len(expected)) for node in expected], (settings, found)
    admin.execute("DELETE FROM writes")


with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as cleanup:
    binary = os.environ["CAIRN_BINARY"]
    nodes = [launcher.Node(binary, f"{folder}/{n}", [f"--locality=region=eu,zone=z{n}"], PORT, host=f"127.0.1.{n}") for n in "123"]
    cluster = launcher.Cluster(nodes)
    cleanup.callback(cluster.kill)
    cluster.start()
    admin = psycopg.connect(host=nodes[0].host, port=PORT, user="postgres", autocommit=True)
    admin.execute("CREATE TABLE writes (host text)")
    for driver in DRIVERS:
        check(driver, "", nodes)
        check(driver, "topology_keys=default.eu.z2", nodes[1:2])
    nodes[2].kill()
    for driver in DRIVERS:
        check(driver, "", nodes[:2])
