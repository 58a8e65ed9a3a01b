// Drizzle: drizzle-kit creates the tables and then finds no schema difference. drizzle-orm writes
// and reads them.
import assert from "node:assert";
import { execFileSync } from "node:child_process";
import { mkdtempSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import { tmpdir } from "node:os";
import { join } from "node:path";

const port = process.argv[2];
const modules = process.env.NODE_PATH;
const folder = mkdtempSync(join(tmpdir(), "drizzle-"));
process.on("exit", () => rmSync(folder, { recursive: true }));
symlinkSync(modules, join(folder, "node_modules"));
const url = `postgresql://postgres@127.0.0.1:${port}/postgres`;
writeFileSync(join(folder, "schema.cjs"), `
const { pgTable, serial, integer, text, numeric, timestamp, uniqueIndex, index } = require("drizzle-orm/pg-core");
exports.people = pgTable("people", {
  id: serial("id").primaryKey(),
  name: text("name").notNull(),
  born: timestamp("born", { withTimezone: true }).defaultNow(),
}, (table) => [uniqueIndex("people_name").on(table.name)]);
exports.letters = pgTable("letters", {
  id: serial("id").primaryKey(),
  from: integer("from").references(() => exports.people.id),
  weight: numeric("weight", { precision: 8, scale: 2 }).default("1"),
}, (table) => [index("letters_from").on(table.from, table.weight)]);
`);
writeFileSync(join(folder, "drizzle.config.json"), JSON.stringify({
  dialect: "postgresql", schema: "./schema.cjs", dbCredentials: { url },
}));
const push = () => {
  const kit = join(modules, "drizzle-kit", "bin.cjs");
  return execFileSync("node", [kit, "push", "--force"], { cwd: folder, encoding: "utf8", stdio: "pipe" });
};
push();
const again = push();
assert(again.includes("No changes detected"), again);

const require = createRequire(join(folder, "schema.cjs"));
const { people, letters } = require("./schema.cjs");
const { drizzle } = require("drizzle-orm/node-postgres");
const { eq, sql, desc, count } = require("drizzle-orm");
const { Pool } = require("pg");
const pool = new Pool({ connectionString: url });
const db = drizzle(pool, { schema: { people, letters } });
const ids = await db.insert(people).values([{ name: "Ada" }, { name: "Bob" }]).returning({ id: people.id });
await db.transaction(async (tx) => {
  for (let i = 0; i < 30; i++) await tx.insert(letters).values({ from: ids[i % 2].id, weight: `${i}.50` });
});
await db.insert(people).values({ name: "Ada" }).onConflictDoNothing();
const sent = await db.select({ name: people.name, letters: count() }).from(people)
  .innerJoin(letters, eq(letters.from, people.id)).groupBy(people.name).orderBy(desc(people.name));
assert.deepEqual(sent, [{ name: "Bob", letters: 15 }, { name: "Ada", letters: 15 }]);
const [{ all }] = await db.select({ all: sql`array_agg(${letters.id} ORDER BY ${letters.weight} DESC)` }).from(letters);
assert.equal(all[0], 30);
await pool.end();
