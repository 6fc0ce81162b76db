// Takes the documentation's screenshots of the console demo.
//
// Usage: node pictures.js PROGRAM FOLDER
'use strict';

const path = require('node:path');

const { withDemo } = require('./demo');

const [, , program, folder] = process.argv;
// Node metrics start with the demo.
const WARM_UP_MS = 330_000;
const VIEWS = {
  dashboard: 'dashboards/model/dtmi:demo:Pump;1',
  'saved-dashboard': 'dashboards/operations',
  device: 'devices/pump-003',
  alarms: 'alarms',
  cluster: 'cluster?from=-5m',
  home: '?from=-5m',
};

withDemo(program, [], async (page, show) => {
  await page.waitForTimeout(WARM_UP_MS);
  for (const [name, view] of Object.entries(VIEWS)) {
    await show(view);
    await page.waitForTimeout(2_000);
    await page.screenshot({ path: path.join(folder, `${name}.png`) });
  }
});
