"""dbt: builds a project with every materialization twice, runs its tests, and generates its catalog."""

import json
import os
import pathlib

from reference import compare, create_database, rows, run

INCREMENTAL = """{{ config(materialized='incremental', unique_key='id', incremental_strategy='%s',
    on_schema_change='sync_all_columns', indexes=[{'columns': ['id'], 'unique': true}]) }}
select id, status, total {%% if is_incremental() %%}, quantity {%% endif %%} from {{ ref('staged') }}
{%% if is_incremental() %%} where id > 35 {%% endif %%}"""
FILES = {
    "dbt_project.yml": """
name: shop
profile: shop
models: {+persist_docs: {relation: true, columns: true}, +grants: {select: [pg_monitor]}}
""",
    "seeds/regions.csv": "id,region,since,rate,active\n1,Nörd,2020-01-02,0.5,true\n2,\"a,b\",,1.25,false\n",
    "models/staged.sql": "select * from {{ source('shop', 'orders') }}",
    "models/paid.sql": "{{ config(materialized='ephemeral') }} select * from {{ ref('staged') }} where status = 'paid'",
    "models/totals.sql": """{{ config(materialized='table', unlogged=true,
    indexes=[{'columns': ['region'], 'type': 'hash'}], post_hook='analyze {{ this }}') }}
select customer_id, region, sum(total) as total, {{ dbt.listagg('p.id::text', "','", 'order by p.id') }} as ids,
    {{ dbt.datediff('min(placed)', 'max(placed)', 'week') }} as weeks, {{ dbt.last_day('max(placed)', 'quarter') }} as due,
    {{ dbt.hash('region') }} as hash, {{ dbt.split_part('region', "','", -1) }} as part
from {{ ref('paid') }} p left join {{ ref('regions') }} r on r.id = customer_id group by 1, 2""",
    "models/days.sql": """{{ dbt.date_spine('day', "'2024-02-27'::date", "'2024-03-02'::date") }}""",
    "models/contracted.sql": "{{ config(materialized='table') }} select id, name, tags from {{ source('shop', 'customers') }}",
    "models/by_status.sql": """{{ config(materialized='materialized_view',
    indexes=[{'columns': var('key', ['status']), 'unique': true}]) }}
select status, count(*) as n from {{ source('shop', 'orders') }} group by 1""",
    "models/merged.sql": INCREMENTAL % "merge",
    "models/replaced.sql": INCREMENTAL % "delete+insert",
    "models/batched.sql": """{{ config(materialized='incremental', incremental_strategy='microbatch', unique_key='id',
    event_time='placed', begin='2024-01-01', batch_size='month') }} select id, placed, total from {{ ref('staged') }}""",
    "snapshots/history.yml": """
snapshots:
  - name: history
    relation: source('shop', 'orders')
    config: {unique_key: id, strategy: check, check_cols: [status, total], hard_deletes: new_record}
""",
    "models/schema.yml": """
sources:
  - name: shop
    tables:
      - name: customers
      - name: orders
        config: {loaded_at_field: placed, freshness: {warn_after: {count: 1, period: day}}}
models:
  - name: staged
    description: The shop's orders
    config: {event_time: placed}
    columns:
      - {name: id, description: The key, data_tests: [unique, not_null]}
      - name: status
        data_tests: [{accepted_values: {arguments: {values: [new, paid]}, config: {severity: warn, store_failures: true}}}]
      - name: customer_id
        data_tests: [{relationships: {arguments: {to: ref('contracted'), field: id}}}]
  - name: contracted
    config: {contract: {enforced: true}}
    columns:
      - {name: id, data_type: int, constraints: [{type: primary_key}, {type: check, expression: id > 0}]}
      - {name: name, data_type: varchar(40), constraints: [{type: not_null}]}
      - {name: tags, data_type: "text[]"}
unit_tests:
  - name: copies_names
    model: contracted
    given: [{input: "source('shop', 'customers')", format: sql, rows: "select 1 as id, 'A' as name, array['b'] as tags"}]
    expect: {format: sql, rows: "select 1 as id, 'A' as name, array['b'] as tags"}
""",
}


def dbt(*arguments):
    """Runs a command, and returns the outcome of each of its steps."""
    run("dbt", *arguments)
    report = "sources" if arguments[0] == "source" else "run_results"
    steps = json.loads(pathlib.Path(f"target/{report}.json").read_text())["results"]
    keys = "unique_id", "status", "message", "failures", "max_loaded_at"
    return "\n".join(sorted(str([step.get(key) for key in keys]) for step in steps))


def workflow(port):
    connection = create_database(port, "dbt")
    target = dict(type="postgres", host="127.0.0.1", port=int(port), user="postgres", password="", dbname="dbt", schema="mart", threads=4)
    profiles = json.dumps({"shop": {"target": "test", "outputs": {"test": target}}})
    for name, text in (FILES | {"profiles.yml": profiles}).items():
        pathlib.Path(name).parent.mkdir(exist_ok=True)
        pathlib.Path(name).write_text(text)
    build = "build", "--event-time-start", "2024-01-01", "--event-time-end", "2024-04-01"
    yield dbt(*build)
    connection.execute("""UPDATE shop.orders SET status = 'paid', quantity = 9 WHERE id > 37;
        DELETE FROM shop.orders WHERE id = 3; INSERT INTO shop.orders (customer_id, price) VALUES (2, 7)""")
    yield dbt(*build, "--vars", "key: [status, n]")
    for table in "regions", "staged", "totals", "days", "contracted", "by_status", "merged", "replaced", "batched":
        yield rows(connection, f"mart.{table}")
    yield rows(connection, "(SELECT id, status, total, dbt_valid_to IS NULL, dbt_is_deleted FROM mart.history)")
    yield rows(connection, "(SELECT tablename, split_part(indexdef, 'USING', 2) FROM pg_indexes WHERE schemaname = 'mart')")
    yield rows(connection, "(SELECT relname, relacl FROM pg_class WHERE relnamespace = 'mart'::regnamespace AND relkind <> 'i')")
    yield dbt("source", "freshness")
    run("dbt", "docs", "generate", "--no-compile")
    catalog = json.loads(pathlib.Path("target/catalog.json").read_text())
    yield json.dumps([catalog["nodes"], catalog["sources"], catalog["errors"]], indent=1, sort_keys=True)


# dbt keeps the columns of a materialized view's index in a set, whose order depends on the seed.
os.environ.update(DO_NOT_TRACK="1", PYTHONHASHSEED="0")
compare(workflow)
