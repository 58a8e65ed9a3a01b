// Tests the web console in headless Chromium against three nodes under load, and saves a screenshot
// of each page. `make console-test` runs it. See harness.cjs for the arguments.

const assert = require('node:assert/strict');
const { address, database, main, port, root, sql, start, startLoad } = require('./harness.cjs');

const MARKUP = '<img src=x onerror=alert(1)>';

async function test({ page, nodes, see, open, press, save, signIn }) {
  const rebound = await page.goto(`http://rebound.example:${port('http', 1)}/`);
  assert.equal(rebound.status(), 403);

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
  await see(/^99th percentile latency\d/);
  const tops = await page.evaluate(() => [...document.querySelectorAll('.tiles strong')].map(value => value.offsetTop));
  assert.equal(new Set(tops).size, 1, 'the values of the tiles are not aligned');
  await save('overview');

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
  await save('shards');

  sql(`SELECT 1 AS "${MARKUP}"`);
  await open('Statements');
  await see(MARKUP);
  await save('statements');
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
  await save('sessions');
  await page.getByRole('row', { name: MARKUP }).getByRole('button', { name: 'Stop blocker' }).first().click();
  await save('stop');
  await press('Terminate session');
  await see('No session is waiting');

  sql(`BACKUP INTO 'file://${root}/backup'`);
  await open('Jobs and backups');
  await see('succeeded');
  await save('jobs');

  nodes[2].kill('SIGKILL');
  await page.emulateMedia({ colorScheme: 'dark' });
  await open('Overview');
  await see(/Degraded: node \d is unreachable/);
  await save('degraded');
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
