// The console in a real browser, as people use it.
//
// Usage: node console.js SCENARIO CLUSTER_JSON. Ends with 0 when every assertion held.
'use strict';
/* global document */ // within the page

const assert = require('node:assert/strict');
const { spawn } = require('node:child_process');
const fs = require('node:fs');
const path = require('node:path');

const {
  api,
  base,
  click,
  cluster,
  confirm,
  dialog,
  eventually,
  file,
  go,
  isForEverybody,
  isForEverybodyAtBothWidths,
  link,
  LOOKS,
  open,
  please,
  refusal,
  register,
  run,
  signIn,
} = require('./console_support');

// A drill starts nodes, breaks them and reads everything back.
const DRILL_PATIENCE = 240_000;

// Devices that go on sending, whichever node dies.
function fleet() {
  const file = path.join(path.dirname(cluster.ca), 'console-fleet.toml');
  fs.writeFileSync(
    file,
    `name = "fleet"
[target]
cluster = ${JSON.stringify(path.resolve(process.argv[3]))}
[[fleet]]
name = "pumps"
profile = "thermostat"
count = 30
interval = "1s"
id = "fleet-\${n:2}"
[[phase]]
kind = "steady"
duration = "10m"
`,
  );
  return spawn(process.env.HOLDFAST_BIN, ['sim', 'run', file, '--out', `${file}.run`], { stdio: 'ignore' });
}

const scenarios = {
  // Find a device, change it while somebody else does, work on many, see to an alarm.
  async work() {
    await register(['bench-1', 'bench-2', 'bench-3'], { site: 'bench', note: '<img src=x onerror=alert(1)>' });
    const url = await link();
    const page = await open();
    await page.goto(url);
    await page.getByRole('heading', { name: 'Home' }).waitFor();
    assert(!page.url().includes('hfl-'), 'the code is gone from the address');
    await page.getByText('shards served').waitFor();

    const other = await open();
    await other.goto(url);
    await other.getByText('This link has been used').waitFor();
    await other.getByLabel('Token').fill('hft-000000000000-wrong');
    await other.getByRole('button', { name: 'Sign in' }).click();
    await other.getByRole('alert').getByText('token').first().waitFor();

    await go(page, 'devices', 'Devices');
    const where = page.getByRole('combobox', { name: 'Devices where' });
    await where.pressSequentially('tags.si');
    await page.getByRole('option', { name: 'tags.site' }).waitFor();
    await where.press('ArrowDown');
    await where.press('Enter');
    await where.pressSequentially("= 'be");
    await page.getByRole('option', { name: "'bench'" }).click();
    await where.press('Enter');
    await page.getByText('3 devices').waitFor();
    await page.getByRole('link', { name: 'bench-2' }).click();
    await page.getByRole('heading', { level: 1, name: 'bench-2' }).waitFor();
    assert.equal(await page.locator('img').count(), 0, 'what devices say stays text');

    await page.getByRole('button', { name: 'Edit Desired' }).click();
    const text = page.getByRole('textbox', { name: 'desired as JSON' });
    await text.fill('{"interval": 10}');
    await api('PATCH', 'devices/bench-2/twin', { desired: { interval: 99 } });
    await page.getByText('Somebody else has changed it').waitFor();
    await page.getByRole('button', { name: 'Keep my text' }).click();
    await page.getByRole('button', { name: 'Save' }).click();
    await text.waitFor({ state: 'detached' });
    const twin = await api('GET', 'devices/bench-2/twin');
    assert.equal(twin.desired.interval, 10);

    await go(page, "jobs/new?where=tags.site%20%3D%20'bench'", 'New job');
    await page.getByLabel('Operation').selectOption('tags');
    await page.getByRole('textbox', { name: /^Tags/ }).fill('{"checked": true}');
    await page.getByText('3 devices').waitFor();
    await click(page, 'Start');
    await click(page, 'Start on 3 devices');
    await page.getByRole('button', { name: '3 done' }).waitFor();

    await api('PUT', 'rules/bench-hot', { where: "tags.site = 'bench'", raise: 'body.t > 80', severity: 'critical' });
    await eventually('an alarm', async () => {
      await api('POST', 'devices/bench-1/telemetry', { t: 99 });
      return (await api('GET', 'alarms?rule=bench-hot')).items.length > 0;
    });
    await go(page, 'alarms/bench-hot:bench-1', 'bench-hot at bench-1');
    await page.getByRole('button', { name: 'Acknowledge' }).click();
    await page.getByLabel('Note for the others').fill('on my way');
    await page.getByRole('dialog').getByRole('button', { name: 'Acknowledge' }).click();
    await page.getByText('on my way').waitFor();
    await page.getByRole('button', { name: 'Clear', exact: true }).click();
    await page.getByRole('dialog').getByRole('button', { name: 'Clear alarm' }).click();
    await eventually('the alarm is cleared', async () => (await api('GET', 'alarms?rule=bench-hot')).items.length === 0);
    assert.deepEqual(page.complaints, []);
    await api('DELETE', 'rules/bench-hot');
  },

  // Every view, narrow and wide, in light and dark: nothing serious for who cannot see or use a mouse.
  async everybody() {
    await register(['eve-1', 'eve-2']);
    const views = [
      ['', 'Home'],
      ['devices?by=tags.site', 'Devices'],
      ['devices/eve-1', 'eve-1'],
      ['devices/eve-1?show=telemetry', 'eve-1'],
      ['devices/eve-1?show=messages', 'eve-1'],
      ['devices/eve-1?show=methods', 'eve-1'],
      ['devices/eve-1?show=sessions', 'eve-1'],
      ['devices/eve-1?show=credentials', 'eve-1'],
      ['devices/eve-1?show=audit', 'eve-1'],
      ['jobs', 'Jobs'],
      ['jobs/new', 'New job'],
      ['alarms', 'Alarms'],
      ['rules', 'Rules'],
      ['rules/new', 'New rule'],
      ['routes', 'Routes'],
      ['cluster', 'Cluster'],
      ['drills', 'Drills and runs'],
      ['access', 'Access'],
      ['audit', 'Audit'],
      ['backups', 'Backups'],
    ];
    for (const [width, colorScheme] of LOOKS) {
      const page = await signIn({ viewport: { width, height: 900 }, colorScheme });
      for (const [view, heading] of views) {
        await go(page, view, heading);
        // Live views are never idle.
        await page.waitForLoadState('networkidle', { timeout: 2_000 }).catch(() => undefined);
        await isForEverybody(page);
      }
      assert.deepEqual(page.complaints, []);
    }
  },

  // Without a mouse: from the link to a drained node and back.
  async keyboard() {
    const page = await signIn();
    const press = async (name) => {
      for (let tries = 0; tries < 80; tries += 1) {
        await page.keyboard.press('Tab');
        const at = await page.evaluate(() => document.activeElement?.textContent?.trim());
        if (at === name) return page.keyboard.press('Enter');
      }
      throw new Error(`${name} cannot be reached`);
    };
    await press('Cluster');
    await page.getByRole('heading', { name: 'Cluster' }).waitFor();
    await press('Drain node 3');
    await page.getByRole('dialog').waitFor();
    await page.keyboard.press('Escape');
    await page.getByRole('dialog').waitFor({ state: 'detached' });
    assert.equal(await page.evaluate(() => document.activeElement?.textContent), 'Drain node 3', 'the focus comes back');
    await page.keyboard.press('Enter');
    await press('Drain node 3');
    await page.getByRole('button', { name: 'Undrain node 3' }).waitFor();
    await page.getByRole('button', { name: 'Undrain node 3' }).press('Enter');
    await page.getByRole('button', { name: 'Drain node 3', exact: true }).waitFor();
    assert.deepEqual(page.complaints, []);
  },

  // What a token may not do is not offered, and a session ends with its token.
  async rights() {
    await register(['right-1']);
    const made = await api('POST', 'tokens', { name: 'looker', role: 'auditor', ttl_secs: 3600 });
    const page = await open();
    await page.goto(await link(made.token));
    await page.getByRole('heading', { name: 'Home' }).waitFor();
    await go(page, 'devices/right-1', 'right-1');
    for (const name of ['Edit Tags', 'Delete', 'Disable']) {
      assert.equal(await page.getByRole('button', { name }).count(), 0, name);
    }
    await page.goto(`${base()}/#/jobs/new`);
    await page.getByText('needs the permission twins:write').waitFor();
    await go(page, 'access', 'Access');
    await page.getByRole('cell', { name: 'default' }).waitFor();
    assert.equal(await page.getByRole('button', { name: /^(New|Edit|Disable|Show groups)/ }).count(), 0);
    await go(page, 'drills', 'Drills and runs');
    await page.getByText('This node allows no drills.').waitFor();
    assert.equal(await refusal('POST', 'chaos/runs', { drill: 'bridge' }), '403 drills-not-allowed');
    const cookies = await page.context().cookies();
    assert.deepEqual(cookies.map(({ httpOnly, sameSite }) => [httpOnly, sameSite]), [[true, 'Strict']]);
    assert(!cookies[0].value.includes(made.token));
    // Another page of this machine cannot ask in their name.
    const cookie = `${cookies[0].name}=${cookies[0].value}`;
    const asked = (headers) => fetch(`${base()}/api/v1/devices`, { headers: { cookie, ...headers } });
    assert.equal((await asked({})).status, 401);
    assert.equal((await asked({ 'Holdfast-Console': '1' })).status, 200);
    await api('DELETE', `tokens/${made.id}`);
    await page.getByText('Your session has ended.').waitFor();
    assert.equal((await asked({ 'Holdfast-Console': '1' })).status, 401);
    assert.deepEqual(page.complaints, []);
  },

  // Tenants, policies and enrollment groups are made and changed, and no change undoes another's.
  async access() {
    const page = await signIn();
    await go(page, 'access', 'Access');
    await click(page, 'New tenant');
    await page.getByLabel(/^Name/).fill('acme');
    await page.getByLabel(/^Hosts/).fill('acme.example.com, iot.example.com');
    await page.getByLabel('Devices, at most').fill('50');
    await isForEverybodyAtBothWidths(page);
    await click(page, 'Create');
    await page.getByRole('cell', { name: '0 of 50' }).waitFor();
    await click(page, 'Edit acme');
    await api('PATCH', 'tenants/acme', { quota: { connections: 7 } });
    await click(page, 'Save');
    await dialog(page).getByRole('alert').waitFor();
    await click(page, 'Cancel');
    await page.getByRole('cell', { name: '0 of 7' }).waitFor();
    await click(page, 'Edit acme');
    await page.getByLabel('Devices, at most').fill('');
    await click(page, 'Save');
    await page.getByRole('cell', { name: '0 of 50' }).waitFor({ state: 'detached' });
    await confirm(page, 'Disable acme');
    await page.getByText('acme, disabled').waitFor();
    const { hosts, quota } = await api('GET', 'tenants/acme');
    assert.deepEqual([hosts.length, quota], [2, { devices: null, connections: 7, messages_per_sec: null }]);

    // The address names the tenant.
    await page.getByRole('combobox', { name: 'Tenant' }).selectOption('acme');
    await page.getByRole('link', { name: 'Devices' }).click();
    await register(['of-default']);
    const colleague = await signIn();
    await colleague.goto(page.url());
    await colleague.getByText('No device is registered yet.').waitFor();
    await go(page, 'access', 'Access');

    await click(page, 'New policy');
    await page.getByLabel(/^Name/).fill('billing');
    await page.getByLabel('ServiceConnect').check();
    await isForEverybodyAtBothWidths(page);
    await click(page, 'Create');
    await page.getByRole('heading', { name: 'Keys of billing' }).waitFor();
    const policy = await api('GET', 'policies/billing/keys');
    assert.deepEqual(policy.rights, ['ServiceConnect']);
    await isForEverybodyAtBothWidths(page);
    await confirm(page, 'Replace the secondary key');
    await page.getByText(policy.secondary_key).waitFor({ state: 'detached' });
    await page.getByText(policy.primary_key, { exact: true }).waitFor();
    await click(page, 'Close');
    await confirm(page, 'Delete billing');
    await page.getByText('There is no policy.').waitFor();

    await click(page, 'New group');
    await page.getByLabel(/^Name/).fill('meters');
    await page.getByLabel('Tags of a new device').fill('north');
    await click(page, 'Create');
    await page.getByText('write a JSON object').waitFor();
    await page.getByLabel('Tags of a new device').fill('{"site": "north"}');
    await isForEverybodyAtBothWidths(page);
    await click(page, 'Create');
    await click(page, 'Edit meters');
    const made = await api('GET', 'enrollments/meters');
    await page.getByLabel('New devices stay disabled').check();
    await click(page, 'Save');
    await page.getByText('wait to be enabled').waitFor();
    await click(page, 'Keys of meters');
    await confirm(page, 'Replace the secondary key');
    await page.getByText(made.secondary_key).waitFor({ state: 'detached' });
    const group = await api('GET', 'enrollments/meters');
    assert.deepEqual([group.primary_key, group.tags, group.quarantine], [made.primary_key, { site: 'north' }, true]);
    assert.notEqual(group.secondary_key, made.secondary_key);
    await click(page, 'Close');
    await isForEverybodyAtBothWidths(page);
    await confirm(page, 'Delete meters');
    await page.getByText('No group lets devices').waitFor();
    assert.deepEqual(page.complaints, []);
  },

  // A drill stops every node in turn, also the one that started it and sends the page. Another one is stopped half way.
  async drills() {
    const auditor = await api('POST', 'tokens', { name: 'looker', role: 'auditor' });
    const narrow = await api('POST', 'tokens', { name: 'narrow', role: 'operator', scopes: ['chaos:write'] });
    const here = { drill: 'bridge', on: 'this' };
    assert.equal(await refusal('POST', 'chaos/runs', { drill: 'bridge' }, auditor), '403 forbidden');
    assert.equal(await refusal('POST', 'chaos/runs', here, narrow), '403 forbidden');
    assert.equal(await refusal('POST', 'chaos/runs', { drill: '../cluster.json' }), '400 invalid-body');
    assert.equal(await refusal('POST', 'chaos/runs', { drill: 'bit-rot', on: 'this' }), '409 cluster-conflict');
    assert.equal(await refusal('GET', 'chaos/runs/1'), '404 run-not-found');

    const page = await signIn();
    const start = async (drill, on) => {
      await go(page, 'drills', 'Drills and runs');
      await page.getByRole('combobox', { name: 'Drill' }).selectOption(drill);
      await page.getByRole('combobox', { name: /^On/ }).selectOption(on);
      await isForEverybodyAtBothWidths(page);
      await confirm(page, 'Start drill');
      await page.getByRole('heading', { level: 1, name: drill }).waitFor();
    };
    const pids = () => JSON.parse(fs.readFileSync(file, 'utf8')).nodes.map(({ pid }) => pid);
    const before = pids();
    await start('rolling-restart', 'this');
    assert.equal(await refusal('POST', 'chaos/runs', here, { at: 1 }), '409 drill-running');
    const report = page.getByRole('article', { name: 'Report' });
    await report.waitFor({ timeout: DRILL_PATIENCE });
    assert.notEqual(pids()[0], before[0], 'the node behind the page was started anew');
    // Whether a busy machine serves fast enough for a pass is not asked here.
    await report.getByRole('row', { name: /holds every acknowledged write/ }).waitFor();
    await isForEverybodyAtBothWidths(page);

    await start('lone-leader', 'this');
    await page.getByRole('log').getByText('partition.isolate').waitFor({ timeout: DRILL_PATIENCE });
    await click(page, 'Stop and heal');
    await page.getByRole('status').getByText('stopped').waitFor({ timeout: DRILL_PATIENCE });
    for (const { http } of cluster.nodes) {
      const told = await fetch(`http://${http}/api/v1/chaos/leases`, { headers: { Authorization: `Bearer ${cluster.token}` } });
      assert.deepEqual((await told.json()).leases, []);
    }

    const stayed = pids();
    await start('leader-churn', 'own');
    await page.getByRole('log').getByText('process.kill').waitFor({ timeout: DRILL_PATIENCE });
    await click(page, 'Stop and heal');
    await page.getByRole('status').getByText('stopped').waitFor({ timeout: DRILL_PATIENCE });
    assert.deepEqual(pids(), stayed, 'this cluster was left alone');
    const noted = async () => (await api('GET', 'audit?what=chaos/runs&kind=changed')).items.map(({ object }) => object.at(-1));
    await eventually('each start and stop in the audit log', async () => (await noted()).sort().join('') === '12233');
    assert.deepEqual(page.complaints, []);
  },

  // Over TLS the other nodes are reached over TLS, too.
  async secure() {
    // The browser does not know the cluster's own authority.
    const page = await open({ ignoreHTTPSErrors: true });
    await page.goto(`https://${cluster.nodes[0].https}/#/cluster`);
    await page.getByLabel('Token').fill(cluster.token);
    await click(page, 'Sign in');
    await page.getByRole('link', { name: cluster.nodes[1].https }).click();
    await page.locator('.node', { hasText: 'Node 2' }).getByText('sends you this page').waitFor();
    assert.deepEqual(page.complaints, []);
  },

  // The node that sends the page dies: another one shows the same view, and the first goes on when it is back.
  async survives() {
    const devices = fleet();
    process.on('exit', () => devices.kill());
    const page = await signIn();
    await go(page, 'devices/fleet-01?show=telemetry', 'fleet-01');
    const newest = () => page.getByRole('region', { name: 'Messages' }).locator('tbody td').first().textContent();
    await eventually('live telemetry', async () => Number(await newest()) > 5);
    await please('kill 1');
    await page.getByText('does not answer.').first().waitFor();
    await page.getByRole('heading', { level: 1, name: 'fleet-01' }).waitFor();
    const link = await page.getByRole('link', { name: 'node 2' }).getAttribute('href');
    const next = await page.context().newPage();
    await next.goto(link);
    await next.getByRole('heading', { level: 1, name: 'fleet-01' }).waitFor();
    await next.getByRole('figure', { name: 'body.temperature' }).waitFor();
    await next.goto(`${base(1)}/#/`);
    await next.getByText('node 1 does not answer its peers').waitFor();
    await please('start 1');
    await page.getByText('does not answer.').first().waitFor({ state: 'detached' });
    const before = Number(await newest());
    await eventually('live telemetry again', async () => Number(await newest()) > before);
    assert.deepEqual(page.complaints, []);
  },
};

run(scenarios);
