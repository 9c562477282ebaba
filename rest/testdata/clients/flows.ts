// Sends the flows of the five documents. The compiler checks each request, and each use of a reply,
// against the types that openapi-typescript has generated.
import createClient from 'openapi-fetch';
import type { components, operations, paths } from './api.js';
import type { paths as bootPaths } from './boot.js';

declare const process: { env: Record<string, string> };
type Schemas = components['schemas'];

const { ORIGIN, BASE_PATH, BOOT_URL } = process.env;
const api = createClient<paths>({ baseUrl: ORIGIN + BASE_PATH, headers: { Authorization: 'Bearer admin' } });
const boot = createClient<bootPaths>({ baseUrl: BOOT_URL });

async function expect<T>(code: number, call: Promise<{ data?: T; error?: unknown; response: Response }>): Promise<T> {
  const { data, error, response } = await call;
  if (response.status !== code) throw new Error(`${response.url}: ${response.status} ${JSON.stringify(error)}`);
  return data as T;
}

function check(holds: boolean, what: string) {
  if (!holds) throw new Error(what);
}

// until moves the server's clock on until the state is the wanted one.
async function until<State>(wanted: NoInfer<State>, read: () => Promise<{ state: State }>) {
  for (let minutes = 0; (await read()).state !== wanted; minutes++) {
    check(minutes < 600, `the state never became ${wanted}`);
    await fetch(`${ORIGIN}/stage/minute`, { method: 'POST' });
  }
}

// The end-to-end flow of the NCN lifecycle API.
const image: Schemas['ImageObject'] = { path: 'ncn-images/k8s', version: '0.1.110' };
for (const hostname of ['ncn-m002', 'ncn-w001']) {
  const params = { path: { hostname } };
  await expect(200, api.PUT('/etcd/{hostname}/prepare', { params }));
  await expect(200, api.POST('/kubernetes/{hostname}/pre-rebuild', { params }));
  await expect(200, api.POST('/kubernetes/{hostname}/drain', { params }));
  await expect(200, api.POST('/ncn/{hostname}/backup', { params }));
  await expect(200, api.POST('/ncn/{hostname}/wipe', { params }));
  await expect(200, api.PUT('/ncn/{hostname}/boot-parameters', { params, body: { image } }));
  await expect(200, api.POST('/ncn/{hostname}/reboot', { params }));
  await expect(200, api.POST('/ncn/{hostname}/restore', { params }));
  await expect(200, api.POST('/ncn/{hostname}/post-rebuild', { params }));
  await expect(200, api.POST('/kubernetes/{hostname}/post-rebuild', { params }));
  await expect(200, api.POST('/ncn/{hostname}/validate', { params }));
}

const backup: operations['backupNode']['parameters'] = { path: { hostname: 'ncn-w002' }, header: { Prefer: 'respond-async' } };
const accepted = await api.POST('/ncn/{hostname}/backup', { params: backup });
const id = accepted.response.headers.get('Location')!.replace(`${BASE_PATH}/operations/`, '');
await until('done', () => expect(200, api.GET('/operations/{id}', { params: { path: { id } } })));

const request: Schemas['JobRequest'] = { hosts: ['ncn-w002'], imageId: `${image.path}/${image.version}` };
const dryRun = await expect(200, api.POST('/ncn/rebuild', { body: { ...request, dryRun: true } }));
check(dryRun.hosts[0].steps!.some((step) => step.effect === 'one-shot'), 'the dry run has no steps');
const job = { params: { path: { rebuild_job_id: (await expect(202, api.POST('/ncn/rebuild', { body: request }))).id! } } };
await until('done', () => expect(200, api.GET('/ncn/rebuild/{rebuild_job_id}', job)));
await expect(200, api.DELETE('/ncn/rebuild/{rebuild_job_id}', job));

// A job of any kind, with a preview and a control.
const spec: Schemas['NcnSpec'] = { op: 'reboot', hosts: ['ncn-w002'], policy: { canary: 1 } };
const preview = await expect(200, api.POST('/jobs/preview', { body: { kind: 'ncn', spec } }));
check(preview.details!.nodes[0].node === 'ncn-w002' && !preview.refusal, 'the preview has no details');
const anyJob = { params: { path: { id: (await expect(202, api.POST('/jobs', { body: { kind: 'ncn', spec } }))).id! } } };
await expect(200, api.POST('/jobs/{id}/pause', { ...anyJob, body: { reason: 'a storm' } }));
await expect(200, api.POST('/jobs/{id}/continue', anyJob));
await until('done', () => expect(200, api.GET('/jobs/{id}/detail', anyJob)));

// A session of CRUS.
const session: Schemas['CrusSession'] = {
  starting_label: 'starting', upgrading_label: 'upgrading', failed_label: 'failed',
  upgrade_step_size: 2, upgrade_template_id: 'cos', workload_manager_type: 'slurm',
};
const refused = await api.POST('/session', { body: { ...session, upgrade_step_size: 0 } });
check(refused.error?.errors?.upgrade_step_size !== undefined, 'the refusal names no field');
const { upgrade_id } = await expect(201, api.POST('/session', { body: session }));
await until('READY', () => expect(200, api.GET('/session/{upgrade_id}', { params: { path: { upgrade_id } } })));
check((await expect(200, api.GET('/session')))[0].completed, 'the session is not completed');
await expect(200, api.DELETE('/session/{upgrade_id}', { params: { path: { upgrade_id } } }));

// A maintenance session, without the optional field download.
const { session_id } = await expect(200, api.POST('/v1/maintenance', {
  body: {
    hosts: ['ncn-w003'], state: 'MAINTENANCE', maintenance_at: '2020-05-17 22:30:15', workflow: 'default',
    metadata: { campaign: 'spring' },
    actions: [{ plugin: 'patch_os', type: 'host', metadata: { bundle: 'kernel' } }],
  },
}));
const maintenance = { params: { path: { session_id } } };
await until('MAINTENANCE_DONE', () => expect(200, api.GET('/v1/maintenance/{session_id}', maintenance)));
check((await expect(200, api.GET('/v1/maintenance'))).session_id.includes(session_id), 'the session is not listed');
await expect(200, api.DELETE('/v1/maintenance/{session_id}', maintenance));

// The boot-time endpoints.
const parseAs = 'text';
const kickstart = await expect(200, boot.GET('/kickstart/{name}', { params: { path: { name: 'ks.cfg' } }, parseAs }));
check(kickstart.includes('reboot'), 'another kickstart file');
await expect(200, boot.GET('/install/client/installer', { params: { query: { cpu: 'x86_64', os: 'rhel8', pkg: 'rpm' } }, parseAs }));
const deb = await expect(200, boot.GET('/install/client/download/{pkgname}', {
  params: { path: { pkgname: 'kit' }, query: { pkg: 'deb', arch: 'arm64' } }, parseAs,
}));
check(deb === 'deb for ARM', 'another package');
check((await expect(200, boot.POST('/install/password', { body: { admin_pass: 'correct horse' } }))).success, 'no success');

export function requestsThatMustNotCompile() {
  // @ts-expect-error: hosts is required
  api.POST('/ncn/reboot', { body: {} });
  // @ts-expect-error: the enum has no such value
  api.POST('/session', { body: { ...session, workload_manager_type: 'pbs' } });
  // @ts-expect-error: the boot listener has this route
  api.GET('/ztp/script');
}
