// Starts three nodes and headless Chromium for the scripts in this directory.
//
// Usage: node SCRIPT CAIRN_BINARY SCREENSHOT_DIRECTORY
// Environment: CHROMIUM (the browser's path), FIRST_PORT, CHART_SECONDS (how long the charts fill).

const { execFileSync, spawn } = require('node:child_process');
const fs = require('node:fs');
const os = require('node:os');
const path = require('node:path');
const { chromium } = require('playwright-core');

const [cairn, screenshots] = process.argv.slice(2);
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

function startCluster(locality) {
  const nodes = NODES.map(node => start(
    cairn, 'start', `--store=${root}/${node}`, `--locality=${locality(node)}`,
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
  NODES.forEach(node => start('pgbench', '-nc2', '-R20', '-T3600', '-Mprepared', '-f', `${root}/load.sql`, database(node)));
}

async function main(test, locality = node => `zone=${'abc'[node - 1]}`) {
  const nodes = startCluster(locality);
  const browser = await chromium.launch({
    executablePath: process.env.CHROMIUM ?? run('which', 'chromium'),
    args: ['--no-proxy-server', '--host-resolver-rules=MAP rebound.example 127.0.0.1'],
  });
  const page = await browser.newPage({ viewport: { width: 1440, height: 900 } });
  page.setDefaultTimeout(90000);
  const see = text => page.getByText(text).first().waitFor();
  const open = name => page.getByRole('link', { name }).click();
  const press = name => page.getByRole('button', { name }).click();
  const save = name => page.screenshot({ path: path.join(screenshots, `${name}.png`), fullPage: true });
  const signIn = async (role, password) => {
    await page.getByLabel('Role').fill(role);
    await page.getByLabel('Password').fill(password);
    await press('Sign in');
  };
  const problems = [];
  page.on('pageerror', error => problems.push(error));
  page.on('console', message => /Content Security|Trusted/.test(message.text()) && problems.push(message.text()));
  try {
    await test({ page, nodes, see, open, press, save, signIn });
  } catch (error) {
    problems.push(error);
    await page.screenshot({ path: path.join(screenshots, 'failure.png') });
  }
  await browser.close();
  console.log(problems.length ? problems : 'the console test passed');
  process.exit(problems.length ? 1 : 0);
}

module.exports = { address, database, main, port, root, run, sql, start, startLoad };
