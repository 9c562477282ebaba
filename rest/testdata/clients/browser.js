import assert from 'node:assert/strict';
import { chromium } from 'playwright-core';

// withPage runs a test in headless Chromium. The test fails if the page has an error, breaks its
// security policy, opens a dialog, asks another origin, or sends anything but GET.
export async function withPage(origin, test) {
  const browser = await chromium.launch({
    executablePath: process.env.CHROMIUM,
    args: ['--disable-background-networking', '--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1'],
  });
  try {
    const page = await browser.newPage({
      viewport: { width: 1200, height: 560 }, locale: 'en-GB', timezoneId: 'Asia/Tokyo', // the page must show UTC
    });
    page.setDefaultTimeout(180_000);
    const faults = [];
    page.on('pageerror', (error) => faults.push(error.stack));
    page.on('dialog', (dialog) => { faults.push('a dialog'); dialog.dismiss(); });
    page.on('console', (message) => /Content Security|Trusted/.test(message.text()) && faults.push(message.text()));
    page.on('request', (request) => {
      if (request.method() !== 'GET' || !request.url().startsWith(`${origin}/`)) faults.push(request.url());
    });
    await test(page).catch(async (error) => faults.push(error.stack, await page.locator('body').innerText()));
    assert.deepEqual(faults, []);
  } finally {
    await browser.close();
  }
}
