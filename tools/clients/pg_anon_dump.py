"""pg_anon: finds sensitive columns, dumps them masked, and restores the dump into another database."""

import ast
import os
import pathlib

from reference import compare, create_database, rows, run

SCHEMA = """
CREATE TABLE people (id serial PRIMARY KEY, email text UNIQUE, name text, salary numeric, profile jsonb);
CREATE TABLE visits (person int REFERENCES people, day date, note text) PARTITION BY RANGE (day);
CREATE TABLE all_visits PARTITION OF visits DEFAULT;
INSERT INTO people (email, name, salary, profile)
  SELECT 'user' || g || '@example.org', 'Name ' || g, 1000, jsonb_build_object('n', g) FROM generate_series(1, 200) g;
INSERT INTO visits SELECT id, date '2026-01-01' + id, 'visit' FROM people
"""
SEARCH = {
    "field": {"constants": ["name", "salary"]},
    "data_regex": {"rules": [r"\w+@\w+\.org"]},
    "funcs": {"text": """anon_funcs.digest("%s", 'salt', 'sha256')""", "numeric": 'anon_funcs.noise("%s", 0.1)'},
}


def workflow(port):
    def pg_anon(mode, database, *arguments):
        run("pg_anon", mode, "--db-host=127.0.0.1", f"--db-port={port}", "--db-user=postgres", f"--db-name={database}", *arguments)

    create_database(port, "source", SCHEMA)
    target, programs = create_database(port, "target", ""), os.environ["PG_BIN"]
    pathlib.Path("search.py").write_text(repr(SEARCH))
    pg_anon("init", "source")
    pg_anon("create-dict", "source", "--meta-dict-file=search.py", "--output-sens-dict-file=found.py")
    found = ast.literal_eval(pathlib.Path("found.py").read_text())["dictionary"]
    assert [(table["table"], sorted(table["fields"])) for table in found] == [("people", ["email", "name", "salary"])], found
    pg_anon("dump", "source", "--prepared-sens-dict-file=found.py", "--output-dir=dump", f"--pg-dump={programs}/pg_dump")
    pg_anon("restore", "target", "--input-dir=dump", f"--pg-restore={programs}/pg_restore")
    assert rows(target, "(SELECT count(*) FROM people WHERE email !~ '@' AND salary <> 1000)") == "(200)"
    yield rows(target, "(SELECT id, email, name, salary BETWEEN 900 AND 1100, profile FROM people)")
    yield rows(target, "visits")
    yield rows(target, "(SELECT nextval('people_id_seq'))")


compare(workflow)
