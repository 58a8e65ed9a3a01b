"""SQLModel over asyncpg: SQLAlchemy's asyncio API, enums, and streamed results."""

import asyncio
import decimal
import enum
import sys
import uuid

import sqlalchemy as sa
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlmodel import Field, SQLModel, select


class Mood(str, enum.Enum):
    ok = "ok"
    sad = "sad"


class Hero(SQLModel, table=True):
    id: int | None = Field(default=None, primary_key=True)
    name: str = Field(index=True, unique=True)
    mood: Mood = Mood.ok
    token: uuid.UUID = Field(default_factory=uuid.uuid4)
    balance: decimal.Decimal = decimal.Decimal(0)


async def main():
    engine = create_async_engine(f"postgresql+asyncpg://postgres@127.0.0.1:{sys.argv[1]}/postgres")
    for _ in range(2):
        async with engine.begin() as connection:
            await connection.run_sync(SQLModel.metadata.create_all)
    async with async_sessionmaker(engine)() as session:
        session.add_all(Hero(name=f"hero {i}") for i in range(200))
        await session.commit()
        heroes = (await session.scalars(select(Hero).where(Hero.mood == Mood.ok).with_for_update())).all()
        assert len(heroes) == 200
    async with engine.connect() as connection:
        rows = await connection.stream(sa.text("SELECT * FROM hero"))
        assert len([row async for row in rows]) == 200
        columns = await connection.run_sync(lambda plain: sa.inspect(plain).get_columns("hero"))
        assert [column["name"] for column in columns] == ["id", "name", "mood", "token", "balance"]
    async with engine.begin() as connection:
        await connection.run_sync(SQLModel.metadata.drop_all)
    await engine.dispose()


asyncio.run(main())
