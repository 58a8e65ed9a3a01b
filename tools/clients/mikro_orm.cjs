// MikroORM: schema creation with no remaining difference, and a unit of work.
const assert = require("node:assert");
const { EntitySchema, MikroORM } = require("@mikro-orm/postgresql");

const Author = new EntitySchema({
  name: "Author",
  properties: {
    id: { type: "number", primary: true },
    name: { type: "string", unique: true },
    price: { type: "decimal", precision: 8, scale: 2, default: 0 },
    born: { type: "Date", defaultRaw: "now()" },
    mood: { enum: true, items: ["a", "b"], default: "a" },
    more: { type: "json", nullable: true },
    books: { kind: "1:m", entity: "Book", mappedBy: "author" },
  },
});
const Book = new EntitySchema({
  name: "Book",
  properties: {
    id: { type: "uuid", primary: true, defaultRaw: "gen_random_uuid()" },
    title: { type: "string", length: 100, index: true },
    author: { kind: "m:1", entity: "Author", deleteRule: "cascade" },
  },
});

async function main() {
  const orm = await MikroORM.init({
    entities: [Author, Book],
    clientUrl: `postgresql://postgres@127.0.0.1:${process.argv[2]}/postgres`,
    discovery: { disableDynamicFileAccess: true },
  });
  const generator = orm.getSchemaGenerator();
  await generator.createSchema();
  assert.equal((await generator.getUpdateSchemaSQL()).trim(), "");
  const work = orm.em.fork();
  const ann = work.create("Author", { name: "ann" });
  work.create("Book", { title: "one", author: ann });
  await work.flush();
  ann.price = 5;
  await work.flush();
  const [found] = await orm.em.fork().find("Author", { price: 5 }, { populate: ["books"] });
  assert.equal(found.books.length, 1);
  await generator.dropSchema();
  await orm.close();
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
