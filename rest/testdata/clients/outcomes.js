// Follows the stages of one case of TestPageShowsEachOutcome.
import assert from 'node:assert/strict';
import { actionsOn, withPage } from './browser.js';

const { ORIGIN, BASE_PATH, SCENARIO } = process.env;

await withPage(ORIGIN, async (page) => {
  const { play, shoot, seeOpenRow } = actionsOn(page);
  const row = (host) => `[data-host="${host}"]`;
  const textOf = async (selector) => (await page.locator(selector).allInnerTexts()).join(' ').replace(/\s+/g, ' ');
  const expect = async (selector, pattern) => assert.match(await textOf(selector), pattern);
  const expectNo = async (selector, pattern) => assert.doesNotMatch(await textOf(selector), pattern);
  page.setDefaultTimeout(60_000);

  // show loads the page anew after the stage, so that nothing on it is older.
  const show = async (stage, address = 'job=one') => {
    await play(stage);
    await page.goto('about:blank');
    await page.goto(`${ORIGIN}${BASE_PATH}/#${address}&token=read`);
    await page.locator('.hosts').waitFor();
    await shoot(`${SCENARIO} - ${stage}`, { fullPage: true });
    await expectNo('#view', /\d\.\d{3,}m?s|undefined|NaN|\[object/);
  };

  await {
    async 'failed soak'() {
      await show('the canary soaks');
      await expect(row('host1'), /host1 canary web done/);
      await expect(row('host2'), /host2 web waiting/);

      for (const stage of ['the canary restarts', 'pause', 'cancel']) {
        await show(stage);
        await expect(`${row('host1')} .badge.bad`, /^failed soak$/);
        await expect('.failures', /^host1 failed its soak: the node has booted again/);
        await expect('.figures', /0 of 3 done 1 failed/);
        await expect('.next code', /^ncnctl unlock host1/);
      }
    },

    async 'patch run'() {
      await show('no reboot', 'job=one&host=host1');
      await expect('.figures', /1 of 1 done 0 rebooted/);
      await expect(`${row('host1')} > tr:first-child`, /packages: 12 changed .* 1 held back/);
      await expect('.fact', /^Changed packages: lib01, .*, lib12 Held back: postgresql$/);
      await expect('.steps tr:first-child.phase', /\w/);

      await show('a check fails after the reboot', 'job=two');
      await expect('.figures', /1 failed 1 rebooted/);
      await expect(row('host2'), /failed rebooted.*packages: 1 changed; 0 held back/);
    },

    async 'five failures'() {
      await show('five hosts fail');
      await expect('.failures', /^host21 failed: .* host22 failed: .* host23 failed: .* and 2 more$/);

      // The second tap is on a link to the current address.
      await page.setViewportSize({ width: 390, height: 700 });
      for (let tap = 0; tap < 2; tap++) {
        await page.click('.failures >> text=host23');
        await seeOpenRow('host23');
      }

      await page.setViewportSize({ width: 1200, height: 560 });
      await show('skip one');
      await expect('.figures', /4 failed .*1 skipped/);
      await show('skip the rest');
      await expect('.figures', /5 skipped/);
      await expectNo('#view', /\d failed/);

      await show('continue');
      await expectNo('.notice:has-text("Result:")', /(host2[1-5]:.*){2}/);
    },

    async 'paused node'() {
      await show('the others finish');
      await expect('.figures', /2 of 3 done/);
      await expect('.next code', /^ncnctl continue one/);
    },

    async 'canceled boot'() {
      await show('cancel');
      await expect('.notice', /host1 stays out of service until its checks pass/);
      await expect(row('host1'), /out of service/);
      await expectNo(row('host2'), /out of service/);
    },

    async 'rescue copy'() {
      await show('rebuild', 'job=one&host=worker1');
      await expect('.fact', /^Rescue copy: \S*worker1/);
    },
  }[SCENARIO]();
});
