"""GeoDjango: spatial fields and indexes, lookups, distances, functions, aggregates, introspection."""

import ctypes
import io
import os
import sys

# GDAL must load its own OpenSSL before Python loads an older one.
ctypes.CDLL(GDAL := os.environ["GDAL_BIN"] + "/../lib/libgdal.so")

import django  # noqa: E402
from django.conf import settings  # noqa: E402

DATABASE = {"ENGINE": "django.contrib.gis.db.backends.postgis", "HOST": "127.0.0.1", "PORT": sys.argv[1], "USER": "postgres", "NAME": "postgres"}
settings.configure(
    DATABASES={"default": DATABASE},
    INSTALLED_APPS=["django.contrib.contenttypes", "django.contrib.gis"],
    GDAL_LIBRARY_PATH=GDAL,
    GEOS_LIBRARY_PATH=os.environ["GDAL_BIN"] + "/../lib/libgeos_c.so",
)
django.setup()

from django.contrib.gis.db import models  # noqa: E402
from django.contrib.gis.db.models import functions  # noqa: E402
from django.contrib.gis.geos import Point, Polygon  # noqa: E402
from django.contrib.gis.measure import D  # noqa: E402
from django.core.management import call_command  # noqa: E402
from django.db import connection  # noqa: E402


class Farm(models.Model):
    class Meta:
        app_label = "gis"

    gate = models.PointField()
    place = models.PointField(geography=True)
    land = models.PolygonField(srid=3857)


def square(x, y, side):
    return Polygon(Polygon.from_bbox((x, y, x + side, y + side))[0], srid=4326)


def ids(**lookup):
    return sorted(Farm.objects.filter(**lookup).values_list("id", flat=True))


call_command("migrate", verbosity=0)
with connection.schema_editor() as editor:
    editor.create_model(Farm)
grid = [(x, y) for x in range(10) for y in range(10)]
Farm.objects.bulk_create(Farm(id=10 * x + y, gate=Point(x, y), place=Point(x, y), land=square(x, y, 1)) for x, y in grid)
here = Point(4.1, 5.2, srid=4326)
assert Farm.objects.get(gate=Point(4, 5)).place.coords == (4, 5)
assert ids(land__contains=here) == [45]
assert ids(gate__within=square(1, 1, 2)) == [22]
assert ids(gate__touches=square(1, 1, 1)) == ids(gate__contained=square(1, 1, 1)) == [11, 12, 21, 22]
assert ids(place__coveredby=square(0.5, 0.5, 1)) == ids(place__intersects=square(0.5, 0.5, 1)) == [11]
assert ids(place__dwithin=(here, D(km=95))) == ids(place__distance_lte=(here, D(km=95))) == [45, 46]
assert ids(gate__distance_lte=(here, D(km=95))) == ids(gate__distance_lte=(here, D(km=95), "spheroid")) == [45, 46]
assert len(ids(land__isvalid=True)) == 100
nearest = Farm.objects.annotate(distance=functions.Distance("place", here)).order_by(functions.GeometryDistance("gate", here))[:3]
assert [(farm.id, round(farm.distance.km)) for farm in nearest] == [(45, 25), (46, 89), (55, 102)]
assert "Index Scan" in nearest.explain()
overlap = functions.Intersection(functions.Transform("land", 4326), square(0.5, 0.5, 1))
farm = Farm.objects.annotate(json=functions.AsGeoJSON("gate"), area=functions.Area("land"), overlap=overlap).get(id=0)
assert (farm.json, round(farm.area.sq_km), round(farm.overlap.area, 9)) == ('{"type":"Point","coordinates":[0,0]}', 12393, 0.25)
total = Farm.objects.aggregate(box=models.Extent("gate"), all=models.Collect("gate"), union=models.Union("land"))
assert (total["box"], len(total["all"]), total["union"].geom_type) == ((0, 0, 9, 9), 100, "Polygon")
assert Farm.objects.filter(land__intersects=here).update(gate=functions.Translate("gate", 20, 0)) == 1
assert ids(gate__dwithin=(Point(24, 5), 0.1)) == [45]
call_command("inspectdb", "gis_farm", stdout=(source := io.StringIO()))
assert "PointField(geography=True)" in source.getvalue() and "PolygonField(srid=3857)" in source.getvalue()
