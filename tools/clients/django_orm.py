"""Django: built-in and model migrations, queries, server-side cursors, constraint violations."""

import sys

import django
from django.conf import settings

settings.configure(
    DATABASES={
        "default": {
            "ENGINE": "django.db.backends.postgresql",
            "HOST": "127.0.0.1",
            "PORT": sys.argv[1],
            "USER": "postgres",
            "NAME": "postgres",
        }
    },
    INSTALLED_APPS=["django.contrib.contenttypes", "django.contrib.auth", "django.contrib.sessions"],
    USE_TZ=True,
)
django.setup()

from django.contrib.auth.models import Group, Permission, User  # noqa: E402
from django.core.management import call_command  # noqa: E402
from django.db import IntegrityError, connection, models, transaction  # noqa: E402
from django.db.models import Count, F, Q, Sum  # noqa: E402


class Parcel(models.Model):
    class Meta:
        app_label = "auth"
        constraints = [models.CheckConstraint(condition=Q(weight__gt=0), name="weight_positive")]
        indexes = [models.Index(fields=["owner", "-weight"], name="parcel_owner")]

    owner = models.ForeignKey(User, on_delete=models.CASCADE)
    weight = models.DecimalField(max_digits=8, decimal_places=2)
    sent = models.DateTimeField(auto_now_add=True)
    note = models.TextField(blank=True, default="")


call_command("migrate", verbosity=0)
call_command("migrate", verbosity=0)
assert Permission.objects.count() > 0
with connection.schema_editor() as editor:
    editor.create_model(Parcel)
ann, ben = User.objects.create_user("ann"), User.objects.create_user("ben")
Parcel.objects.bulk_create(Parcel(owner=(ann, ben)[i % 2], weight=i + 1) for i in range(1000))
weights = User.objects.annotate(total=Sum("parcel__weight"), parcels=Count("parcel")).order_by("username")
assert [(user.total, user.parcels) for user in weights] == [(250000, 500), (250500, 500)]
Parcel.objects.filter(owner=ann).update(weight=F("weight") * 2)
with transaction.atomic():
    assert sum(1 for _ in Parcel.objects.order_by("id").iterator(chunk_size=100)) == 1000
    assert Parcel.objects.select_for_update().get(pk=1).owner == ann
try:
    with transaction.atomic():
        Parcel.objects.create(owner=ann, weight=-1)
except IntegrityError:
    pass
else:
    raise AssertionError("a parcel of no weight")
ann.groups.add(Group.objects.create(name="senders"))
ann.delete()
assert Parcel.objects.count() == 500
with connection.cursor() as cursor:
    tables = {table.name for table in connection.introspection.get_table_list(cursor)}
    assert "auth_parcel" in tables
    constraints = connection.introspection.get_constraints(cursor, "auth_parcel")
    assert constraints["weight_positive"]["check"] and constraints["parcel_owner"]["orders"] == ["ASC", "DESC"]
with connection.schema_editor() as editor:
    field = models.IntegerField(null=True)
    field.set_attributes_from_name("pieces")
    editor.add_field(Parcel, field)
    editor.delete_model(Parcel)
