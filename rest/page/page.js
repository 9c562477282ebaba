// The read-only page. All of its state is in the URL fragment: #job=ID&host=NAME&steps=all&state=failed&page=2.
// Text from nodes is untrusted, so it only ever becomes text nodes or attribute values.

const ROWS_PER_PAGE = 25;
const NEWEST_JOBS = 50;
const MAX_SUMMARY = 80; // characters
const JOB_INTERVAL = 2000; // milliseconds
const ADVICE_LIFETIME = 30000; // the advice for a halted job reads the backup store
const LIST_INTERVAL = 5000;
const STALE_AFTER = 3000; // without a reply
const REQUEST_TIMEOUT = 75000; // the server may need a minute for the advice
const UNSUCCESSFUL_STATES = ['failed', 'refused', 'unknown', 'needs-attention', 'deferred', 'canceled'];
const TOKEN_KEY = `token ${location.pathname}`;

// The states of jobs, hosts, steps and locks, in the order of a progress bar.
// All others are failures.
const COLORS = {
  done: 'good', unchanged: 'good', warning: 'warn', skipped: 'warn', deferred: 'warn', canceled: 'warn',
  running: 'busy', interrupted: 'warn', unfinished: 'warn', canceling: 'warn', paused: 'warn', held: 'warn',
  'handed-over': 'warn', drained: 'warn', waiting: 'idle', 'not started': 'idle',
};
const colorOf = (state) => COLORS[state] ?? 'bad';
const hasFailed = (host) => colorOf(host.state) === 'bad';
const byId = (id) => document.getElementById(id);

// Requests

// get throws an error with the HTTP status, or with status 0 if the server cannot be reached.
async function get(path, timeout = REQUEST_TIMEOUT) {
  const fail = (status, message) => { throw Object.assign(new Error(message), { status }); };
  const unreachable = () => fail(0, 'Cannot reach the server');
  const token = sessionStorage.getItem(TOKEN_KEY);
  if (/[^ -~]/.test(token ?? '')) fail(401, 'it contains a character that is not ASCII, such as … or a curly quote');

  const reply = await fetch(path, {
    headers: token ? { Authorization: `Bearer ${token}` } : {},
    signal: AbortSignal.timeout(timeout),
    cache: 'no-store',
  }).catch(unreachable);
  if (reply.ok) return reply.json().catch(unreachable);
  const { message } = await reply.json().catch(() => ({}));
  if (!message && reply.status > 500) unreachable(); // the reply is a proxy's
  return fail(reply.status, message ?? `The server returned ${reply.status}`);
}

const endedRuns = new Map(); // keyed by run, attempt and end time, because a run can be reopened

const NO_RUN = { steps: [] };

// getRun returns no steps for a host without a run. An unreadable run affects only its own row.
async function getRun(host) {
  const key = `${host.run} ${host.attempts} ${host.ended}`;
  if (!host.run || endedRuns.has(key)) return endedRuns.get(key) ?? NO_RUN;
  try {
    const run = await get(`runs/${encodeURIComponent(host.run)}`);
    if (host.ended && run.state !== 'open') endedRuns.set(key, run);
    return run;
  } catch (error) {
    if (error.status === 500) host.message = error.message;
    else if (error.status !== 404) throw error;
    else if (host.state !== 'running') endedRuns.set(key, NO_RUN); // an attempt that is refused at planning has no run
    return NO_RUN;
  }
}

// Elements

// el('td.short', {title: 'x'}, 'text', child) leaves out children that are empty or false.
function el(selector, ...children) {
  const [tag, ...classes] = selector.split('.');
  const node = ['svg', 'rect', 'title'].includes(tag)
    ? document.createElementNS('http://www.w3.org/2000/svg', tag)
    : document.createElement(tag);
  if (classes.length) node.classList.add(...classes);
  for (const child of children.flat(Infinity).filter(Boolean)) {
    if (child instanceof Node || typeof child === 'string') node.append(child);
    else for (const [name, value] of Object.entries(child)) node.setAttribute(name, value);
  }
  return node;
}

// patch updates a node's children to match wanted. Unchanged nodes are kept, to preserve selection and focus.
function patch(node, wanted) {
  const children = [...wanted.childNodes];
  while (node.childNodes.length > children.length) node.lastChild.remove();
  children.forEach((next, i) => {
    const old = node.childNodes[i];
    if (!old) node.append(next);
    else if (!old.cloneNode().isEqualNode(next.cloneNode())) old.replaceWith(next);
    else patch(old, next);
  });
}

// render is like patch, but moves the focus from a replaced link to the link with the same data-key, or else to
// the one that its data-fallback names.
function render(node, content) {
  const focused = document.activeElement;
  patch(node, el('div', content));
  if (focused.isConnected) return;
  const find = (key = '') => node.querySelector(`[data-key="${CSS.escape(key)}"]`);
  (find(focused.dataset.key) ?? find(focused.dataset.fallback))?.focus({ preventScroll: true });
}

const focusKey = (key, fallback = '') => ({ 'data-key': key, 'data-fallback': fallback });

function linkTo(state) {
  return { href: `#${new URLSearchParams(Object.entries(state).filter(([, value]) => value))}` };
}

const badge = (state) => el(`span.badge.${colorOf(state)}`, state);
const notice = (color, label, text) => text && el(`p.notice.${color}`, el('b', `${label}: `), text);
const figure = (value, label) => el('span', el('b', value), ' ', label);
const headings = (...names) => el('thead', el('tr', names.map((name) => el('th', name))));

function rect(classes, from, share, title) {
  return el(`rect.${classes}`, { x: `${100 * from}%`, width: `${100 * share}%`, height: '100%' }, el('title', title));
}

// parseDuration returns the milliseconds of a Go duration in whole seconds, such as "1h30m0s".
function parseDuration(text) {
  const units = { h: 3600_000, m: 60_000, s: 1000 };
  return [...text.matchAll(/(\d+)([hms])/g)].reduce((sum, [, count, unit]) => sum + count * units[unit], 0);
}

function formatDuration(milliseconds) {
  const seconds = Math.max(0, Math.round(milliseconds / 1000));
  const [minutes, hours] = [Math.floor(seconds / 60), Math.floor(seconds / 3600)];
  if (hours >= 48) return `${Math.floor(hours / 24)} d ${hours % 24} h`;
  if (hours) return `${hours} h ${minutes % 60} min`;
  if (minutes >= 10) return `${minutes} min`;
  return minutes ? `${minutes} min ${seconds % 60} s` : `${seconds} s`;
}

// Times are in UTC, as in ncnctl.
const formatClock = (time) => `${new Date(time).toISOString().slice(11, 19)} UTC`;
const formatTime = (time) => `${new Date(time).toISOString().slice(0, 10)} ${formatClock(time)}`;
const formatNumber = (number) => number.toLocaleString('en');
const sum = (numbers) => numbers.reduce((a, b) => a + b, 0);

// periodOf returns the start and the end of a host or a step, in milliseconds. One that was abandoned ends at
// its last known activity.
const periodOf = (item, now) => [Date.parse(item.started), Date.parse(item.ended ?? item.abandoned) || now];

function durationOf(item, now) {
  const [start, end] = periodOf(item, now);
  return item.started && !item.abandoned && formatDuration(end - start);
}

function countStates(states) {
  const counts = {};
  for (const state of states) counts[state] = (counts[state] ?? 0) + 1;
  return counts;
}

// sortCounts returns pairs of a state and its count.
function sortCounts(counts) {
  const rank = (state) => Object.keys(COLORS).indexOf(state in COLORS ? state : 'canceled');
  return Object.entries(counts).sort(([a], [b]) => rank(a) - rank(b));
}

function progressBar(counts) {
  const total = sum(Object.values(counts));
  let before = 0;
  return el('svg.progress', sortCounts(counts).map(([state, count]) => {
    before += count;
    return rect(colorOf(state), (before - count) / total, count / total, `${count} ${state}`);
  }));
}

// stateFilter also offers the uncounted states.
function stateFilter({ job, state }, counts, uncounted = []) {
  const link = (name, label) => el('a', linkTo({ job, state: name }), focusKey(`state ${name}`, 'state undefined'),
    name === state && { 'aria-current': 'true' }, label);
  const choices = sortCounts(state ? { [state]: 0, ...counts } : counts); // the chosen state stays visible
  return [
    link(undefined, 'all'),
    choices.map(([name, count]) => link(name, `${formatNumber(count)} ${name}`)),
    uncounted.filter((name) => !counts[name] && name !== state).map((name) => link(name, name)),
  ];
}

// The list of jobs

async function viewJobs(place) {
  const searchesAll = UNSUCCESSFUL_STATES.includes(place.state);
  const lists = await Promise.all([
    get('jobs?open=true&limit=1000'),
    get(`jobs?limit=${NEWEST_JOBS}`),
    searchesAll ? get(`jobs?state=${place.state}&limit=1000`) : { jobs: [] },
  ]);
  const [open, newest] = lists;
  const jobs = [...new Map(lists.flatMap((list) => list.jobs).map((job) => [job.id, job])).values()];
  const selected = jobs.filter((job) => !place.state || job.displayState === place.state);
  const counts = countStates(jobs.map((job) => job.displayState));
  const hasOlder = newest.jobs.length === NEWEST_JOBS;
  return [
    el('h1', 'Jobs', newest.cluster && ` on ${newest.cluster}`),
    notice('bad', 'Unreadable jobs', open.damage ?? newest.damage),
    hasOlder && el('p.faint', searchesAll ? 'Older jobs in this state are listed too.'
      : `Only open jobs and the newest ${NEWEST_JOBS} are listed. For older ones, search or select a state.`),
    jobs.length === 0 ? el('p.faint', 'There are no jobs.') : [
      el('nav', stateFilter(place, counts, hasOlder ? UNSUCCESSFUL_STATES : [])),
      el('table.jobs', headings('Job', 'Operation', 'State', 'Nodes', 'Progress', 'Started', 'User'),
        el('tbody', selected.map(jobRow))),
    ],
  ];
}

const hasNoOwner = (job) => job.state === 'open' && !job.owner;

function jobRow(job) {
  const others = job.nodes - 1;
  const counts = job.displayCounts;
  const legend = sortCounts(counts).map(([state, count]) => `${formatNumber(count)} ${state}`);
  return el('tr',
    el('td.line', el('a', linkTo({ job: job.id }), focusKey(`job ${job.id}`), job.id)),
    el('td', job.operation),
    el('td', badge(job.displayState), job.state === 'open' && job.paused && el('div.detail.reason', job.paused),
      hasNoOwner(job) && el('div.detail', 'no owner')),
    el('td', job.firstHost, others > 0 && ` and ${formatNumber(others)} more`),
    el('td.line', progressBar(counts), el('span.detail', legend.join(', '))),
    el('td.detail', formatTime(job.began)),
    el('td.detail', job.actor));
}

// One job

// getProgress accepts a short ID or a node's name too. For a job that is not making progress, it polls the cheap
// summary, and reuses the last reply until the summary changes or the advice is old.
async function getProgress(name, last) {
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

async function viewJob(requested, last) {
  const progress = structuredClone(await getProgress(requested.job, last));
  const { job } = progress;
  const place = { ...requested, job: job.id };
  for (const host of job.hosts) {
    host.isAbandoned = host.state === 'running' && host.displayState !== 'running';
    host.state = host.displayState;
    if (host.state === 'done' && host.rebooted && job.operation !== 'reboot') host.message ??= 'rebooted';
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
    el('h1', operation, cluster && ` on ${cluster}`, el('small.faint', job.id), badge(job.displayState)),
    job.image && el('p.image', `Image: ${job.image}`),
    el('p.faint', `Started ${formatTime(job.began)}`, job.actor && ` by ${job.actor}`,
      job.owner && `. Owner: ${job.owner}`),
    el('div.figures',
      figure(`${formatNumber(counts.done ?? 0)} of ${formatNumber(nodes.length)}`, 'done'),
      failed > 0 && figure(formatNumber(failed), 'failed'),
      rebooted > 0 && operation !== 'reboot' && figure(formatNumber(rebooted), 'rebooted'),
      counts.skipped > 0 && figure(formatNumber(counts.skipped), 'skipped'),
      counts.deferred > 0 && figure(formatNumber(counts.deferred), 'deferred'),
      !isStandingStill && figure(formatDuration(now - Date.parse(job.began)), 'elapsed'),
      !isStandingStill && job.state === 'open' && estimate),
    progressBar(counts));
}

function jobNotices({ job, notableWait, hints = [], losses = {}, next = [], alternatives = [] }) {
  const failures = job.hosts.filter(hasFailed).slice(0, 3).map((host) =>
    el('p', el('a', linkTo({ job: job.id, host: host.name }), host.name),
      ` ${host.state}: `, firstLine(host.message)));
  const commands = [
    ...next.map((command, i) => [el('b', i === 0 ? 'Next' : 'Then'), el('code', command)]),
    ...alternatives.map((command, i) => [el('b', i + next.length === 0 ? 'Optional' : 'Or'), el('code', command)]),
  ];
  return [
    hasNoOwner(job) && notice('warn', 'No process is running the job',
      `the last owner was ${job.lastOwner ?? 'not recorded'}`),
    job.state === 'open' && notice('warn', 'Paused', job.paused),
    notice('warn', 'Not starting more nodes', notableWait),
    job.takingTurns && el('p.faint', `Taking turns: ${job.waitReason}`),
    notice('warn', 'Suggested limit', job.suggestedLimit && `maxUnavailable ${job.suggestedLimit}`),
    notice('warn', 'Canceled', job.canceled),
    job.state !== 'done' && notice(job.state === 'deferred' ? 'warn' : 'bad', 'Result', describeResult(job)),
    failures.length > 0 && el('div.notice.bad', failures),
    Object.entries(losses).map(([host, list]) =>
      el('div.notice.warn.losses', el('b', `Losses on ${host}`), el('ul', list.map(lossItem)))),
    hints.map((hint) => notice('warn', 'Hint', hint)),
    commands.length > 0 && el('div.notice.busy.next', commands),
  ];
}

// describeResult omits what other notices show: who canceled the job, which nodes have failed, and why.
function describeResult(job) {
  const failed = job.hosts.filter(hasFailed);
  if (failed.length === 0) return job.canceled ? job.halted : job.message;
  return failed.some((host) => job.halted?.endsWith(`${host.name} failed`)) ? '' : job.halted;
}

function lossItem({ id, description, remedy, accepted }) {
  const remark = accepted ? `accepted: ${accepted}` : remedy;
  return el('li', el('b', id), `: ${description}`, remark && el('span.detail', ` (${remark})`));
}

const firstLine = (text = '') => text.split('\n')[0];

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

function hostTable(place, hosts, runs, now) {
  const steps = runs.map((run) => run.steps);
  const times = [...hosts, ...steps.flat()].filter((item) => item.started).flatMap((item) => periodOf(item, now));
  const axis = { start: Math.min(...times), end: Math.max(...times), now };
  const scale = times.length > 0 && el('div.axis',
    el('span', formatClock(axis.start)), el('span', formatClock(axis.end)));
  return el('table.hosts', headings('Node', 'State', 'Time', scale, 'Step'), hosts.map((host, i) => {
    const isOpen = host.name === place.host;
    const toggle = linkTo({ ...place, host: !isOpen && host.name, steps: undefined });
    return el('tbody', { 'data-host': host.name },
      el('tr',
        el('td.short', el('a', toggle, focusKey(`host ${host.name}`), { 'aria-expanded': isOpen }, host.name)),
        el('td.short', badge(host.state)),
        el('td.short.detail', durationOf(host, now)),
        el('td.wide', timeline(host, steps[i], axis)),
        el('td.line.detail', describeHost(host, runs[i]))),
      isOpen && el('tr', el('td.line', { colspan: 5 }, stepTable(place, host, runs[i], now))));
  }));
}

// timeline has one bar for each step. The bars of steps that only read are pale.
function timeline(host, steps, axis) {
  const span = Math.max(1, axis.end - axis.start);
  const bar = (item, classes, name) => {
    const [start, end] = periodOf(item, axis.now);
    const share = Math.max((end - start) / span, 0.004); // keeps a short step visible
    return rect(classes, Math.min((start - axis.start) / span, 1 - share), share,
      `${name}: ${formatDuration(end - start)}`);
  };
  const bars = steps.filter((step) => step.started)
    .sort((a, b) => (colorOf(a.label) !== 'good') - (colorOf(b.label) !== 'good')) // failures on top
    .map((step) => bar(step, colorOf(step.label) + (step.effect === 'read' ? '.read' : ''), step.id));
  return el('svg.timeline', bars.length > 0 ? bars : host.started && bar(host, colorOf(host.state), host.state));
}

const describeWait = (step) => step.blocker && el('div.waits', `waiting for ${step.blocker}`);

// summarize shortens the message of a failed host. The expanded row shows the full text.
function summarize(host) {
  const line = firstLine(host.message);
  return hasFailed(host) && line.length > MAX_SUMMARY ? `${line.slice(0, MAX_SUMMARY)}…` : line;
}

function describeHost(host, { steps, step: reached }) {
  const isWaitOfStep = host.step > 0 && steps.length > 0; // the steps were read later, so they are more current
  const step = steps.find((s) => s.current) ?? (hasFailed(host) && steps.find((s) => s.outcome === 'failed'));
  return [
    steps.length > 0 && `${reached}/${steps.length} `,
    step ? [el('b', step.id), ': ', step.summary, describeWait(step)] : summarize(host),
    !isWaitOfStep && describeWait(host),
  ];
}

// stepTable folds the uneventful steps around the one that an unfinished run has reached. A step that
// has a warning or output, or that must not be repeated, is never folded.
function stepTable(place, host, { steps, step: reached }, now) {
  if (steps.length === 0) return el('pre.faint', host.message ?? 'No step has started.');
  const rows = steps.map((step, i) => stepRow(step, i + 1, now));
  if (place.steps === 'all' || host.state === 'done') return el('table.steps', rows);

  const isUneventful = (step) => colorOf(step.label) === 'good' && !step.output && step.effect !== 'one-shot';
  const finished = rows.filter((_, i) => i + 1 < reached && isUneventful(steps[i]));
  const pending = rows.filter((_, i) => i + 1 > reached && !steps[i].label);
  const fold = ({ length }, adjective) => el('tr.folded', el('td.line', { colspan: 5 },
    el('a', linkTo({ ...place, steps: 'all' }), focusKey(adjective, `host ${host.name}`),
      `Show ${length} ${adjective} step${length > 1 ? 's' : ''}`)));
  return el('table.steps', rows.map((row) => {
    if (finished.includes(row)) return row === finished[0] && fold(finished, 'finished');
    if (pending.includes(row)) return row === pending[0] && fold(pending, 'remaining');
    return row;
  }));
}

function stepRow(step, number, now) {
  return el('tr', { 'data-step': step.id },
    el('td.short.detail', `${number}`),
    el('td.short', step.id),
    el('td.short', step.label && badge(step.label)),
    el('td.short.detail', durationOf(step, now)),
    el('td.line', el('span.detail', step.summary), describeWait(step), step.output && el('pre', step.output),
      step.outcome === 'failed' && step.help && el('p', el('b', 'Hint: '), step.help)));
}

// The lock table

async function viewLocks() {
  const { locks, error } = await get('locks').catch((reason) => ({ error: reason }));
  if ([401, 403].includes(error?.status)) return [];
  if (error?.status === 0) throw error;
  if (error) return [notice('bad', 'Cannot read the maintenance locks', error.message)];
  await markPausedLocks(locks);
  return locks.length === 0 ? [] : [el('h1', 'Maintenance locks'), el('table',
    headings('Node', 'State', 'Job', 'User', 'Since', 'Pending'), el('tbody', locks.map(lockRow)))];
}

// markPausedLocks shows the state of the job, as ncnctl does. The lock table cannot tell a paused job from one whose
// process has died.
async function markPausedLocks(locks) {
  const interrupted = locks.filter((lock) => lock.state === 'interrupted');
  if (interrupted.length === 0) return;
  const { jobs } = await get('jobs?open=true&limit=1000').catch(() => ({ jobs: [] })); // the job list shows the error
  for (const lock of interrupted) {
    if (jobs.some((job) => job.id === lock.job && job.displayState === 'paused')) lock.state = 'paused';
  }
}

function lockRow({ node, state, heartbeat, job, op, actor, since, actions, checks }) {
  return el('tr',
    el('td.short', node),
    el('td.short', badge(state), heartbeat && el('div.detail', `heartbeat ${formatTime(heartbeat)}`)),
    el('td.line.short', el('a', linkTo({ job, host: node }), focusKey(`lock ${node}`), job), el('div.detail', op)),
    el('td.detail', actor),
    el('td.short.detail', formatTime(since)),
    el('td.line.detail',
      actions && el('div', `actions: ${actions.join(', ')}`), checks && `checks: ${checks.join(', ')}`));
}

// The fault tolerance

function toleranceBadge(service, noun, tolerance) {
  if (!tolerance) return null;
  const { nodes, error } = tolerance;
  if (error) return el('span.badge.warn', { title: error }, `${service}: tolerance unknown`);
  if (nodes < 0) return el('span.badge.bad', `${service} has no quorum`);
  if (nodes === 0) return el('span.badge.warn', `${service} cannot tolerate the loss of a ${noun}`);
  return el('span.badge.good', `${service} can tolerate the loss of ${nodes} ${noun}${nodes > 1 ? 's' : ''}`);
}

async function viewTolerance() {
  const { etcd, ceph } = await get('tolerance');
  return [toleranceBadge('etcd', 'master', etcd), toleranceBadge('Ceph', 'storage node', ceph)];
}

// Polling

// follow keeps an element up to date until the signal is aborted, and dims it whenever it is not. It calls report
// after each update, with the error if there is one.
async function follow(element, view, interval, signal, report) {
  const show = (content, error) => {
    if (signal.aborted) return;
    if (content) render(element, content);
    element.classList.toggle('stale', !content);
    report?.(error);
  };
  while (!signal.aborted && !document.hidden) {
    let isPending = true;
    const watchdog = setTimeout(async () => {
      show(null, new Error('Waiting for the server'));
      const error = report && await get('healthz', STALE_AFTER).then(() => null, (reason) => reason);
      if (isPending && error?.status === 0) show(null, error);
    }, STALE_AFTER);
    const result = await view().then((nodes) => [nodes], (reason) => [null, reason]);
    isPending = false;
    clearTimeout(watchdog);
    show(...result);
    await new Promise((resolve) => setTimeout(resolve, interval));
  }
}

let shown; // the job (if any) that #view shows, and when it was read

function showProblem(error) {
  const isRejected = error?.status === 401;
  byId('login').hidden = !isRejected && error?.status !== 403;
  byId('problem').hidden = !error || (isRejected && !sessionStorage.getItem(TOKEN_KEY));
  if (!error) return;
  const age = shown ? ` Showing the state of ${formatTime(shown.time)}.` : '';
  const text = `${isRejected ? 'Invalid token: ' : ''}${error.message}.${age}`;
  if (byId('problem').textContent !== text) byId('problem').textContent = text; // an alert is read out at each change
}

// Navigation

// A view is rendered after the browser would restore its position, so the page does that itself.
history.scrollRestoration = 'manual';
const scrollPositions = new Map(); // by history entry
let shownEntry;
addEventListener('scroll', () => history.state === shownEntry && scrollPositions.set(shownEntry, scrollY));

// afterUpdate scrolls to the top of another job or list, or to where the user left it.
function afterUpdate(place, error) {
  const isOtherView = shown?.job !== place.job;
  if (!error || isOtherView) byId('locks').hidden = Boolean(place.job);
  if (error && isOtherView) { // the old content is not what the address names
    byId('view').replaceChildren(el('p', el('a.back', linkTo({}), '← All jobs')));
    shown = undefined;
  }
  showProblem(error);
  if (error) return;

  if (shownEntry !== history.state) {
    scrollTo(0, scrollPositions.get(history.state) ?? (isOtherView ? 0 : scrollY));
    shownEntry = history.state;
    scrollPositions.set(shownEntry, scrollY);
  }
  shown = { job: place.job, time: Date.now() };
}

let following = new AbortController();

function navigate() {
  const { token, ...place } = Object.fromEntries(new URLSearchParams(location.hash.slice(1)));
  if (token) sessionStorage.setItem(TOKEN_KEY, token);
  history.replaceState(history.state ?? Math.random(), '', token && linkTo(place).href);
  following.abort();
  following = new AbortController();
  document.title = place.job ? `${place.job} - lifecycle` : 'lifecycle';

  const last = {};
  const [view, interval] = place.job ? [viewJob, JOB_INTERVAL] : [viewJobs, LIST_INTERVAL];
  follow(byId('view'), () => view(place, last), interval, following.signal, (error) => afterUpdate(place, error));
  if (!place.job) follow(byId('locks'), viewLocks, LIST_INTERVAL, following.signal);
  follow(byId('tolerance'), viewTolerance, LIST_INTERVAL, following.signal);
}

function onSubmit(form, input, use) {
  byId(form).addEventListener('submit', (event) => {
    event.preventDefault();
    const text = byId(input).value.trim();
    event.target.reset();
    use(text);
  });
}

onSubmit('login', 'token', (token) => {
  sessionStorage.setItem(TOKEN_KEY, token);
  navigate();
});
onSubmit('search', 'name', (job) => { location.hash = linkTo({ job }).href; });
addEventListener('hashchange', navigate);
document.addEventListener('visibilitychange', () => { // a hidden page does not poll
  for (const id of ['view', 'locks', 'tolerance']) byId(id).classList.add('stale');
  navigate();
});
navigate();
