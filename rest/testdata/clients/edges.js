// Follows the stages of TestPageNavigationAndOutagesInChromium.
import assert from 'node:assert/strict';
import { actionsOn, withPage } from './browser.js';

const { ORIGIN, BASE_PATH, HTML } = process.env;
const post = (path) => fetch(`${ORIGIN}/${path}`, { method: 'POST' });

await withPage(ORIGIN, async (page) => {
  const { see, shoot, enter, focusedText } = actionsOn(page);
  page.setDefaultTimeout(60_000);
  const SOON = 25_000; // generous for a busy machine, but shorter than the page's long intervals and timeouts

  // A token that cannot be sent brings the form back, also after a reload.
  await post('stage/a failure and 50 backups');
  await page.goto(`${ORIGIN}${BASE_PATH}/`);
  for (const token of ['eyJhb…', '“read”', 'токен']) {
    await enter('#token', token);
    await see('#problem', 'Invalid token');
    await page.reload();
    await see('#problem', 'Invalid token');
    await see('#login', 'Enter a bearer token');
  }
  await shoot('invalid-token');
  await enter('#token', 'read');
  await see('.jobs', 'backup');

  // A job opens at its top, and Back returns to the same place in the list.
  await post('stage/a large job is canceled');
  await see('.jobs', 'canceled');
  const oldest = page.locator('.jobs a').last();
  await oldest.scrollIntoViewIfNeeded();
  const position = await page.evaluate(async () => { await new Promise(requestAnimationFrame); return scrollY; });
  assert.ok(position > 500);
  await oldest.click();
  await see('#view h1', 'backup');
  await page.goBack();
  await see('.jobs', 'backup');
  assert.equal(await page.evaluate(() => scrollY), position);
  await page.locator('.jobs tr', { hasText: 'canceled' }).locator('a').evaluate((link) => link.click()); // no scrolling
  await see('#view h1', 'canceled');
  assert.equal(await page.evaluate(() => scrollY), 0);

  // The reason is shown once, as text.
  assert.equal((await page.innerText('#view')).split(HTML).length, 2);
  await shoot('canceled');

  // The focus stays on a node, and among the links to pages.
  await page.press('[data-host="ncn-w003"] a', 'Enter');
  await see('[aria-expanded="true"]', 'ncn-w003');
  assert.equal(await focusedText(), 'ncn-w003');
  await page.press('.pages a', 'Enter');
  await see('.pages', 'page 2 of 2');
  assert.equal(await focusedText(), 'previous');

  // An old failed job is found by its state and by its short ID.
  await page.click('.back');
  await see('.jobs', 'backup');
  assert.doesNotMatch(await page.innerText('.jobs'), /failed/);
  await shoot('list');
  await page.click('nav >> text=failed');
  await see('.jobs .badge', 'failed');
  const id = await page.innerText('.jobs a');
  await enter('#name', HTML);
  await see('.search', HTML);
  await see('#view', 'No job matches');
  await enter('#name', id.split('-')[1]);
  await see('h1 small', id);

  // A job that has ended is still followed closely.
  await post('stage/continue');
  await see('h1 .badge', 'done', SOON);

  // A frozen server and a stopped one are reported, with the time of what is shown.
  const outage = /^Cannot reach the server\. Showing the state of [\d-]+ [\d:]+ UTC\.$/;
  await post('server/freeze');
  try {
    await see('#problem', outage, SOON);
    await see('#view.stale', id);
  } finally {
    await post('server/thaw');
  }
  await see('#view:not(.stale)', id);
  await page.locator('#problem').waitFor({ state: 'hidden' });
  await assert.rejects(post('server/stop')); // the server closes this connection too
  await see('#problem', outage, SOON);
  await see('#view.stale', id);
  await shoot('stopped');
});
