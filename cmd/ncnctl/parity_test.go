package main

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/ncn"
)

type operation = func(context.Context, ncn.Host, ...ncn.Option) error

// request is one operation on one node, expressed for each entry point that offers it.
type request struct {
	host   string
	before []ncn.Spec // prepare the node; without Hosts

	operation operation // nil for ncn.Upgrade, which takes a site
	options   []ncn.Option
	spec      ncn.Spec // without Hosts
	workflow  string   // of a session
	route     string   // method, path and body; HOST stands for the host
	command   string   // without the host

	installs int    // how often the operation installs the node
	flashes  string // the versions with which the site's action has run
	state    string // of the node afterwards
	// detours has, by the step that fails, the results that differ from those without a fault.
	detours map[string]detour
}

// detour is the expected result if recovering from a failure takes more than the remaining steps.
type detour struct {
	repair  ncn.Op // the advised job without which the job cannot be continued
	flashes string
	state   string
}

var (
	newImage, _ = fakes.CSM16.NextImages()
	flashTwo    = []ncn.Use{{Name: "flash", Params: map[string]any{"version": "v2"}}}
	askToFlash  = ncn.WithAction("flash", flashTwo[0].Params)
)

func listRequests() []request {
	const (
		worker, master, storage = "ncn-w002", "ncn-m002", "ncn-s002"
		flashFlags              = " --action flash --set version=v2"
		flashBody               = ` {"hosts": ["HOST"], "actions": [{"name": "flash", "params": {"version": "v2"}}]}`
		ready, cordoned         = "old on ready", "old on cordoned"
	)

	step := func(op ncn.Op) ncn.Spec { return ncn.Spec{Op: op} }
	drained := []ncn.Spec{step(ncn.OpDrain)}
	wipe := ncn.Spec{Op: ncn.OpWipe, Role: ncn.Worker}
	wiped := []ncn.Spec{step(ncn.OpDrain), wipe}
	installed := append(slices.Clip(wiped), step(ncn.OpReboot))
	restored := append(slices.Clip(installed), step(ncn.OpRestore))
	withImage := ncn.Image(newImage.Path, newImage.Version)

	rebuild := func(host, workflow, state string) request {
		return request{
			host: host, operation: ncn.Rebuild, options: []ncn.Option{ncn.AnyRole, askToFlash},
			spec: ncn.Spec{Op: ncn.OpRebuild, Role: ncn.AnyRole, Actions: flashTwo}, workflow: workflow,
			route: "POST /ncn/rebuild" + flashBody, command: "rebuild" + flashFlags,
			installs: 1, flashes: "v2", state: state,
		}
	}
	reboot := func(host, workflow, state string) request {
		return request{
			host: host, operation: ncn.Reboot, options: []ncn.Option{askToFlash},
			spec: ncn.Spec{Op: ncn.OpReboot, Actions: flashTwo}, workflow: workflow,
			route: "POST /ncn/reboot" + flashBody, command: "reboot" + flashFlags, flashes: "v2", state: state,
		}
	}

	return []request{
		rebuild(worker, "rebuild", ready),
		rebuild(master, "rebuild", ready),
		rebuild(storage, "", "old on"),
		reboot(worker, "reboot", ready),
		reboot(master, "reboot", ready),
		reboot(storage, "", "old on"),
		{
			host: worker, operation: ncn.Maintain, options: []ncn.Option{askToFlash},
			spec: ncn.Spec{Op: ncn.OpMaintain, Actions: flashTwo}, workflow: "default",
			command: "maintain" + flashFlags, flashes: "v2", state: ready,
		},
		{
			host: worker, options: []ncn.Option{withImage},
			spec:    ncn.Spec{Op: ncn.OpUpgrade, Role: ncn.AnyRole, Image: &newImage},
			command: "upgrade --image " + newImage.String(), installs: 1, flashes: "any", state: "new on ready",
		},
		{
			host:      worker,
			before:    []ncn.Spec{{Op: ncn.OpRebuild, Role: ncn.Worker, Image: &newImage}},
			operation: ncn.Rollback,
			options:   []ncn.Option{ncn.Worker},
			spec:      ncn.Spec{Op: ncn.OpRollback, Role: ncn.Worker},
			command:   "rollback",
			installs:  1,
			flashes:   "any",
			state:     ready,
		},
		{
			host: worker, operation: ncn.PreRebuild, spec: step(ncn.OpPreRebuild),
			route: "POST /kubernetes/HOST/pre-rebuild", command: "step pre-rebuild", state: ready,
		},
		{
			host: worker, operation: ncn.Drain, spec: step(ncn.OpDrain),
			route: "POST /kubernetes/HOST/drain", command: "drain", state: cordoned,
		},
		{
			host: worker, before: drained, operation: ncn.Uncordon, spec: step(ncn.OpUncordon),
			command: "uncordon", state: ready,
		},
		{
			host: worker, before: drained, operation: ncn.Unlock, spec: step(ncn.OpUnlock),
			command: "unlock", state: cordoned,
		},
		{
			host: master, operation: ncn.Backup, spec: step(ncn.OpBackup),
			route: "POST /ncn/HOST/backup", command: "backup", state: ready,
		},
		{
			host: master, before: drained, operation: ncn.PrepareEtcd, spec: step(ncn.OpPrepareEtcd),
			route: "PUT /etcd/HOST/prepare", command: "step etcd-prepare", state: cordoned,
		},
		{
			host: worker, before: drained, operation: ncn.Wipe, options: []ncn.Option{ncn.Worker}, spec: wipe,
			route: "POST /ncn/HOST/wipe", command: "step wipe", flashes: "any", state: "old on armed cordoned",
		},
		{
			host: worker, before: wiped, operation: ncn.Disarm, spec: step(ncn.OpDisarm),
			command: "step disarm", state: cordoned,
		},
		{
			host: worker, operation: ncn.SetBootParameters, options: []ncn.Option{withImage},
			spec: ncn.Spec{Op: ncn.OpSetBootParameters, Image: &newImage},
			route: `PUT /ncn/HOST/boot-parameters {"image": {"path": "boot-images", "version": "` +
				newImage.Version + `"}}`,
			command: "step boot-parameters --image " + newImage.String(), state: ready,
		},
		{
			host: worker, before: wiped, operation: ncn.Reboot, spec: step(ncn.OpReboot),
			route: "POST /ncn/HOST/reboot", command: "reboot", installs: 1, state: cordoned,
			// A failed run disarms the node, and only a rebuild arms it again.
			detours: map[string]detour{
				"power-on": {ncn.OpRebuild, "any", ready}, "boot-script": {ncn.OpRebuild, "any", ready},
			},
		},
		{
			host: worker, before: installed, operation: ncn.Restore, spec: step(ncn.OpRestore),
			route: "POST /ncn/HOST/restore", command: "restore", state: cordoned,
		},
		{
			host: worker, before: restored, operation: ncn.PostRebuild, spec: step(ncn.OpPostRebuild),
			route: "POST /ncn/HOST/post-rebuild", command: "step post-rebuild", state: cordoned,
		},
		{
			host: worker, before: append(slices.Clip(restored), step(ncn.OpPostRebuild)),
			operation: ncn.PostRebuildKube, spec: step(ncn.OpPostRebuildKube),
			route: "POST /kubernetes/HOST/post-rebuild", command: "step post-rebuild-kube", state: ready,
		},
		{
			host: worker, operation: ncn.Validate, spec: step(ncn.OpValidate),
			route: "POST /ncn/HOST/validate", command: "step validate", state: ready,
		},
		{
			host: "ncn-m001", operation: ncn.PostUpgrade, spec: step(ncn.OpPostUpgrade),
			route: "POST /ncn/kubernetes/post-upgrade", command: "step post-upgrade", state: ready,
		},
		{
			host: worker, before: drained, operation: ncn.PowerOff, spec: step(ncn.OpPowerOff),
			command: "power off", flashes: "any", state: "off cordoned",
		},
		{
			host: worker, before: []ncn.Spec{step(ncn.OpDrain), step(ncn.OpPowerOff)},
			operation: ncn.PowerOn, spec: step(ncn.OpPowerOn), command: "power on", state: cordoned,
		},
		{
			host: worker, before: drained, operation: ncn.PowerCycle, spec: step(ncn.OpPowerCycle),
			command: "power cycle", flashes: "any", state: cordoned,
		},
	}
}

// compareEntryPoints sends a request through each entry point that offers it, and checks that the
// effects are equal.
func compareEntryPoints(t *testing.T, r request, faultyStep string) (want effects, steps []string) {
	for i, entry := range listEntryPoints() {
		if !entry.offers(r) {
			continue
		}
		t.Run(entry.name, func(t *testing.T) {
			onCSMCluster(t, fakes.CSM16, func(o operator) {
				got, called := newTrial(o).perform(entry, r, faultyStep)
				if i == 0 {
					want, steps = got, called
				}
				require.Equal(o.t, want, got)
			})
		})
	}
	return want, steps
}

// Every operation runs through each entry point: once without a fault, and then with a failure at
// each step that calls the cluster, followed by a continue.
func TestAllEntryPointsHaveEqualEffects(t *testing.T) {
	untested := ncn.Ops()
	stride := level.Size(18, 6, 1)
	for n, r := range listRequests() {
		untested = slices.DeleteFunc(untested, func(op ncn.Op) bool { return op == r.spec.Op })
		if level.IsQuick() && r.spec.Op != ncn.OpReboot {
			continue
		}

		t.Run(fmt.Sprint(r.spec.Op, " ", r.host), func(t *testing.T) {
			t.Parallel()
			clean, steps := compareEntryPoints(t, r, "")
			requireResult := func(t *testing.T, got effects, faultyStep string) {
				want, isDetour := r.detours[faultyStep]
				if !isDetour {
					want = detour{flashes: r.flashes, state: r.state}
				}
				assert.Equal(t, want, detour{got.Repair, got.Flashes, got.State})
				failsJob := faultyStep != "" && faultyStep != "final-probe" // a leftover probe pod only warns
				assert.Equal(t, failsJob, got.WasContinued)
				assert.Equal(t, r.installs, got.Installs)
				runsCheck := isDetour || slices.Contains(steps, "check-fabric")
				assert.Equal(t, runsCheck, got.Checked)
				assert.Equal(t, clean.NextImage, got.NextImage)
			}

			requireResult(t, clean, "")
			for i, step := range steps {
				if (n+i)%stride != 0 {
					continue
				}
				t.Run(step, func(t *testing.T) {
					got, _ := compareEntryPoints(t, r, step)
					requireResult(t, got, step)
				})
			}
		})
	}

	require.Empty(t, untested)
}

func TestAllEntryPointsRefuseAlike(t *testing.T) {
	const host = "ncn-w001"
	submitOtherJob := func(tr *trial) {
		id, err := tr.jobs.Submit(tr.t.Context(), ncn.Spec{Op: ncn.OpReboot, Hosts: []string{"ncn-w002", host}})
		require.NoError(tr.t, err)
		require.NoError(tr.t, tr.jobs.Pause(tr.t.Context(), id, "the server must not begin it"))
	}

	tests := map[string]struct {
		request
		setUp func(*trial)
		kind  lifecycle.Kind
		code  int
	}{
		"waiver of a quorum check": {kind: lifecycle.Invalid, code: exitRefused, request: request{
			operation: ncn.Reboot, options: []ncn.Option{ncn.Waive("quorum", "haste")},
			spec:    ncn.Spec{Op: ncn.OpReboot, Waive: ncn.Waivers{"quorum": "haste"}},
			route:   `POST /ncn/reboot {"hosts": ["HOST"], "waive": {"quorum": "haste"}}`,
			command: "reboot --waive quorum=haste",
		}},
		"unknown check": {kind: lifecycle.Invalid, code: exitRefused, request: request{
			operation: ncn.Reboot, options: []ncn.Option{ncn.Spec{Checks: []ncn.Use{{Name: "x"}}}},
			spec:  ncn.Spec{Op: ncn.OpReboot, Checks: []ncn.Use{{Name: "x"}}},
			route: `POST /ncn/reboot {"hosts": ["HOST"], "checks": [{"name": "x"}]}`, command: "reboot --check x",
		}},
		"unknown configuration": {kind: lifecycle.Precondition, code: exitRefused, request: request{
			operation: ncn.Rebuild, options: []ncn.Option{ncn.Worker, ncn.Spec{Configuration: "x"}},
			spec:    ncn.Spec{Op: ncn.OpRebuild, Role: ncn.Worker, Configuration: "x"},
			route:   `POST /ncn/rebuild {"hosts": ["HOST"], "desiredCfsConfig": "x"}`,
			command: "rebuild --configuration x",
		}},
		"reboot with an image": {kind: lifecycle.Invalid, code: exitUsage, request: request{
			operation: ncn.Reboot, options: []ncn.Option{ncn.Image(newImage.Path, newImage.Version)},
			spec:    ncn.Spec{Op: ncn.OpReboot, Image: &newImage},
			route:   `POST /ncn/reboot {"hosts": ["HOST"], "imageId": "` + newImage.String() + `"}`,
			command: "reboot --image " + newImage.String(),
		}},
		"wipe of a worker with pods": {kind: lifecycle.Precondition, code: exitRefused, request: request{
			operation: ncn.Wipe, options: []ncn.Option{ncn.Worker}, spec: ncn.Spec{Op: ncn.OpWipe, Role: ncn.Worker},
			route: "POST /ncn/HOST/wipe", command: "step wipe",
		}},
		"node of an open job": {kind: lifecycle.Conflict, code: exitLocked, setUp: submitOtherJob, request: request{
			operation: ncn.Rebuild,
			options:   []ncn.Option{ncn.Worker},
			spec:      ncn.Spec{Op: ncn.OpRebuild, Role: ncn.Worker},
			workflow:  "rebuild",
			route:     `POST /ncn/rebuild {"hosts": ["HOST"]}`,
			command:   "rebuild",
		}},
	}
	for name, tt := range tests {
		tt.host = host
		for _, entry := range listEntryPoints() {
			if !entry.offers(tt.request) {
				continue
			}
			t.Run(name+"/"+entry.name, func(t *testing.T) {
				onCSMCluster(t, fakes.CSM16, func(o operator) {
					trial := newTrial(o)
					if tt.setUp != nil {
						tt.setUp(trial)
					}
					time.Sleep(time.Minute) // let the setup take effect

					require.False(o.t, entry.start(trial, tt.request))

					want := map[string][]any{
						"job": {tt.kind}, "operation": {tt.kind}, "CLI": {tt.code}, "session": {http.StatusConflict},
						"REST": {http.StatusBadRequest, tt.kind}, // a job may be accepted, and then refuse its node
						"jobs": {tt.kind.HTTPStatus(), tt.kind},
					}
					require.Contains(o.t, want[entry.name], trial.response)
					require.Empty(o.t, o.Calls())
					require.Empty(o.t, trial.flashes)
				})
			})
		}
	}
}
