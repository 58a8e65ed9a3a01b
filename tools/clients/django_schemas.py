"""django-tenants on distributed schemas: migrations, isolation, shared tables, cloning, deletion."""

import pathlib
import sys
import tempfile

import django
from django.conf import settings

APPS = {
    "customers": """
from django_tenants.models import DomainMixin, TenantMixin
class Customer(TenantMixin):
    auto_drop_schema = True
class Domain(DomainMixin):
    pass
class Product(models.Model):
    price = models.IntegerField()
""",
    "sales": """
class Sale(models.Model):
    buyer = models.ForeignKey("auth.User", on_delete=models.CASCADE)
    product = models.ForeignKey("customers.Product", on_delete=models.DO_NOTHING)
""",
}
project = tempfile.TemporaryDirectory()
sys.path.append(project.name)
for app, source in APPS.items():
    pathlib.Path(project.name, app).mkdir()
    pathlib.Path(project.name, app, "__init__.py").touch()
    pathlib.Path(project.name, app, "models.py").write_text("from django.db import models" + source)

SHARED, OWN = ["django_tenants", "customers"], ["django.contrib.contenttypes", "django.contrib.auth", "sales"]
settings.configure(
    DATABASES={
        "default": {
            "ENGINE": "django_tenants.postgresql_backend",
            "HOST": "127.0.0.1",
            "PORT": sys.argv[1],
            "USER": "postgres",
            "NAME": "postgres",
            "OPTIONS": {"options": "-c citus.enable_schema_based_sharding=on"},
        }
    },
    DATABASE_ROUTERS=["django_tenants.routers.TenantSyncRouter"],
    DEFAULT_AUTO_FIELD="django.db.models.BigAutoField",
    SHARED_APPS=SHARED,
    TENANT_APPS=OWN,
    INSTALLED_APPS=SHARED + OWN,
    TENANT_MODEL="customers.Customer",
    TENANT_DOMAIN_MODEL="customers.Domain",
)
django.setup()

from customers.models import Customer, Product  # noqa: E402
from django.contrib.auth.models import User  # noqa: E402
from django.core.management import call_command  # noqa: E402
from django.db import IntegrityError, connection, transaction  # noqa: E402
from django_tenants.clone import CloneSchema  # noqa: E402
from django_tenants.utils import schema_context, schema_rename  # noqa: E402
from sales.models import Sale  # noqa: E402


def check_rows(sql, expected):
    with connection.cursor() as cursor:
        cursor.execute(sql)
        assert (found := cursor.fetchall()) == expected, found


def check_sales(schema, buyer, count):
    with schema_context(schema):
        found = list(Sale.objects.order_by("id").values_list("id", "buyer__username", "product__price"))
        assert found == [(n + 1, buyer, 7) for n in range(count)], found


call_command("makemigrations", *APPS, verbosity=0)
call_command("migrate_schemas", shared=True, verbosity=0)
product = Product.objects.create(price=7)
ann, ben = Customer(schema_name="ann"), Customer(schema_name="ben")
for tenant, count in [(ann, 3), (ben, 40)]:
    tenant.save(verbosity=0)
    with schema_context(tenant.schema_name), transaction.atomic():
        user = User.objects.create_user(tenant.schema_name)
        Sale.objects.bulk_create(Sale(buyer=user, product=product) for _ in range(count))
call_command("migrate_schemas", verbosity=0)
check_sales("ann", "ann", 3)
check_sales("ben", "ben", 40)
check_rows("SELECT count(*) FROM citus_shards GROUP BY shardid", [(9,), (9,)])
try:
    product.delete()
except IntegrityError:
    pass
else:
    raise AssertionError("a product that was sold has been deleted")

schema_rename(ann, "anna")
ben.delete()
check_sales("anna", "ann", 3)
CloneSchema().clone_schema("anna", "cleo")
with schema_context("cleo"):
    Sale.objects.create(buyer=User.objects.get(), product=Product.objects.get())
check_sales("cleo", "ann", 4)
check_sales("anna", "ann", 3)
check_rows("SELECT schema_name::text FROM citus_schemas ORDER BY 1", [("anna",), ("cleo",)])
