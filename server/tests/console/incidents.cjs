// Causes three incidents on three nodes under load, and saves a screenshot of every page before
// them and during each. The screenshots alone should reveal each cause, so the order is random, and
// the causes go to `causes.txt`. See harness.cjs for the arguments.

const { randomInt } = require('node:crypto');
const fs = require('node:fs');
const path = require('node:path');
const { address, database, main, root, run, sql, start, startLoad } = require('./harness.cjs');

const [cairn, screenshots] = process.argv.slice(2);
const PHASE_MS = 1000 * (process.env.CHART_SECONDS ?? 50);

// Each function starts an incident, and returns its `cause` and a function to `end` it.
const INCIDENTS = [
  function abandonedTransaction({ page, open, press, see }) {
    const client = start('psql', '-X', `${database(2)}?application_name=billing`);
    client.stdin.write('BEGIN ISOLATION LEVEL READ COMMITTED; UPDATE accounts SET balance = balance - 1 WHERE id < 300;\n');
    const end = async () => {
      await open('Sessions');
      await page.getByRole('row', { name: 'billing' }).getByRole('button', { name: 'Stop blocker' }).first().click();
      await press('Terminate session');
      await see('No session is waiting');
    };
    return { cause: 'The application "billing" left a transaction open that had updated accounts.', end };
  },

  function missingIndex() {
    fs.writeFileSync(`${root}/search.sql`, "SELECT id FROM orders WHERE md5(note) = 'none';");
    const client = start('pgbench', '-nc4', '-T3600', '-f', `${root}/search.sql`, database(3));
    return { cause: `Clients of node ${nodeId(3)} searched both shards of orders without an index.`, end: () => client.kill() };
  },

  function frozenNode({ nodes }) {
    const victim = randomInt(2, 4);
    const cause = `The process of node ${nodeId(victim)} was frozen.`;
    nodes[victim - 1].kill('SIGSTOP');
    return { cause, end: () => nodes[victim - 1].kill('SIGCONT') };
  },
];

/** Nodes get their ids in the order in which they join. */
function nodeId(node) {
  const statuses = JSON.parse(run(cairn, 'node', 'status', '--format=json', '--host', address('rpc', 1)));
  return statuses.find(status => status.address === address('rpc', node)).node;
}

async function saveAllPages({ page, open, save }, prefix) {
  // A reload discards what the browser has collected, as for an operator who arrives late.
  await page.reload();
  await page.locator('nav a').first().waitFor();
  for (const title of await page.locator('nav a').allTextContents()) {
    await open(title);
    await page.locator('#title', { hasText: title }).waitFor();
    await page.locator('#updated:not(:empty), #error:not(:empty)').first().waitFor();
    await save(`${prefix}-${title.split(' ')[0].toLowerCase()}`);
  }
}

main(async context => {
  const { page, see, signIn } = context;
  await page.goto(`http://${address('http', 1)}/`);
  await signIn('postgres', '');
  await see('Healthy');
  startLoad();
  sql('CREATE TABLE orders (id int PRIMARY KEY, note text)');
  sql('INSERT INTO orders SELECT g, md5(g::text) FROM generate_series(1, 50000) g');
  sql('ALTER TABLE orders SPLIT AT VALUES (0), (25000) WITH NEW SHARD');
  sql(`BACKUP INTO 'file://${root}/backup' WITH (continuous)`);
  await page.waitForTimeout(PHASE_MS);
  await saveAllPages(context, 'baseline');

  const [remaining, causes] = [[...INCIDENTS], []];
  for (let number = 1; remaining.length; number++) {
    const { cause, end } = remaining.splice(randomInt(remaining.length), 1)[0](context);
    causes.push(`incident-${number}: ${cause}\n`);
    fs.writeFileSync(path.join(screenshots, 'causes.txt'), causes.join(''));
    await page.waitForTimeout(PHASE_MS);
    await saveAllPages(context, `incident-${number}`);
    await end();
    if (remaining.length) await page.waitForTimeout(PHASE_MS / 2);
  }
});
