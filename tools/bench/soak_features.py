"""The workloads of the soak test that each exercise one SQL feature. They differ only in their SQL."""

import random
import threading

from soak_workloads import compare

# Selects a row unless an earlier attempt has already advanced it.
IS_DUE = "id = %(id)s AND version = %(version)s - 1"


class Feature:
    """Advances the versions of a table's rows, and checks an invariant after each write.

    `schema` creates `table`, with the columns `id` and `version` and the keys below `rows`. `writes`
    are autocommit statements, of which the last must affect one row if it has advanced the version.
    `violations` is a query that must return no rows, and use `index` if there is one. All may use
    the parameters `id` and `version`.
    """

    def __init__(self, table, schema, writes, violations, rows=20, clients=1, rate=1, index=None):
        self.table, self.schema, self.writes, self.violations = table, schema, writes, violations
        self.rows, self.clients, self.rate, self.index = rows, clients, rate, index
        self.versions, self.locks = [0] * rows, [threading.Lock() for _ in range(rows)]

    def load(self, client):
        fill = f"INSERT INTO {self.table} (id, version) SELECT generate_series(0, {self.rows - 1}), 0"
        client.commit(lambda connection: connection.execute(f"{self.schema}; {fill}"))

    def step(self, client):
        def write(connection):
            counts = [connection.execute(statement, row).rowcount for statement in self.writes]
            if not counts[-1]:
                client.check_already_written(self.table, key, row["version"])

        key = random.randrange(self.rows)
        with self.locks[key]:
            self.versions[key] += 1
            row = {"id": key, "version": self.versions[key]}
            client.retry(write)
        client.retry(lambda connection: self.check(connection, row))

    def check(self, connection, row):
        found = connection.execute(self.violations, row).fetchall()
        assert not found, f"{self.table}: {len(found)} violations after {row}: {found[:3]}"

    def verify(self, connection):
        compare(self.table, connection.execute(f"SELECT id, version FROM {self.table}"), enumerate(self.versions))
        for key in random.sample(range(self.rows), 10):
            row = {"id": key, "version": self.versions[key]}
            self.check(connection, row)
        if self.index:
            plan = connection.execute(f"EXPLAIN {self.violations}", row).fetchall()
            assert self.index in str(plan), f"{self.table}: the check does not use the index: {plan}"


class Listener:
    """Checks that each write of a feature is announced once, in order. Its node must keep running."""

    def __init__(self, feature, node):
        self.feature, self.versions, self.connection = feature, [0] * feature.rows, node.connect()
        self.connection.execute(f"LISTEN {feature.table}")

    def receive(self, _client=None):
        """Waits for the notifications of all writes that have begun. Each is retried until it commits."""
        due = list(self.feature.versions)
        while any(version < wanted for version, wanted in zip(self.versions, due)):
            notifications = list(self.connection.notifies(timeout=120, stop_after=1))
            assert notifications, f"notified of the versions {self.versions}, but not of {due}"
            for notification in notifications:
                key, version = map(int, notification.payload.split())
                previous, self.versions[key] = self.versions[key], version
                assert version == previous + 1, f"row {key}: notified of version {version} after {previous}"


# A node without the lease ships the call. Only the advisory lock keeps the trigger from losing an
# update of the total.
ROUTINES = Feature(
    "counters",
    """CREATE TABLE counters (id int PRIMARY KEY, version int);
    CREATE TABLE tally (id int PRIMARY KEY, total int);
    INSERT INTO tally VALUES (0, 0);
    CREATE FUNCTION count_write() RETURNS trigger LANGUAGE plpgsql AS $$
        DECLARE seen int := (SELECT total FROM tally WHERE id = 0);
        BEGIN
            UPDATE tally SET total = seen + 1 WHERE id = 0;
            PERFORM pg_notify('counters', NEW.id || ' ' || NEW.version);
            RETURN NULL;
        END $$;
    CREATE TRIGGER count_write AFTER UPDATE ON counters FOR EACH ROW EXECUTE FUNCTION count_write();
    CREATE FUNCTION advance(key int, next int) RETURNS SETOF int LANGUAGE plpgsql AS $$
        BEGIN
            PERFORM pg_advisory_xact_lock(1);
            UPDATE counters SET version = next WHERE id = key AND version = next - 1;
            IF FOUND THEN RETURN NEXT key; END IF;
        END $$""",
    ["SELECT advance(%(id)s, %(version)s)"],
    "SELECT total, sum(version) FROM tally, counters GROUP BY 1 HAVING total <> sum(version)",
    clients=2,
    rate=4,
)

FEATURES = [
    ROUTINES,
    # One commit empties a temporary table and changes a permanent one. Rows that it left behind
    # would be part of the next sum.
    Feature(
        "imports",
        "CREATE TABLE imports (id int PRIMARY KEY, version int, total int DEFAULT 0)",
        [
            "CREATE TEMP TABLE IF NOT EXISTS staged (id int, version int, n int, PRIMARY KEY (id, version, n))",
            "INSERT INTO staged SELECT %(id)s, %(version)s, generate_series(1, 100) ON CONFLICT DO NOTHING",
            f"""WITH taken AS (DELETE FROM staged RETURNING version)
            UPDATE imports SET version = %(version)s, total = (SELECT sum(version) FROM taken) WHERE {IS_DUE}""",
        ],
        "SELECT * FROM imports WHERE total IS DISTINCT FROM 100 * version",
    ),
    # Each write moves a row to another tenant. The global index must lead to it.
    Feature(
        "tickets",
        """CREATE TABLE tickets (id int PRIMARY KEY, version int, tenant int DEFAULT 0);
        SELECT create_distributed_table('tickets', 'tenant')""",
        [f"UPDATE tickets SET version = %(version)s, tenant = id * %(version)s WHERE {IS_DUE}"],
        """SELECT * FROM tickets t WHERE tenant <> id * version
        OR tenant IS DISTINCT FROM (SELECT tenant FROM tickets WHERE id = t.id LIMIT 1)""",
        index="tickets_pkey",
    ),
    # Each write replaces the lines of an order, whose keys come from the schema's sequence.
    Feature(
        "acme.orders",
        """CREATE SCHEMA acme;
        SELECT citus_schema_distribute('acme');
        CREATE TABLE acme.orders (id int PRIMARY KEY, version int);
        CREATE TABLE acme.lines (line bigserial PRIMARY KEY, id int REFERENCES acme.orders, version int)""",
        [
            f"""WITH changed AS (UPDATE acme.orders SET version = %(version)s WHERE {IS_DUE} RETURNING *),
            removed AS (DELETE FROM acme.lines WHERE id IN (SELECT id FROM changed))
            INSERT INTO acme.lines (id, version) SELECT id, version FROM changed, generate_series(1, 3)"""
        ],
        """SELECT id FROM acme.orders o LEFT JOIN acme.lines l USING (id) GROUP BY id, o.version
        HAVING coalesce(sum(l.version), 0) <> 3 * o.version
        UNION ALL SELECT -1 WHERE NOT EXISTS (SELECT FROM citus_schemas WHERE schema_name::text = 'acme')""",
    ),
    # The foreign key leads out of the tablespace, to a lookup table of which nodes keep copies.
    Feature(
        "payments",
        """CREATE TABLE currencies (id int PRIMARY KEY);
        INSERT INTO currencies VALUES (0), (1), (2);
        CREATE TABLE payments (id int PRIMARY KEY, version int, currency int DEFAULT 0 REFERENCES currencies)
        TABLESPACE eu""",
        [f"UPDATE payments SET version = %(version)s, currency = mod(%(version)s, 3) WHERE {IS_DUE}"],
        """SELECT id FROM payments WHERE currency <> mod(version, 3)
        UNION ALL SELECT -1 FROM pg_tables WHERE tablename = 'payments' AND tablespace IS DISTINCT FROM 'eu'""",
    ),
    # Each run records its id, and catches up with the client, which must never be far ahead.
    Feature(
        "polls",
        """CREATE EXTENSION pg_cron;
        CREATE TABLE polls (id int PRIMARY KEY, version int, seen int DEFAULT 0);
        CREATE TABLE starts (runid bigint);
        SELECT cron.schedule('3 seconds', $$
            INSERT INTO starts SELECT max(runid) FROM cron.job_run_details WHERE job_pid = pg_backend_pid();
            UPDATE polls SET seen = version;
            DELETE FROM cron.job_run_details WHERE runid < (SELECT min(runid) FROM
                (SELECT runid FROM starts ORDER BY 1 DESC LIMIT 100) latest);
            DELETE FROM starts WHERE runid < (SELECT min(runid) FROM cron.job_run_details) $$)""",
        [f"UPDATE polls SET version = %(version)s WHERE {IS_DUE}"],
        """SELECT 'started twice', runid FROM starts GROUP BY runid HAVING count(runid) <> 1
        UNION ALL SELECT 'lost', runid FROM cron.job_run_details
            WHERE status = 'succeeded' AND runid NOT IN (SELECT runid FROM starts)
        UNION ALL SELECT 'stalled', sum(version - seen) FROM polls HAVING sum(version - seen) > 120""",
    ),
    # Shapes move and change their size. A search around the latest must find what a scan finds.
    Feature(
        "places",
        """CREATE EXTENSION postgis;
        CREATE FUNCTION shape_of(id int, version int) RETURNS geometry IMMUTABLE LANGUAGE sql
        RETURN ST_Expand(ST_Point(mod(37 * id + 11 * version, 199), mod(id + 29 * version, 101)), mod(id + version, 4));
        CREATE TABLE places (id int PRIMARY KEY, version int,
            shape geometry GENERATED ALWAYS AS (shape_of(id, version)) STORED);
        CREATE INDEX by_shape ON places USING gist (shape)""",
        [f"UPDATE places SET version = %(version)s WHERE {IS_DUE}"],
        """SELECT * FROM (SELECT id FROM places WHERE ST_DWithin(shape, shape_of(%(id)s, %(version)s), 5.5)) searched
        FULL JOIN (SELECT id FROM places WHERE ST_Distance(shape, shape_of(%(id)s, %(version)s)) <= 5.5) scanned
        ON searched.id = scanned.id WHERE searched.id IS NULL OR scanned.id IS NULL""",
        rows=1000,
        index="by_shape",
    ),
    # The table and its functions are members of an extension written in SQL.
    Feature(
        "seals",
        """CREATE EXTENSION FILE 'seal.control' AS 'default_version = ''1''';
        CREATE EXTENSION FILE 'seal--1.sql' AS $$
            CREATE FUNCTION seal(id int, version int) RETURNS text RETURN md5(id || ' ' || version);
            CREATE TABLE seals (id int PRIMARY KEY, version int, seal text) $$;
        CREATE EXTENSION seal""",
        [f"UPDATE seals SET version = %(version)s, seal = seal(id, %(version)s) WHERE {IS_DUE}"],
        """SELECT id FROM seals WHERE version > 0 AND seal IS DISTINCT FROM md5(id || ' ' || version)
        UNION ALL SELECT -1 FROM cairn_extension_files() HAVING count(*) <> 2
        UNION ALL SELECT -2 FROM pg_depend JOIN pg_extension e ON e.oid = refobjid
            WHERE extname = 'seal' AND deptype = 'e' HAVING count(*) <> 2""",
    ),
    # Guests compete for periods in one room. No two may overlap, and each covers one visit.
    Feature(
        "guests",
        """CREATE EXTENSION btree_gist;
        CREATE TABLE guests (id int PRIMARY KEY, version int);
        CREATE TABLE bookings (room int, during int4range, guest int, PRIMARY KEY (room, during WITHOUT OVERLAPS));
        CREATE TABLE visits (guest int PRIMARY KEY, room int, during int4range,
            FOREIGN KEY (room, PERIOD during) REFERENCES bookings (room, PERIOD during));
        CREATE FUNCTION book() RETURNS trigger LANGUAGE plpgsql AS $$
            DECLARE day int := random(0, 40);
            BEGIN
                DELETE FROM visits WHERE guest = NEW.id;
                DELETE FROM bookings WHERE guest = NEW.id;
                INSERT INTO bookings VALUES (0, int4range(day, day + 5), NEW.id) ON CONFLICT DO NOTHING;
                IF FOUND THEN INSERT INTO visits VALUES (NEW.id, 0, int4range(day + 1, day + 3)); END IF;
                RETURN NULL;
            END $$;
        CREATE TRIGGER book AFTER UPDATE ON guests FOR EACH ROW EXECUTE FUNCTION book()""",
        [f"UPDATE guests SET version = %(version)s WHERE {IS_DUE}"],
        """SELECT a.guest, b.guest FROM bookings a, bookings b WHERE a.guest < b.guest AND NOT isempty(a.during * b.during)
        UNION ALL SELECT b.guest, v.guest FROM bookings b FULL JOIN visits v ON b.guest = v.guest
            WHERE (b.during @> v.during) IS NOT TRUE""",
        clients=2,
        rate=2,
    ),
]
