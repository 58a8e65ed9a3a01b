// Tests the web console in headless Chromium against three nodes under load, and saves a screenshot
// of each page. `make console-test` runs it. See harness.cjs for the arguments.

const assert = require('node:assert/strict');
const { address, database, main, port, root, sql, start, startLoad } = require('./harness.cjs');

const MARKUP = '<img src=x onerror=alert(1)>';

async function test({ page, nodes, see, open, press, save, signIn }) {
  const rebound = await page.goto(`http://rebound.example:${port('http', 1)}/`);
  assert.equal(rebound.status(), 403);

  // The labels of a chart exist only on its canvas.
  await page.addInitScript(() => {
    const context = CanvasRenderingContext2D.prototype;
    const { clearRect, fillText } = context;
    context.clearRect = function (...args) { this.canvas.labels = []; clearRect.apply(this, args); };
    context.fillText = function (...args) { this.canvas.labels?.push(args[0]); fillText.apply(this, args); };
  });

  sql("CREATE ROLE ann LOGIN PASSWORD 'secret'");
  await page.goto(`http://${address('http', 1)}/`);
  await signIn('ann', 'wrong');
  await see('password authentication failed');
  await save('login');
  await signIn('ann', 'secret');
  await see('Top statements');
  assert.equal(await page.getByRole('link', { name: 'Overview' }).count(), 0);
  await press('Sign out');

  await signIn('postgres', '');
  await see('Healthy');
  startLoad();
  await page.waitForTimeout(1000 * (process.env.CHART_SECONDS ?? 20));
  await page.reload();
  await see(/^Statements per second[1-9]/);
  await see(/^p99 latency, worst node\d/);
  const tops = await page.evaluate(() => [...document.querySelectorAll('.tiles strong')].map(value => value.offsetTop));
  assert.equal(new Set(tops).size, 1, 'the values of the tiles are not aligned');
  await see('waiting requests, by leaseholder');
  await save('overview');

  for (const seconds of [60, 290, 600, 3600, 86400]) {
    await page.route(/api\/history/, route => {
      const [start, series] = [1e9, { name: 'statements', values: [1], latest: seconds }];
      const nodes = [{ id: 1, series: [{ ...series, times: [start] }] }];
      return route.fulfill({ json: { start, end: start + seconds, step: seconds / 10, nodes, missing: [] } });
    });
    await see(new RegExp(`^Statements per second${seconds.toLocaleString('en-US')}$`));
    const labels = await page.locator('canvas').first().evaluate(canvas => canvas.labels);
    assert.ok(labels.filter(label => /:/.test(label)).length >= 2, `a chart of ${seconds} s has the labels ${labels}`);
  }
  await page.unroute(/api\/history/);

  await open('Nodes');
  await see(/\d% of [\d,]+%/);
  await see(/MiB of [\d.,]+ [GT]iB/);
  await save('nodes');
  const day = page.waitForResponse(/history\?seconds=86400/);
  await page.getByRole('combobox').selectOption('86400');
  assert.equal((await (await day).json()).nodes.length, 3);
  await page.getByRole('combobox').selectOption('600');

  await open('Tables');
  await see('public.accounts');
  await save('tables');

  await open('Events');
  await page.getByRole('searchbox').fill('started the node');
  await see('started the node');
  await save('events');

  sql("SELECT pg_create_logical_replication_slot('audit', 'test_decoding')");
  await open('Archive and slots');
  await see('no consumer');
  await see('Slot audit');
  await save('replication');

  await open('Shards');
  await see(/^Shard \d/);
  await see('accounts/1000 → accounts/2000');
  sql('CREATE TABLE orders (id int PRIMARY KEY, note text)');
  sql('INSERT INTO orders SELECT g, md5(g::text) FROM generate_series(1, 50000) g');
  sql('ALTER TABLE orders SPLIT AT VALUES (0), (25000) WITH NEW SHARD');
  const scanner = start('psql', '-X', database(2));
  scanner.stdin.write("SELECT id FROM orders WHERE md5(note) = 'none' \\watch 1\n");
  await page.locator('.data tbody tr:nth-child(-n+2)', { hasText: 'orders/25000' }).nth(1).waitFor();
  await save('shards');
  scanner.kill();

  sql(`SELECT 1 AS "${MARKUP}"`);
  await Promise.all([page.waitForResponse(/statements.*recent=true/), open('Statements')]);
  await see(MARKUP);
  await save('statements');
  await page.getByLabel('Period').selectOption('all');
  await see(/^Max$/);
  await page.getByRole('row', { name: 'UPDATE accounts' }).getByRole('button').click();
  await see('accounts_pkey');
  await save('plan');
  await press('Close');
  sql('SELECT max(balance) FROM accounts');
  await page.getByLabel('Cross-shard only').check();
  await page.getByText(MARKUP).waitFor({ state: 'detached' });
  await page.getByRole('row', { name: 'max(balance)' }).getByText('100%').waitFor();
  await page.getByRole('searchbox').fill('no such text');
  await see('No recorded statement matches');

  for (const node of [1, 2]) {
    start('psql', '-X', database(node)).stdin.write(`BEGIN; DELETE FROM accounts "${MARKUP}" WHERE id = 0;\n`);
  }
  await open('Overview');
  await see('Blocked: a statement has been waiting');
  await open('Sessions');
  await page.locator('section', { hasText: 'Blocked by' }).getByText('idle in transaction').waitFor();
  await see(MARKUP);
  assert.equal(await page.locator('main img').count(), 0);
  const gateways = await page.locator('tr:has(td:text-is("pgbench")) td:nth-child(2)').allTextContents();
  assert.deepEqual([...new Set(gateways)].sort(), ['1', '2', '3']);
  await save('sessions');
  await page.getByRole('row', { name: MARKUP }).getByRole('button', { name: 'Stop blocker' }).first().click();
  await save('stop');
  await press('Terminate session');
  await see('No session is waiting');
  await open('Events');
  await see('terminated a session');

  sql(`BACKUP INTO 'file://${root}/backup'`);
  await open('Jobs and backups');
  await see('succeeded');
  sql("CREATE EXTENSION pg_cron; SELECT cron.schedule('2 seconds', 'SELECT 1')");
  await page.getByRole('row', { name: 'run cron job 1 of database postgres' }).getByText('succeeded').first().waitFor();
  sql('SELECT cron.unschedule(1)');
  await save('jobs');

  nodes[2].kill('SIGKILL');
  await page.emulateMedia({ colorScheme: 'dark' });
  await open('Overview');
  await see(/Degraded: node \d is unreachable/);
  await save('degraded');
  await open('Events');
  await Promise.all([page.waitForResponse(/warnings=true/), page.getByLabel('Warnings and errors only').check()]);
  await see('a node stopped responding');
  await open('Sessions');
  await see('Incomplete: no response');
  await open('Overview');

  nodes[1].kill('SIGKILL');
  await page.setViewportSize({ width: 400, height: 800 });
  await page.reload();
  await see('Unavailable');
  await see('Incomplete: no response');
  await page.locator('canvas').first().waitFor();
  assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), 400);
  await save('unavailable');

  nodes[0].kill('SIGKILL');
  await see('The node is down');
}

main(test);
