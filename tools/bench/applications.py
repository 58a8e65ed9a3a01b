"""Application workloads: foreign key inserts, repeated schema setup and teardown, PL/pgSQL loops.
"""

import re

CLIENTS = 8

# Number of rows in the referenced table.
PARENTS = 1_000

CHILD = f"""\\set parent random(1, {PARENTS})
INSERT INTO children (parent, note) VALUES (:parent, 'n');
"""

LOOP = """DO $$ DECLARE total bigint := 0; BEGIN
  FOR i IN 1..{steps} LOOP IF i % 3 = 0 THEN total := total + i; END IF; END LOOP;
END $$"""


def measure(peers, root, rows, tables, steps, seconds, runs, compare):
    """Measures `rows` child inserts, a schema of `tables` tables and a loop of `steps` steps."""
    for peer in peers:
        peer.psql(
            "CREATE TABLE parents (id int PRIMARY KEY)",
            f"INSERT INTO parents SELECT generate_series(1, {PARENTS})",
            "CREATE TABLE children (id bigserial PRIMARY KEY, parent int NOT NULL REFERENCES parents, note text)",
        )
    return [
        *references(peers, root, rows, seconds, runs, compare),
        *schema(peers, root, tables, runs, compare),
        time_statement(peers, f"PL/pgSQL loop of {steps:,} steps", LOOP.format(steps=steps), runs, compare),
    ]


def references(peers, root, rows, seconds, runs, compare):
    """Measures single-row inserts with a foreign key, in autocommit mode and in one transaction."""
    child, dump = root / "child.sql", root / "dump.sql"
    child.write_text(CHILD)
    with open(dump, "w") as out:
        out.write("BEGIN;\nCREATE TABLE dumped (id int PRIMARY KEY, parent int REFERENCES parents, made date, amount numeric, name text);\n")
        for i in range(rows):
            made = "NULL" if i % 5 == 0 else f"'2024-01-{i % 28 + 1:02}'"
            out.write(f"INSERT INTO dumped VALUES ({i}, {i * 7919 % PARENTS + 1}, {made}, {i / 8}, 'name {i}');\n")
        out.write("COMMIT;\n")
    rates, times = {peer.name: [] for peer in peers}, {peer.name: [] for peer in peers}
    for _ in range(runs):
        for peer in peers:
            arguments = ["-f", str(child), "-M", "prepared", "-c", str(CLIENTS), "-j", "2", "-T", str(seconds)]
            rates[peer.name].append(peer.pgbench(*arguments))
            times[peer.name].append(peer.run_file(dump))
            peer.psql("DROP TABLE dumped")
    return [
        compare(f"INSERT into a child table, {CLIENTS} clients", rates, less_is_better=False),
        compare(f"dump of {rows:,} INSERTs into a child table, seconds", times, less_is_better=True),
    ]


def schema(peers, root, tables, runs, compare):
    """Measures creating, truncating, dropping and recreating a schema, as test suites do."""
    path = root / "schema.sql"
    names = [f"suite.t{n}" for n in range(tables)]
    with open(path, "w") as out:
        out.write("CREATE SCHEMA suite;\n")
        for n, name in enumerate(names):
            out.write(
                f"CREATE TABLE {name} (id serial PRIMARY KEY, name varchar(80) NOT NULL DEFAULT '', made timestamptz DEFAULT now(), "
                f"amount numeric(10,2) CHECK (amount >= 0), parent int REFERENCES {names[n // 2]}, UNIQUE (name, made));\n"
                f"CREATE INDEX ON {name} (parent);\n"
            )
    steps = ["created", "truncated", "dropped", "created again"]
    times = {step: {peer.name: [] for peer in peers} for step in steps}
    for _ in range(runs):
        for peer in peers:
            times["created"][peer.name].append(peer.run_file(path))
            rows = "; ".join(f"INSERT INTO {name} (name) VALUES ('x')" for name in names[::10])
            peer.psql(rows)
            times["truncated"][peer.name].append(peer.timed(f"TRUNCATE {', '.join(names)}"))
            times["dropped"][peer.name].append(peer.timed("DROP SCHEMA suite CASCADE"))
            times["created again"][peer.name].append(peer.run_file(path))
            peer.psql("DROP SCHEMA suite CASCADE")
    results = [
        compare(f"schema of {tables} tables {step}, seconds", found, less_is_better=True) for step, found in times.items()
    ]
    return [*results, create_table(peers, runs, compare)]


def create_table(peers, runs, compare, count=20):
    """Measures the worst latency of `count` CREATE TABLE statements."""
    times = {peer.name: [] for peer in peers}
    for run in range(runs):
        for peer in peers:
            made = [f"CREATE TABLE single{run}_{n} (id serial PRIMARY KEY, parent int REFERENCES parents)" for n in range(count)]
            out = peer.psql("\\timing on", *made)
            times[peer.name].append(max(float(found) for found in re.findall(r"Time: ([\d.]+) ms", out)) / 1000)
    return compare(f"CREATE TABLE, the slowest of {count}, seconds", times, less_is_better=True)


def time_statement(peers, name, statement, runs, compare):
    """Measures the duration of one statement."""
    times = {peer.name: [] for peer in peers}
    for _ in range(runs):
        for peer in peers:
            times[peer.name].append(peer.timed(statement))
    return compare(f"{name}, seconds", times, less_is_better=True)
