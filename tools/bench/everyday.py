"""Everyday work that pgbench and the TPC suites do not cover.

The steps run in order, each on one server and then on the other, so a step also pays for the
background work that earlier ones left. The answers must agree.

The variant `small-cache` gives each server a cache of at most a tenth of the data. The variant
`remote` connects to a node that has no lease in a cluster of three, and compares it with the
primary of a PostgreSQL with two standbys.
"""

import os
import re
import statistics
import sys
import tempfile

import replicated
from peers import Cairn, Postgres, progress

# The cache of each server, by variant.
CACHE_MIB = {"default": 1024, "small-cache": 16, "remote": 1024}

SCHEMA = """
CREATE EXTENSION pg_trgm;
CREATE TABLE users (id int PRIMARY KEY, manager int, email text UNIQUE, visits int DEFAULT 0);
CREATE INDEX ON users (manager);
CREATE TABLE events (id uuid PRIMARY KEY, user_id int REFERENCES users, at timestamptz, amount numeric(12,2), data jsonb);
CREATE INDEX ON events (user_id, at); CREATE INDEX ON events (at);
CREATE TABLE posts (id int PRIMARY KEY, title text, words tsvector);
CREATE TABLE audit (id bigserial PRIMARY KEY, old jsonb, new jsonb);
CREATE FUNCTION log_change() RETURNS trigger LANGUAGE plpgsql AS
  $$ BEGIN INSERT INTO audit (old, new) VALUES (to_jsonb(old), to_jsonb(new)); RETURN new; END $$;
CREATE FUNCTION spent(int) RETURNS numeric STABLE LANGUAGE plpgsql AS
  $$ BEGIN RETURN (SELECT sum(amount) FROM events WHERE user_id = $1); END $$
"""
EVENTS = """INSERT INTO events SELECT md5(g::text)::uuid, 1 + g * 31 % 50000, timestamptz '2026-01-01Z' + g * interval '1 min', g % 997,
  jsonb_build_object('kind', 'k' || g % 7, 'page', g % 1001, 'tags', jsonb_build_array(g % 13, g % 101)) FROM generate_series"""
POSTS = """INSERT INTO posts SELECT g, md5(g::text), to_tsvector('english',
  (SELECT string_agg('term' || (g * w + w * w) % (w * w * 9), ' ') FROM generate_series(1, 30) w)) FROM generate_series"""
# (name, repetitions, statement); @N is the number of the repetition.
STEPS = [
    ("insert with a unique index", 1, "INSERT INTO users SELECT g, g / 4, 'user' || g || '@example.org' FROM generate_series(1, 50000) g"),
    ("load with uuid keys", 1, EVENTS + "(1, 300000) g"),
    ("append batches of 1,000", 50, EVENTS + "(300001 + @N * 1000, 301000 + @N * 1000) g"),
    ("load with to_tsvector", 1, POSTS + "(1, 40000) g"),
    ("build a text search index", 1, "CREATE INDEX ON posts USING gin (words)"),
    ("build a trigram index", 1, "CREATE INDEX ON posts USING gin (title gin_trgm_ops)"),
    ("build a jsonb index", 1, "CREATE INDEX ON events USING gin (data)"),
    ("insert under GIN indexes", 50, POSTS + "(40001 + @N * 100, 40100 + @N * 100) g"),
    ("vacuum and analyze", 1, "VACUUM ANALYZE users, events, posts"),
    ("ranked text search", 50, "SELECT id FROM posts, to_tsquery('english', 'term1 & term2@N') q WHERE words @@ q ORDER BY ts_rank(words, q) DESC, id LIMIT 10"),
    ("substring search", 200, "SELECT count(*) FROM posts WHERE title ILIKE '%abc@N%'"),
    ("jsonb containment", 30, """SELECT count(*) FROM events WHERE data @> '{"kind": "k1", "page": 5@N}'"""),
    ("group by a jsonb field", 3, "SELECT data->>'kind', sum((data->>'page')::int) FROM events GROUP BY 1 ORDER BY 1"),
    ("5,000 rows by secondary index", 30, "SELECT sum(amount) FROM events WHERE user_id BETWEEN @N * 700 AND @N * 700 + 714"),
    ("newest 200 rows with a join", 200, "SELECT email, amount FROM events JOIN users u ON u.id = user_id ORDER BY at DESC LIMIT 200"),
    ("nested JSON for 50 users", 100, "SELECT (SELECT json_agg(amount ORDER BY at) FROM events WHERE user_id = u.id)::text FROM users u WHERE id > @N * 50 ORDER BY id LIMIT 50"),
    ("recursive query", 20, "WITH RECURSIVE r AS (SELECT 20 + @N AS id UNION ALL SELECT u.id FROM users u JOIN r ON manager = r.id) SELECT count(*) FROM r"),
    ("running total", 1, "SELECT max(s) FROM (SELECT sum(amount) OVER (PARTITION BY user_id ORDER BY at) s FROM events) t"),
    ("function with a query, per row", 1, "SELECT sum(spent(id)) FROM users WHERE id <= 20000"),
    ("PL/pgSQL update loop", 1, "DO $$ BEGIN FOR i IN 1..30000 LOOP UPDATE users SET visits = visits + 1 WHERE id = i; END LOOP; END $$"),
    ("upsert batches of 1,000", 30, "INSERT INTO users (id) SELECT g * 53 + @N FROM generate_series(1, 1000) g ON CONFLICT (id) DO UPDATE SET visits = users.visits + 1"),
    ("update with an audit trigger", 1, "CREATE TRIGGER log AFTER UPDATE ON users FOR EACH ROW EXECUTE FUNCTION log_change(); UPDATE users SET visits = 0"),
    ("backfill a column", 1, "ALTER TABLE events ADD cents int; UPDATE events SET cents = amount * 100"),
    ("delete the oldest rows", 20, "DELETE FROM events WHERE id IN (SELECT id FROM events ORDER BY at LIMIT 2000)"),
    ("temporary tables", 100, "CREATE TEMP TABLE scratch ON COMMIT DROP AS SELECT * FROM users WHERE id < 100; UPDATE scratch SET visits = 1"),
]
SMOKE_STEPS = [(name, 1, statement) for name, _, statement in STEPS if name.startswith(("insert", "append", "newest"))]


def measure(args, root, compare):
    """Returns a result row for each step, and the conditions of the runs."""
    cache_mib = args.cache_mib or CACHE_MIB[args.everyday]
    runs, sizes = zip(*(run(args, root, cache_mib) for _ in range(args.runs)))
    times = lambda name: {peer: [seconds[name][peer] for seconds in runs] for peer in runs[0][name]}
    rows = [compare(name, times(name), less_is_better=True) for name in runs[0]]
    return {"variant": args.everyday, "cache_mib": cache_mib, "data_mib": sizes[0], "everyday": rows}


def run(args, root, cache_mib):
    """Runs all steps on new servers. Returns the result of `run_steps`, and the final size of
    PostgreSQL's tables and indexes in MiB.
    """
    remote = args.everyday == "remote"
    with tempfile.TemporaryDirectory(dir=root) as directory:
        os.chmod(directory, 0o755)
        if remote:
            postgres, cairn = replicated.ReplicatedPostgres(directory), replicated.CairnCluster(directory, args.cairn)
        else:
            postgres, cairn = Postgres(directory), Cairn(directory, args.cairn)
        postgres.memory_mib = cache_mib
        for node in cairn.nodes:
            node.cache_mib = cache_mib
        try:
            postgres.start()
            cairn.start()
            gateway = cairn.leader_first()[-1] if remote else cairn
            seconds = run_steps({"postgres": postgres, "cairn": gateway}, SMOKE_STEPS if args.smoke else STEPS)
            if remote and any(row["lease_holder"] == str(gateway.number) for row in cairn.ranges("events")):
                sys.exit("the gateway acquired a lease during the run")
            size = postgres.psql("SELECT sum(pg_total_relation_size(relid)) FROM pg_stat_user_tables")
            return seconds, int(size) >> 20
        finally:
            postgres.stop()
            cairn.stop()


def run_steps(peers, steps):
    """Returns the seconds of each step, by its name and the peer's."""
    for peer in peers.values():
        peer.psql(SCHEMA)
    seconds = {}
    for name, *step in steps:
        times, answers = zip(*(run_step(peer, *step) for peer in peers.values()))
        if len(set(answers)) > 1:
            sys.exit(f"{name}: the answers differ: {[answer[:500] for answer in answers]}")
        seconds[name] = dict(zip(peers, times))
        progress(f"{name}: {times[0]:.2f} and {times[1]:.2f} s")
    return seconds


def run_step(peer, repetitions, statement):
    """Returns the seconds that the statements took, and their rows and command tags."""
    statements = (statement.replace("@N", str(number)) for number in range(repetitions))
    out = peer.psql("\\timing on", "\\set QUIET off", *statements)
    timing = re.compile(r"^Time: ([\d.]+) ms.*\n", re.MULTILINE)
    return sum(map(float, timing.findall(out))) / 1000, timing.sub("", out)


def report(results):
    """Returns the lines that follow the table of steps."""
    ratios = [row["ratio"] for row in results["everyday"]]
    lines = [
        "",
        f"Geometric mean: {statistics.geometric_mean(ratios):.2f}. Worst step: {min(ratios):.2f}.",
        f"Each cache has {results['cache_mib']:,} MiB, and PostgreSQL's tables and indexes grow to {results['data_mib']:,} MiB.",
    ]
    if results["variant"] == "small-cache":
        lines += ["The files of both databases still fit in the operating system's cache."]
    if results["variant"] == "remote":
        lines += [
            "Cairn's client connects to a node without the lease in a cluster of three. PostgreSQL's connects to",
            "a primary that waits for one of two standbys. All six servers share the machine.",
        ]
    return lines
