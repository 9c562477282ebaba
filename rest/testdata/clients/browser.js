import assert from 'node:assert/strict';
import { chromium } from 'playwright-core';

// actionsOn returns what the scripts do with a page.
export function actionsOn(page) {
  const { ORIGIN, SCREENSHOTS } = process.env;
  return {
    play: (stage) => fetch(`${ORIGIN}/stage/${stage}`, { method: 'POST' }),
    see: (selector, hasText, timeout) => page.locator(selector, { hasText }).first().waitFor({ timeout }),
    shoot: (name, options) => SCREENSHOTS && page.screenshot({ path: `${SCREENSHOTS}/${name}.png`, ...options }),
    focusedText: () => page.evaluate(() => document.activeElement.textContent),
    async enter(field, text) {
      await page.fill(field, text);
      await page.press(field, 'Enter');
    },
    // seeOpenRow waits until a node's name and the beginning of its details are on the screen.
    seeOpenRow: (host) => page.waitForFunction((name) => {
      const [row, details] = document.querySelectorAll(`[data-host="${name}"] > tr`);
      return details && row.getBoundingClientRect().top > -1 && details.getBoundingClientRect().top + 20 < innerHeight;
    }, host),
  };
}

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
