// Job queues: graphile-worker and pg-boss, each with its own migrations.
import assert from "node:assert";
import { createRequire } from "node:module";

const require = createRequire(`${process.env.NODE_PATH}/`);
const { makeWorkerUtils, run } = require("graphile-worker");
const PgBoss = require("pg-boss");

const connectionString = `postgresql://postgres@127.0.0.1:${process.argv[2]}/postgres`;
const pause = (ms) => new Promise((done) => setTimeout(done, ms));
const until = async (is) => {
  for (let i = 0; i < 100 && !is(); i++) await pause(100);
};

const done = [];
const utils = await makeWorkerUtils({ connectionString });
await utils.migrate();
await utils.addJob("note", { n: 1 });
// The second job replaces the first.
for (const n of [2, 3]) await utils.addJob("note", { n }, { jobKey: "one", queueName: "q" });
const taskList = { note: async ({ n }) => done.push(n) };
const runner = await run({ connectionString, concurrency: 2, noHandleSignals: true, taskList });
await until(() => done.length === 2);
await runner.stop();
await utils.release();
assert.deepEqual(done.sort(), [1, 3]);

const boss = new PgBoss(connectionString);
boss.on("error", (error) => {
  throw error;
});
await boss.start();
let count = 0;
await boss.work("greet", async () => count++);
await boss.send("greet", { to: "ann" });
await until(() => count === 1);
assert.equal(count, 1);
await boss.stop({ graceful: false });
process.exit(0);
