"""The schemas and statements of `cliffs.py --distributed`.

The data of orm_queries.py gets a column `tenant`, and is copied into a schema of plain tables and
one of distributed tables. The keys vary as they do in applications: the tenant is first, last or
absent, one table has no key, and one is partitioned. Most indexes lack the tenant.
"""

import re

import orm_queries
from orm_queries import TENANTS

SCHEMAS = ["plain", "distributed"]
PARTITIONS = 4
GLOBAL_INDEXES = ["users_pkey", "users_email_key"]

# Each write can be repeated, because a slow statement runs again. See also `deleted_rows`.
WRITES = [
    "UPDATE orders SET total = total + 1 WHERE tenant = <tenant> AND status = <status> AND created >= <since>",
    "UPDATE orders SET details = <document> WHERE tenant = <tenant> AND user_id = <tenant>",
    "UPDATE items SET quantity = quantity % 10 + 1 WHERE tenant = <tenant> AND product_id = <product>",
    "UPDATE users SET country = <country> WHERE tenant = <tenant> AND id = <tenant>",
    "INSERT INTO visits (tenant, user_id) VALUES (<tenant>, <user>)",
    "INSERT INTO orders (tenant, id, user_id, created) VALUES (<tenant>, -<order>, <user>, <since>)"
    " ON CONFLICT (tenant, id) DO UPDATE SET shop = <shop>",
    "DELETE FROM visits WHERE tenant = <tenant> AND user_id < <user>",
    "DELETE FROM orders WHERE tenant = <tenant> AND id > <order> AND status = 'refunded'",
    "INSERT INTO users (id, active, tenant) VALUES (<user>, true, 0) ON CONFLICT (id) DO UPDATE SET active = true",
    "UPDATE orders SET shop = <shop> WHERE id = <order>",
    "UPDATE users SET country = <country> WHERE id = ANY (<users>)",
    "DELETE FROM items WHERE order_id = <order>",
]


def setup(orders):
    """Returns the statements that create and load both schemas."""
    statements = [sql for sql in orm_queries.setup(orders) if sql.startswith(("CREATE TABLE", "INSERT"))]
    width = 2 * orders // PARTITIONS + 1
    for schema in SCHEMAS:
        placed = "WITH (distribution_column = tenant)" if schema == "distributed" else ""
        statements += [
            f"CREATE SCHEMA {schema}; SET search_path = {schema}",
            "CREATE TABLE products (LIKE public.products, PRIMARY KEY (id))",
            f"CREATE TABLE users (LIKE public.users, tenant int NOT NULL, PRIMARY KEY (id), UNIQUE (email)) {placed}",
            f"CREATE TABLE orders (LIKE public.orders, tenant int, PRIMARY KEY (tenant, id)) {placed}",
            f"CREATE TABLE items (LIKE public.items, tenant int, PRIMARY KEY (id, tenant)) PARTITION BY RANGE (id) {placed}",
            *(
                f"CREATE TABLE items_{n} PARTITION OF items FOR VALUES FROM ({n * width}) TO ({(n + 1) * width})"
                for n in range(PARTITIONS)
            ),
            f"CREATE TABLE visits (tenant int, user_id int) {placed}",
            "INSERT INTO products TABLE public.products",
            f"INSERT INTO users SELECT *, id % {TENANTS} FROM public.users",
            f"INSERT INTO orders SELECT *, user_id % {TENANTS} FROM public.orders",
            f"INSERT INTO items SELECT i.*, user_id % {TENANTS} FROM public.items i JOIN public.orders o ON o.id = order_id",
            "INSERT INTO visits SELECT tenant, id FROM users",
            *(f"CREATE INDEX ON {index}" for index in [*orm_queries.INDEXES, "orders (id)"]),
            "ALTER TABLE items ADD FOREIGN KEY (tenant, order_id) REFERENCES orders ON DELETE CASCADE",
        ]
    return [*statements, "VACUUM ANALYZE"]


def random_template(rng):
    """Returns a write or a query. One that names its tenant ends with a comment that says so."""
    template = rng.choice(WRITES) if rng.random() < 0.2 else orm_queries.random_template(rng, rng.random() < 0.5)
    if "FROM orders t" in template:
        template = template.replace("GROUP BY t.id", "GROUP BY t.id, t.tenant")
    return template + (" /* one tenant */" if "<tenant>" in template else "")


def deleted_rows(prepare, sql):
    """Returns each table from which a statement deletes, parents first, with the condition on its rows."""
    found = re.search(r"DELETE FROM (\w+) WHERE (.*)", prepare or sql)
    if not found:
        return []
    table, condition = found.groups()
    if prepare:
        values = re.fullmatch(r"EXECUTE q \((.*)\)", sql)[1].split(", ")
        condition = re.sub(r"\$(\d+)", lambda number: values[int(number[1]) - 1], condition)
    cascade = ("items", f"(tenant, order_id) IN (SELECT tenant, id FROM orders WHERE {condition})")
    return [(table, condition), cascade] if table == "orders" else [(table, condition)]


def limit_milliseconds(text, plan, baseline):
    """Returns the time that a statement may take, given its time on plain tables."""
    is_local = "/* one tenant */" in text and not any(index in plan for index in GLOBAL_INDEXES)
    return 2 * baseline + 2 if is_local else 10 * baseline + 20
