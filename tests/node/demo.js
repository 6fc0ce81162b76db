// Runs `holdfast demo --console` with a signed-in browser page.
'use strict';

const { spawn } = require('node:child_process');
const { once } = require('node:events');
const readline = require('node:readline');

const { launch } = require('./chromium');

// Calls `use(page, show)`, where `show(view)` opens a view and waits for its data. Returns the demo's exit code.
async function withDemo(program, options, use) {
  const demo = spawn(program, ['demo', '--console', '--duration', '15m', ...options], { stdio: ['ignore', 'pipe', 'inherit'] });
  const exit = once(demo, 'exit');
  let browser;
  try {
    const { value: link } = await readline.createInterface({ input: demo.stdout })[Symbol.asyncIterator]().next();
    browser = await launch();
    const page = await browser.newPage({ viewport: { width: 1440, height: 900 }, colorScheme: 'light' });
    await page.goto(link);
    await page.getByRole('heading', { name: 'Home' }).waitFor();
    await use(page, async (view) => {
      await page.goto(`${link.split('#')[0]}#/${view}`);
      await page.reload();
      await page.locator('main :is(canvas, table)').filter({ visible: true }).first().waitFor();
      await page.locator('[aria-busy=true]').first().waitFor({ state: 'detached' });
    });
  } finally {
    await browser?.close();
    demo.kill('SIGINT');
  }
  return (await exit)[0];
}

module.exports = { withDemo };
