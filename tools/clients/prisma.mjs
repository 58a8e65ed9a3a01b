// Prisma: pushes the schema twice, then tests nested writes, transactions and relations with the
// generated client.
import assert from "node:assert";
import { execFileSync } from "node:child_process";
import { mkdtempSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import { tmpdir } from "node:os";
import { join } from "node:path";

const port = process.argv[2];
const modules = process.env.NODE_PATH;
const folder = mkdtempSync(join(tmpdir(), "prisma-"));
process.on("exit", () => rmSync(folder, { recursive: true }));
symlinkSync(modules, join(folder, "node_modules"));
const url = `postgresql://postgres@127.0.0.1:${port}/postgres`;
writeFileSync(join(folder, "schema.prisma"), `
datasource db {
  provider = "postgresql"
}
generator client {
  provider = "prisma-client-js"
  output   = "./client"
}
model Team {
  id      Int      @id @default(autoincrement())
  name    String   @unique
  players Player[]
}
model Player {
  id     Int      @id @default(autoincrement())
  name   String
  goals  Int      @default(0)
  since  DateTime @default(now())
  teamId Int
  team   Team     @relation(fields: [teamId], references: [id], onDelete: Cascade)
  @@index([teamId, goals])
}
`);
const config = { schema: "./schema.prisma", datasource: { url } };
writeFileSync(join(folder, "prisma.config.mjs"), `export default ${JSON.stringify(config)};`);
const prisma = (...words) =>
  execFileSync("node", [join(modules, "prisma/build/index.js"), ...words], { cwd: folder, encoding: "utf8", stdio: "pipe" });
prisma("db", "push");
assert.match(prisma("db", "push"), /already in sync/);
prisma("generate");

const require = createRequire(join(folder, "schema.prisma"));
const { PrismaClient } = require("./client");
const { PrismaPg } = require("@prisma/adapter-pg");
const db = new PrismaClient({ adapter: new PrismaPg({ connectionString: url }) });
for (const name of ["red", "blue"]) {
  const players = Array.from({ length: 11 }, (_, i) => ({ name: `${name} ${i}`, goals: i }));
  await db.team.create({ data: { name, players: { create: players } } });
}
await assert.rejects(db.team.create({ data: { name: "red" } }), { code: "P2002" });
const red = await db.team.findUnique({ where: { name: "red" }, include: { players: { orderBy: { goals: "desc" }, take: 2 } } });
assert.deepEqual(red.players.map((player) => player.goals), [10, 9]);
await db.$transaction(async (transaction) => {
  await transaction.player.updateMany({ where: { teamId: red.id }, data: { goals: { increment: 1 } } });
  await transaction.team.upsert({ where: { name: "blue" }, update: { name: "green" }, create: { name: "blue" } });
});
const goals = await db.player.groupBy({ by: ["teamId"], _sum: { goals: true }, orderBy: { teamId: "asc" } });
assert.deepEqual(goals.map((team) => team._sum.goals), [66, 55]);
await db.team.delete({ where: { name: "green" } });
assert.equal(await db.player.count(), 11);
await db.$disconnect();
