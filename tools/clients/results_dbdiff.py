"""results, the successor of migra: derives the SQL that turns one schema into another, which is applied."""

from reference import SHOP, compare, create_database, rows, run, url

# The tool's scripts for new or changed enum types fail on PostgreSQL too.
CHANGES = """
DROP TRIGGER trim_name ON shop.customers;
ALTER TABLE shop.customers ADD phone text COLLATE "C" DEFAULT 'none', ALTER name TYPE varchar(80), DROP born;
ALTER TABLE shop.orders ALTER quantity SET DEFAULT 2, ADD CONSTRAINT few CHECK (quantity BETWEEN 1 AND 99);
CREATE TABLE shop.notes (id int GENERATED ALWAYS AS IDENTITY, order_id bigint REFERENCES shop.orders DEFERRABLE,
    during int4range, EXCLUDE USING gist (during WITH &&), UNIQUE NULLS NOT DISTINCT (order_id));
CREATE TABLE shop.urgent_notes (level int) INHERITS (shop.notes);
CREATE OR REPLACE VIEW shop.paid_orders AS SELECT id, customer_id, total, placed FROM shop.orders WHERE status > 'new';
CREATE PROCEDURE shop.forget(INOUT n int) LANGUAGE plpgsql SET search_path = shop AS 'BEGIN n := 0; END';
CREATE FUNCTION shop.order_count() RETURNS bigint RETURN (SELECT count(*) FROM shop.paid_orders);
CREATE COLLATION shop.german (provider = icu, locale = 'de');
CREATE EXTENSION pg_trgm;
CREATE INDEX similar_names ON shop.customers USING gin (name gin_trgm_ops);
DROP INDEX shop.open_orders;
ALTER POLICY own_orders ON shop.orders TO pg_monitor WITH CHECK (quantity < 10);
GRANT INSERT ON shop.orders TO pg_monitor;
COMMENT ON VIEW shop.large_orders IS 'Over 20';
"""


def workflow(port):
    def diff(source, target, status):
        return run("results", "dbdiff", "--with-privileges", url(port, source), url(port, target), status=status)

    old = create_database(port, "diff_old")
    create_database(port, "diff_new", SHOP + CHANGES)
    create_database(port, "diff_empty", "")
    script = diff("diff_old", "diff_new", 2)
    yield script
    old.execute(script)
    yield diff("diff_old", "diff_new", 0)
    yield rows(old, "shop.customers")
    yield rows(old, "shop.paid_orders")
    yield diff("diff_empty", "diff_new", 2)
    yield diff("diff_new", "diff_empty", 2)


compare(workflow)
