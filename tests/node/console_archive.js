// The console's SQL, archive and erasure pages.
//
// Usage: node console_archive.js SCENARIO CLUSTER_JSON. The scenario needs a cluster of its own.
'use strict';

const assert = require('node:assert/strict');

const { api, assertAccessibleAtBothWidths, click, dialog, go, register, run, signIn } = require('./console_support');

const MARKUP = '<b>d-41</b>';

async function query(page, text) {
  await page.getByLabel('Query').fill(text);
  await click(page, 'Run');
}

const cell = (within, name) => within.getByRole('cell', { name, exact: true }).first().waitFor();

run({
  async pages() {
    await api('PUT', 'retention-policies/cars', { keep: '90d', rollups: [{ every: '1h' }] });
    await register(['car-7']);
    await api('POST', 'devices/car-7/telemetry', { driver: MARKUP });
    const page = await signIn();

    await go(page, 'archive', 'Archive');
    await click(page, 'Flush now');
    await page.getByText(/^2 rows in/).waitFor();
    await cell(page, '90d');
    await cell(page, 'driver');
    await assertAccessibleAtBothWidths(page);

    await go(page, 'sql', 'SQL');
    await click(page, 'Run');
    await cell(page, 'car-7');
    await page.getByRole('region', { name: 'Schema' }).getByRole('button', { name: 'enqueued_at' }).waitFor();
    await query(page, 'SELECT driver, 8944500102198304826 AS iccid FROM telemetry');
    await cell(page, MARKUP);
    await cell(page, '8944500102198304826');
    await assertAccessibleAtBothWidths(page);
    await query(page, 'SELECT * FROM generate_series(1, 5001)');
    await page.getByText('Only the first 5,000 rows are shown').waitFor();
    await query(page, 'SELECT misspelled FROM telemetry');
    await page.getByRole('alert').getByText(/misspelled/).waitFor();
    assert.equal(await page.getByRole('table').count(), 0, 'a failed query must not show the previous result');

    await go(page, 'erasures', 'Erasures');
    await click(page, 'New erasure');
    await dialog(page).getByLabel(/^Device/).fill('car-7');
    await dialog(page).getByLabel(/^Condition/).fill(`body.driver = '${MARKUP}'`);
    await click(page, 'Find matching data');
    await page.getByRole('region', { name: 'Matching records' }).waitFor();
    await assertAccessibleAtBothWidths(page);
    assert.deepEqual((await api('GET', 'erasures')).items, []);
    await page.getByLabel('Type the device id').fill('car-7');
    await click(page, 'Erase permanently');
    await page.locator('dd').getByText('done').waitFor({ timeout: 120_000 });
    await click(page, 'Verify');
    await page.getByText('Verified: no tier has matching data.').waitFor();
    await assertAccessibleAtBothWidths(page);
    assert.deepEqual((await api('POST', 'sql', { query: 'SELECT seq FROM telemetry' })).rows, [[1]]);
    assert.deepEqual(page.errors, []);
  },
});
