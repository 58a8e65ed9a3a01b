// Tests that the web console groups nodes by region, and reports a placement that cannot be
// satisfied. `make console-test` runs it. See harness.cjs for the arguments.

const assert = require('node:assert/strict');
const { address, main, sql } = require('./harness.cjs');

async function test({ page, see, save, signIn }) {
  sql("CREATE TABLESPACE europe WITH (regions = 'eu')");
  await page.goto(`http://${address('http', 1)}/`);
  await signIn('postgres', '');
  await see(/^Placement of .*europe.*2 of 3/);
  for (const [region, nodes] of [['eu', 2], ['us', 1]]) {
    const rows = page.locator('.card', { hasText: `Nodes in ${region}` }).locator('tbody tr');
    await rows.nth(nodes - 1).waitFor();
    assert.equal(await rows.count(), nodes);
  }
  await save('regions');
}

main(test, node => `region=${node === 2 ? 'us' : 'eu'},zone=${node}`);
