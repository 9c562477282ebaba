// Requests to the server, and the tab's token.

const REQUEST_TIMEOUT = 75000; // milliseconds; the server may need a minute for the advice
const TOKEN_KEY = `token ${location.pathname}`;

let offer; // a link's token, which replaces the tab's only once the server has accepted it

const withoutScheme = (text) => text.trim().replace(/^(authorization:\s*)?bearer\s+/i, '');

export const hasToken = () => Boolean(sessionStorage.getItem(TOKEN_KEY));
export const isAuthError = (error) => [401, 403].includes(error?.status);

export function setToken(text) {
  offer = undefined;
  sessionStorage.setItem(TOKEN_KEY, withoutScheme(text));
}

// offerToken calls onRejected if the tab keeps its own token.
export function offerToken(text, onRejected) {
  if (hasToken()) offer = { token: withoutScheme(text), onRejected };
  else setToken(text);
}

// request throws an error with the HTTP status, or with status 0 if the server cannot be reached.
async function request(path, token, timeout = REQUEST_TIMEOUT) {
  const fail = (status, message) => { throw Object.assign(new Error(message), { status }); };
  const unreachable = () => fail(0, 'Cannot reach the server');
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

export async function get(path) {
  const tried = offer;
  if (tried) {
    try {
      const reply = await request(path, tried.token);
      if (offer === tried) setToken(tried.token);
      return reply;
    } catch (error) {
      if (!isAuthError(error)) throw error;
      if (offer === tried) offer = undefined;
      tried.onRejected();
    }
  }
  return request(path, sessionStorage.getItem(TOKEN_KEY));
}

// ping bypasses get, because a route that needs no token says nothing about an offered one.
export const ping = (timeout) => request('healthz', sessionStorage.getItem(TOKEN_KEY), timeout);

const endedRuns = new Map(); // keyed by run, attempt and end time, because a run can be reopened

const NO_RUN = { steps: [] };

// getRun returns no steps for a host without a run. An unreadable run affects only its own row.
export async function getRun(host) {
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
