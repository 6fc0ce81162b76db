// The overview and the charts of a device, and the CSV export of the device list.
//
// Usage: node console_device.js SCENARIO CLUSTER_JSON. The scenario needs a cluster of its own.
'use strict';

const assert = require('node:assert/strict');
const { once } = require('node:events');
const net = require('node:net');

const { api, assertAccessibleAtBothWidths, click, cluster, eventually, go, link, open, run, signIn } = require('./console_support');

const MODEL = 'dtmi:acme:Pump;1';
const MARKUP = '<img src=x>';
const DAY_MS = 86_400_000;

const region = (page, name) => page.getByRole('region', { name, exact: true });
const reading = (page, title) => page.locator('.readings > div').filter({ has: page.getByText(title, { exact: true }) });
const ago = (ms) => new Date(Date.now() - ms).toISOString();
const mqttText = (text) => Buffer.concat([Buffer.from([0, text.length]), Buffer.from(text)]);
const mqttPacket = (type, ...parts) => Buffer.concat([Buffer.from([type, Buffer.concat(parts).length]), ...parts]);

// Returns the socket after the CONNACK of MQTT 3.1.1, without a keep-alive.
async function connect(id) {
  const [host, port] = cluster.nodes[0].mqtt.split(':');
  const socket = net.connect(Number(port), host).on('error', () => {});
  socket.write(mqttPacket(0x10, mqttText('MQTT'), Buffer.from([4, 2, 0, 0]), mqttText(id)));
  await once(socket, 'data');
  return socket;
}

async function healthyDevice(page) {
  await api('PUT', `models/${MODEL}`, require('../../examples/pump.json'));
  await api('POST', 'device-imports', { devices: [{ id: 'pump', tags: { site: MARKUP } }] });
  await api('POST', `models/${MODEL}/assign`, { where: "id = 'pump'" });
  await api('PUT', 'rules/hot', { raise: 'body.t > 80', severity: 'critical' });
  const others = Object.fromEntries([...'abcdefg'].map((name, n) => [name, n]));
  // The reading that is stored last is not the newest.
  await api('POST', 'devices/pump/telemetry/batch', [
    { body: { t: 21.25, vibration: 1, mode: MARKUP, running: true, fw: '1.10', gear: 'auto', ...others }, device_time: ago(310_000) },
    { body: { t: 19, mode: 'old', gear: '1' }, device_time: ago(600_000) },
  ]);
  await connect('pump');
  await go(page, 'devices/pump', 'pump');
  await region(page, 'Open alarms').getByText('No open alarms').waitFor();
  await page.locator('header.view .badge.good', { hasText: 'connected' }).waitFor();
  await reading(page, 'Bearing temperature').getByText('21.25 °C').waitFor();
  await reading(page, 'Bearing temperature').getByText('5 min ago').waitFor();
  await reading(page, 'mode').getByText(MARKUP).waitFor();
  await reading(page, 'running').getByText('true').waitFor();
  await reading(page, 'fw').getByText('1.10').waitFor();
  await reading(page, 'gear').getByText('auto').waitFor();
  await region(page, 'Device').getByRole('link', { name: 'Pump' }).waitFor();
  assert.equal(await page.locator('main img').count(), 0);
  await page.getByRole('link', { name: /^4 of \d+ shown/ }).click();
  for (const name of ['t', 'vibration', ...Object.keys(others)]) await page.getByRole('figure', { name: new RegExp(`body\\.${name}\\b`) }).waitFor();
}

// The alarms of other devices fill the first pages of the alarm list.
async function deviceInAlarm(page) {
  const ids = Array.from({ length: 130 }, (_, n) => `other-${n}`);
  await api('POST', 'device-imports', { devices: ids.map((id) => ({ id })) });
  await Promise.all([...ids, 'pump'].map((id) => api('POST', `devices/${id}/telemetry`, { t: 99 })));
  await go(page, 'devices/pump', 'pump');
  await page.locator('header.view .badge.bad', { hasText: '1 critical alarm' }).waitFor();
  await region(page, 'Open alarms').getByRole('link', { name: 'hot' }).waitFor();
  await reading(page, 'Bearing temperature').getByText('in alarm').waitFor();
  await page.getByRole('slider', { name: 'Bearing temperature' }).waitFor();
  assert.equal(await page.locator('main .good').count(), 0);
  await assertAccessibleAtBothWidths(page);
}

// The rule on body.t also reads the messages of components and SenML sensors.
async function alarmsOfComponentsAndGroups(page) {
  const marked = async (expected) => {
    await page.locator('.readings > div').filter({ hasText: 'in alarm' }).first().waitFor();
    await eventually('the marks', async () => String(await page.locator('.readings > div').filter({ hasText: 'in alarm' }).locator('dt').allTextContents()) === expected);
  };
  await api('POST', 'device-imports', { devices: [{ id: 'room', tags: { hall: 'east' } }, { id: 'rack' }] });
  await api('PUT', 'rules/hall', { per: 'tags.hall', window: { tumbling: '10s' }, raise: 'count() > 0', latch: true });
  await api('POST', 'devices/room/telemetry/batch', [{ body: { t: 4 } }, { body: { t: 90 }, properties: { '$.sub': 'motor' } }]);
  const sensors = [['a', 20, 'idle'], ['b', 95, 'busy']];
  const pack = sensors.flatMap(([name, v, vs]) => [{ bn: `urn:${name}:`, n: 't', u: 'Cel', v }, { n: 'mode', vs }]);
  await api('POST', 'devices/rack/telemetry/batch', [{ body: pack, content_type: 'application/senml+json' }]);
  await go(page, 'devices/rack', 'rack');
  await marked('t (urn:b:)');
  await reading(page, 't (urn:a:)').getByText('20 Cel').waitFor();
  await reading(page, 'mode (urn:b:)').getByText('busy').waitFor();
  await go(page, 'devices/room', 'room');
  await marked('motor.t');
  await region(page, 'Open alarms').getByText('on the group east').waitFor();
  await region(page, 'Open alarms').getByRole('link', { name: 'hot' }).click();
  await page.getByRole('slider', { name: 'body.motor.t' }).waitFor();
  assert.equal(await page.getByRole('figure').count(), 1);
  assert.deepEqual((await api('GET', 'alarms?device=rack&groups=true')).items.map(({ rule }) => rule), ['hot']);
}

async function silentDeviceWithRefusals(page) {
  await api('POST', 'device-imports', { devices: [{ id: 'meter' }] });
  await api('POST', 'devices/meter/telemetry/batch', [{ body: { kwh: 1234567.25 }, device_time: ago(3 * DAY_MS) }]);
  (await connect('meter')).write(mqttPacket(0x30, mqttText('$unknown/topic'), Buffer.from('1')));
  await eventually('the rejection', async () => (await api('GET', 'devices/meter/rejected')).total === 1);
  await api('PATCH', 'devices/meter', { status: 'disabled' });
  await connect('meter');
  await eventually('the audit record', async () => (await api('GET', 'audit?device=meter&what=CONNECT')).items.length > 0);
  await go(page, 'devices/meter', 'meter');
  await reading(page, 'kwh').getByText('1,234,567.25').waitFor();
  await region(page, 'Recent charts').getByText('the times of ingestion are shown').waitFor();
  await region(page, 'Recent refusals').getByText('$unknown/topic').waitFor();
  await region(page, 'Recent refusals').getByText(/^Connection refused: .*disabled/).waitFor();
  await assertAccessibleAtBothWidths(page);
}

async function partsFailAlone() {
  const page = await open();
  await page.goto(await link((await api('POST', 'tokens', { name: 'reader', role: 'developer' })).token));
  await page.getByRole('heading', { name: 'Home' }).waitFor();
  await page.route(/\/api\/v1\/(alarms\?|devices\/pump\/twin)/, (route) => route.fulfill({ status: 503, body: 'No leader.' }));
  await go(page, 'devices/pump', 'pump');
  await region(page, 'Open alarms').getByText('The open alarms are unknown.').waitFor();
  await region(page, 'Device').getByRole('alert').waitFor();
  await region(page, 'Recent refusals').getByText('require the audit:read permission').waitFor();
  await reading(page, 'Bearing temperature').getByText('99 °C').waitFor();
  assert.equal(await page.locator('main .good').count(), 0);
  await go(page, 'devices/pump?show=audit', 'pump');
  await page.getByText('requires the audit:read permission').waitFor();
}

async function csvRoundTrip(page) {
  const tags = { zip: '10115', version: '1.10', note: 'a;=1+1', floor: 3 };
  await api('PATCH', 'devices/pump/twin', { tags });
  const before = await api('GET', 'devices/pump/twin');
  await go(page, `devices?where=pump&show=${Object.keys(before.tags).map((name) => `tags.${name}`)}`, 'Devices');
  await click(page, 'Export');
  const [download] = await Promise.all([page.waitForEvent('download'), click(page, 'Download')]);
  await api('PUT', 'devices/pump/twin/tags', {});
  await click(page, 'Import');
  await page.locator('[type=file]').setInputFiles(await download.path());
  await page.getByLabel('Update devices').check();
  await click(page, 'Import 1 device');
  await page.getByText('1 updated').waitFor();
  assert.deepEqual((await api('GET', 'devices/pump/twin')).tags, before.tags);
}

run({
  async overview() {
    const page = await signIn();
    for (const step of [healthyDevice, deviceInAlarm, alarmsOfComponentsAndGroups, silentDeviceWithRefusals, partsFailAlone, csvRoundTrip]) await step(page);
    assert.deepEqual(page.errors, []);
  },
});
