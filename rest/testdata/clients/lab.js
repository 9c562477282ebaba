// Opens the address that page.sh has printed.
import assert from 'node:assert/strict';
import { withPage } from './browser.js';

const url = new URL(process.env.PAGE_URL);
await withPage(url.origin, async (page) => {
  await page.goto(url.href);
  await page.locator('h1', { hasText: 'upgrade' }).waitFor();
  await page.locator('.timeline rect').first().waitFor();
  await page.locator('#tolerance', { hasText: /etcd can(not)? tolerate the loss of/ }).waitFor();
  assert.ok(!page.url().includes('token'), 'the token has left the address bar');
});
