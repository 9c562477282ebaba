// The list of jobs. The server filters, searches and pages it.

import { get } from './api.js';
import { el, focusKey, headings, linkTo, notice, title } from './dom.js';
import { formatNumber, formatTime } from './format.js';
import { badge, hasNoOwner, progressBar, sortCounts, stateFilter } from './states.js';

const JOBS_PER_PAGE = 50;
const STATES = ['open', 'done', 'failed', 'refused', 'unknown', 'needs-attention', 'deferred', 'canceled'];
// The server filters by state. These are what an open job displays instead of its state.
const ACTIVITIES = ['running', 'waiting', 'paused', 'interrupted', 'canceling'];

// viewJobs begins the unfiltered list with all open jobs, however old they are.
export async function viewJobs({ state, search, after }) {
  const isActivity = ACTIVITIES.includes(state);
  const filters = Object.entries({ state: isActivity ? 'open' : state, search, after }).filter(([, value]) => value);
  const [list, open] = await Promise.all([
    get(`jobs?${new URLSearchParams([...filters, ['limit', JOBS_PER_PAGE + 1]])}`), // one more reveals a next page
    filters.length === 0 ? get('jobs?open=true&limit=1000') : { jobs: [] },
  ]);
  const page = list.jobs.slice(0, JOBS_PER_PAGE);
  const jobs = [...new Map([...open.jobs, ...page].map((job) => [job.id, job])).values()]
    .filter((job) => !isActivity || job.displayState === state);
  const hasOlder = list.jobs.length > page.length;
  return [
    title('Jobs', list.cluster && ` on ${list.cluster}`),
    notice('bad', 'Unreadable jobs', open.damage ?? list.damage),
    search && el('p.search', `Jobs whose ID contains “${search}”. `,
      el('a', linkTo({ state }), 'Clear the search')),
    el('nav',
      stateFilter({ search, state }, {}, STATES),
      el('span.pages',
        after && el('a', linkTo({ search, state }), focusKey('newest', 'older'), 'newest'),
        hasOlder && el('a', linkTo({ search, state, after: page.at(-1).id }), focusKey('older', 'newest'), 'older'))),
    jobs.length === 0 ? el('p.faint', filters.length > 0 ? 'No job matches.' : 'There are no jobs.')
      : el('table.jobs', headings('Job', 'Operation', 'State', 'Nodes', 'Progress', 'Started', 'User'),
        el('tbody', jobs.map(jobRow))),
  ];
}

function jobRow(job) {
  const others = job.nodes - 1;
  const counts = job.displayCounts;
  const legend = sortCounts(counts).map(([state, count]) => `${formatNumber(count)} ${state}`);
  return el('tr',
    el('td.line.name', el('a', linkTo({ job: job.id }), focusKey(`job ${job.id}`), job.id)),
    el('td', job.operation),
    el('td', badge(job.displayState), job.state === 'open' && job.paused && el('div.detail.reason', job.paused),
      hasNoOwner(job) && el('div.detail', 'no owner')),
    el('td', job.firstHost, others > 0 && ` and ${formatNumber(others)} more`),
    el('td.line', progressBar(counts), el('span.detail', legend.join(', '))),
    el('td.detail', formatTime(job.began)),
    el('td.detail.name', job.actor));
}
