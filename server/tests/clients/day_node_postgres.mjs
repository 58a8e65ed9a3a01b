// A typical application workload with node-postgres, which is loaded from NODE_PATH.
// Usage: node day_node_postgres.mjs PORT
import assert from "node:assert";
import { createRequire } from "node:module";

const pg = createRequire(`${process.env.NODE_PATH}/`)("pg");
const pool = new pg.Pool({ host: "127.0.0.1", port: Number(process.argv[2]), user: "postgres", database: "postgres", max: 5 });

await pool.query("DROP TABLE IF EXISTS visits");
await pool.query(`CREATE TABLE visits (
  id bigserial PRIMARY KEY, page text NOT NULL, at timestamptz NOT NULL DEFAULT now(), seconds int, device text)`);

for (let n = 0; n < 50; n++) {
  const { rows, rowCount } = await pool.query(
    "INSERT INTO visits (page, seconds, device) VALUES ($1, $2, $3) RETURNING id, at, device",
    [`/page/${n % 5}`, n, { mobile: n % 2 === 0 }],
  );
  assert.equal(rowCount, 1);
  assert.ok(rows[0].at instanceof Date);
  assert.deepEqual(JSON.parse(rows[0].device), { mobile: n % 2 === 0 });
}

const named = { name: "by page", text: "SELECT page, count(*)::int AS visits FROM visits WHERE seconds >= $1 GROUP BY page ORDER BY page" };
for (const least of [0, 25, 0]) {
  const { rows, fields } = await pool.query({ ...named, values: [least] });
  assert.deepEqual(rows.map((row) => row.visits), Array(5).fill(least ? 5 : 10));
  assert.deepEqual(fields.map((field) => field.name), ["page", "visits"]);
}

// An array parameter, and two set-returning functions in one select list.
const { rows: chosen } = await pool.query("SELECT unnest($1::text[]) AS page, generate_series(1, 3) AS n", [["/a", "/b"]]);
assert.deepEqual(chosen, [{ page: "/a", n: 1 }, { page: "/b", n: 2 }, { page: null, n: 3 }]);

const client = await pool.connect();
try {
  await client.query("BEGIN");
  await client.query("UPDATE visits SET seconds = seconds + 1");
  await assert.rejects(client.query("INSERT INTO visits (page) VALUES (NULL)"), { code: "23502", column: "page" });
  await assert.rejects(client.query("SELECT 1"), { code: "25P02" });
  await client.query("ROLLBACK");
  const several = await client.query("SELECT sum(seconds)::int AS sum FROM visits; SELECT 'second' AS which");
  assert.deepEqual(several.map((result) => result.rows[0]), [{ sum: 1225 }, { which: "second" }]);
} finally {
  client.release();
}

// Each of the conflicting updates takes effect exactly once.
await Promise.all(
  Array.from({ length: 20 }, () => pool.query("UPDATE visits SET seconds = seconds + 1 WHERE id = (SELECT min(id) FROM visits)")),
);
const { rows: [first] } = await pool.query("SELECT seconds FROM visits ORDER BY id LIMIT 1");
assert.equal(first.seconds, 20);
await pool.query("DROP TABLE visits");
await pool.end();
console.log("done");
