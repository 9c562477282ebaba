// Follows the stages of TestPageFindsJobsAndNodesInChromium.
import assert from 'node:assert/strict';
import { actionsOn, withPage } from './browser.js';

const { ORIGIN, BASE_PATH } = process.env;
const HOME = `${ORIGIN}${BASE_PATH}/`;

await withPage(ORIGIN, async (page) => {
  const { play, see, shoot, enter, focusedText, seeOpenRow } = actionsOn(page);
  const listJobs = () => page.locator('.jobs a').allInnerTexts();
  const seeFirstJob = (id) => see('.jobs tbody tr:first-child a', new RegExp(`^${id}$`));
  const fiveOldest = ['big-5', 'big-4', 'big-3', 'big-2', 'big-1'];
  page.setDefaultTimeout(60_000);

  // A token can be pasted with its scheme.
  await play('200 jobs');
  await page.goto(HOME);
  await enter('#token', 'Bearer read');
  await seeFirstJob('fleet');

  // A link whose token cannot be sent, or lacks the scope, leaves the tab's token alone.
  for (const token of ['eyJhb…', 'profile']) {
    await page.goto(`${HOME}#job=big-1&token=${token}`);
    await see('#kept-token', 'keeps its own');
    await page.reload();
    await see('h1 small', 'big-1');
  }

  // The pages list each job once.
  await page.click('.back');
  const listed = [];
  for (const first of ['fleet', 'nightly-145', 'nightly-95', 'nightly-45']) {
    if (listed.length > 0) await page.click('.pages >> text=older');
    await seeFirstJob(first);
    listed.push(...await listJobs());
  }
  assert.equal(listed.length, 200);
  assert.equal(new Set(listed).size, 200);
  assert.deepEqual(await page.locator('.pages a').allInnerTexts(), ['newest']);

  // After Back, the keyboard is where it was.
  await page.press('.jobs >> text=big-2', 'Enter');
  await see('h1 small', 'big-2');
  await page.goBack();
  await seeFirstJob('nightly-45');
  assert.equal(await focusedText(), 'big-2');

  // A bookmark may name what an open job displays.
  await page.goto(`${HOME}#state=canceling`);
  await see('#view', 'No job matches');

  // Old jobs are found by their state, and by a part of their ID.
  await page.click('nav >> text=done');
  await seeFirstJob('big-5');
  assert.deepEqual(await listJobs(), fiveOldest);
  await enter('#name', 'Big');
  await see('.search', 'Big');
  assert.deepEqual(await listJobs(), fiveOldest);
  await shoot('search');

  // A node's name opens its row in its job, and the address then names that job.
  await enter('#name', 'HOST80');
  await seeOpenRow('host80');
  await see('.pages', 'page 4 of 4');
  await play('another job on host80');
  await page.reload();
  await seeOpenRow('host80');
  assert.equal(await page.innerText('h1 small'), 'fleet');

  // A node of the job that is shown is found in that job. From the list, it selects its newest job.
  for (const [host, number] of [['host24', 1], ['host80', 4]]) {
    await enter('#name', host);
    await seeOpenRow(host);
    await see('.pages', `page ${number} of 4`);
    assert.equal(await focusedText(), host);
  }
  await page.click('.back');
  await seeFirstJob('newer');
  assert.equal(await focusedText(), 'fleet');
  await enter('#name', 'host80');
  await see('h1 small', 'newer');

  // Long names wrap: in the list, the lock table and the job.
  await play('long names');
  for (const [address, selector] of [['#', '#locks td'], ['#job=host3', '#view p']]) {
    await page.goto(HOME + address);
    await see(selector, 'uuuu');
    await see('#view', 'wwww');
    for (const width of [390, 1024]) {
      await page.setViewportSize({ width, height: 560 });
      await shoot(`long-names-${address.length}-${width}`);
      assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), width, address);
    }
  }

  // A link's valid token replaces the tab's.
  await page.goto(`${HOME}#token=admin`);
  await see('.jobs', 'fleet');
  assert.deepEqual(await page.evaluate(() => Object.values(sessionStorage)), ['admin']);
});
