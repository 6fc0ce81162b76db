// The link of `holdfast demo --console` leads to a connected fleet with history, alarms, a rollout and dashboards.
'use strict';

const assert = require('node:assert/strict');

const { withDemo } = require('./demo');

withDemo(process.env.HOLDFAST_BIN, ['--devices', '20'], async (page, show) => {
  for (const name of [/^Registered 20/, /^Online [1-9]/, /^Critical alarms 1/, 'Pump firmware 2.5.0']) await page.getByRole('link', { name }).waitFor();
  await show('dashboards/operations');
  assert.deepEqual(await page.locator('.error, .placeholder').allTextContents(), []);
  await show('dashboards/model/dtmi:demo:Pump;1');
  assert(Number(await page.getByRole('slider', { name: 'Vibration' }).getAttribute('aria-valuemax')) >= 140, 'a day in steps of ten minutes');
}).then((code) => assert.equal(code, 0));
