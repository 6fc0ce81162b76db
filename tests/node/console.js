// End-to-end tests of the console in a real browser.
//
// Usage: node console.js SCENARIO CLUSTER_JSON. Exits with 0 if every assertion passed.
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
  assertAccessible,
  assertAccessibleAtBothWidths,
  link,
  DISPLAYS,
  open,
  supervise,
  rejection,
  register,
  run,
  signIn,
} = require('./console_support');

// A drill starts nodes, injects faults and verifies all data.
const DRILL_TIMEOUT_MS = 240_000;

// The responses are mocked, because a lost stamp needs a second cluster.
async function failOverAll() {
  const page = await signIn();
  const states = { a: 'standby', b: 'copying', c: 'standby', own: 'active', taken: 'fenced' };
  const replication = (tenant, state, peer) => ({ tenant, state, peer, lag_ms: 500, backlog_bytes: 0, conflicts: 0 });
  const tenants = Object.entries(states).map(([tenant, state]) => replication(tenant, state, 'eu'));
  tenants.push(replication('elsewhere', 'standby', 'asia'));
  const json = { name: 'us', links: [{ name: 'eu', state: 'down', shards: 4, problems: [] }], tenants };
  await page.route('**/api/v1/stamps', (route) => route.fulfill({ json }));
  const requested = [];
  await page.route('**/api/v1/tenants/*/failover', (route) => {
    const tenant = route.request().url().split('/').at(-2);
    requested.push([tenant, route.request().postDataJSON().accept_data_loss]);
    return route.fulfill(tenant === 'b' ? { status: 409, json: { detail: 'no complete copy' } } : { json: {} });
  });
  await go(page, 'regions', 'Regions');
  await confirm(page, 'Fail over all');
  await dialog(page).getByText('Failed to take over 1 of 3 tenants. b: no complete copy').waitFor();
  assert.deepEqual(requested.sort(), [['a', true], ['b', true], ['c', true]]);
}

// Starts simulated devices that keep sending when a node fails.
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
  // Finds a device, edits its twin concurrently with another client, runs a job and handles an alarm.
  async work() {
    await register(['bench-1', 'bench-2', 'bench-3'], { site: 'bench', note: '<img src=x onerror=alert(1)>' });
    const url = await link();
    const page = await open();
    await page.goto(url);
    await page.getByRole('heading', { name: 'Home' }).waitFor();
    assert(!page.url().includes('hfl-'), 'the code is removed from the URL');
    await page.getByText('shards available').waitFor();

    const other = await open();
    await other.goto(url);
    await other.getByText('This link has expired or was already used').waitFor();
    await other.getByLabel('Token').fill('hft-000000000000-wrong');
    await other.getByRole('button', { name: 'Sign in' }).click();
    await other.getByRole('alert').getByText('token').first().waitFor();

    await go(page, 'devices', 'Devices');
    const where = page.getByRole('combobox', { name: 'Device filter' });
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
    await page.getByRole('link', { name: 'Twin', exact: true }).click();
    await page.getByRole('button', { name: 'Edit Desired' }).click();
    assert.equal(await page.locator('img').count(), 0, 'markup in device data is rendered as text');
    const text = page.getByRole('textbox', { name: 'desired as JSON' });
    await text.fill('{"interval": 10}');
    await api('PATCH', 'devices/bench-2/twin', { desired: { interval: 99 } });
    await page.getByText('was changed while you were editing').waitFor();
    await page.getByRole('button', { name: 'Keep my changes' }).click();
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
    await go(page, 'alarms/bench-hot:bench-1', 'bench-hot on bench-1');
    await page.getByRole('button', { name: 'Acknowledge' }).click();
    await page.getByLabel('Note').fill('on my way');
    await page.getByRole('dialog').getByRole('button', { name: 'Acknowledge' }).click();
    await page.getByText('on my way').waitFor();
    await page.getByRole('button', { name: 'Clear', exact: true }).click();
    await page.getByRole('dialog').getByRole('button', { name: 'Clear alarm' }).click();
    await eventually('the alarm is cleared', async () => (await api('GET', 'alarms?rule=bench-hot')).items.length === 0);

    await go(page, 'devices/bench-1?show=trace', 'bench-1');
    await click(page, 'Trace for 5 minutes');
    await page.getByText('tracing on').waitFor();
    await api('POST', 'devices/bench-1/telemetry', { t: 1 });
    await page.getByText('telemetry: receipt').waitFor();
    await click(page, 'Stop');
    assert.deepEqual(page.errors, []);
    await api('DELETE', 'rules/bench-hot');
  },

  // No view has serious accessibility violations, at narrow and wide widths, in light and dark mode.
  async accessibility() {
    await register(['eve-1', 'eve-2']);
    const views = [
      ['', 'Home'],
      ['devices?by=tags.site', 'Devices'],
      ['devices/eve-1', 'eve-1'],
      ['devices/eve-1?show=telemetry', 'eve-1'],
      ['devices/eve-1?show=messages', 'eve-1'],
      ['devices/eve-1?show=methods', 'eve-1'],
      ['devices/eve-1?show=sessions', 'eve-1'],
      ['devices/eve-1?show=trace', 'eve-1'],
      ['devices/eve-1?show=credentials', 'eve-1'],
      ['devices/eve-1?show=audit', 'eve-1'],
      ['jobs', 'Jobs'],
      ['jobs/new', 'New job'],
      ['alarms', 'Alarms'],
      ['rules', 'Rules'],
      ['rules/new', 'New rule'],
      ['routes', 'Routes'],
      ['cluster', 'Cluster'],
      ['drills', 'Drills'],
      ['access', 'Access'],
      ['audit', 'Audit'],
      ['backups', 'Backups'],
      ['regions', 'Regions'],
      ['edges', 'Edges'],
      ['models', 'Models'],
      ['profiles', 'Profiles'],
      ['usage', 'Usage'],
      ['slos', 'SLOs'],
      ['dashboards', 'Dashboards'],
      ['firmware', 'Firmware'],
      ['configurations', 'Configurations'],
      ['groups', 'Consumer groups'],
      ['security', 'Security'],
    ];
    for (const [width, colorScheme] of DISPLAYS) {
      const page = await signIn({ viewport: { width, height: 900 }, colorScheme });
      for (const [view, heading] of views) {
        await go(page, view, heading);
        // Live views are never idle.
        await page.waitForLoadState('networkidle', { timeout: 2_000 }).catch(() => undefined);
        await assertAccessible(page);
      }
      assert.deepEqual(page.errors, []);
    }
    await failOverAll();
  },

  // Drains and undrains a node using only the keyboard.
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
    assert.equal(await page.evaluate(() => document.activeElement?.textContent), 'Drain node 3', 'the focus is restored');
    await page.keyboard.press('Enter');
    await press('Drain node 3');
    await page.getByRole('button', { name: 'Undrain node 3' }).waitFor();
    await page.getByRole('button', { name: 'Undrain node 3' }).press('Enter');
    await page.getByRole('button', { name: 'Drain node 3', exact: true }).waitFor();
    assert.deepEqual(page.errors, []);
  },

  // Controls that the token does not permit are hidden, and revoking the token ends the session.
  async rights() {
    await register(['right-1']);
    const made = await api('POST', 'tokens', { name: 'reader', role: 'auditor', ttl_secs: 3600 });
    const page = await open();
    await page.goto(await link(made.token));
    await page.getByRole('heading', { name: 'Home' }).waitFor();
    await go(page, 'devices/right-1?show=twin', 'right-1');
    for (const name of ['Edit Tags', 'Delete', 'Disable']) {
      assert.equal(await page.getByRole('button', { name }).count(), 0, name);
    }
    await page.goto(`${base()}/#/jobs/new`);
    await page.getByText('requires the twins:write permission').waitFor();
    await go(page, 'access', 'Access');
    await page.getByRole('cell', { name: 'default' }).waitFor();
    assert.equal(await page.getByRole('button', { name: /^(New|Edit|Disable|Show groups)/ }).count(), 0);
    await go(page, 'drills', 'Drills');
    await page.getByText('Drills are disabled on this node.').waitFor();
    assert.equal(await rejection('POST', 'chaos/runs', { drill: 'bridge' }), '403 drills-not-allowed');
    const cookies = await page.context().cookies();
    assert.deepEqual(cookies.map(({ httpOnly, sameSite }) => [httpOnly, sameSite]), [[true, 'Strict']]);
    assert(!cookies[0].value.includes(made.token));
    // CSRF protection: the cookie is not accepted without the console's header.
    const cookie = `${cookies[0].name}=${cookies[0].value}`;
    const asked = (headers) => fetch(`${base()}/api/v1/devices`, { headers: { cookie, ...headers } });
    assert.equal((await asked({})).status, 401);
    assert.equal((await asked({ 'Holdfast-Console': '1' })).status, 200);
    await api('DELETE', `tokens/${made.id}`);
    await page.getByText('Your session has ended.').waitFor();
    assert.equal((await asked({ 'Holdfast-Console': '1' })).status, 401);
    assert.deepEqual(page.errors, []);
  },

  // Creates and edits tenants, policies and enrollment groups, without overwriting concurrent changes.
  async access() {
    const page = await signIn();
    await go(page, 'access', 'Access');
    await click(page, 'New tenant');
    await page.getByLabel(/^Name/).fill('acme');
    await page.getByLabel(/^Hosts/).fill('acme.example.com, iot.example.com');
    await page.getByLabel('Maximum devices').fill('50');
    await assertAccessibleAtBothWidths(page);
    await click(page, 'Create');
    await page.getByRole('cell', { name: '0 of 50' }).waitFor();
    await click(page, 'Edit acme');
    await api('PATCH', 'tenants/acme', { quota: { connections: 7 } });
    await click(page, 'Save');
    await dialog(page).getByRole('alert').waitFor();
    await click(page, 'Cancel');
    await page.getByRole('cell', { name: '0 of 7' }).waitFor();
    await click(page, 'Edit acme');
    await page.getByLabel('Maximum devices').fill('');
    await click(page, 'Save');
    await page.getByRole('cell', { name: '0 of 50' }).waitFor({ state: 'detached' });
    await confirm(page, 'Disable acme');
    await page.getByText('acme, disabled').waitFor();
    const { hosts, quota } = await api('GET', 'tenants/acme');
    assert.deepEqual([hosts.length, quota], [2, { devices: null, connections: 7, messages_per_sec: null }]);

    // The URL contains the selected tenant.
    await page.getByRole('combobox', { name: 'Tenant' }).selectOption('acme');
    await page.getByRole('link', { name: 'Devices' }).click();
    await register(['of-default']);
    const colleague = await signIn();
    await colleague.goto(page.url());
    await colleague.getByText('No devices are registered.').waitFor();
    await go(page, 'access', 'Access');

    await click(page, 'New policy');
    await page.getByLabel(/^Name/).fill('billing');
    await page.getByLabel('ServiceConnect').check();
    await assertAccessibleAtBothWidths(page);
    await click(page, 'Create');
    await page.getByRole('heading', { name: 'Keys for billing' }).waitFor();
    const policy = await api('GET', 'policies/billing/keys');
    assert.deepEqual(policy.rights, ['ServiceConnect']);
    await assertAccessibleAtBothWidths(page);
    await confirm(page, 'Rotate secondary key');
    await page.getByText(policy.secondary_key).waitFor({ state: 'detached' });
    await page.getByText(policy.primary_key, { exact: true }).waitFor();
    await click(page, 'Close');
    await confirm(page, 'Delete billing');
    await page.getByText('No policies.').waitFor();

    await click(page, 'New group');
    await page.getByLabel(/^Name/).fill('meters');
    await page.getByLabel('Initial tags').fill('north');
    await click(page, 'Create');
    await page.getByText('must be a JSON object').waitFor();
    await page.getByLabel('Initial tags').fill('{"site": "north"}');
    await assertAccessibleAtBothWidths(page);
    await click(page, 'Create');
    await click(page, 'Edit meters');
    const made = await api('GET', 'enrollments/meters');
    await page.getByLabel('Quarantine new devices').check();
    await click(page, 'Save');
    await page.getByText('quarantined').waitFor();
    await click(page, 'Keys for meters');
    await confirm(page, 'Rotate secondary key');
    await page.getByText(made.secondary_key).waitFor({ state: 'detached' });
    const group = await api('GET', 'enrollments/meters');
    assert.deepEqual([group.primary_key, group.tags, group.quarantine], [made.primary_key, { site: 'north' }, true]);
    assert.notEqual(group.secondary_key, made.secondary_key);
    await click(page, 'Close');
    await assertAccessibleAtBothWidths(page);
    await confirm(page, 'Delete meters');
    await page.getByText('No enrollment groups.').waitFor();
    assert.deepEqual(page.errors, []);
  },

  // One drill restarts every node, including the one that started it and serves the page. Two more are stopped early.
  async drills() {
    const auditor = await api('POST', 'tokens', { name: 'reader', role: 'auditor' });
    const narrow = await api('POST', 'tokens', { name: 'narrow', role: 'operator', scopes: ['chaos:write'] });
    const here = { drill: 'bridge', on: 'this' };
    assert.equal(await rejection('POST', 'chaos/runs', { drill: 'bridge' }, auditor), '403 forbidden');
    assert.equal(await rejection('POST', 'chaos/runs', here, narrow), '403 forbidden');
    assert.equal(await rejection('POST', 'chaos/runs', { drill: '../cluster.json' }), '400 invalid-body');
    assert.equal(await rejection('POST', 'chaos/runs', { drill: 'bit-rot', on: 'this' }), '409 cluster-conflict');
    assert.equal(await rejection('GET', 'chaos/runs/1'), '404 run-not-found');

    const page = await signIn();
    const start = async (drill, on) => {
      await go(page, 'drills', 'Drills');
      await page.getByRole('combobox', { name: 'Drill' }).selectOption(drill);
      await page.getByRole('combobox', { name: /^Target/ }).selectOption(on);
      await assertAccessibleAtBothWidths(page);
      await confirm(page, 'Start drill');
      await page.getByRole('heading', { level: 1, name: drill }).waitFor();
    };
    const pids = () => JSON.parse(fs.readFileSync(file, 'utf8')).nodes.map(({ pid }) => pid);
    const before = pids();
    await start('rolling-restart', 'this');
    assert.equal(await rejection('POST', 'chaos/runs', here, { at: 1 }), '409 drill-running');
    const report = page.getByRole('article', { name: 'Report' });
    await report.waitFor({ timeout: DRILL_TIMEOUT_MS });
    assert.notEqual(pids()[0], before[0], 'the serving node was restarted');
    // The overall verdict is not asserted, because it depends on the machine's load.
    await page.frameLocator('iframe').getByRole('row', { name: /holds.*every acknowledged write|every acknowledged write.*holds/ }).waitFor();
    await assertAccessibleAtBothWidths(page);

    await start('lone-leader', 'this');
    await page.getByRole('log').getByText('partition.isolate').waitFor({ timeout: DRILL_TIMEOUT_MS });
    await page.getByRole('list', { name: 'Fault bands' }).getByText('partition.isolate').first().waitFor();
    await page.getByRole('slider', { name: 'Throughput' }).waitFor();
    await click(page, 'Stop and heal');
    await page.getByRole('status').getByText('stopped').waitFor({ timeout: DRILL_TIMEOUT_MS });
    for (const { http } of cluster.nodes) {
      const response = await fetch(`http://${http}/api/v1/chaos/leases`, { headers: { Authorization: `Bearer ${cluster.token}` } });
      assert.deepEqual((await response.json()).leases, []);
    }

    const stayed = pids();
    await start('leader-churn', 'own');
    const output = page.getByRole('log');
    const fail = async () => assert.fail(`the drill killed no node:\n${await output.allInnerTexts()}`);
    await output.getByText('process.kill').waitFor({ timeout: DRILL_TIMEOUT_MS }).catch(fail);
    await click(page, 'Stop and heal');
    await page.getByRole('status').getByText('stopped').waitFor({ timeout: DRILL_TIMEOUT_MS });
    assert.deepEqual(pids(), stayed, 'no node of this cluster was restarted');
    const noted = async () => (await api('GET', 'audit?what=chaos/runs&kind=changed')).items.map(({ object }) => object.at(-1));
    await eventually('each start and stop in the audit log', async () => (await noted()).sort().join('') === '12233');
    assert.deepEqual(page.errors, []);
  },

  // A console served over TLS links to the other nodes over TLS.
  async secure() {
    // The browser does not trust the cluster's CA.
    const page = await open({ ignoreHTTPSErrors: true });
    await page.goto(`https://${cluster.nodes[0].https}/#/cluster`);
    await page.getByLabel('Token').fill(cluster.token);
    await click(page, 'Sign in');
    await page.getByRole('link', { name: cluster.nodes[1].https }).click();
    await page.locator('.node', { hasText: 'Node 2' }).getByText('serving this page').waitFor();
    assert.deepEqual(page.errors, []);
  },

  // When the serving node fails, another node shows the same view, and the first page recovers after the restart.
  async survives() {
    const devices = fleet();
    // After SIGTERM, the simulator would outlive the test while it waits for the removed cluster.
    process.on('exit', () => devices.kill('SIGKILL'));
    const page = await signIn();
    await go(page, 'devices/fleet-01?show=telemetry', 'fleet-01');
    const newest = () => page.getByRole('region', { name: 'Messages' }).locator('tbody td').first().textContent();
    await eventually('live telemetry', async () => Number(await newest()) > 5);
    await supervise('kill 1');
    await page.getByText('is not responding.').first().waitFor();
    await page.getByRole('heading', { level: 1, name: 'fleet-01' }).waitFor();
    const link = await page.getByRole('link', { name: 'node 2' }).getAttribute('href');
    const next = await page.context().newPage();
    await next.goto(link);
    await next.getByRole('heading', { level: 1, name: 'fleet-01' }).waitFor();
    await next.getByRole('figure', { name: 'body.temperature' }).waitFor();
    await next.goto(`${base(1)}/#/`);
    await next.getByText('node 1 does not respond to its peers').waitFor();
    await supervise('start 1');
    await page.getByText('is not responding.').first().waitFor({ state: 'detached' });
    const before = Number(await newest());
    await eventually('live telemetry again', async () => Number(await newest()) > before);
    assert.deepEqual(page.errors, []);
  },
};

run(scenarios);
