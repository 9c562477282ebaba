// One job: its figures, and which of its nodes are shown.

import { get, getRun } from './api.js';
import { el, figure, focusKey, linkTo, title } from './dom.js';
import { formatDuration, formatNumber, formatTime, parseDuration } from './format.js';
import { hostTable } from './hosts.js';
import { jobNotices } from './notices.js';
import { badge, colorOf, countStates, hasFailed, hasNoOwner, progressBar, stateFilter } from './states.js';

const ROWS_PER_PAGE = 25;
const ADVICE_LIFETIME = 30000; // milliseconds; the advice for a halted job reads the backup store

// getProgress accepts a short ID or a node's name too. For a job that is not making progress, it polls the cheap
// summary, and reuses the last reply until the summary changes or the advice is old.
export async function getProgress(name, last) {
  const isInProgress = last.progress?.job.owner && !last.progress.job.paused;
  if (!isInProgress) {
    const { jobs: [summary] } = await get(`jobs?${new URLSearchParams({ name: last.id ?? name })}`);
    const text = JSON.stringify(summary);
    const hasRunningNode = summary.displayCounts.running > 0;
    if (text === last.summary && !hasRunningNode && Date.now() - last.time < ADVICE_LIFETIME) return last.progress;
    Object.assign(last, { id: summary.id, next: text });
  }
  const progress = await get(`jobs/${encodeURIComponent(last.id)}`);
  Object.assign(last, { progress, summary: !isInProgress && last.next, time: Date.now() });
  return progress;
}

// findHost returns the name of the job's host that a user has typed, or whose run has that ID.
export function findHost(job, text) {
  return job?.hosts.find((host) => host.name.toLowerCase() === text.toLowerCase() || host.run === text)?.name;
}

export async function viewJob(place, reply) {
  const progress = structuredClone(reply);
  const { job } = progress;
  for (const host of job.hosts) {
    host.isAbandoned = host.state === 'running' && host.displayState !== 'running';
    host.isDone = host.state === 'done';
    host.state = host.displayState;
    if (job.operation === 'reboot' && host.state === 'done') host.rebooted = false; // goes without saying
  }
  const nodes = job.hosts.filter((host) => !host.jobLevel);
  const counts = countStates(nodes.map((host) => host.state));
  const selected = place.state ? nodes.filter((host) => host.state === place.state) : job.hosts;
  const page = choosePage(selected, place);
  const hosts = selected.slice((page - 1) * ROWS_PER_PAGE, page * ROWS_PER_PAGE);
  const runs = await Promise.all(hosts.map(getRun));
  hosts.forEach((host, i) => host.isAbandoned && stopClocks(host, runs[i].steps));
  const now = Date.parse(job.state === 'open' ? progress.now : job.updated);
  const isLarge = job.hosts.length > ROWS_PER_PAGE;
  return [
    el('p', el('a.back', linkTo({}), '← All jobs')),
    jobSummary(progress, nodes, counts, now),
    el('section', jobNotices(progress)),
    isLarge && [hostMap(job.id, nodes), hostNavigation(place, counts, page, selected.length)],
    hostTable({ ...place, page: isLarge && page }, hosts, runs, now),
  ];
}

// stopClocks keeps the times of an abandoned host and of its current step from growing.
function stopClocks(host, steps) {
  const current = steps.find((step) => step.current);
  host.abandoned = current?.started ?? host.started;
  if (current) Object.assign(current, { abandoned: host.abandoned, label: host.state, blocker: undefined });
}

// choosePage returns the page of the first running or failed node, unless the user chose a page or a node.
function choosePage(hosts, place) {
  if (place.page > 0) return Math.max(1, Math.min(Math.floor(place.page), Math.ceil(hosts.length / ROWS_PER_PAGE)));
  const isInProgress = (host) => host.state === 'running' || host.isAbandoned;
  const tests = [(host) => host.name === place.host, isInProgress, hasFailed];
  const index = tests.map((test) => hosts.findIndex(test)).find((i) => i >= 0) ?? 0;
  return Math.floor(index / ROWS_PER_PAGE) + 1;
}

function jobSummary({ cluster, job, operation }, nodes, counts, now) {
  const failed = nodes.filter(hasFailed).length;
  const rebooted = nodes.filter((host) => host.rebooted).length;
  const estimate = [
    job.timeLeft && figure(`about ${formatDuration(parseDuration(job.timeLeft))}`, 'left'),
    job.overdue && el('b.waits', 'Taking longer than usual'),
    !job.timeLeft && !job.overdue && el('span.faint', 'time left: unknown'),
  ];
  const isStandingStill = hasNoOwner(job) || (job.state === 'open' && job.paused && !counts.running);
  return el('section',
    title(operation, cluster && ` on ${cluster}`, el('small.faint', job.id), badge(job.displayState)),
    job.image && el('p.image', `Image: ${job.image}`),
    el('p.faint', `Started ${formatTime(job.began)}`, job.actor && ` by ${job.actor}`,
      job.owner && `. Owner: ${job.owner}`),
    el('div.figures',
      figure(`${formatNumber(counts.done ?? 0)} of ${formatNumber(nodes.length)}`, 'done'),
      failed > 0 && figure(formatNumber(failed), 'failed'),
      (operation === 'maintain' || (rebooted > 0 && operation !== 'reboot'))
        && figure(formatNumber(rebooted), 'rebooted'),
      counts.skipped > 0 && figure(formatNumber(counts.skipped), 'skipped'),
      counts.deferred > 0 && figure(formatNumber(counts.deferred), 'deferred'),
      !isStandingStill && figure(formatDuration(now - Date.parse(job.began)), 'elapsed'),
      !isStandingStill && job.state === 'open' && estimate),
    progressBar(counts));
}

function hostMap(job, nodes) {
  return el('div.map', nodes.map((host) => el(`a.${colorOf(host.state)}`,
    { title: `${host.name}: ${host.state}`, tabindex: -1 }, linkTo({ job, host: host.name }))));
}

function hostNavigation({ job, state }, counts, page, total) {
  const pages = Math.max(1, Math.ceil(total / ROWS_PER_PAGE));
  return el('nav',
    stateFilter({ job, state }, counts),
    el('span.pages',
      page > 1 && el('a', linkTo({ job, state, page: page - 1 }), focusKey('previous', 'next'), 'previous'),
      el('span.faint', `page ${page} of ${pages}`),
      page < pages && el('a', linkTo({ job, state, page: page + 1 }), focusKey('next', 'previous'), 'next')));
}
