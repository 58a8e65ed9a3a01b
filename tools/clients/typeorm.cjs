// TypeORM: schema creation with no remaining difference, migrations, relations, locking, and
// constraint violations.
require("reflect-metadata");
const assert = require("node:assert");
const { DataSource, EntitySchema, Table, TableColumn, TableForeignKey, TableIndex } = require("typeorm");

const Person = new EntitySchema({
  name: "Person",
  columns: {
    id: { type: "int", primary: true, generated: true },
    name: { type: "varchar", length: 40, unique: true },
    mood: { type: "enum", enum: ["sad", "ok"], default: "ok" },
    more: { type: "jsonb", default: {} },
    tags: { type: "text", array: true, default: "{}" },
    balance: { type: "numeric", precision: 10, scale: 2, default: 0 },
    born: { type: "timestamptz", createDate: true },
    version: { type: "int", version: true },
    token: { type: "uuid", generated: "uuid" },
  },
  relations: { letters: { type: "one-to-many", target: "Letter", inverseSide: "sender", cascade: true } },
  checks: [{ expression: `"balance" >= 0` }],
  indices: [{ columns: ["mood", "balance"] }],
});
const Letter = new EntitySchema({
  name: "Letter",
  columns: { id: { type: "uuid", primary: true, generated: "uuid" }, title: { type: "text", default: "x" } },
  relations: {
    sender: { type: "many-to-one", target: "Person", inverseSide: "letters", onDelete: "CASCADE", joinColumn: true },
    topics: { type: "many-to-many", target: "Topic", joinTable: true, cascade: true },
  },
});
const Topic = new EntitySchema({ name: "Topic", columns: { name: { type: "varchar", primary: true } } });

class AddParcels {
  name = "AddParcels1700000000001";
  async up(runner) {
    const columns = [{ name: "id", type: "serial", isPrimary: true }, { name: "owner", type: "int", isNullable: true }];
    await runner.createTable(new Table({ name: "parcel", columns }), true);
    await runner.createIndex("parcel", new TableIndex({ columnNames: ["owner"] }));
    const key = { columnNames: ["owner"], referencedTableName: "person", referencedColumnNames: ["id"], onDelete: "SET NULL" };
    await runner.createForeignKey("parcel", new TableForeignKey(key));
    const column = (name, length) => new TableColumn({ name, type: "varchar", length, default: "'a'" });
    await runner.addColumn("parcel", column("label", "10"));
    await runner.changeColumn("parcel", "label", column("title", "20"));
  }
  async down(runner) {
    await runner.dropTable("parcel");
  }
}

async function main() {
  const url = `postgresql://postgres@127.0.0.1:${process.argv[2]}/postgres`;
  const db = new DataSource({ type: "postgres", url, entities: [Person, Letter, Topic], migrations: [AddParcels] });
  await db.initialize();
  await db.synchronize();
  const left = await db.driver.createSchemaBuilder().log();
  assert.deepEqual(left.upQueries.map((query) => query.query), []);
  await db.runMigrations({ transaction: "all" });

  const people = db.getRepository("Person");
  const ann = await people.save({ name: "Ann", letters: [{ title: "t", topics: [{ name: "x" }, { name: "y" }] }] });
  await people.save({ ...ann, balance: 5 });
  const [found] = await people.find({ relations: { letters: { topics: true } }, where: { letters: { title: "t" } }, take: 1 });
  assert.equal(found.letters[0].topics.length, 2);
  assert.equal(found.version, 2);
  await db.transaction("SERIALIZABLE", async (manager) => {
    await manager.createQueryBuilder("Person", "p").setLock("pessimistic_write").getMany();
    await manager.increment("Person", { id: ann.id }, "balance", 1);
  });
  await people.upsert([{ name: "Ann", balance: 9 }], ["name"]);
  await people.createQueryBuilder().insert().values([{ name: "Ben" }, { name: "Ann" }]).orIgnore().returning("*").execute();
  await assert.rejects(people.insert({ name: "Ann" }), { code: "23505" });
  await db.undoLastMigration({ transaction: "all" });
  await people.delete({ id: ann.id });
  assert.equal(await db.getRepository("Letter").count(), 0);
  await db.dropDatabase();
  await db.destroy();
}

main().catch((error) => {
  console.error(error.query, error);
  process.exit(1);
});
