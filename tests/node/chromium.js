// Launches Debian's headless Chromium, which needs less CPU time than the full browser,
// or the binary that CHROMIUM names.
'use strict';

const { chromium } = require('playwright-core');

exports.launch = () =>
  chromium.launch({
    executablePath: process.env.CHROMIUM ?? '/usr/bin/chromium-headless-shell',
    // Without a GPU, Chromium would emulate one.
    args: ['--disable-gpu'],
    // Chromium's sandbox does not run as root.
    chromiumSandbox: process.getuid() !== 0,
  });
