// The console's actions match what it displays, and it never reports an unverified status as healthy.
//
// Usage: node console_safety.js SCENARIO CLUSTER_JSON. Each scenario needs a cluster of its own.
'use strict';

const assert = require('node:assert/strict');
const { execFileSync } = require('node:child_process');
const fs = require('node:fs');
const http = require('node:http');
const net = require('node:net');
const path = require('node:path');

const { api, base, click, cluster, confirm, dialog, eventually, go, supervise, register, run, signIn } = require('./console_support');

// Each is changed by a round trip through a JavaScript number.
const NUMBERS = ['8944500102198304826', '89445001021983048261234', '0.12345678901234567890123', '1.0'];
const [ICCID] = NUMBERS;

// As `api`, with text in both directions.
async function raw(method, resource, body) {
  const headers = { Authorization: `Bearer ${cluster.token}`, 'Content-Type': 'application/json' };
  const response = await fetch(`${base()}/api/v1/${resource}`, { method, headers, body });
  const text = await response.text();
  assert(response.ok, `${method} ${resource}: ${response.status} ${text}`);
  return text;
}

const button = (page, name) => page.getByRole('button', { name, exact: true });
const filter = (page) => page.getByRole('combobox', { name: 'Device filter' });
const newestJob = async () => (await api('GET', 'jobs')).items[0];

async function jobForm(page) {
  await go(page, 'jobs/new', 'New job');
  await page.getByLabel('Operation').selectOption('disabled');
  assert(await button(page, 'Start').isDisabled(), 'an empty filter selects nothing');
  await filter(page).fill('TRUE');
  await page.getByRole('status').getByText('5 devices').waitFor();
  // Neither submitted nor previewed.
  await filter(page).fill("tags.site = 'lab'");
  await filter(page).blur();
  await click(page, 'Start');
  await button(page, 'Start on 2 devices').waitFor();
  await click(dialog(page), 'Cancel');
  assert.equal(await newestJob(), undefined);

  // The command starts the same job as the button.
  await page.getByText('Show command').click();
  const command = await page.locator('.request code').first().textContent();
  await click(page, 'Start');
  await click(page, 'Start on 2 devices');
  await button(page, '2 done').waitFor();
  const { items } = await api('GET', "devices?where=status = 'disabled'");
  assert.deepEqual(items.map(({ id }) => id), ['lab-1', 'lab-2']);
  const byButton = await newestJob();
  const PATH = `${path.dirname(process.env.HOLDFAST_BIN)}:${process.env.PATH}`;
  execFileSync('bash', ['--norc', '-c', command], { env: { PATH, HOLDFAST_URL: base(), HOLDFAST_TOKEN: cluster.token } });
  const byCommand = await newestJob();
  const plan = (job) => [job.name, job.where, job.do, job.next, job.stop, job.waves.map(({ share, min }) => [share, min])];
  assert.notEqual(byCommand.id, byButton.id);
  assert.equal(byCommand.waves.length, 2);
  assert.deepEqual(plan(byCommand), plan(byButton));
}

async function jobControls(page) {
  const job = await api('POST', 'jobs', { name: 'reboot', where: "tags.site = 'plant'", do: { method: { name: 'reboot' } } });
  await go(page, `jobs/${job.id}`, 'reboot');
  await button(page, '3 waiting').waitFor();
  await click(page, 'Stop');
  await dialog(page).getByText('3 devices').waitFor();
  await click(dialog(page), 'Stop');
  await button(page, '3 cancelled').waitFor();
  await click(page, 'Retry');
  await dialog(page).getByText('3 devices').waitFor();
  await click(dialog(page), 'Cancel');
  assert.equal((await newestJob()).id, job.id);

  // A disabled device refuses the call.
  const refused = await api('POST', 'jobs', { name: 'refused', devices: ['lab-1'], do: { method: { name: 'reboot' } } });
  await go(page, `jobs/${refused.id}`, 'refused');
  await page.locator('.badge.bad', { hasText: 'ended, 1 not done' }).waitFor();
}

async function jobList(page) {
  const partial = await api('POST', 'jobs', { name: 'typo', devices: ['lab-1', 'lab-9'], do: { tags: { a: 1 } } });
  await go(page, `jobs/${partial.id}`, 'typo');
  await page.locator('.badge.warn', { hasText: 'ended, 1 not registered' }).waitFor();

  // The list continues after its first page.
  const { items } = await api('GET', 'jobs');
  const listQuery = /\/api\/v1\/jobs\?/;
  await page.route(listQuery, (route) => {
    const isFirst = !new URL(route.request().url()).searchParams.get('cursor');
    return route.fulfill({ json: isFirst ? { items: items.slice(0, 1), next: items[0].id } : { items: items.slice(-1), next: null } });
  });
  await go(page, 'jobs', 'Jobs');
  // A click is ignored while the list is being refreshed.
  await eventually('the second page', async () => {
    await button(page, 'More').evaluateAll((buttons) => buttons.forEach((more) => more.click()));
    return page.getByRole('link', { name: items.at(-1).name, exact: true }).isVisible();
  });
  await page.unroute(listQuery);
}

// The form shows the token's scope and defaults to a single tenant.
async function tokenForm(page) {
  await go(page, 'access', 'Access');
  for (const [name, scope, tenant] of [['narrow', undefined, 'default'], ['wide', 'all tenants and the cluster', null]]) {
    await click(page, 'New token');
    await page.getByLabel(/^Name/).fill(name);
    if (scope) await page.getByLabel('Scope').selectOption({ label: scope });
    await click(page, 'Create');
    await page.getByText(`Token for ${name}`).waitFor();
    assert.equal((await api('GET', 'tokens')).items.find((token) => token.name === name).tenant, tenant);
  }
}

async function deviceList(page) {
  await go(page, 'devices', 'Devices');
  await page.getByLabel('Select plant-1').check();
  await page.getByRole('link', { name: 'New job for 1 selected' }).waitFor();
  await filter(page).fill("tags.site = 'lab'");
  await page.getByText('Not applied yet').waitFor();
  assert.equal(await page.getByRole('link', { name: /^New job for/ }).count(), 0);
  await filter(page).press('Enter');
  // The hidden device is no longer selected.
  await page.getByRole('link', { name: 'New job for all matching' }).click();
  await page.getByRole('status').getByText('2 devices').waitFor();
}

async function longNumbers(page) {
  await raw('PATCH', 'devices/plant-1/twin', `{"tags":{"numbers":[${NUMBERS}],"iccid":${ICCID}}}`);
  const before = await raw('GET', 'devices/plant-1/twin');
  const tags = (twin) => /"tags":\{"iccid"[^}]*\}/.exec(twin)[0];
  await go(page, 'devices/plant-1?show=twin', 'plant-1');
  await click(page, 'Edit Tags');
  const text = page.getByRole('textbox', { name: 'tags as JSON' });
  await text.fill((await text.inputValue()).replace('plant', 'yard'));
  await click(page, 'Save');
  await text.waitFor({ state: 'detached' });
  assert.equal(tags(await raw('GET', 'devices/plant-1/twin')), tags(before).replace('plant', 'yard'));
  await page.locator('pre', { hasText: NUMBERS[1] }).first().waitFor();

  await go(page, 'devices?show=tags.iccid', 'Devices');
  await page.getByRole('cell', { name: ICCID }).waitFor();
  await raw('POST', 'devices/plant-1/telemetry', `{"iccid":${ICCID}}`);
  await go(page, 'devices/plant-1?show=telemetry', 'plant-1');
  await page.getByRole('cell', { name: `{"iccid":${ICCID}}` }).waitFor();

  await go(page, 'jobs/new?devices=plant-2', 'New job');
  await page.getByLabel('Operation').selectOption('tags');
  await page.getByRole('textbox', { name: /^Tags/ }).fill(`{"iccid": ${NUMBERS[1]}}`);
  await click(page, 'Start');
  await page.getByText('would be rounded').waitFor();
  await page.getByRole('textbox', { name: /^Tags/ }).fill(`{"iccid": ${ICCID}}`);
  await click(page, 'Start');
  await click(page, 'Start on 1 device');
  await button(page, '1 done').waitFor();
  assert.match(await raw('GET', 'devices/plant-2/twin'), new RegExp(`"iccid":${ICCID}`));
}

async function ruleEditor(page) {
  const patch = `{"iccid":${ICCID},"motor":null}`;
  await raw('PUT', 'rules/overheat', `{"raise":"body.oil > 120","then":[{"twin":{"desired":${patch}}}]}`);
  const text = page.getByRole('textbox', { name: /^Definition/ });
  await go(page, 'rules/new', 'New rule');
  await page.getByLabel(/^Name/).fill('overheat');
  await text.fill('raise = "body.room > 30"');
  await click(page, 'Create rule');
  await page.getByText('A rule named overheat already exists').waitFor();
  assert.equal((await api('GET', 'rules/overheat')).raise, 'body.oil > 120');

  await page.getByLabel(/^Name/).fill('sim');
  await text.fill(`raise = "body.room > 30"\nthen = [{ twin = { tags = { gain = ${NUMBERS[2]} } } }]`);
  await click(page, 'Create rule');
  await page.getByText('would be rounded').waitFor();
  await text.fill(`where = "tags.site = 'lab'"\nraise = "body.room > 30"\nthen = [{ twin = { tags = { iccid = ${ICCID} } } }]`);
  await click(page, 'Create rule');
  await dialog(page).getByText('up to 2 devices').waitFor();
  await click(dialog(page), 'Create rule');
  await page.getByRole('heading', { level: 1, name: 'sim' }).waitFor();
  assert((await raw('GET', 'rules/sim')).includes(ICCID));

  await go(page, 'rules/overheat', 'overheat');
  const save = async (from, to) => {
    await text.fill((await text.inputValue()).replace(`> ${from}`, `> ${to}`));
    await click(page, 'Save');
    await click(dialog(page), 'Save');
  };
  for (const [from, to] of [[120, 130], [130, 140]]) {
    await save(from, to);
    await page.getByText('Saved.').waitFor();
    const saved = await raw('GET', 'rules/overheat');
    assert(saved.includes(patch) && saved.includes(`> ${to}`), saved);
  }
  await api('PUT', 'rules/overheat', { raise: 'body.oil > 99' });
  await save(140, 150);
  await page.getByText('was changed or deleted').waitFor();
  assert.equal((await api('GET', 'rules/overheat')).raise, 'body.oil > 99');
}

// Connects a device over MQTT 3.1.1, without keep-alive.
function connect(id, node) {
  const [host, port] = node.mqtt.split(':');
  const body = Buffer.concat([Buffer.from([0, 4]), Buffer.from('MQTT'), Buffer.from([4, 2, 0, 0, 0, id.length]), Buffer.from(id)]);
  const socket = net.connect(Number(port), host, () => socket.write(Buffer.concat([Buffer.from([0x10, body.length]), body])));
  return new Promise((resolve, reject) => {
    socket.on('error', reject);
    socket.once('data', (connack) => (connack[3] === 0 ? resolve() : reject(new Error(`CONNACK ${connack[3]}`))));
  });
}

// A route's webhook fails while no alarm is open, and then recovers.
async function failingDestination(page, headline) {
  let status = 503;
  const receiver = http.createServer((request, response) => {
    request.resume().on('end', () => response.writeHead(status).end());
  });
  await new Promise((resolve) => receiver.listen(0, '127.0.0.1', resolve));
  fs.appendFileSync(cluster.nodes[0].config, `\n[destinations.pager]\nurl = "http://127.0.0.1:${receiver.address().port}/"\n`);
  await api('POST', 'node/reload');
  await api('PUT', 'routes/all', { feed: 'telemetry', to: 'pager' });
  await api('POST', 'devices/zone/telemetry', { t: 1 });

  await go(page, '', 'Home');
  await headline.getByText(/1 failing destination/).waitFor();
  assert.match(await page.getByRole('list', { name: 'Failing destinations' }).textContent(), /pager.*503/);

  await go(page, 'alarms', 'Alarms');
  const row = page.getByRole('row').filter({ hasText: 'pager' });
  await row.getByText(/failing$/).waitFor();
  await confirm(page, 'Send test');
  await row.getByText(/^Failed: .*503/).waitFor();
  status = 200;
  await confirm(page, 'Send test');
  await row.getByText('Delivered.').waitFor();
  await api('DELETE', 'routes/all');
  await row.getByText('no errors').waitFor();
  receiver.close();
}

run({
  async forms() {
    await register(['lab-1', 'lab-2'], { site: 'lab' });
    await register(['plant-1', 'plant-2', 'plant-3'], { site: 'plant' });
    const page = await signIn();
    for (const check of [jobForm, jobControls, jobList, tokenForm, deviceList, longNumbers, ruleEditor]) await check(page);
    assert.deepEqual(page.errors, []);
  },

  async home() {
    const page = await signIn();
    const headline = page.getByRole('region', { name: 'State' }).getByRole('status');
    await page.getByText('There are no open alarms.').waitFor();

    // A result that was good a moment ago is not repeated once the query fails.
    const alarmQueries = /\/api\/v1\/alarms/;
    await page.route(alarmQueries, (route) => route.fulfill({ status: 503, json: { detail: 'shard 1 has no leader' } }));
    await headline.getByText(/alarm status unknown/i).waitFor();
    assert.equal(await page.getByText('There are no open alarms.').count(), 0);
    for (const [view, heading] of [['alarms', 'Alarms'], ['devices/zone?show=alarms', 'zone']]) {
      await api('PUT', 'devices/zone', {});
      await go(page, view, heading);
      await page.getByText('Unknown: the request failed.').waitFor();
      assert.equal(await page.getByText(/There are no (open )?alarms/).count(), 0);
    }
    await page.unroute(alarmQueries);

    await failingDestination(page, headline);

    // In device order, the critical alarm comes after more than a page of others.
    await api('PUT', 'rules/door-open', { raise: 'body.door = 1', severity: 'info' });
    await api('PUT', 'rules/fire', { raise: 'body.smoke = 1', severity: 'critical' });
    const open = async (id) => {
      await api('PUT', `devices/${id}`, {});
      await api('POST', `devices/${id}/telemetry`, { door: 1 });
    };
    await api('POST', 'devices/zone/telemetry', { smoke: 1 });
    for (let batch = 0; batch < 10; batch += 1) {
      await Promise.all(Array.from({ length: 21 }, (_, n) => open(`door-${batch}-${n}`)));
    }
    await go(page, '', 'Home');
    await headline.getByText(/^1 critical alarm,.* \d+ info alarms/).waitFor();
    const first = page.getByRole('region', { name: /^Open alarms/ }).getByRole('listitem').first();
    assert.match(await first.textContent(), /critical fire on zone/);
    assert.deepEqual(page.errors, []);
  },

  async history() {
    await register(['a', 'b', 'c']);
    await Promise.all(['a', 'b', 'c'].map((id, at) => connect(id, cluster.nodes[at])));
    const page = await signIn();
    const chart = page.getByRole('figure', { name: /^Devices/ });
    const points = async () => {
      await page.reload();
      await click(chart, 'Show table');
      const cells = (rows) => rows.map((row) => [...row.children].map((cell) => cell.textContent));
      return new Map(await chart.locator('tbody tr').evaluateAll(cells));
    };
    // Two samples of each node with its device: the first is then in a complete step, and on disk.
    for (const at of [0, 1, 2]) {
      const samples = async () => (await api('GET', 'cluster/history')).nodes[at].connections.filter((count) => count === 1);
      await eventually('a sample', async () => (await samples()).length >= 1);
      await eventually('two samples', async () => (await samples()).length >= 2);
    }
    let time;
    await eventually('a step with all devices', async () => ([time] = [...(await points())].findLast(([, count]) => count === '3') ?? [])[0]);

    await supervise('kill 3');
    assert.equal((await points()).get(time), '3');
    await page.getByText('Node 3 is missing from the charts after').waitFor();
    // After this restart, the samples of node 3 can only come from the file of node 1.
    await supervise('kill 1');
    await supervise('start 1');
    await eventually('the console after the restart', async () => (await fetch(`${base()}/readyz`)).ok);
    assert.equal((await points()).get(time), '3');
    assert.deepEqual(page.errors, []);
  },
});
