"""SQLAlchemy: DDL, writes, reads and reflection. Alembic: detects and applies a schema change."""

import sys

import sqlalchemy as sa
from alembic.autogenerate import produce_migrations
from alembic.migration import MigrationContext
from alembic.operations import Operations
from sqlalchemy.dialects.postgresql import Range
from sqlalchemy.ext.automap import automap_base
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, relationship, selectinload

url = f"postgresql+psycopg://postgres@127.0.0.1:{sys.argv[1]}/postgres"
engine = sa.create_engine(url)


class Base(DeclarativeBase):
    pass


class Author(Base):
    __tablename__ = "author"
    id: Mapped[int] = mapped_column(primary_key=True)
    name: Mapped[str] = mapped_column(sa.String(40), unique=True)
    books: Mapped[list["Book"]] = relationship(back_populates="author", cascade="all, delete-orphan")


class Book(Base):
    __tablename__ = "book"
    __table_args__ = (sa.Index("book_title", "title"),)
    id: Mapped[int] = mapped_column(primary_key=True)
    title: Mapped[str]
    price: Mapped[float] = mapped_column(sa.Numeric(8, 2), server_default="0")
    author_id: Mapped[int] = mapped_column(sa.ForeignKey("author.id"))
    author: Mapped[Author] = relationship(back_populates="books")


Base.metadata.create_all(engine)
Base.metadata.create_all(engine)
with Session(engine) as session:
    session.add_all(Author(name=f"author {i}", books=[Book(title=f"{i}.{j}") for j in range(3)]) for i in range(50))
    session.commit()
    authors = session.scalars(sa.select(Author).options(selectinload(Author.books)).order_by(Author.id).limit(5)).all()
    assert [len(author.books) for author in authors] == [3] * 5
    authors[0].books.pop()
    session.delete(authors[1])
    session.commit()
    assert session.scalar(sa.select(sa.func.count()).select_from(Book)) == 146
    titles = sa.func.string_agg(Book.title, sa.dialects.postgresql.aggregate_order_by(sa.text("','"), Book.id.desc()))
    assert session.scalar(sa.select(titles).where(Book.author_id == authors[2].id)) == "2.2,2.1,2.0"

found = sa.MetaData()
found.reflect(engine)
assert set(found.tables) == {"author", "book"}
assert [key.target_fullname for key in found.tables["book"].foreign_keys] == ["author.id"]
assert {index.name for index in found.tables["book"].indexes} == {"book_title"}

Book.__table__.append_column(sa.Column("pages", sa.Integer))
with engine.begin() as connection:
    context = MigrationContext.configure(connection, opts={"compare_type": True, "compare_server_default": True})
    script = produce_migrations(context, Base.metadata)
    changes = [operation for table in script.upgrade_ops.ops for operation in table.ops]
    assert [type(change).__name__ for change in changes] == ["AddColumnOp"], changes
    for change in changes:
        Operations(context).invoke(change)
with engine.begin() as connection:
    context = MigrationContext.configure(connection, opts={"compare_type": True, "compare_server_default": True})
    assert produce_migrations(context, Base.metadata).upgrade_ops.is_empty()
Base.metadata.drop_all(engine)

# An ORM maps only tables in which it finds a primary key.
with engine.begin() as connection:
    connection.exec_driver_sql("""CREATE EXTENSION btree_gist;
        CREATE TABLE loan (book int, during int4range, reader text, PRIMARY KEY (book, during WITHOUT OVERLAPS));
        INSERT INTO loan VALUES (1, '[1,5)', 'ann'), (1, '[5,9)', 'ben')""")
reflected = automap_base()
reflected.prepare(autoload_with=engine)
assert sa.inspect(engine).get_pk_constraint("loan")["constrained_columns"] == ["book", "during"]
with Session(engine) as session:
    session.get(reflected.classes.loan, (1, Range(5, 9))).reader = "cleo"
    session.commit()
    assert session.scalars(sa.text("SELECT reader FROM loan ORDER BY during")).all() == ["ann", "cleo"]
