// The cluster's lock table and fault tolerance.

import { get, isAuthError } from './api.js';
import { el, focusKey, headings, linkTo, notice } from './dom.js';
import { formatTime } from './format.js';
import { badge } from './states.js';

export async function viewLocks() {
  const { locks, error } = await get('locks').catch((reason) => ({ error: reason }));
  if (isAuthError(error)) return [];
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
    el('td.line.name', el('a', linkTo({ job, host: node }), focusKey(`lock ${node}`), job), el('div.detail', op)),
    el('td.detail.name', actor),
    el('td.short.detail', formatTime(since)),
    el('td.line.detail',
      actions && el('div', `actions: ${actions.join(', ')}`), checks && `checks: ${checks.join(', ')}`));
}

function toleranceBadge(service, noun, tolerance) {
  if (!tolerance) return null;
  const { nodes, error } = tolerance;
  if (error) return el('span.badge.warn', { title: error }, `${service}: tolerance unknown`);
  if (nodes < 0) return el('span.badge.bad', `${service} has no quorum`);
  if (nodes === 0) return el('span.badge.warn', `${service} cannot tolerate the loss of a ${noun}`);
  return el('span.badge.good', `${service} can tolerate the loss of ${nodes} ${noun}${nodes > 1 ? 's' : ''}`);
}

export async function viewTolerance() {
  const { etcd, ceph } = await get('tolerance');
  return [toleranceBadge('etcd', 'master', etcd), toleranceBadge('Ceph', 'storage node', ceph)];
}
