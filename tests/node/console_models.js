// Forms, units and mismatches from a device model. tests/python/models.py sets up the cluster.
'use strict';

const assert = require('node:assert/strict');

const { api, assertAccessibleAtBothWidths, click, go, run, signIn } = require('./console_support');

run({
  async forms() {
    const page = await signIn();
    await go(page, 'devices/pump?show=twin', 'pump');
    await page.getByLabel('Report interval (s)').fill('1.5');
    await click(page, 'Save properties');
    await page.getByRole('alert').getByText(/desired\.interval/).waitFor();
    // The form must not overwrite a concurrent change of another property.
    await api('PATCH', 'devices/pump/twin/desired', { mode: 'eco' });
    await page.getByLabel('Report interval (s)').fill('30');
    await click(page, 'Save properties');
    await page.getByText('Saved.').waitFor();
    assert.deepEqual((await api('GET', 'devices/pump/twin')).desired, { interval: 30, mode: 'eco' });
    await assertAccessibleAtBothWidths(page);

    await go(page, 'devices/pump?show=methods', 'pump');
    await page.getByLabel('Seconds').fill('5');
    const [call] = await Promise.all([page.waitForRequest(/methods\/flush/), click(page, 'Call flush')]);
    assert.deepEqual(call.postDataJSON(), { payload: { seconds: 5 } });
    await assertAccessibleAtBothWidths(page);

    await go(page, 'devices/pump?show=telemetry', 'pump');
    await page.locator('.chart', { hasText: /Bearing temperature.*°C/ }).waitFor();
    await page.getByText(/invalid CBOR/).waitFor();

    await go(page, 'models', 'Models');
    await click(page, 'Only report');
    await page.getByRole('button', { name: 'Enforce' }).waitFor();
    await click(page, 'New assignment');
    await page.getByLabel('Condition').fill("id = 'plain'");
    await click(page, 'Assign');
    await page.getByRole('link', { name: "id = 'plain'" }).waitFor();
    await go(page, 'devices/plain?show=twin', 'plain');
    await page.getByLabel('Report interval (s)').fill('1.5');
    await click(page, 'Save properties');
    await page.getByText(/would reject this.*desired\.interval/).waitFor();

    await go(page, 'models', 'Models');
    await page.getByRole('link', { name: 'dtmi:acme:Pump;1' }).click();
    await page.getByRole('cell', { name: /<b>/ }).first().waitFor();
    await page.getByRole('cell', { name: 'desired.interval (mistyped)' }).waitFor({ timeout: 30_000 });
    await click(page, 'Test all');
    await page.getByText('1 decoded, 1 failed').waitFor();
    await assertAccessibleAtBothWidths(page);
    assert.deepEqual(page.errors, []);
  },
});
