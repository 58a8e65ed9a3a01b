"""The workloads of the soak test. Each keeps its live data at a constant size.

Every write is conditional on a version number that only its client advances, and is repeated until
it is acknowledged. It therefore takes effect exactly once, even after an unknown outcome, and each
workload knows exactly which rows its tables must have. A check that fails raises AssertionError.
"""

import collections
import hashlib
import heapq
import itertools
import math
import random
import threading
import time

import psycopg
from soak_report import ROLLED_BACK


class Client:
    """A session that retries. It changes its node now and then, unless it is given one."""

    schema = "CREATE TABLE clients (id text PRIMARY KEY, version int)"

    def __init__(self, name, cluster, journal, node=None):
        self.name, self.cluster, self.journal, self.fixed_node = name, cluster, journal, node
        self.connection, self.expiry = None, 0
        # Whether an earlier attempt of the current operation may have committed.
        self.is_uncertain = False
        self.commits = 0

    def reconnect(self):
        if self.connection:
            self.connection.close()
        while True:
            self.node = self.fixed_node or random.choice(self.cluster.nodes)
            try:
                self.connection, self.process = self.node.connect(), self.node.process
                self.expiry = math.inf if self.fixed_node else time.monotonic() + random.uniform(0, 20)
                return
            except psycopg.OperationalError:
                self.journal.count(self.name, "no connection")
                time.sleep(0.2)

    def retry(self, work):
        """Calls `work` with a connection until it raises no SQL error, and returns its result."""
        self.is_uncertain = False
        for attempt in itertools.count():
            if time.monotonic() > self.expiry or self.connection.closed:
                self.reconnect()
            pauses = self.node.pauses
            try:
                return work(self.connection)
            except psycopg.Error as error:
                was_stopped = not self.node.should_run or self.node.process is not self.process
                self.journal.error(self.name, error, self.node.name, was_stopped, self.node.pauses != pauses)
                if error.sqlstate not in ROLLED_BACK:
                    self.is_uncertain, self.expiry = True, 0
                time.sleep(random.uniform(0, 0.01 * 2 ** min(attempt, 8)))

    def query(self, statement, parameters=None):
        return self.retry(lambda connection: connection.execute(statement, parameters).fetchall())

    def check_already_written(self, table, key, version):
        """Checks why a write of `version` has not found the preceding version."""
        found = self.connection.execute(f"SELECT version FROM {table} WHERE id = %s", [key]).fetchall()
        if not self.is_uncertain or found != [(version,)]:
            self.journal.fail(self.name, f"{table} {key} has version {found}, but {version - 1} was acknowledged")

    def commit(self, work, isolation="READ COMMITTED"):
        """Commits the statements of `work` exactly once, and counts that in the table `clients`."""

        def attempt(connection):
            with connection.transaction():
                connection.execute(f"SET TRANSACTION ISOLATION LEVEL {isolation}")
                advance = "UPDATE clients SET version = version + 1 WHERE id = %s AND version = %s"
                if connection.execute(advance, [self.name, self.commits]).rowcount:
                    work(connection)
                else:
                    self.check_already_written("clients", self.name, self.commits + 1)

        if self.commits == 0:
            self.query("INSERT INTO clients VALUES (%s, 0) ON CONFLICT DO NOTHING RETURNING id", [self.name])
        self.retry(attempt)
        self.commits += 1


def compare(what, found, expected):
    """Checks that two lists have the same rows, in any order."""
    found, expected = collections.Counter(found), collections.Counter(expected)
    extra, missing = list(found - expected), list(expected - found)
    assert found == expected, f"{what}: {len(extra)} unexpected rows {extra[:3]}, {len(missing)} missing {missing[:3]}"


class Bank:
    """Transfers between shards at all isolation levels, with a queue of the latest ones."""

    table, rows, shards = "accounts", 200, 2
    schema = """CREATE TABLE accounts (id int PRIMARY KEY, balance bigint);
        CREATE TABLE transfers (client text, version int, account int REFERENCES accounts, amount int,
            PRIMARY KEY (client, version))"""
    # The number of transfers that each client keeps.
    KEPT = 200

    def __init__(self):
        self.lock, self.balances, self.transfers = threading.Lock(), [0] * self.rows, {}

    def load(self, client):
        client.commit(lambda c: c.execute(f"INSERT INTO accounts SELECT generate_series(0, {self.rows - 1}), 0"))

    def transfer(self, client):
        (source, target), amount = random.sample(range(self.rows), 2), random.randrange(1, 100)
        isolation = random.choice(["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"])
        row = (client.name, client.commits + 1, target, amount)

        def work(connection):
            # The client computes one balance, so that a lost update changes the total.
            lock = "FOR UPDATE" if isolation == "READ COMMITTED" else ""
            (balance,) = connection.execute(f"SELECT balance FROM accounts WHERE id = %s {lock}", [source]).fetchone()
            connection.execute("UPDATE accounts SET balance = %s WHERE id = %s", [balance - amount, source])
            connection.execute("UPDATE accounts SET balance = balance + %s WHERE id = %s", [amount, target])
            connection.execute("INSERT INTO transfers VALUES (%s, %s, %s, %s)", row)
            connection.execute("DELETE FROM transfers WHERE client = %s AND version <= %s", [row[0], row[1] - self.KEPT])

        client.commit(work, isolation)
        with self.lock:
            self.balances[source] -= amount
            self.balances[target] += amount
            self.transfers.setdefault(client.name, collections.deque(maxlen=self.KEPT)).append(row)

    def check_snapshot(self, connection):
        """Checks that one snapshot has only whole transfers. Returns each client's number of them."""
        rows = connection.execute(
            """SELECT c.id, c.version, max(t.version), count(*), (SELECT sum(balance) FROM accounts)
            FROM clients c JOIN transfers t ON t.client = c.id GROUP BY 1, 2"""
        ).fetchall()
        assert all(row[2:] == (row[1], min(row[1], self.KEPT), 0) for row in rows), f"inconsistent snapshot: {rows}"
        return {row[0]: row[1] for row in rows}

    def audit(self, client):
        with self.lock:
            acknowledged = {name: rows[-1][1] for name, rows in self.transfers.items()}
        found = client.retry(self.check_snapshot)
        assert all(found.get(name, 0) >= n for name, n in acknowledged.items()), f"read {found} after {acknowledged}"

    def verify(self, connection):
        self.check_snapshot(connection)
        compare("accounts", connection.execute("TABLE accounts"), enumerate(self.balances))
        compare("transfers", connection.execute("TABLE transfers"), itertools.chain(*self.transfers.values()))


class Values:
    """Overwrites and reads incompressible values, which are derived from their key and version."""

    type, parameter, checksum = "bytea", "%b", "md5(value)"

    def __init__(self, table, rows, shards, sizes, scan_rows):
        """The keys take their values' sizes in bytes from `sizes` in turn."""
        self.table, self.rows, self.shards, self.sizes, self.scan_rows = table, rows, shards, sizes, scan_rows
        self.schema = f"CREATE TABLE {table} (id int PRIMARY KEY, version int, value {self.type})"
        self.versions = [0] * rows

    def value(self, key):
        seed = f"{self.table} {key} {self.versions[key]}"
        return hashlib.shake_128(seed.encode()).digest(self.sizes[key % len(self.sizes)])

    def load(self, client):
        def copy(connection):
            with connection.cursor().copy(f"COPY {self.table} FROM STDIN (FORMAT binary)") as rows:
                rows.set_types(["int4", "int4", "bytea"])
                for key in range(self.rows)[first : first + batch]:
                    rows.write_row((key, 0, self.value(key)))

        batch = (8 << 20) // max(self.sizes)
        for first in range(0, self.rows, batch):
            client.commit(copy)

    def write(self, client):
        def attempt(connection):
            update = f"UPDATE {self.table} SET version = version + 1, value = {self.parameter}"
            parameters = [self.value(key), key, self.versions[key] - 1]
            if not connection.execute(f"{update} WHERE id = %s AND version = %s", parameters).rowcount:
                client.check_already_written(self.table, key, self.versions[key])

        key = random.randrange(self.rows)
        self.versions[key] += 1
        client.retry(attempt)
        return key

    def step(self, client):
        first = random.choice([self.write(client), random.randrange(self.rows)])
        keys = range(self.rows)[first : first + random.choice([1, self.scan_rows])]
        query = f"SELECT * FROM {self.table} WHERE id BETWEEN %s AND %s"
        rows = client.retry(lambda connection: connection.execute(query, [first, keys[-1]], binary=True).fetchall())
        compare(self.table, [(key, version, self.digest(value)) for key, version, value in rows], self.expected(keys))

    def digest(self, value):
        return hashlib.md5(value).hexdigest()

    def expected(self, keys):
        return [(key, self.versions[key], self.digest(self.value(key))) for key in keys]

    def verify(self, connection):
        rows = connection.execute(f"SELECT id, version, {self.checksum} FROM {self.table}")
        compare(self.table, rows, self.expected(range(self.rows)))


class Vectors(Values):
    """Overwrites indexed vectors, and compares the results of searches with the exact ones."""

    type, parameter, checksum = "vector(32)", "%s::vector", "value::text"
    SEARCH = "SELECT id, value <-> %(v)s::vector FROM embeddings ORDER BY value <-> %(v)s::vector LIMIT 10"
    MIN_RECALL = 0.9

    def __init__(self):
        super().__init__("embeddings", 5000, 1, [32], 1)
        self.schema = f"CREATE EXTENSION vector; {self.schema}"
        self.points = [self.point(key) for key in range(self.rows)]
        self.recalls = []

    def point(self, key):
        """Returns a point in one of 50 clusters. Its integer coordinates print exactly."""
        center = hashlib.sha256(bytes([key % 50])).digest()
        return tuple(a + b // 4 for a, b in zip(center, super().value(key)))

    def value(self, key):
        return f"[{','.join(map(str, self.point(key)))}]"

    def digest(self, value):
        return value

    def load(self, client):
        insert = "INSERT INTO embeddings SELECT n - 1, 0, v::vector FROM unnest(%s::text[]) WITH ORDINALITY t (v, n)"
        client.commit(lambda c: c.execute(insert, [[self.value(key) for key in range(self.rows)]]))
        client.commit(lambda c: c.execute("CREATE INDEX nearest ON embeddings USING hnsw (value vector_l2_ops)"))

    def search(self, connection, key):
        """Checks the rows and distances of a search near a row, and returns its recall."""
        rows = connection.execute(self.SEARCH, {"v": self.value(key)}).fetchall()
        exact = [math.dist(self.points[key], point) for point in self.points]
        assert len(dict(rows)) == 10 and rows == sorted(rows, key=lambda row: row[1]), f"bad result: {rows}"
        assert all(math.isclose(exact[n], found, rel_tol=1e-4) for n, found in rows), f"wrong distances: {rows}"
        limit = heapq.nsmallest(10, exact)[-1]
        return sum(exact[n] <= limit for n, _ in rows) / 10

    def step(self, client):
        key = self.write(client)
        self.points[key] = self.point(key)
        self.recalls.append(client.retry(lambda connection: self.search(connection, key)))
        if len(self.recalls) % 100 == 0:
            self.check_recall(self.recalls[-100:])

    def check_recall(self, recalls):
        assert sum(recalls) >= self.MIN_RECALL * len(recalls), f"the recall is {sum(recalls) / len(recalls):.2f}"

    def verify_index(self, connection):
        plan = connection.execute(f"EXPLAIN {self.SEARCH}", {"v": self.value(0)}).fetchall()
        assert "nearest" in str(plan), f"the search does not use the index: {plan}"
        self.check_recall([self.search(connection, key) for key in range(100)])


class SchemaChanges:
    """Takes a table through its life cycle, and builds an index on a table that is being written."""

    FILL = "INSERT INTO scratch SELECT i, 1 FROM generate_series(1, 5000) i"
    CREATE = "DROP TABLE IF EXISTS scratch; CREATE TABLE scratch (id int PRIMARY KEY, a int)"
    # Statements, and then the columns after the key, the number of indexes, and the last column's sum.
    STEPS = [
        (f"{CREATE}; {FILL}", "a int4", 1, 5000),
        ("ALTER TABLE scratch ADD b int DEFAULT 2", "a int4, b int4", 1, 10000),
        ("CREATE INDEX ON scratch (b)", "a int4, b int4", 2, 10000),
        ("ALTER TABLE scratch ALTER b TYPE bigint USING b + a", "a int4, b int8", 2, 15000),
        ("SAVEPOINT s; DROP TABLE scratch; ROLLBACK TO s", "a int4, b int8", 2, 15000),
        ("ALTER TABLE scratch DROP a; UPDATE scratch SET b = b + 1", "b int8", 2, 20000),
        (f"ALTER TABLE scratch RENAME b TO c; TRUNCATE scratch; {FILL}", "c int8", 2, 5000),
    ]

    def __init__(self):
        self.steps, self.expected = itertools.cycle(self.STEPS), None

    def step(self, client):
        statements, *self.expected = next(self.steps)
        client.commit(lambda connection: connection.execute(statements, prepare=False))
        # Every node must see the change at once.
        client.reconnect()
        client.retry(self.verify)
        if client.commits % len(self.STEPS) == 0:
            client.retry(self.rebuild_index)

    def rebuild_index(self, connection):
        connection.execute("DROP INDEX CONCURRENTLY IF EXISTS by_amount")
        connection.execute("CREATE INDEX CONCURRENTLY by_amount ON transfers (amount)")
        with connection.transaction():
            connection.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; SET LOCAL enable_seqscan = off")
            query = "SELECT client, version, amount FROM transfers WHERE amount > 0 ORDER BY amount"
            assert "by_amount" in str(connection.execute(f"EXPLAIN {query}").fetchall()), "the new index is not used"
            rows = [(client, version, amount) for client, version, _, amount in connection.execute("TABLE transfers")]
            compare("the new index", connection.execute(query), rows)

    def verify(self, connection):
        rows = connection.execute("TABLE scratch", prepare=False)
        columns = ", ".join(f"{column.name} {column.type_display}" for column in rows.description[1:])
        (indexes,) = connection.execute("SELECT count(*) FROM pg_indexes WHERE tablename = 'scratch'").fetchone()
        found = [columns, indexes, sum(row[-1] for row in rows)]
        assert found == self.expected, f"the table has {found} instead of {self.expected}"
