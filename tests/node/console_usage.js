// The pages for usage and SLOs. tests/python/slos.py sets up the cluster.
'use strict';

const assert = require('node:assert/strict');
const fs = require('node:fs');

const { api, assertAccessibleAtBothWidths, click, go, run, signIn } = require('./console_support');

run({
  async pages() {
    const page = await signIn();
    await go(page, 'usage', 'Usage');
    await page.getByRole('cell', { name: '1,234' }).waitFor();
    await page.getByText('1 active devices').waitFor();
    const acme = page.getByRole('cell', { name: 'acme' });
    assert.equal(await acme.count(), 0);
    await page.getByRole('combobox', { name: 'Time zone' }).selectOption('Australia/Eucla');
    await page.getByRole('combobox', { name: 'Month' }).selectOption({ index: 2 });
    await page.getByRole('combobox', { name: 'Show' }).selectOption('all');
    await acme.waitFor();
    const [download] = await Promise.all([page.waitForEvent('download'), click(page, 'Download CSV')]);
    assert.match(fs.readFileSync(await download.path(), 'utf8'), /\nacme(,\d{4}-\d\d-01T00:00:00.000\+08:45){2},0,.*,true,0,0\n/);
    await click(page, 'Analyze');
    await page.getByRole('cell', { name: 'body.<b>' }).waitFor();
    await assertAccessibleAtBothWidths(page);

    await go(page, 'slos', 'SLOs');
    await click(page, 'New SLO');
    await page.getByLabel('Name').fill('requests');
    await page.getByLabel('Indicator').selectOption('api');
    await click(page, 'Save');
    await page.getByRole('cell', { name: 'api: 99.9 % over 30d' }).waitFor();
    assert.equal((await api('GET', 'slos/requests')).target, 0.999);
    await page.getByLabel('Period').selectOption('last');
    await page.getByText(/the history does not cover/).waitFor();
    await assertAccessibleAtBothWidths(page);
    assert.deepEqual(page.errors, []);
  },
});
