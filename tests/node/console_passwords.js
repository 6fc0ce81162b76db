// Sets the passwords of devices. tests/python/passwords.py starts the cluster, and then logs in with them.
'use strict';

const assert = require('node:assert/strict');

const { api, assertAccessibleAtBothWidths, click, go, run, signIn } = require('./console_support');

run({
  async passwords() {
    const page = await signIn();
    await go(page, 'devices', 'Devices');
    await click(page, 'Add device');
    await page.getByLabel('Device ID').fill('plug');
    await page.getByLabel(/^Password/).fill(' grün ');
    await click(page, 'Add');
    await page.getByRole('heading', { level: 1, name: 'plug' }).waitFor();

    await api('PUT', 'devices/lamp', {});
    await go(page, 'devices/lamp?show=credentials', 'lamp');
    for (const [button, password] of [['Set password', 'first'], ['Change password', 'second']]) {
      await click(page, button);
      await page.getByRole('dialog').getByLabel(/^Password/).fill(password);
      await assertAccessibleAtBothWidths(page);
      await click(page, 'Save');
      await page.getByRole('dialog').waitFor({ state: 'detached' });
    }
    await page.getByText('stored as a hash').waitFor();
    assert.equal(await page.getByRole('button', { name: 'Show', exact: true }).count(), 0);
  },
});
