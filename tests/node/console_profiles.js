// Copies, tests, assigns and deletes a profile. tests/python/profile_management.py starts the cluster.
'use strict';

const assert = require('node:assert/strict');

const { api, assertAccessibleAtBothWidths, click, go, run, signIn } = require('./console_support');

const SOURCE = 'description = "<b>plug</b>"\n[[publish]]\ntopic = "tele/{base}/{stream...}"\nto = "telemetry"\n';

run({
  async profiles() {
    const page = await signIn();
    await go(page, 'profiles', 'Profiles');
    await page.getByRole('link', { name: 'tasmota' }).click();
    await page.getByRole('link', { name: 'Copy to a new profile' }).click();
    await page.getByLabel(/^Name/).fill('plug');
    await page.getByLabel(/^Source/).fill(SOURCE.replace('telemetry', 'telemtry'));
    await page.getByRole('alert').getByText(/line 4/).waitFor();
    await page.getByLabel(/^Source/).fill(SOURCE);
    await page.getByLabel(/^Topic/).fill('tele/<i>/SENSOR');
    await page.getByText('<i>', { exact: true }).waitFor();
    await assertAccessibleAtBothWidths(page);
    await click(page, 'Create profile');
    await page.getByRole('heading', { name: 'plug' }).waitFor();
    assert.equal((await api('GET', 'profiles/plug')).source, SOURCE);

    // The editor must not overwrite a change that is made after it has loaded the profile.
    await page.getByRole('button', { name: 'Save', exact: true }).waitFor();
    await api('PUT', 'profiles/plug', { source: `${SOURCE}# changed\n` });
    await click(page, 'Save');
    await page.getByText(/^Not saved/).waitFor();

    await go(page, 'devices', 'Devices');
    await click(page, 'Add device');
    await page.getByLabel('Device ID').fill('plug-1');
    await page.getByLabel(/^Profile/).selectOption('generic');
    await click(page, 'Add');
    await page.getByRole('heading', { name: 'plug-1' }).waitFor();
    await go(page, 'devices/plug-1', 'plug-1');
    await page.getByRole('link', { name: 'generic' }).waitFor();
    await click(page, 'Change');
    await page.getByRole('combobox', { name: /^Profile/ }).selectOption('plug');
    await page.getByText('<b>plug</b>').waitFor();
    await click(page, 'Save');
    await page.getByRole('link', { name: 'plug', exact: true }).waitFor();

    await go(page, 'devices/plug-1?show=messages', 'plug-1');
    await click(page, 'Send a message');
    await page.getByLabel(/^Name/).fill('POWER');
    await page.getByLabel(/^Payload/).fill('ON');
    const [sent] = await Promise.all([page.waitForRequest((it) => it.method() === 'POST'), click(page, 'Send')]);
    assert.deepEqual(sent.postDataJSON(), { payload_base64: 'T04=', properties: { 'hf-name': 'POWER' }, ttl_secs: 86_400 });

    // Plain values of different streams do not replace each other.
    const values = { temperature: '21.5', relay: 'ON', door: 'OFF' };
    const batch = Object.entries(values).map(([stream, text]) => ({ stream, body_base64: Buffer.from(text).toString('base64'), properties: { 'hf-topic': stream } }));
    await api('POST', 'devices/plug-1/telemetry/batch', batch);
    await go(page, 'devices/plug-1', 'plug-1');
    for (const text of Object.values(values)) await page.locator('.readings').getByText(text, { exact: true }).waitFor();

    await go(page, 'profiles/plug', 'plug');
    // The device's page also has a matching heading and a Delete button.
    await page.getByLabel(/^Source/).waitFor();
    await click(page, 'Delete');
    await page.getByText('1 device can no longer connect').waitFor();
    await page.getByRole('dialog').getByRole('button', { name: 'Delete' }).click();
    await page.getByRole('heading', { name: 'Profiles' }).waitFor();
    assert.ok((await api('GET', 'profiles')).items.every((it) => it.built_in));
  },
});
