"""Ibis: reads the schema, translates dataframe expressions to SQL, and loads and changes tables."""

import datetime
import decimal

import ibis
from ibis import _, selectors
from ibis.expr.types import Scalar

from reference import compare, create_database, rows, url

COLUMNS = {
    "n": """abs() negate() sign() sqrt() ln() log(3) log2() exp() round() cos() atan2(2) degrees() __pow__(2) __floordiv__(3)
        __mod__(3) __and__(5) __lshift__(2) clip(2,3) between(2,3) isin([1,2]) nullif(2) cast('string') try_cast('float64')
        typeof() hash() as_interval('D') bucket([0,2,9]) histogram(nbins=3) identical_to(2) cases((1,'a'),else_='b')
        sum() mean() std() var(how='pop') median() approx_median() quantile(0.3) quantile([0.1,0.9]) mode() nunique() bit_xor()
        bit_or(where=_.id>3) corr(_.id,how='pop') cov(_.id) argmax(_.id)
        collect(order_by='id') collect(distinct=True).sort() rank() dense_rank() percent_rank() cume_dist()
        lag(2,0).over(order_by='id') nth(1).over(order_by='id') cumsum(order_by='id') mean().over(rows=(-2,1),order_by='id')
        sum().over(range=(-3,0),group_by='status',order_by='id')""",
    "total": "round(1) ceil() floor() log10() __truediv__(7) __mod__(2) fill_null(0) mean() std() median() cast('float64').isnan()",
    "name": """length() upper() capitalize() reverse() strip() lstrip() substr(1,3) right(2) lpad(9,'*') repeat(2) find('e',2)
        contains('1') like('N%1') ilike('n%') startswith('Na') endswith('2') replace('a','') translate('ae','x') ascii_str()
        re_search('[1-3]$') re_extract('(a)(.)',2) re_replace('[aeiou]','_') re_split('m') split('e') find_in_set(['a','b'])
        __getitem__(-1) hash() group_concat('|',order_by='id') max() mode()""",
    "placed": """year() quarter() day_of_year() week_of_year() iso_year() millisecond() microsecond() epoch_seconds() date() time()
        day_of_week.index() day_of_week.full_name() truncate('W') truncate('Q') strftime('%Y-%m-%d,%H:%M:%S,%a,%b,%j,%U,%I%p')
        bucket(hours=5) bucket(days=2,offset=ibis.interval(hours=1)) __add__(ibis.interval(months=1)) cast('string') min()
        delta(ibis.timestamp('2024-01-01'),unit='hour') strftime('%d/%m/%Y').as_date('%d/%m/%Y') date().epoch_days()""",
    "tags": """length() __getitem__(-1) __getitem__(slice(1,None)) contains('t1') index('all') remove('all') sort() unique().sort()
        concat(['x']) repeat(2) union(['z']).sort() intersect(['t1']) join('-') map(_.upper()) filter(_.length()>2)
        map(_.length()).sums() map(_.length()).means() map(_.length()).maxs() modes()""",
    "profile": "__getitem__('age').int __getitem__('pets')[0].str __getitem__('pets').array.length() __getitem__('age').float",
    "paid": "any() all() sum() mean() ifelse(1,0) cast('int32')",
}


def workflow(port):
    connection, backend = create_database(port, "frames"), ibis.connect(url(port, "frames"))

    def show(table):
        return "\n".join(sorted(map(str, table.execute().to_dict("records"))))

    yield backend.list_tables(database="shop")
    for name in "customers", "orders", "visits", "paid_orders", "revenue":
        yield backend.get_schema(name, database="shop")
    customers = backend.sql("SELECT id, name, tags, profile, born FROM shop.customers")
    orders = backend.sql("SELECT id, customer_id, status::text, total::numeric(9, 2), quantity AS n, placed FROM shop.orders")
    joined = orders.join(customers, orders.customer_id == customers.id).mutate(paid=_.status == "paid")
    sales = backend.create_table("sales", joined.drop("profile"))
    # Ibis cannot copy a jsonb column.
    connection.execute("ALTER TABLE sales ADD profile jsonb")
    connection.execute("UPDATE sales SET profile = c.profile FROM shop.customers c WHERE c.id = customer_id")
    sales = backend.table("sales")
    for column, calls in COLUMNS.items():
        for call in calls.split():
            yield f"{column}.{call}"
            value = eval(f"sales.{column}.{call}")
            yield value.execute() if isinstance(value, Scalar) else show(sales.select("id", value=value))
    small, slim = sales.filter(_.id < 9).select("id", "n"), sales.select("id", "status", "n", "placed")
    for table in (
        sales.group_by("status").having(_.count() > 13).agg(n=_.n.sum(), paid=_.count(where=_.paid)),
        sales.name.value_counts(),
        slim.pivot_wider(id_cols="n", names_from="status", names_sort=True, values_from="id", values_agg="sum"),
        small.mutate(n=_.n.cast("int64")).pivot_longer(selectors.all()),
        small.describe(),
        slim.info(),
        sales.select("id", "tags").unnest("tags", offset="position"),
        slim.order_by(_.placed.desc()).limit(3, offset=2),
        customers.anti_join(orders, customers.id == orders.customer_id).select("name"),
        small.outer_join(customers.select("id", "name"), "id"),
        slim.asof_join(slim.filter(_.n == 1), "placed", "status"),
        small.select("n").difference(small.filter(_.id < 3).select("n"), distinct=False),
        small.select("n").intersect(slim.select("n")).union(small.select("n")),
        small.select(steps=ibis.range(0, small.n), day=ibis.date(2024, _.n, _.id), last=ibis.greatest(_.id, _.n)),
        small.sample(1.0),
        small.cache(),
    ):
        yield show(table)
    frame = {"id": [1, 2], "day": [datetime.date(2024, 2, 29), None], "amount": [decimal.Decimal("1.50"), decimal.Decimal(0)], "list": [[1.5], []]}
    backend.create_table("loaded", ibis.memtable(frame))
    backend.insert("loaded", ibis.memtable(frame).mutate(id=_.id + 2))
    backend.upsert("loaded", ibis.memtable(frame).mutate(id=_.id * 4), on="id")
    backend.create_view("recent", small, overwrite=True)
    backend.create_table("kept", small, overwrite=True)
    for name in "loaded", "recent", "kept":
        yield rows(connection, name)


compare(workflow)
