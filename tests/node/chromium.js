// Launches Debian's Chromium, or the binary that CHROMIUM names.
'use strict';

const { chromium } = require('playwright-core');

exports.launch = () =>
  chromium.launch({
    executablePath: process.env.CHROMIUM ?? '/usr/bin/chromium',
    // Chromium's sandbox does not run as root.
    chromiumSandbox: process.getuid() !== 0,
  });
