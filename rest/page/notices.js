// What needs attention in a job, and the commands that the server advises.

import { el, focusKey, linkTo, notice } from './dom.js';
import { firstLine, formatNumber } from './format.js';
import { hasFailed, hasNoOwner } from './states.js';

const MAX_NAMED = 3; // nodes in one notice

export function jobNotices({ job, notableWait, hints = [], losses = {}, next = [], alternatives = [] }) {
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
    notice('warn', 'Suggested limit', job.suggestedLimit && `${job.suggestedLimit} unavailable nodes`),
    notice('warn', 'Canceled', job.canceled),
    job.state !== 'done' && notice(job.state === 'deferred' ? 'warn' : 'bad', 'Result', describeResult(job)),
    failureNotice(job),
    outOfServiceNotice(job),
    Object.entries(losses).map(([host, list]) =>
      el('div.notice.warn.losses', el('b', `Losses on ${host}`), el('ul', list.map(lossItem)))),
    hints.map((hint) => notice('warn', 'Hint', hint)),
    commands.length > 0 && el('div.notice.busy.next', commands),
  ];
}

const hostLink = (job, { name }, list) =>
  el('a', linkTo({ job: job.id, host: name }), focusKey(`${list} ${name}`), name);
const countUnnamed = ({ length }) => length > MAX_NAMED && `and ${formatNumber(length - MAX_NAMED)} more`;

function failureNotice(job) {
  const failed = job.hosts.filter(hasFailed);
  const describe = ({ state, failedSoak, unhealthy, message }) => {
    if (failedSoak) return `failed its soak: ${failedSoak}`;
    return unhealthy ? `is unhealthy: ${firstLine(unhealthy)}` : `${state}: ${firstLine(message)}`;
  };
  const more = countUnnamed(failed);
  return failed.length > 0 && el('div.notice.bad.failures',
    failed.slice(0, MAX_NAMED).map((host) => el('p', hostLink(job, host, 'failure'), ' ', describe(host))),
    more && el('p', more));
}

function outOfServiceNotice(job) {
  const hosts = job.hosts.filter((host) => host.outOfService);
  const more = countUnnamed(hosts);
  return hosts.length > 0 && el('p.notice.warn',
    hosts.slice(0, MAX_NAMED).map((host, i) => [i > 0 && ', ', hostLink(job, host, 'out of service')]),
    more && ` ${more}`,
    hosts.length === 1 ? ' stays out of service until its checks pass'
      : ' stay out of service until their checks pass');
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
