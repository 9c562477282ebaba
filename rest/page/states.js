// The colors, counts and filters of states.

import { el, focusKey, linkTo, rect } from './dom.js';
import { formatNumber } from './format.js';

// The states of jobs, hosts, steps and locks, in the order of a progress bar.
// All others are failures.
const COLORS = {
  done: 'good', unchanged: 'good', warning: 'warn', skipped: 'warn', deferred: 'warn', canceled: 'warn',
  running: 'busy', interrupted: 'warn', unfinished: 'warn', canceling: 'warn', paused: 'warn', held: 'warn',
  'handed-over': 'warn', drained: 'warn', waiting: 'idle', 'not started': 'idle',
};
export const colorOf = (state) => COLORS[state] ?? 'bad';
export const hasFailed = (host) => colorOf(host.state) === 'bad';
export const hasNoOwner = (job) => job.state === 'open' && !job.owner;
export const badge = (state) => el(`span.badge.${colorOf(state)}`, state);

export function countStates(states) {
  const counts = {};
  for (const state of states) counts[state] = (counts[state] ?? 0) + 1;
  return counts;
}

// sortCounts returns pairs of a state and its count.
export function sortCounts(counts) {
  const rank = (state) => Object.keys(COLORS).indexOf(state in COLORS ? state : 'canceled');
  return Object.entries(counts).sort(([a], [b]) => rank(a) - rank(b));
}

export function progressBar(counts) {
  const total = Object.values(counts).reduce((a, b) => a + b, 0);
  let before = 0;
  return el('svg.progress', sortCounts(counts).map(([state, count]) => {
    before += count;
    return rect(colorOf(state), (before - count) / total, count / total, `${count} ${state}`);
  }));
}

// stateFilter links to place with each state. It also offers the uncounted states and the chosen one.
export function stateFilter({ state, ...place }, counts, uncounted = []) {
  const link = (name, label) => el('a', linkTo({ ...place, state: name }), focusKey(`state ${name}`, 'state undefined'),
    name === state && { 'aria-current': 'true' }, label);
  const others = [...new Set([...uncounted, state])].filter((name) => name && !Object.hasOwn(counts, name));
  return [
    link(undefined, 'all'),
    sortCounts(counts).map(([name, count]) => link(name, `${formatNumber(count)} ${name}`)),
    others.map((name) => link(name, name)),
  ];
}
