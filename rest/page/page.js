// The read-only page: polling and navigation. All of its state is in the URL fragment, as in
// #job=ID&host=NAME&steps=all&state=failed&page=2 for a job, and #search=TEXT&state=done&after=ID for the list.

import { hasToken, isAuthError, offerToken, ping, setToken } from './api.js';
import { viewLocks, viewTolerance } from './cluster.js';
import { byId, el, focusFirstOf, linkTo, render } from './dom.js';
import { formatTime } from './format.js';
import { findHost, getProgress, viewJob } from './job.js';
import { viewJobs } from './joblist.js';

const JOB_INTERVAL = 2000; // milliseconds
const LIST_INTERVAL = 5000;
const STALE_AFTER = 3000; // without a reply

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
      const error = report && await ping(STALE_AFTER).then(() => null, (reason) => reason);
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
  byId('login').hidden = !isAuthError(error);
  byId('problem').hidden = !error || (isRejected && !hasToken());
  if (!error) return;
  const age = shown ? ` Showing the state of ${formatTime(shown.time)}.` : '';
  const text = `${isRejected ? 'Invalid token: ' : ''}${error.message}.${age}`;
  if (byId('problem').textContent !== text) byId('problem').textContent = text; // an alert is read out at each change
}

// Navigation

// A view is rendered after the browser would restore its position and focus, so the page does that itself.
history.scrollRestoration = 'manual';
const scrollPositions = new Map(); // by history entry
const focusedKeys = new Map();
let shownEntry;
const remember = (values, value) => history.state === shownEntry && values.set(shownEntry, value);
addEventListener('scroll', () => remember(scrollPositions, scrollY));
addEventListener('focusin', ({ target }) => remember(focusedKeys, target.dataset?.key));

function revealOpenHost() {
  document.querySelector('[data-host]:has([aria-expanded="true"])')?.scrollIntoView({ block: 'nearest' });
}

// enterEntry returns to where the user left a history entry. A new one shows its open node, or else the top of
// another job or list.
function enterEntry(place, isOtherView) {
  const entry = history.state;
  const hostKey = place.host && `host ${place.host}`;
  if (scrollPositions.has(entry)) {
    scrollTo(0, scrollPositions.get(entry));
    focusFirstOf(focusedKeys.get(entry), isOtherView && 'title');
  } else {
    if (isOtherView) scrollTo(0, 0);
    revealOpenHost();
    if (shown) focusFirstOf(hostKey, isOtherView && `job ${shown.job}`, isOtherView && 'title');
  }

  shownEntry = entry;
  remember(scrollPositions, scrollY);
  remember(focusedKeys, document.activeElement.dataset.key);
}

function afterUpdate(place, error) {
  const isOtherView = shown?.job !== place.job;
  if (!error || isOtherView) byId('locks').hidden = Boolean(place.job || place.search);
  if (error && isOtherView) { // the old content is not what the address names
    byId('view').replaceChildren(el('p', el('a.back', linkTo({}), '← All jobs')));
    shown = undefined;
  }
  showProblem(error);
  if (error) return;

  if (shownEntry !== history.state) enterEntry(place, isOtherView);
  shown = { job: place.job, time: Date.now() };
}

// viewNamedJob replaces a node's name or a short ID in the address, because those may select another job later.
// A name that selects no job, or several, becomes a search.
async function viewNamedJob(place, last, signal) {
  const redirect = (target) => {
    if (signal.aborted) return;
    history.replaceState(history.state, '', linkTo(target).href);
    navigate();
  };

  let progress;
  try {
    progress = await getProgress(place.job, last);
  } catch (error) {
    if (last.id || ![400, 404].includes(error.status)) throw error;
    return redirect({ search: place.job });
  }
  const { job } = progress;
  if (job.id === place.job) return viewJob(place, progress);
  return redirect({ ...place, job: job.id, host: place.host ?? findHost(job, place.job) });
}

let following = new AbortController();
let lastRead = {}; // the replies about the job that the address names

function navigate() {
  const { token, ...place } = Object.fromEntries(new URLSearchParams(location.hash.slice(1)));
  if (token) offerToken(token, () => { byId('kept-token').hidden = false; });
  history.replaceState(history.state ?? Math.random(), '', token && linkTo(place).href);
  following.abort();
  following = new AbortController();
  lastRead = {};
  document.title = place.job ? `${place.job} - lifecycle` : 'lifecycle';

  const [last, signal] = [lastRead, following.signal];
  const [view, interval] = place.job ? [viewNamedJob, JOB_INTERVAL] : [viewJobs, LIST_INTERVAL];
  follow(byId('view'), () => view(place, last, signal), interval, signal, (error) => afterUpdate(place, error));
  if (!place.job) follow(byId('locks'), viewLocks, LIST_INTERVAL, signal);
  follow(byId('tolerance'), viewTolerance, LIST_INTERVAL, signal);
}

// goTo also handles the current address, for which the browser reports no change.
function goTo(hash) {
  if (hash === location.hash) revealOpenHost();
  else location.hash = hash;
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
  setToken(token);
  byId('kept-token').hidden = true;
  navigate();
});
onSubmit('search', 'name', (text) => { // a node is first looked for in the job that is shown
  const job = lastRead.progress?.job;
  const host = findHost(job, text);
  goTo(linkTo(host ? { job: job.id, host } : { job: text }).href);
});
addEventListener('click', (event) => {
  const isNewTab = event.ctrlKey || event.metaKey || event.shiftKey;
  if (isNewTab || event.target.closest('a')?.href !== location.href) return;
  event.preventDefault();
  revealOpenHost();
});
addEventListener('hashchange', () => {
  byId('kept-token').hidden = true;
  navigate();
});
document.addEventListener('visibilitychange', () => { // a hidden page does not poll
  for (const id of ['view', 'locks', 'tolerance']) byId(id).classList.add('stale');
  navigate();
});
navigate();
