// Times, durations and numbers as text.

// parseDuration returns the milliseconds of a Go duration, such as "1h30m0.5s".
export function parseDuration(text) {
  const units = { h: 3600_000, m: 60_000, s: 1000, ms: 1 };
  return [...text.matchAll(/([\d.]+)(ms|[hms])/g)].reduce((sum, [, count, unit]) => sum + count * units[unit], 0);
}

export function formatDuration(milliseconds) {
  const seconds = Math.max(0, Math.round(milliseconds / 1000));
  const [minutes, hours] = [Math.floor(seconds / 60), Math.floor(seconds / 3600)];
  if (hours >= 48) return `${Math.floor(hours / 24)} d ${hours % 24} h`;
  if (hours) return `${hours} h ${minutes % 60} min`;
  if (minutes >= 10) return `${minutes} min`;
  return minutes ? `${minutes} min ${seconds % 60} s` : `${seconds} s`;
}

// Times are in UTC, as in ncnctl.
export const formatClock = (time) => `${new Date(time).toISOString().slice(11, 19)} UTC`;
export const formatTime = (time) => `${new Date(time).toISOString().slice(0, 10)} ${formatClock(time)}`;
export const formatNumber = (number) => number.toLocaleString('en');
export const firstLine = (text = '') => text.split('\n')[0];

// periodOf returns the start and the end of a host or a step, in milliseconds. One that was abandoned ends at
// its last known activity.
export const periodOf = (item, now) => [Date.parse(item.started), Date.parse(item.ended ?? item.abandoned) || now];

export function durationOf(item, now) {
  const [start, end] = periodOf(item, now);
  return item.started && !item.abandoned && formatDuration(end - start);
}
