"""pgAdmin 4: requests every page of its object browser, edits objects, and uses the query tool.

The application runs in this process in desktop mode, and gets the requests that its web page sends.
"""

import importlib.util
import json
import os
import pathlib
import sys
import tempfile
import time
import types

import psycopg

PORT = int(sys.argv[1])
# Only the first members of a collection are opened, and fewer in the system schemas.
MAX_MEMBERS = 12
MAX_SYSTEM_MEMBERS = 1
# The pages that have a URL but no handler in pgAdmin. They are missing with PostgreSQL too.
UNIMPLEMENTED = {
    "nodes": "catalog_object_column",
    "sql": "catalog_object catalog_object_column",
    "stats": """cast catalog check_constraint collation domain domain_constraints event_trigger extension foreign_key
        fts_configuration fts_dictionary fts_parser fts_template language publication row_security_policy rule schema
        trigger type view""",
}

with psycopg.connect(f"host=127.0.0.1 port={PORT} user=postgres", autocommit=True) as connection:
    connection.execute(pathlib.Path(__file__).with_name("schema.sql").read_text())

folder = tempfile.TemporaryDirectory()
settings = sys.modules["config_local"] = types.ModuleType("config_local")
vars(settings).update(
    DATA_DIR=folder.name, MASTER_PASSWORD_REQUIRED=False, USE_OS_SECRET_STORAGE=False, UPGRADE_CHECK_ENABLED=False,
    WTF_CSRF_CHECK_DEFAULT=False, AUTO_DISCOVER_SERVERS=False,
)
os.environ["PGADMIN_SERVER_MODE"] = "OFF"
sys.path.insert(0, importlib.util.find_spec("pgadmin4").submodule_search_locations[0])
from pgAdmin4 import app  # noqa: E402

app.PGADMIN_INT_KEY = ""
browser = app.test_client()
routes = app.url_map.bind("localhost")
pages, failures, urls = {}, [], {}


def request(method, url, body=None):
    response = browser.open(url, method=method, json=body)
    assert response.status_code == 200, f"{method} {url}: {response.status_code} {response.text[:600]}"
    return response.json


def page(name, kind, operation, ids):
    """Requests a page if this kind of object has it."""
    url = f"/browser/{kind}/{operation}/{ids}"
    if not routes.test(url, "GET"):
        return None
    response = browser.get(url)
    if response.status_code == 200 and not (isinstance(response.json, dict) and response.json.get("errormsg")):
        pages[f"{name} {operation}"] = response.json
        return response.json
    if response.status_code != 406 or kind not in UNIMPLEMENTED.get(operation, "").split():
        failures.append(f"{name} {operation}: {response.status_code} {response.text[:400]}")
    return None


def visit(node, parent, parents):
    """Opens all tabs of a tree node, then its children. `parents` are the ids of its ancestors."""
    kind = node["_type"].removeprefix("coll-")
    name = f"{parent}/{node['label']}"
    if kind != node["_type"]:
        for operation in ("obj", "stats"):
            page(name, kind, operation, f"{parents}/")
        members = (page(name, kind, "nodes", f"{parents}/") or {}).get("data", [])
        limit = MAX_SYSTEM_MEMBERS if "/Catalogs/" in name else MAX_MEMBERS
        members.sort(key=lambda member: member["label"].startswith("pg_") or "citext" in member["label"])
        for member in members[:limit]:
            visit(member, name, parents)
        return
    ids = f"{parents}/{node['_id']}"
    urls[name] = ids
    if kind == "database":
        request("POST", f"/browser/database/connect/{ids}")
    for operation in "nodes obj sql stats dependency dependent select_sql insert_sql update_sql count_rows".split():
        page(name, kind, operation, ids)
    if node["inode"]:
        for child in (page(name, kind, "children", ids) or {}).get("data", []):
            # The parts of a partition are addressed like those of a table.
            visit(child, name, f"{parents.rpartition('/')[0]}/{node['_id']}" if kind == "partition" else ids)


def run(sql, **explain):
    """Runs a statement in the query tool, and returns its rows."""
    started = request("POST", "/sqleditor/query_tool/start/1", {"sql": sql, "explain_plan": explain or None})
    assert started["data"]["status"], started
    while (polled := request("GET", "/sqleditor/poll/1")["data"])["status"] == "Busy":
        time.sleep(0.05)
    assert polled["status"] == "Success", polled
    return polled["result"]


browser.get("/", follow_redirects=True)
server = {"name": "cairn", "host": "127.0.0.1", "port": PORT, "db": "postgres", "username": "postgres", "role": None}
server = request("POST", "/browser/server/obj/1/", server)["node"]
sid = server["_id"]
request("POST", f"/browser/server/connect/1/{sid}", {"password": "unused"})
visit(server, "", "1")
database = urls["/cairn/Databases/postgres"]
did = database.split("/")[-1]
for panel in ("activity", "locks", "prepared"):
    request("GET", f"/dashboard/{panel}/{sid}")
    request("GET", f"/dashboard/{panel}/{sid}/{did}")
for scope in (sid, f"{sid}/{did}"):
    request("GET", f"/dashboard/dashboard_stats/{scope}?chart_names=session_stats,tps_stats,ti_stats,to_stats,bio_stats")
assert any(row["name"] == "work_mem" for row in request("GET", f"/dashboard/config/{sid}"))
for panel in ("replication_stats", "replication_slots"):
    assert request("GET", f"/dashboard/{panel}/{sid}") == []
assert request("GET", f"/dashboard/log_formats/{sid}") == "stderr"
for form in ("plain", "table"):
    assert request("GET", f"/dashboard/logs/T/{form}/{sid}") == {"logs_disabled": True}
if "PGADMIN_PAGES" in os.environ:
    pathlib.Path(os.environ["PGADMIN_PAGES"]).write_text(json.dumps(pages))
assert not failures, "\n".join(failures)

PUBLIC = "/cairn/Databases/postgres/Schemas/public"
for name, fragments in {
    "Tables/person sql": [
        "name character varying(40)", "CONSTRAINT person_pkey PRIMARY KEY (id)", "CHECK (balance >= 0::numeric)",
        "GRANT SELECT ON TABLE public.person TO reader", "IS 'who''s there'", "USING gin", "CREATE POLICY own",
        "EXECUTE FUNCTION public.same()",
    ],
    "Tables/person dependent": ["badge_holder_fkey", "public.happy"],
    "Tables/person count_rows": ['"total_rows": "2000"'],
    "Tables/badge sql": ["FOREIGN KEY (holder)", "REFERENCES public.person (id)", "UNIQUE (holder)"],
    "Tables/booking sql": ["EXCLUDE USING gist", "during WITH &&", "DO INSTEAD NOTHING"],
    "Tables/visit sql": ["PARTITION BY RANGE (day)", "FOR VALUES FROM ('2024-01-01') TO ('2025-01-01')"],
    "Views/happy sql": ["id AS person_id"],
    "Views/happy/Rules/_RETURN sql": ["ON SELECT TO public.happy"],
    "Tables/person/Columns/mood stats": ["ok"],
    "Functions/twice(n integer) obj": ['"argdefval": "1"'],
    "Materialized Views/totals sql": ["GROUP BY sender"],
    "Sequences/ticket sql": ["INCREMENT 5", "START 100"],
    "Domains/positive sql": ["above_zero CHECK (VALUE > 0)"],
    "Types/mood sql": ["('sad', 'ok')"],
    "Functions/twice(n integer) sql": ["n integer DEFAULT 1", "SELECT n * 2", "SET statement_timeout"],
}.items():
    text = json.dumps(pages[f"{PUBLIC}/{name}"])
    assert all(fragment in text for fragment in fragments), f"{name}: {text}"
assert all(f"/cairn/Databases/postgres/{kind}/plpgsql obj" in pages for kind in ("Extensions", "Languages"))

columns = [{"name": "id", "cltype": "integer", "is_primary_key": True}, {"name": "note", "cltype": "text"}]
table = {"name": "made", "schema": "public", "relowner": "postgres", "spcname": "pg_default", "columns": columns}
made = request("POST", f"/browser/table/obj/{urls[PUBLIC]}/", table)["node"]["_id"]
request("PUT", f"/browser/table/obj/{urls[PUBLIC]}/{made}", {"name": "renamed", "description": "edited"})
request("POST", f"/sqleditor/initialize/sqleditor/1/{database}", {"dbname": "postgres"})
run("INSERT INTO renamed VALUES (1, 'one')")
assert run("SELECT *, obj_description('renamed'::regclass) FROM renamed") == [[1, "one", "edited"]]
options = dict.fromkeys(["analyze", "verbose", "costs", "timing", "buffers", "summary", "settings", "wal"], True)
plan = json.loads(run("SELECT * FROM renamed", format="json", **options)[0][0])[0]
assert plan["Plan"]["Actual Rows"] == 1 and "Planning Time" in plan, plan
run("SELECT pg_stat_force_next_flush()")
inserted = "SELECT n_tup_ins::int FROM pg_stat_user_tables WHERE relname = 'renamed'"
assert run(inserted) == [[1]]
request("DELETE", f"/browser/table/reset/{urls[PUBLIC]}/{made}")
assert run(inserted) == [[0]]
request("DELETE", f"/browser/table/obj/{urls[PUBLIC]}/{made}")
assert run("SELECT to_regclass('renamed') IS NULL") == [[True]]
print(f"{len(pages)} pages")
