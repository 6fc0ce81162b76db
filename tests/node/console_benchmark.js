// Benchmarks the console in a real browser against a temporary three-node cluster.
// Prints its progress to stderr, and the times in the format of `holdfast bench --output json`.
//
// Usage: node console_benchmark.js PROGRAM [memory] [day] [week] [fleet] [--devices N] [--messages N] [--minutes N] [--speed N]
//
// memory  Home and a device's live telemetry stay open for --minutes; their timers run --speed times as fast
// day     time until a device's chart shows --messages messages
// week    load time of the fleet dashboard of 1,000 devices with a week of readings, one every five minutes
// fleet   load time of Home and Devices, with --devices registered
'use strict';
/* global document, requestAnimationFrame, window */ // within the page

const assert = require('node:assert/strict');
const { execFileSync } = require('node:child_process');
const fs = require('node:fs');
const os = require('node:os');
const path = require('node:path');
const { setTimeout: pause } = require('node:timers/promises');
const { parseArgs } = require('node:util');

const { launch } = require('./chromium');

const DEFAULTS = { devices: 100_000, messages: 86_400, minutes: 60, speed: 20, 'base-port': 26200 };
const { values, positionals } = parseArgs({
  allowPositionals: true,
  options: Object.fromEntries(Object.keys(DEFAULTS).map((name) => [name, { type: 'string' }])),
});
const option = (name) => Number(values[name] ?? DEFAULTS[name]);
const [program, ...wanted] = positionals;

const REPETITIONS = 7;
const TIMEOUT_MS = 120_000;
const measures = [];
/** The page polls its session at this interval, which serves as its clock. */
const BEAT_SECS = 3;
const SAMPLES = 6;

const dir = fs.mkdtempSync(path.join(os.tmpdir(), 'holdfast-benchmark-'));
const holdfast = (...args) => execFileSync(program, [...args, '--dir', dir], { stdio: ['ignore', 'ignore', 'pipe'] });
let cluster;
let browser;

const base = (at = 0) => `http://${cluster.nodes[at].http}`;

/** Returns `undefined` if the cluster is overloaded. */
async function api(method, path, body, at = 0) {
  const answer = await fetch(`${base(at)}${path}`, {
    method,
    headers: { Authorization: `Bearer ${cluster.token}`, 'Content-Type': 'application/json', 'X-Holdfast-Timeout-Ms': '60000' },
    body: JSON.stringify(body),
  });
  const text = await answer.text();
  if (answer.status === 429 || answer.status >= 500) return undefined;
  assert(answer.ok, `${method} ${path}: ${answer.status} ${text}`);
  return JSON.parse(text);
}

async function must(method, path, body, at) {
  for (const until = Date.now() + TIMEOUT_MS; Date.now() < until; await pause(200)) {
    const response = await api(method, path, body, at);
    if (response) return response;
  }
  throw new Error(`${method} ${path}: timed out while the cluster was overloaded`);
}

const message = (n) => ({ temperature: 20 + Math.round(Math.sin(n / 500) * 50) / 10, humidity: 40 + (n % 17), door: 'closed' });

/** A signed-in page with an empty cache. */
async function freshPage() {
  const context = await browser.newContext({ viewport: { width: 1600, height: 900 } });
  context.setDefaultTimeout(TIMEOUT_MS);
  await context.request.post(`${base()}/api/v1/session`, { headers: { Authorization: `Bearer ${cluster.token}` } });
  return context.newPage();
}

/** Runs in the page: records the first frame in which every selector matches its text. */
function watchFor(parts) {
  const isThere = ([selector, text]) => [...document.querySelectorAll(selector)].some((part) => part.textContent.includes(text));
  window.shown = new Promise((resolve) => {
    const look = () => (parts.every(isThere) ? resolve(performance.now()) : requestAnimationFrame(look));
    look();
  });
}

async function shownAt(page) {
  const ms = await Promise.race([page.evaluate(() => window.shown), pause(TIMEOUT_MS, NaN, { ref: false })]);
  await page.context().close();
  return ms;
}

/** Measures from navigation, in a new browser context. */
async function opening(view, parts) {
  const page = await freshPage();
  await page.addInitScript(watchFor, parts);
  await page.goto(`${base()}/#/${view}`);
  return shownAt(page);
}

/** Measures from a click in an open console. */
async function following(view, link, parts) {
  const page = await freshPage();
  await page.goto(`${base()}/#/${view}`);
  await page.getByRole('link', { name: link }).waitFor();
  await page.evaluate(watchFor, parts);
  const clicked = await page.getByRole('link', { name: link }).evaluate((link) => (link.click(), performance.now()));
  return (await shownAt(page)) - clicked;
}

async function report(what, measure) {
  const all = [];
  while (all.length < REPETITIONS) all.push(Math.round(await measure()));
  assert(all.every(Number.isFinite), `${what}: the page did not load in time`);
  const sorted = all.toSorted((a, b) => a - b);
  const spread = `${sorted[all.length >> 1]} ms [${sorted[0]}–${sorted.at(-1)}]`;
  console.error(`${what}: ${spread}, the first time ${all[0]} ms; load ${os.loadavg()[0].toFixed(1)}`);
  measures.push({ name: what, unit: 'ms', median: sorted[all.length >> 1] });
}

const resident = (pid) => Number(/VmRSS:\s+(\d+)/.exec(fs.readFileSync(`/proc/${pid}/status`, 'utf8'))[1]) / 1024;

/** Opens a page with accelerated timers that counts its session polls. */
async function leftOpen(view) {
  const page = await freshPage();
  await page.addInitScript((speed) => {
    for (const name of ['setTimeout', 'setInterval']) {
      const real = window[name];
      window[name] = (work, ms = 0) => real(work, ms / speed);
    }
    const real = window.fetch;
    window.beats = 0;
    window.fetch = (url, options) => {
      if (url === '/api/v1/session') window.beats += 1;
      return real(url, options);
    };
  }, option('speed'));
  await page.goto(`${base()}/#/${view}`);
  const inside = await page.context().newCDPSession(page);
  return {
    close: () => page.context().close(),
    minutes: async () => ((await page.evaluate(() => window.beats)) * BEAT_SECS) / 60,
    async holds() {
      await inside.send('HeapProfiler.collectGarbage');
      const { usedSize } = await inside.send('Runtime.getHeapUsage');
      const { nodes, jsEventListeners } = await inside.send('Memory.getDOMCounters');
      return `heap ${(usedSize / 2 ** 20).toFixed(2)} MiB, ${nodes} DOM nodes, ${jsEventListeners} listeners`;
    },
  };
}

const sections = {
  async memory() {
    const send = (n) => must('POST', '/api/v1/devices/live/telemetry', message(n), 1);
    await must('PUT', '/api/v1/devices/live', {});
    await send(0);
    const [home, device] = [await leftOpen(''), await leftOpen('devices/live?show=telemetry&span=-15m')];
    const began = Date.now();
    for (let look = 1, sent = 1; look <= SAMPLES; look += 1) {
      const minutes = (option('minutes') * look) / SAMPLES;
      while (Math.min(await home.minutes(), await device.minutes()) < minutes) {
        await Promise.all([send(sent++), pause(1_000 / option('speed'))]);
      }
      const nodes = cluster.nodes.map(({ pid }) => resident(pid).toFixed(1));
      console.error(`after ${minutes.toFixed(0)} min of the pages (${((Date.now() - began) / 60_000).toFixed(1)} real), ${sent} messages:`);
      console.error(`  Home: ${await home.holds()}; telemetry: ${await device.holds()}`);
      console.error(`  their node: ${nodes[0]} MiB resident; the others: ${nodes.slice(1).join(' and ')}`);
    }
    await Promise.all([home.close(), device.close()]);
  },

  async day() {
    await must('PUT', '/api/v1/devices/day', {});
    for (let n = 0; n < option('messages'); n += 400) {
      const batch = Array.from({ length: Math.min(400, option('messages') - n) }, (_, at) => ({ body: message(n + at) }));
      await must('POST', '/api/v1/devices/day/telemetry/batch', batch);
    }
    const { telemetry } = await must('GET', '/api/v1/devices/day');
    const what = `${telemetry.last_seq} messages of one device`;
    for (const at of cluster.nodes.keys()) {
      await report(`${what}, the series alone at node ${at + 1}`, async () => {
        const began = performance.now();
        await must('GET', '/api/v1/telemetry-series?device=day&value=body.temperature&value=body.humidity', undefined, at);
        return performance.now() - began;
      });
    }
    const chart = [['.chart:has(canvas)', 'body.temperature']];
    // All messages were just stored, so every time range includes them.
    await report(`${what}, from the click to the chart`, () => following('devices/day', 'Telemetry', chart));
    await report(`${what}, from the address to the chart`, () => opening('devices/day?show=telemetry&span=-24h', chart));
  },

  async week() {
    const model = require('../../examples/pump.json');
    const now = Date.now();
    await must('PUT', `/api/v1/models/${model['@id']}`, model);
    const upload = async (lane) => {
      for (let n = lane; n < 1_000; n += 8) {
        await must('POST', '/api/v1/device-imports', { devices: [{ id: `week-${n}`, tags: { site: `site-${n % 5}` } }] });
        for (let day = 7; day > 0; day -= 1) {
          const reading = (_, step) => ({ body: { t: (n * step) % 97, vibration: step / 10 }, device_time: new Date(now - (day * 288 - step) * 300_000).toISOString() });
          await must('POST', `/api/v1/devices/week-${n}/telemetry/batch`, Array.from({ length: 288 }, reading));
        }
      }
    };
    await Promise.all(Array.from({ length: 8 }, (_, lane) => upload(lane)));
    for (let cursor; cursor !== null; ) cursor = (await must('POST', `/api/v1/models/${model['@id']}/assign`, { where: "id LIKE 'week-%'", cursor })).next ?? null;
    for (const step of ['flush', 'compact']) {
      await must('POST', `/api/v1/archive/${step}`);
      await report(`A week of 1,000 devices after ${step}, charts and extremes`, () => opening(`dashboards/model/${model['@id']}?from=-7d`, [['.extremes a', 'week-']]));
    }
  },

  async fleet() {
    let next = 0;
    const register = async (lane) => {
      while (next < option('devices')) {
        const length = Math.min(20, option('devices') - next);
        const ids = Array.from({ length }, () => ({ id: `pump-${String(next++).padStart(6, '0')}` }));
        await must('POST', '/devices', ids, lane % cluster.nodes.length);
      }
    };
    await Promise.all(Array.from({ length: 300 }, (_, lane) => register(lane)));
    const what = `${option('devices')} devices`;
    const rows = ['tbody a', 'pump-000000'];
    await report(`${what}, Home with status, alarms and device counts`, () => opening('', [['.verdict', 'shards available'], ['h2', 'Open alarms: '], ['.tile', 'of the fleet']]));
    await report(`${what}, Devices with rows and their number`, () => opening('devices', [rows, ['strong', ' devices']]));
    await report(`${what}, Devices with rows`, () => opening('devices', [rows]));
    await report(`${what}, Devices sorted by last seen`, () => opening('devices?sort=-last_seen', [['tbody a', '']]));
  },
};

async function measure() {
  assert(program && wanted.every((name) => name in sections), `usage: PROGRAM [${Object.keys(sections).join('] [')}]`);
  holdfast('cluster', 'up', '--nodes', '3', '--base-port', String(option('base-port')), '--detach');
  try {
    cluster = JSON.parse(fs.readFileSync(path.join(dir, 'cluster.json'), 'utf8'));
    browser = await launch();
    for (const name of wanted.length > 0 ? wanted : Object.keys(sections)) await sections[name]();
    console.log(JSON.stringify({ measures }, null, 1));
  } finally {
    await browser?.close();
    holdfast('cluster', 'down');
  }
}

measure()
  .catch((error) => {
    console.error(error);
    process.exitCode = 1;
  })
  .finally(() => fs.rmSync(dir, { recursive: true }));
