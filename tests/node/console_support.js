// Shared by the browser tests of the console, which take the arguments SCENARIO CLUSTER_JSON.
'use strict';
/* global document, innerWidth */ // within the page

const assert = require('node:assert/strict');
const fs = require('node:fs');
const readline = require('node:readline');

const axe = fs.readFileSync(require.resolve('axe-core/axe.min.js'), 'utf8');
const { launch } = require('./chromium');

const [, , scenario, file] = process.argv;
const cluster = JSON.parse(fs.readFileSync(file, 'utf8'));
const TIMEOUT_MS = 30_000;
const DISPLAYS = [
  [400, 'light'],
  [1600, 'dark'],
];

const base = (at = 0) => `http://${cluster.nodes[at].http}`;

async function api(method, path, body, token = cluster.token) {
  for (const until = Date.now() + TIMEOUT_MS; ; ) {
    const answer = await fetch(`${base()}/api/v1/${path}`, {
      method,
      headers: { Authorization: `Bearer ${token}`, 'Content-Type': 'application/json' },
      body: body === undefined ? undefined : JSON.stringify(body),
    });
    const text = await answer.text();
    if (answer.ok) return text ? JSON.parse(text) : undefined;
    assert(answer.status >= 500 && Date.now() < until, `${method} ${path}: ${answer.status} ${text}`);
  }
}

// Returns the status and problem type of a rejected request.
async function rejection(method, path, body, { token = cluster.token, at = 0 } = {}) {
  const headers = { Authorization: `Bearer ${token}`, 'Content-Type': 'application/json' };
  const answer = await fetch(`${base(at)}/api/v1/${path}`, { method, headers, body: JSON.stringify(body) });
  return `${answer.status} ${(await answer.json()).type?.split(':').pop()}`;
}

async function eventually(what, probe) {
  for (const until = Date.now() + TIMEOUT_MS; Date.now() < until; ) {
    if (await probe()) return;
    await new Promise((resolve) => setTimeout(resolve, 100));
  }
  throw new Error(`${what}: not within ${TIMEOUT_MS} ms`);
}

// Sends a command, such as `kill 1`, to the Rust test that runs this script.
const lines = readline.createInterface({ input: process.stdin })[Symbol.asyncIterator]();
async function supervise(what) {
  console.log(what);
  assert.equal((await lines.next()).value, 'ok');
}

let browser;

// Opens a page that records script errors and requests to other hosts in `page.errors`.
async function open(options = {}) {
  const context = await browser.newContext({ viewport: { width: 1600, height: 900 }, ...options });
  const page = await context.newPage();
  page.setDefaultTimeout(TIMEOUT_MS);
  page.errors = [];
  page.on('pageerror', (error) => page.errors.push(String(error)));
  page.on('console', (message) => {
    // The browser logs every failed request. Tests that expect such failures check them separately.
    if (message.type() === 'error' && !message.text().startsWith('Failed to load')) page.errors.push(message.text());
  });
  page.on('request', (request) => {
    const { protocol, host } = new URL(request.url());
    const isOwn = cluster.nodes.some((node) => node.http === host || node.https === host) || ['data:', 'blob:'].includes(protocol);
    if (!isOwn) page.errors.push(`unexpected request to ${request.url()}`);
  });
  return page;
}

const link = async (token) => (await api('POST', 'session/link', undefined, token)).url;

async function signIn(options) {
  const page = await open(options);
  await page.goto(await link());
  await page.getByRole('heading', { name: 'Home' }).waitFor();
  return page;
}

const go = async (page, view, heading) => {
  await page.goto(`${base()}/#/${view}`);
  await page.getByRole('heading', { level: 1, name: heading }).waitFor();
};

// Asserts that the page does not overflow horizontally and that axe finds no serious violations.
async function assertAccessible(page) {
  const what = `${page.url()} at ${page.viewportSize().width}`;
  const wide = await page.evaluate(() => document.documentElement.scrollWidth - innerWidth);
  assert(wide <= 0, `${what}: ${wide} pixels too wide`);
  if (await page.evaluate(() => !globalThis.axe)) await page.evaluate(axe);
  const found = await page.evaluate(() => globalThis.axe.run({ iframes: false, resultTypes: ['violations'] }));
  const serious = found.violations.filter(({ impact }) => impact === 'serious' || impact === 'critical');
  const said = serious.map(({ id, nodes }) => `${id}: ${nodes.map(({ html }) => html).join(' ')}`);
  assert.deepEqual(said, [], what);
}

async function assertAccessibleAtBothWidths(page) {
  for (const [width, colorScheme] of DISPLAYS) {
    await page.setViewportSize({ width, height: 900 });
    await page.emulateMedia({ colorScheme });
    await assertAccessible(page);
  }
}

const click = (within, name) => within.getByRole('button', { name, exact: true }).click();
const dialog = (page) => page.getByRole('dialog').last();

// Clicks a button and then confirms the dialog that it opens.
async function confirm(page, name) {
  await click(page, name);
  // The first button can itself be in a dialog, so the confirmation is selected by name.
  await click(page.getByRole('dialog', { name, exact: true }), name);
}

async function register(ids, tags = {}) {
  for (const id of ids) {
    await api('PUT', `devices/${id}`, {});
    await api('PATCH', `devices/${id}/twin`, { tags });
    await api('POST', `devices/${id}/telemetry`, { t: 21.5 });
  }
}

// Runs the scenario named on the command line, and exits with 0 if every assertion held.
function run(scenarios) {
  (async () => {
    browser = await launch();
    try {
      await scenarios[scenario]();
    } finally {
      await browser.close();
    }
    process.exit(0);
  })().catch((error) => {
    console.error(error);
    process.exit(1);
  });
}

module.exports = {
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
};
