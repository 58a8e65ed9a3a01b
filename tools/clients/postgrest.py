"""PostgREST: checks what it reads to load its configuration and its schema cache.

No package registry has the program. The test always reads the same catalogs with queries of its
own. If POSTGREST_SOURCE names a checkout of version 16.2, it also runs the queries in that source.
"""

import os
import pathlib
import re
import sys

import psycopg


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
    """Runs the query in a Haskell function."""
    return fetch(query(function), *lists)


def fetch(sql, *lists):
    """Runs a query as PostgREST does: prepared, with `text[]` parameters and binary results."""
    values = [("{" + ",".join(items) + "}").encode() for items in lists]
    result = connection.pgconn.exec_params(sql.encode(), values, [1009] * len(values), None, 1)
    assert not result.error_message, f"{sql}: {result.error_message.decode()}"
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
schemas = ["public", "shop"]
check(fetch("""
    SELECT setrole::regrole::text, option_name, option_value FROM pg_db_role_setting, pg_options_to_table(setconfig)
    WHERE pg_has_role(setrole, 'MEMBER') ORDER BY 1"""), [
    ("authenticator", "pgrst.db_max_rows", "7"), ("reader", "statement_timeout", "5s"),
])
IN_SCHEMAS = "relnamespace::regnamespace::text = ANY ($1)"
# The bits stand for UPDATE (4), INSERT (8) and DELETE (16).
check(fetch(f"""
    SELECT relname, pg_relation_is_updatable(oid, true) FROM pg_class WHERE relkind = 'v' AND {IN_SCHEMAS} ORDER BY 1""",
    schemas), [("happy", 28), ("mail", 0)])
check(fetch("""
    SELECT array_agg((attname::text, format_type(atttypid, atttypmod), information_schema._pg_char_max_length(atttypid, atttypmod),
        pg_get_expr(adbin, adrelid), col_description(attrelid, attnum)) ORDER BY attnum)
    FROM pg_attribute LEFT JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum)
    WHERE attrelid = 'person'::regclass AND attnum IN (2, 3)"""), [
    ([("name", "character varying(40)", 40, None, "unique"), ("mood", "mood", None, "'ok'::mood", None)],),
])
# The origins of a view's columns are in the last target list of its rule.
check(fetch(rf"""
    SELECT relname, array_agg((origin[1]::oid::regclass::text, origin[2]::int) ORDER BY place)
    FROM pg_rewrite JOIN pg_class c ON c.oid = ev_class, regexp_matches(regexp_replace(ev_action, '.*:targetList', ''),
        ':resorigtbl ([1-9]\d*) :resorigcol (\d+)', 'g') WITH ORDINALITY AS found (origin, place)
    WHERE relkind IN ('v', 'm') AND {IN_SCHEMAS} GROUP BY 1 ORDER BY 1""", schemas), [
    ("happy", [("person", 2), ("person", 1)]),
    ("mail", [("shop.letter", 1), ("shop.letter", 2), ("happy", 1)]),
    ("totals", [("shop.letter", 2)]),
])
check(fetch("SELECT conname, confrelid::regclass::text, conkey, confkey FROM pg_constraint WHERE contype = 'f' ORDER BY 1"), [
    ("badge_holder_fkey", "person", [2], [1]), ("letter_sender_fkey", "person", [2], [1]),
])
check(fetch("SELECT proargnames, pronargdefaults, provolatile::text, proconfig FROM pg_proc WHERE proname = 'twice'"), [
    (["n"], 1, "i", ["statement_timeout=1s"]),
])
check(fetch("SELECT castfunc::regproc::text, castcontext::text FROM pg_cast WHERE castsource = 'positive'::regtype"), [("spell", "i")])
if "POSTGREST_SOURCE" not in os.environ:
    sys.exit()

modules = pathlib.Path(os.environ["POSTGREST_SOURCE"], "src/library/PostgREST")
source = (modules / "SchemaCache.hs").read_text() + (modules / "Config/Database.hs").read_text()
check(rows("queryDbSettings", ["pgrst.db_max_rows"]), [("db_max_rows", "7")])
check(rows("queryRoleSettings"), [("reader", None, [("statement_timeout", "5s")])])
connection.execute("set local schema ''")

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
