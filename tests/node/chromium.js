// The browser of all scripts: Debian's Chromium, or the one that CHROMIUM names.
'use strict';

const { chromium } = require('playwright-core');

exports.launch = () =>
  chromium.launch({
    executablePath: process.env.CHROMIUM ?? '/usr/bin/chromium',
    // The browser's own sandbox refuses root.
    chromiumSandbox: process.getuid() !== 0,
  });
