"""GeoAlchemy2: spatial columns and indexes, joins, nearest neighbors, dumps and reflection."""

import json
import sys

from geoalchemy2 import Geography, Geometry, WKTElement
from sqlalchemy import Column, Integer, MetaData, Table, create_engine, func, select, text
from sqlalchemy.orm import Session, declarative_base

Base = declarative_base()


class Lake(Base):
    __tablename__ = "lakes"
    id = Column(Integer, primary_key=True)
    shore = Column(Geometry("POLYGON", srid=4326))


class Boat(Base):
    __tablename__ = "boats"
    id = Column(Integer, primary_key=True)
    position = Column(Geography("POINT", srid=4326))


engine = create_engine(f"postgresql+psycopg://postgres@127.0.0.1:{sys.argv[1]}/postgres", plugins=["geoalchemy2"])
with engine.begin() as connection:
    connection.execute(text("CREATE EXTENSION postgis"))
Base.metadata.create_all(engine)
with Session(engine) as session:
    session.add_all(Lake(id=n, shore=f"POLYGON(({n} 0,{n + 1} 0,{n + 1} 1,{n} 1,{n} 0))") for n in range(3))
    session.add_all(Boat(id=n, position=f"POINT({n + 0.5} 0.5)") for n in range(-180, 180))
    session.commit()
    rows = lambda query: [tuple(row) for row in session.execute(query)]
    assert rows(select(Lake.id).where(Lake.shore.ST_Contains(WKTElement("POINT(1.5 0.5)", srid=4326)))) == [(1,)]
    assert rows(select(Lake.id, Boat.id).join(Boat, Boat.position.ST_Intersects(Lake.shore)).order_by(Lake.id)) == [(0, 0), (1, 1), (2, 2)]
    assert rows(select(Boat.id).order_by(Boat.position.distance_centroid("POINT(179.9 0)")).limit(3)) == [(179,), (-180,), (178,)]
    shore = session.get(Lake, 1).shore
    assert rows(select(Lake.id).where(Lake.shore.ST_Touches(shore)).order_by(Lake.id)) == [(0,), (2,)]
    assert round(session.scalar(shore.ST_Buffer(1).ST_Area()), 4) == 8.1214
    assert session.scalar(select(func.ST_Union(Lake.shore).ST_Area())) == 3
    assert rows(select(func.ST_AsText(func.ST_DumpPoints(Lake.shore).geom)).where(Lake.id == 2))[1] == ("POINT(3 0)",)
    feature = json.loads(session.scalar(select(func.ST_AsGeoJSON(Lake)).where(Lake.id == 2)))
    assert (feature["properties"], feature["geometry"]["coordinates"][0][2]) == ({"id": 2}, [3, 1])
    session.add(Lake(id=3, shore=shore))
    assert session.scalar(select(func.count()).where(Lake.shore.same(shore))) == 2
reflected = Table("lakes", MetaData(), autoload_with=engine)
assert (reflected.c.shore.type.geometry_type, reflected.c.shore.type.srid) == ("POLYGON", 4326)
assert [index.name for index in reflected.indexes] == ["idx_lakes_shore"]
Base.metadata.drop_all(engine)
