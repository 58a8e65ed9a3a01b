"""PostgREST: runs the queries with which it loads its configuration and its schema cache.

No package registry has the program, so the queries are read from a checkout of its source, version
16.2, which POSTGREST_SOURCE names. Without one, the test is skipped.
"""

import os
import pathlib
import re
import sys

import psycopg

if "POSTGREST_SOURCE" not in os.environ:
    sys.exit(77)
modules = pathlib.Path(os.environ["POSTGREST_SOURCE"], "src/library/PostgREST")
source = (modules / "SchemaCache.hs").read_text() + (modules / "Config/Database.hs").read_text()


def query(function):
    """Returns the first SQL text in a Haskell function, with its variables replaced."""
    text = re.search(rf"^{function} ::.*?\[trimming\|(.*?)\|\]", source, re.S | re.M).group(1)
    if "$baseCte" in text:
        text = text.replace("$baseCte", query("baseTypesCte"))
    privilege = re.search(r'"(or has_parameter_privilege.*)"', source).group(1)
    for name, value in {"preConfigF": "", "prefix": "pgrst.", "hasParameterPrivilege": privilege}.items():
        text = text.replace("${" + name + "}", value)
    return text.replace("$$", "$")


def rows(function, *lists):
    """Runs a query as PostgREST does: prepared, with `text[]` parameters and binary results."""
    values = [("{" + ",".join(items) + "}").encode() for items in lists]
    result = connection.pgconn.exec_params(query(function).encode(), values, [1009] * len(values), None, 1)
    assert not result.error_message, f"{function}: {result.error_message.decode()}"
    loader = psycopg.adapt.Transformer(connection)
    loader.set_pgresult(result)
    return loader.load_rows(0, result.ntuples, tuple)


def check(found, expected):
    assert found == expected, f"{found}\nis not\n{expected}"


address = f"host=127.0.0.1 port={sys.argv[1]} dbname={os.environ.get('PGDATABASE', 'postgres')}"
with psycopg.connect(address, user="postgres", autocommit=True) as owner:
    owner.execute(pathlib.Path(__file__).with_name("schema.sql").read_text())
    owner.execute("""
        CREATE ROLE authenticator LOGIN NOINHERIT IN ROLE reader;
        ALTER ROLE authenticator SET pgrst.db_max_rows = '7';
        CREATE DOMAIN "text/html" AS text;
        CREATE FUNCTION page() RETURNS "text/html" LANGUAGE sql RETURN '<p>';
        CREATE FUNCTION spell(positive) RETURNS json LANGUAGE sql RETURN to_json($1);
        CREATE CAST (positive AS json) WITH FUNCTION spell(positive) AS IMPLICIT""")

connection = psycopg.connect(address, user="authenticator", autocommit=True)
connection.execute("LISTEN pgrst")
connection.execute("BEGIN ISOLATION LEVEL READ COMMITTED READ ONLY")
check(rows("queryDbSettings", ["pgrst.db_max_rows"]), [("db_max_rows", "7")])
check(rows("queryRoleSettings"), [("reader", None, [("statement_timeout", "5s")])])
connection.execute("set local schema ''")
schemas = ["public", "shop"]

tables = {row[1]: row for row in rows("tablesSqlQuery", schemas)}
check(sorted(tables), ["badge", "booking", "happy", "letter", "mail", "person", "totals", "visit"])
check(tables["person"][2:8], ("who's there", False, True, True, True, ["id"]))
check(tables["person"][8][1:4], [
    ("name", "unique", False, "character varying", "character varying(40)", 40, None, []),
    ("mood", None, True, "public.mood", "public.mood", None, "'ok'::public.mood", ["sad", "ok"]),
    ("age", None, True, "integer", "public.positive", None, "1", []),
])
check(tables["letter"][8][0][6], "nextval('shop.letter_id_seq')")
check([tables[view][3:7] for view in ("happy", "mail")], [(True,) * 4, (True, False, False, False)])

check(sorted((row[3], row[4], row[5], row[6]) for row in rows("allViewsKeyDependencies", schemas, ["public"])), [
    ("happy", "badge_holder_fkey", "f_ref", [("id", ["person_id"])]),
    ("happy", "letter_sender_fkey", "f_ref", [("id", ["person_id"])]),
    ("happy", "person_pkey", "p", [("id", ["person_id"])]),
    ("mail", "letter_pkey", "p", [("id", ["id"])]),
    ("mail", "letter_sender_fkey", "f", [("sender", ["sender"])]),
    ("totals", "letter_sender_fkey", "f", [("sender", ["sender"])]),
])
check(sorted(rows("allM2OandO2ORels")), [
    ("public", "badge", "public", "person", False, "badge_holder_fkey", [("holder", "id")], True),
    ("shop", "letter", "public", "person", False, "letter_sender_fkey", [("sender", "id")], False),
])
functions = {row[1]: row for row in rows("funcsSqlQuery", schemas, ["statement_timeout"])}
check(functions["twice"][3:], (
    [("n", "integer", "integer", False, False)], "pg_catalog", "int4", False, False, False, "i", False, None,
    [("statement_timeout", "1s")],
))
check(functions["page"][4:9], ("pg_catalog", "text", False, False, True))
check(rows("allComputedRels"), [("public", "letters", "public", "person", "shop", "letter", False, False)])
check(rows("dataRepresentations"), [("public.positive", "json", "public.spell")])
check(rows("mediaHandlers", schemas), [("public", "text/html", "public", "page", "text/html", "text/html")])
