// Tests the web console in headless Chromium against three nodes under load, and saves a screenshot
// of each page. `make console-test` runs it.
//
// Usage: node browser.cjs CAIRN_BINARY SCREENSHOT_DIRECTORY
// Environment: CHROMIUM (the browser's path), FIRST_PORT, CHART_SECONDS (how long the charts fill).

const assert = require('node:assert/strict');
const { execFileSync, spawn } = require('node:child_process');
const fs = require('node:fs');
const os = require('node:os');
const path = require('node:path');
const { chromium } = require('playwright-core');

const [cairn, screenshots] = process.argv.slice(2);
const MARKUP = '<img src=x onerror=alert(1)>';
const NODES = [1, 2, 3];

const root = fs.mkdtempSync(path.join(os.tmpdir(), 'cairn-console-'));
const children = [];
process.on('exit', () => {
  children.forEach(child => child.kill('SIGKILL'));
  fs.rmSync(root, { recursive: true, maxRetries: 5 });
});

const port = (kind, node) => Number(process.env.FIRST_PORT ?? 26800) + { sql: 0, rpc: 10, http: 20 }[kind] + node;
const address = (kind, node) => `127.0.0.1:${port(kind, node)}`;
const database = node => `postgresql://postgres@${address('sql', node)}/postgres`;
const run = (program, ...args) => execFileSync(program, args, { encoding: 'utf8', stdio: 'pipe' }).trim();
const sql = text => run('psql', '-XAtc', text, database(1));

function start(program, ...args) {
  children.push(spawn(program, args, { stdio: ['pipe', 'ignore', 'ignore'] }));
  return children.at(-1);
}

function startCluster() {
  const nodes = NODES.map(node => start(
    cairn, 'start', `--store=${root}/${node}`, `--locality=zone=${'abc'[node - 1]}`,
    `--join=${NODES.map(other => address('rpc', other))}`,
    ...['sql', 'rpc', 'http'].map(kind => `--${kind}-addr=${address(kind, node)}`),
  ));
  run(cairn, 'init', '--host', address('rpc', 1));
  return nodes;
}

function startLoad() {
  sql(`CREATE TABLE accounts (id int PRIMARY KEY, balance int);
       INSERT INTO accounts SELECT g, 100 FROM generate_series(0, 3000) g`);
  sql('ALTER TABLE accounts SPLIT AT VALUES (1000), (2000) WITH NEW SHARD');
  fs.writeFileSync(`${root}/load.sql`, `\\set id random(1, 3000)
    SELECT balance FROM accounts WHERE id = :id;
    SELECT sum(balance) FROM accounts WHERE id BETWEEN :id AND :id + 20;
    UPDATE accounts SET balance = balance + 1 WHERE id = :id;`);
  NODES.forEach(node => start('pgbench', '-nc2', '-R20', '-T600', '-Mprepared', '-f', `${root}/load.sql`, database(node)));
}

async function test(page, nodes) {
  const see = text => page.getByText(text).first().waitFor();
  const open = name => page.getByRole('link', { name }).click();
  const press = name => page.getByRole('button', { name }).click();
  const save = name => page.screenshot({ path: path.join(screenshots, `${name}.png`) });
  const signIn = async (role, password) => {
    await page.getByLabel('Role').fill(role);
    await page.getByLabel('Password').fill(password);
    await press('Sign in');
  };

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
  await page.reload();
  await page.waitForTimeout(1000 * (process.env.CHART_SECONDS ?? 6));
  await see(/^Statements per second[1-9]/);
  await see(/^99th percentile latency\d/);
  await save('overview');

  await open('Shards');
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

  for (const node of [1, 2]) {
    start('psql', '-X', database(node)).stdin.write(`BEGIN; DELETE FROM accounts "${MARKUP}" WHERE id = 0;\n`);
  }
  await open('Sessions');
  await page.locator('section', { hasText: 'Blocked by' }).getByText('idle in transaction').waitFor();
  await see(MARKUP);
  assert.equal(await page.locator('main img').count(), 0);
  await save('sessions');

  sql(`BACKUP INTO 'file://${root}/backup'`);
  await open('Jobs and backups');
  await see('succeeded');
  await save('jobs');

  nodes[2].kill('SIGKILL');
  await page.emulateMedia({ colorScheme: 'dark' });
  await open('Overview');
  await see(/Degraded: node \d is unreachable/);
  await save('degraded');

  nodes[1].kill('SIGKILL');
  await page.setViewportSize({ width: 400, height: 800 });
  await see('Unavailable');
  assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), 400);
  await save('unavailable');

  nodes[0].kill('SIGKILL');
  await see('The node is down');
}

async function main() {
  const nodes = startCluster();
  const browser = await chromium.launch({
    executablePath: process.env.CHROMIUM ?? run('which', 'chromium'),
    args: ['--no-proxy-server', '--host-resolver-rules=MAP rebound.example 127.0.0.1'],
  });
  const page = await browser.newPage({ viewport: { width: 1280, height: 800 } });
  const problems = [];
  page.on('pageerror', error => problems.push(error));
  page.on('console', message => /Content Security|Trusted/.test(message.text()) && problems.push(message.text()));
  try {
    await test(page, nodes);
  } catch (error) {
    problems.push(error);
    await page.screenshot({ path: path.join(screenshots, 'failure.png') });
  }
  await browser.close();
  console.log(problems.length ? problems : 'the console test passed');
  process.exit(problems.length ? 1 : 0);
}

main();
