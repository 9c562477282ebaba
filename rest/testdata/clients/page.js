// Follows the stages of TestPageInChromium. Between two stages, the server's clock stands still.
import assert from 'node:assert/strict';
import { actionsOn, withPage } from './browser.js';

const { ORIGIN, BASE_PATH, HTML } = process.env;

await withPage(ORIGIN, async (page) => {
  const { play, see, shoot: shootView } = actionsOn(page);
  const row = (host) => `[data-host="${host}"]`;
  const shoot = (name) => shootView(name, { fullPage: true });
  const checkLayout = async (name) => {
    const original = page.viewportSize();
    for (const width of [1280, 390]) {
      await page.setViewportSize({ ...original, width });
      await shoot(`${name}-${width}`);
      assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), width, `${name} scrolls sideways`);
    }
    await page.setViewportSize(original);
  };
  const open = async (operation) => {
    await page.click('.brand');
    await page.locator('.jobs tr', { hasText: operation }).getByRole('link').click();
    await see('#view h1', operation);
  };
  const logIn = async (token) => {
    await page.fill('#token', token);
    await page.click('#login button');
  };

  // The page shows nothing without the scope read.
  await play('wipe is refused');
  await play('master boots');
  await page.goto(`${ORIGIN}${BASE_PATH}/`);
  await logIn('profile');
  await see('#problem', 'scope');
  assert.equal(await page.innerText('#view'), '');
  await logIn('read');

  // An upgrade that runs. From here on the page is never loaded again.
  await open('upgrade');
  await see(`${row('ncn-m003')} .waits`, 'ncn-m003');
  await see('h1', /upgrade on lab.*running/);
  await see('.image', 'boot-images');
  await see('.figures', /4 of 11 done.*about .* left/);
  await see('#tolerance', /etcd cannot tolerate the loss of a master.*Ceph can tolerate the loss of 1/);
  assert.ok(await page.locator(`${row('ncn-m002')} .timeline rect`).count() > 20, 'a bar for each step');
  await see('#view p', /2026-03-03 08:..:.. UTC/);
  await see('.axis', /^08:..:.. UTC/);
  await see(`${row('ncn-w005')} .badge`, 'waiting');
  await shoot('running');
  assert.doesNotMatch(await page.innerText('#view'), /Not starting more nodes/, 'taking turns is no problem');

  // Nothing is shown as running in a job whose process has died.
  await page.route(/\/jobs\b/, async (route) => {
    const text = await (await route.fetch()).text();
    const body = text.replaceAll('"displayState":"running"', '"displayState":"interrupted"');
    await route.fulfill({ body: body.replaceAll('"running":', '"interrupted":') });
  });
  await page.click('.brand');
  await see('.jobs .detail', '1 interrupted');
  await open('upgrade');
  await page.click(`${row('ncn-m003')} a`);
  await see('[data-step="boot-script"]', 'interrupted');
  assert.equal(await page.locator('#view .badge', { hasText: 'running' }).count(), 0);
  await page.unrouteAll({ behavior: 'wait' });
  await see('h1 .badge', 'running');
  await page.evaluate(() => getSelection().selectAllChildren(document.querySelector('h1 small')));

  // The upgrade fails.
  await play('upgrade ends');
  await see('h1 .badge', 'failed');
  assert.doesNotMatch(await page.innerText('#view'), /\(\w+\.\w+Error/, 'no Go type is shown');
  const id = await page.innerText('h1 small');
  assert.equal(await page.evaluate(() => getSelection().toString()), id, 'an update keeps the selection');
  await page.evaluate(() => getSelection().empty());
  assert.deepEqual(await page.locator('.next code').allTextContents(),
    ['ncnctl show ncn-w003', `ncnctl continue ${id}   # after fixing the cause`,
      `POST /lifecycle/jobs/${id}/continue   # the same over HTTP`]);
  assert.deepEqual(await page.locator('.next b').allTextContents(), ['Next', 'Then', 'Or']);
  assert.equal(await page.locator('.notice', { hasText: 'wipe: ' }).count(), 1, 'the cause is shown once');
  assert.equal(await page.locator('.notice', { hasText: 'ncn-w003 failed' }).count(), 1, 'the node is named once');
  await see('#tolerance', 'etcd can tolerate the loss of 1 master');
  await page.click('.notice.bad a');
  await see(`${row('ncn-w003')} [data-step="wipe"]`, /failed.*Hint/);
  await see(`${row('ncn-w005')} .badge`, 'not started');
  await checkLayout('failed');

  // The finished steps before the failed one are folded.
  const listSteps = () => page.locator('[data-step]').evaluateAll((rows) => rows.map((tr) => tr.dataset.step));
  assert.ok((await listSteps()).indexOf('wipe') < 4, `${await listSteps()}`);
  await page.click('.folded a');
  await see('[data-step="drain"]', 'done');
  assert.ok((await listSteps()).indexOf('wipe') > 15, `${await listSteps()}`);

  // HTML in the wait and in the output of a plug-in.
  await play('plug-in waits');
  await open('maintenance');
  await see(`${row('ncn-w001')} .waits`, HTML);
  await play('plug-in fails');
  await see('.notice.bad', HTML);
  await page.click(`${row('ncn-w001')} a`);
  await see('[data-step="action-flash"] pre', HTML);
  assert.equal(await page.locator('#view img, #view script').count(), 0);
  await shoot('html');
  await page.click('.brand');
  await see('#locks tr', /ncn-w001.*failed.*alice.*actions: flash/);
  await shoot('locks');

  // Of 1,000 nodes, the page asks only for the runs that it shows.
  await play('half of the compute nodes');
  const runs = new Set();
  page.on('request', (request) => request.url().includes('/runs/') && runs.add(request.url()));
  await open('crus');
  await see('.figures', /of 1,000 done.*2 failed.*about .* left/);
  await see('.hosts .badge', 'running');
  assert.equal(await page.locator('.map a').count(), 1000);
  assert.ok(runs.size > 0 && runs.size <= 25, `${runs.size} runs were read`);
  await shoot('thousand');
  const [booting, id1000] = [page.url(), await page.innerText('h1 small')];
  const oldJob = await (await page.waitForResponse(`**/jobs/${id1000}`)).text();
  await page.click('nav >> text=2 failed');
  await see('nav', 'page 1 of 1');
  assert.deepEqual(await page.locator('.hosts .badge').allInnerTexts(), ['failed', 'failed']);
  await play('all compute nodes');
  await see('.figures', '998 of 1,000 done');

  // The page reads a job before its runs, which may have moved on in between.
  await page.route(`**/jobs/${id1000}`, (route) => route.fulfill({ body: oldJob }));
  await page.goto(booting);
  await see('.hosts tr', /running.*7\/7/);
  assert.deepEqual(await page.locator('.waits').allInnerTexts(), []);
  await page.unrouteAll({ behavior: 'wait' });
  await see('.figures', '998 of 1,000 done');

  await page.locator('.map a').last().click();
  await see('nav', 'page 40 of 40');
  await see('.steps', 'done');
  await page.click('.brand');
  await see('.jobs', '998 done');

  // A node that was refused at planning has no run, and the page does not keep asking for one.
  let misses = 0;
  page.on('response', (response) => { misses += response.status() === 404; });
  await open('wipe');
  await see('.hosts .badge', 'refused');
  for (let i = 0; i < 2; i++) await page.waitForResponse(/\/jobs\/[^/]+$/);
  assert.equal(misses, 1);

  // The list can be filtered by state.
  await page.click('.brand');
  await see('.jobs tr', /upgrade.*failed.*not started.*2026-03-03 08:..:.. UTC/);
  await checkLayout('jobs');
  await page.locator('nav a', { hasText: 'failed' }).click();
  await see('nav [aria-current]', 'failed');
  assert.deepEqual(new Set(await page.locator('.jobs .badge').allInnerTexts()), new Set(['failed']));
  await page.click('nav >> text=all');
  await see('.jobs', '998 done');

  // Old content is marked while the server is unreachable.
  await page.context().setOffline(true);
  await see('#view.stale', '998 done');
  await see('#problem', 'Cannot reach the server');
});
