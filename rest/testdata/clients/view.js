// Reports what the page says about a job to TestAllViewsOfAJobAgree.
import { withPage } from './browser.js';

const { ORIGIN, SCREENSHOTS, SCENARIO } = process.env;

await withPage(ORIGIN, async (page) => {
  await page.goto(`${ORIGIN}/#token=read`);
  await page.locator('.jobs tbody tr').first().waitFor();
  const listed = await page.innerText('.jobs .badge');
  await page.click('.jobs a');
  await page.locator('.hosts').waitFor();
  if (SCREENSHOTS) await page.screenshot({ path: `${SCREENSHOTS}/${SCENARIO}.png`, fullPage: true });

  const hosts = await page.locator('[data-host]').evaluateAll((rows) =>
    rows.map((row) => `${row.dataset.host} ${row.querySelector('.badge').textContent}`));
  const rows = await page.locator('[data-host]').evaluateAll((all) =>
    Object.fromEntries(all.map((row) => [row.dataset.host, row.innerText])));
  const state = await page.innerText('h1 .badge');
  const body = JSON.stringify({ listed, state, hosts, rows, text: await page.innerText('#view') });
  await fetch(`${ORIGIN}/seen`, { method: 'POST', body });
});
