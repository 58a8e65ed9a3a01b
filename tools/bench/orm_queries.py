"""The schema, data and random queries of the cliff finder (cliffs.py).

The queries resemble those of ORMs: filters, joins along foreign keys, existence tests, counts and
pages. Each has a total order or a single row, so it has only one correct result.
"""

import datetime
import re

VALUES_PER_SHAPE = 5
TENANTS = 200
STATUSES = ["done", "shipped", "open", "refunded", "unused"]


def uniform(salt):
    """Returns SQL for a repeatable pseudo-random integer below 10,007, from the row number g."""
    return f"((g * g % 1000003 * {salt} + g * 7919) % 10007)"


def skewed(count, salt):
    """Returns SQL for an integer from 1 to `count`. The lowest 1% of values get 22% of the rows."""
    return f"1 + {uniform(salt)} * {uniform(salt)} * {uniform(salt)} * {count} / {10007 ** 3}"


def setup(orders):
    """Returns the statements that create and load the tables."""
    users, products, analyzed = orders // 10, orders // 100, orders * 95 // 100

    def insert(table, first, last, values):
        return f"INSERT INTO {table} SELECT g, {values} FROM generate_series({first}::int8, {last}) g"

    order = f"""{skewed(users, 3)}, {skewed(50, 5)},
        CASE WHEN g % 997 = 0 THEN 'refunded' WHEN g > {orders * 0.9} AND g % 9 = 0 THEN 'open'
            WHEN g % 11 = 0 THEN 'shipped' ELSE 'done' END,
        timestamp '2024-01-01' + g / 3 * interval '3 min', {uniform(7)} * 0.01,
        CASE WHEN g % 40 = 0 THEN {skewed(users, 11)} END, jsonb_build_object('campaign', {skewed(500, 13)})"""
    return [
        "CREATE TABLE users (id int PRIMARY KEY, email text UNIQUE, country int, active bool NOT NULL)",
        "CREATE TABLE products (id int PRIMARY KEY, category int, price int)",
        """CREATE TABLE orders (id int PRIMARY KEY, user_id int NOT NULL, shop int, status text,
            created timestamp NOT NULL, total numeric, referrer_id int, details jsonb)""",
        "CREATE TABLE items (id int PRIMARY KEY, order_id int NOT NULL, product_id int NOT NULL, quantity int)",
        insert("users", 1, users, f"'user' || g || '@example.com', {skewed(100, 17)}, g % 20 > 0"),
        insert("products", 1, products, f"{skewed(30, 19)}, {uniform(23)}"),
        insert("orders", 1, analyzed, order),
        insert("items", 1, 2 * orders, f"(g + 1) / 2 + g % 7 / 6, {skewed(products, 29)}, {skewed(10, 31)}"),
        *(f"CREATE INDEX ON {index}" for index in INDEXES),
        "VACUUM ANALYZE",
        # These rows lie beyond the histograms, and are too few to trigger an automatic ANALYZE.
        insert("orders", analyzed + 1, orders, order),
    ]


INDEXES = [
    "users (country)",
    "users (lower(email))",
    "users (email text_pattern_ops)",
    "products (category)",
    "orders (user_id, created)",
    "orders (shop, created, id)",
    "orders (status)",
    "orders (created)",
    "orders (referrer_id)",
    "orders (total) WHERE status = 'open'",
    "orders USING gin (details)",
    "items (order_id)",
    "items (product_id)",
]

# In these templates, # stands for the table's alias, and <name> for a value of `random_values`.
FILTERS = {
    "users": [
        "#.id = <user>",
        "#.id = ANY (<users>)",
        "#.email = <email>",
        "lower(#.email) = <email>",
        "#.email LIKE <prefix>",
        "#.country = <country>",
        "#.active",
        "NOT #.active",
    ],
    "products": ["#.id = <product>", "#.category = <category>", "#.price < <amount>"],
    "orders": [
        "#.user_id = <user>",
        "#.user_id = ANY (<users>)",
        "(<optional_user> IS NULL OR #.user_id = <optional_user>)",
        "(#.user_id = <user> OR #.referrer_id = <user>)",
        "#.shop = <shop>",
        "#.status = <status>",
        "#.status IN (<status>, 'refunded')",
        "#.status <> 'done'",
        "#.created >= <since>",
        "#.created BETWEEN <since> AND <until>",
        "(#.created, #.id) < (<since>, <order>)",
        "#.id > <order>",
        "#.total < <amount>",
        "#.referrer_id IS NOT NULL",
        "#.details @> <document>",
        "#.details @@ <path>",
    ],
    "items": ["#.order_id = <order>", "#.product_id = <product>", "#.quantity > 8"],
}
SORT_KEYS = {"users": ["id", "country"], "products": ["id", "price"], "orders": ["id", "created", "total"], "items": ["id"]}
GROUP_KEYS = {"users": ["country"], "products": ["category"], "orders": ["shop", "status", "user_id"], "items": ["product_id"]}
# The referencing table and column, and the referenced table.
FOREIGN_KEYS = [
    ("orders", "user_id", "users"),
    ("orders", "referrer_id", "users"),
    ("items", "order_id", "orders"),
    ("items", "product_id", "products"),
]


def random_values(rng, orders):
    """Returns a type and a literal for each value name. Rare and common values are equally likely."""

    def up_to(count):
        return int((count + 1) ** rng.random())

    def time(order):
        return f"'{datetime.datetime(2024, 1, 1) + datetime.timedelta(minutes=order)}'"

    users, order = orders // 10, orders + 1 - up_to(orders)
    numbers = {"user": users, "country": 100, "product": orders // 100, "category": 30, "amount": 10_000, "shop": 50}
    return {name: ("int", up_to(count)) for name, count in numbers.items()} | {
        "order": ("int", order),
        "tenant": ("int", order % TENANTS),
        "optional_user": ("int", rng.choice(["NULL", up_to(users)])),
        "users": ("int[]", "'{%s}'" % ",".join(str(rng.randint(1, users)) for _ in range(up_to(50)))),
        "email": ("text", f"'user{up_to(users)}@example.com'"),
        "prefix": ("text", f"'user{up_to(users)}%'"),
        "status": ("text", f"'{rng.choice(STATUSES)}'"),
        "since": ("timestamp", time(order)),
        "until": ("timestamp", time(order + up_to(orders))),
        "document": ("jsonb", """'{"campaign": %d}'""" % up_to(500)),
        "path": ("jsonpath", f"'$.campaign == {up_to(500)}'"),
        "limit": ("int", rng.choice([1, 10, 25, 100])),
    }


def generate(rng, orders, draw_template=None):
    """Yields pairs of a PREPARE statement, or None, and a statement to run. Never ends."""
    while True:
        template, is_prepared = (draw_template or random_template)(rng), rng.random() < 0.5
        names = sorted(set(re.findall(r"<(\w+)>", template)))
        for _ in range(VALUES_PER_SHAPE if names else 1):
            values = random_values(rng, orders)
            if is_prepared and names:
                types, literals = (", ".join(str(values[name][part]) for name in names) for part in (0, 1))
                query = re.sub(r"<(\w+)>", lambda found: f"${names.index(found[1]) + 1}", template)
                yield f"PREPARE q ({types}) AS {query}", f"EXECUTE q ({literals})"
            else:
                yield None, re.sub(r"<(\w+)>", lambda found: str(values[found[1]][1]), template)


def filters(rng, table, alias, counts):
    """Returns random conditions on a table. Their number is drawn from `counts`."""
    return [text.replace("#", alias) for text in rng.sample(FILTERS[table], rng.choice(counts))]


def where(conditions):
    return " WHERE " + " AND ".join(conditions) if conditions else ""


def random_template(rng, by_tenant=False):
    """Returns a query about one table, which has the alias t.

    With `by_tenant`, it names one value of the column `tenant`, which all tables but `products` must
    have, and also joins on that column.
    """

    def same_tenant(table, alias, other=None):
        value = f"{other}.tenant" if other else "<tenant>"
        return [f"{alias}.tenant = {value}"] if by_tenant and table != "products" else []

    table = rng.choice(["orders", "orders", "orders", "users", "users", "items", "products"])
    source, columns, conditions = f"{table} t", ["t.*"], filters(rng, table, "t", [0, 1, 1, 2, 2, 3])
    conditions += same_tenant(table, "t")
    joined = [(table, "t")]
    for child, alias in joined:
        for _, column, parent in (key for key in FOREIGN_KEYS if key[0] == child and rng.random() < 0.35):
            other = f"p{len(joined)}"
            source += f" {rng.choice(['JOIN', 'LEFT JOIN'])} {parent} {other} ON {other}.id = {alias}.{column}"
            source += "".join(f" AND {equality}" for equality in same_tenant(parent, other, alias))
            columns += rng.choice([[], [f"{other}.*"]])
            conditions += filters(rng, parent, other, [0, 0, 1])
            joined.append((parent, other))
    direction = rng.choice(["", " DESC"])
    keys = dict.fromkeys([rng.choice(SORT_KEYS[table]), "id"])
    page = " ORDER BY " + ", ".join(f"t.{key}{direction}" for key in keys) + " LIMIT <limit>"
    page += rng.choice(["", "", " OFFSET 200"])

    children = [key for key in FOREIGN_KEYS if key[2] == table]
    if children and rng.random() < 0.5:
        child, column, _ = rng.choice(children)
        link, own = f"c.{column} = t.id", filters(rng, child, "c", [0, 1, 1, 2])
        own += same_tenant(child, "c")
        related = f"FROM {child} c{where([link, *own])}"
        match rng.randrange(8):
            case 0:
                conditions.append(f"EXISTS (SELECT 1 {related})")
            case 1:
                conditions.append(f"NOT EXISTS (SELECT 1 {related})")
            case 2:
                conditions.append(f"t.id IN (SELECT c.{column} FROM {child} c{where(own)})")
            case 3:
                conditions.append(f"({filters(rng, table, 't', [1])[0]} OR EXISTS (SELECT 1 {related}))")
            case 4:
                columns.append(f"(SELECT count(*) {related})")
            case 5:
                source += f" LEFT JOIN LATERAL (SELECT c.id {related} ORDER BY c.id DESC LIMIT 1) latest ON true"
                columns.append("latest.id")
            case 6:
                return f"SELECT DISTINCT t.* FROM {source} JOIN {child} c ON {link}{where(conditions + own)}{page}"
            case 7:
                source += f" LEFT JOIN {child} c ON {' AND '.join([link, *own])}"
                return f"SELECT t.*, count(c.id) FROM {source}{where(conditions)} GROUP BY t.id{page}"

    rows = f"FROM {source}{where(conditions)}"
    return rng.choice(
        [f"SELECT {', '.join(columns)} {rows}{page}"] * 5
        + [
            f"SELECT count(*) {rows}",
            f"SELECT EXISTS (SELECT 1 {rows})",
            f"SELECT max(t.{rng.choice(SORT_KEYS[table])}) {rows}",
            f"SELECT t.{rng.choice(GROUP_KEYS[table])}, count(*) {rows} GROUP BY 1 ORDER BY 2 DESC, 1 LIMIT <limit>",
        ]
    )
