// The table of a job's nodes, with their timelines and steps.

import { el, focusKey, headings, linkTo, rect } from './dom.js';
import { durationOf, firstLine, formatClock, formatDuration, periodOf } from './format.js';
import { badge, colorOf, hasFailed } from './states.js';

const MAX_SUMMARY = 80; // characters

export function hostTable(place, hosts, runs, now) {
  const steps = runs.map((run) => run.steps);
  const times = [...hosts, ...steps.flat()].filter((item) => item.started).flatMap((item) => periodOf(item, now));
  const axis = { start: Math.min(...times), end: Math.max(...times), now };
  const scale = times.length > 0 && el('div.axis',
    el('span', formatClock(axis.start)), el('span', formatClock(axis.end)));
  const hasGroups = hosts.some((host) => host.siteGroup);
  const columns = ['Node', hasGroups && 'Group', 'State', 'Time', scale || '', 'Step'].filter((name) => name !== false);
  return el('table.hosts', headings(...columns), hosts.map((host, i) => {
    const isOpen = host.name === place.host;
    const toggle = linkTo({ ...place, host: !isOpen && host.name, steps: undefined });
    return el('tbody', { 'data-host': host.name },
      el('tr',
        el('td.short', el('a', toggle, focusKey(`host ${host.name}`), { 'aria-expanded': isOpen }, host.name),
          remark(host.canary, 'canary')),
        hasGroups && el('td.short.detail', host.siteGroup),
        el('td.short', badge(host.state),
          remark(host.rebooted, 'rebooted'), remark(host.outOfService, 'out of service')),
        el('td.short.detail', durationOf(host, now)),
        el('td.wide', timeline(host, steps[i], axis)),
        el('td.line.detail', describeHost(host, runs[i]))),
      isOpen && el('tr', el('td.line', { colspan: columns.length },
        hostFacts(host), stepTable(place, host, runs[i], now))));
  }));
}

const remark = (applies, text) => applies && [' ', el('span.remark', text)];

function hostFacts({ packages: { changed = [], held = [] } = {}, rescueCopies = [] }) {
  const fact = (label, values) => values.length > 0 && el('p.fact', el('b', `${label}: `), values.join(', '));
  return [fact('Changed packages', changed), fact('Held back', held), fact('Rescue copy', rescueCopies)];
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
  const line = firstLine(host.failedSoak ?? host.unhealthy ?? host.message);
  return hasFailed(host) && line.length > MAX_SUMMARY ? `${line.slice(0, MAX_SUMMARY)}…` : line;
}

function describeHost(host, { steps, step: reached }) {
  const isWaitOfStep = host.step > 0 && steps.length > 0; // the steps were read later, so they are more current
  const step = steps.find((s) => s.current) ?? (hasFailed(host) && steps.find((s) => s.outcome === 'failed'));
  return [
    steps.length > 0 && `${reached}/${steps.length} `,
    step ? [el('b', step.id), ': ', step.summary, describeWait(step)] : summarize(host),
    !isWaitOfStep && describeWait(host),
    !host.isDone && host.packages && countPackages(host.packages), // the message of a done host counts them
  ];
}

const countPackages = ({ changed = [], held = [] }) =>
  el('div', `packages: ${changed.length} changed; ${held.length} held back`);

// stepTable folds the uneventful steps around the one that an unfinished run has reached. A step that
// has a warning or output, or that must not be repeated, is never folded.
function stepTable(place, host, { steps, step: reached }, now) {
  if (steps.length === 0) return el('pre.faint', host.message ?? 'No step has started.');
  const isFolding = place.steps !== 'all' && !host.isDone;
  const isUneventful = (step) => colorOf(step.label) === 'good' && !step.output && step.effect !== 'one-shot';
  const finished = steps.filter((step, i) => isFolding && i + 1 < reached && isUneventful(step));
  const pending = steps.filter((step, i) => isFolding && i + 1 > reached && !step.label);
  const fold = ({ length }, adjective) => el('tr.folded', el('td.line', { colspan: 5 },
    el('a', linkTo({ ...place, steps: 'all' }), focusKey(adjective, `host ${host.name}`),
      `Show ${length} ${adjective} step${length > 1 ? 's' : ''}`)));

  let phase; // of the last step that is shown
  return el('table.steps', steps.map((step, i) => {
    if (finished.includes(step)) return step === finished[0] && fold(finished, 'finished');
    if (pending.includes(step)) return step === pending[0] && fold(pending, 'remaining');
    const beginsPhase = step.phase && step.phase !== phase;
    phase = step.phase;
    return [beginsPhase && el('tr.phase', el('td.line', { colspan: 5 }, phase)), stepRow(step, i + 1, now)];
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
