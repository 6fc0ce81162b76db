// Takes the documentation's screenshots: a running fleet, an overheating pump and a failed node.
//
// Usage: node pictures.js PROGRAM FOLDER
'use strict';

const { execFileSync, spawn } = require('node:child_process');
const fs = require('node:fs');
const os = require('node:os');
const path = require('node:path');

const { launch } = require('./chromium');

const [, , program, folder] = process.argv;
const dir = fs.mkdtempSync(path.join(os.tmpdir(), 'holdfast-pictures-'));
const cluster = path.join(dir, 'cluster');
const holdfast = (...args) =>
  execFileSync(program, [...args, '--dir', cluster], { encoding: 'utf8', stdio: ['ignore', 'pipe', 'ignore'] }).trim();
const seconds = (count) => new Promise((resolve) => setTimeout(resolve, count * 1000));

const FLEET = `
name = "pumps"
seed = 7
[target]
cluster = "${cluster}/cluster.json"
[[fleet]]
name = "pumps"
profile = "thermostat"
count = 240
interval = "2s"
id = "pump-\${n:3}"
[[phase]]
kind = "ramp"
duration = "20s"
[[phase]]
kind = "steady"
duration = "20m"
`;
const RULE = `
about = "A pump is too hot"
raise = "body.temperature > 21.7"
clear = "body.temperature < 21.2"
severity = "critical"
`;
const VIEWS = {
  home: '',
  device: 'devices/pump-017?show=telemetry&span=-15m',
};

async function take() {
  holdfast('cluster', 'up', '--nodes', '3', '--base-port', '26100', '--detach');
  fs.writeFileSync(path.join(dir, 'fleet.toml'), FLEET);
  fs.writeFileSync(path.join(dir, 'hot-pump.toml'), RULE);
  const fleet = spawn(program, ['sim', 'run', path.join(dir, 'fleet.toml'), '--out', path.join(dir, 'run')], {
    stdio: 'ignore',
  });
  let browser;
  try {
    await seconds(100);
    holdfast('rule', 'put', path.join(dir, 'hot-pump.toml'));
    await seconds(60);
    const { nodes } = JSON.parse(fs.readFileSync(path.join(cluster, 'cluster.json'), 'utf8'));
    process.kill(nodes[2].pid, 'SIGKILL');
    await seconds(50);
    browser = await launch();
    const page = await browser.newPage({ viewport: { width: 1280, height: 760 }, colorScheme: 'light' });
    const link = holdfast('console');
    await page.goto(link);
    await page.getByRole('heading', { name: 'Home' }).waitFor();
    for (const [name, view] of Object.entries(VIEWS)) {
      await page.goto(`${link.split('#')[0]}#/${view}`);
      await seconds(4);
      await page.screenshot({ path: path.join(folder, `${name}.png`) });
    }
  } finally {
    fleet.kill();
    await browser?.close();
    holdfast('cluster', 'down');
    fs.rmSync(dir, { recursive: true });
  }
}

take().catch((error) => {
  console.error(error);
  process.exit(1);
});
