"""django-multitenant on distributed tables: migrations, isolation, composite foreign keys, deletion."""

import pathlib
import sys
import tempfile

import django
from django.conf import settings

MODELS = """
from django.db import models
from django_multitenant.fields import TenantForeignKey
from django_multitenant.models import TenantModel
class Account(TenantModel):
    class TenantMeta:
        tenant_field_name = "id"
class Project(TenantModel):
    account = models.ForeignKey(Account, on_delete=models.CASCADE)
    name = models.TextField()
    class TenantMeta:
        tenant_field_name = "account_id"
class Task(TenantModel):
    account = models.ForeignKey(Account, on_delete=models.CASCADE)
    project = TenantForeignKey(Project, on_delete=models.CASCADE)
    class TenantMeta:
        tenant_field_name = "account_id"
"""
# Project gets the key that the guide recommends. Task keeps Django's, on `id` alone.
MIGRATION = """
from django.db import migrations, models
from django_multitenant.db.migrations import Distribute
from django_multitenant.fields import TenantForeignKey
def key():
    return "id", models.BigAutoField(primary_key=True)
def tenant():
    return "account", models.ForeignKey("app.Account", on_delete=models.CASCADE)
class Migration(migrations.Migration):
    operations = [
        migrations.CreateModel("Account", [key()]),
        migrations.CreateModel("Project", [key(), tenant(), ("name", models.TextField())]),
        migrations.CreateModel("Task", [key(), tenant()]),
        migrations.RunSQL("ALTER TABLE app_project DROP CONSTRAINT app_project_pkey, ADD PRIMARY KEY (account_id, id)"),
        *map(Distribute, ["Account", "Project", "Task"]),
        migrations.AddField("Task", "project", TenantForeignKey("app.Project", on_delete=models.CASCADE)),
    ]
"""
root = tempfile.TemporaryDirectory()
sys.path.append(root.name)
pathlib.Path(root.name, "app/migrations").mkdir(parents=True)
for name, source in {"__init__": "", "models": MODELS, "migrations/__init__": "", "migrations/0001_initial": MIGRATION}.items():
    pathlib.Path(root.name, "app", f"{name}.py").write_text(source)

ENGINE = "django_multitenant.backends.postgresql"
settings.configure(
    DATABASES={"default": {"ENGINE": ENGINE, "HOST": "127.0.0.1", "PORT": sys.argv[1], "USER": "postgres", "NAME": "postgres"}},
    DEFAULT_AUTO_FIELD="django.db.models.BigAutoField",
    INSTALLED_APPS=["app"],
)
django.setup()

from app.models import Account, Project, Task  # noqa: E402
from django.core.management import call_command  # noqa: E402
from django.db import IntegrityError, connection  # noqa: E402
from django_multitenant.utils import set_current_tenant, unset_current_tenant  # noqa: E402


def check_rows(sql, expected):
    with connection.cursor() as cursor:
        cursor.execute(sql)
        assert (found := cursor.fetchall()) == expected, found


call_command("migrate", verbosity=0)
check_rows(
    "SELECT table_name::text, distribution_column FROM citus_tables ORDER BY 1",
    [("app_account", "id"), ("app_project", "account_id"), ("app_task", "account_id")],
)
ann, ben = Account.objects.create(), Account.objects.create()
for account, name, count in [(ann, "roof", 3), (ben, "wall", 2)]:
    set_current_tenant(account)
    project = Project.objects.create(name=name)
    Task.objects.bulk_create([Task(project=project) for _ in range(count)])
    assert list(Task.objects.values_list("project__name", flat=True)) == [name] * count

set_current_tenant(ann)
Project.objects.update(name="attic")
try:
    Task.objects.create(project_id=project.id)
except IntegrityError:
    pass
else:
    raise AssertionError("a task refers to the project of another tenant")
tasks = "SELECT name, count(t.id) FROM app_project p FULL JOIN app_task t ON project_id = p.id GROUP BY 1 ORDER BY 1"
check_rows(tasks, [("attic", 3), ("wall", 2)])
Project.objects.all().delete()
unset_current_tenant()
check_rows(tasks, [("wall", 2)])
