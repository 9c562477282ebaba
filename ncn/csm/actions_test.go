package csm_test

import (
	"cmp"
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/ncn/csm"
)

const worker = "ncn-w001"

// succeeds is the kind of a nil error.
const succeeds lifecycle.Kind = ""

// workerFixture runs single actions of the rebuild of a worker, on the fakes.
type workerFixture struct {
	*fakes.Cluster
	t    *testing.T
	site *ncn.Site
	task ncn.Task
}

// runOnWorkers runs a subtest on a site with that many workers.
func runOnWorkers(t *testing.T, name string, workers int, test func(*testing.T, *workerFixture)) {
	t.Helper()
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			cluster := fakes.NewCluster(t, fakes.Layout{Masters: 1, Workers: workers})
			node, err := cluster.Node(t.Context(), worker)
			require.NoError(t, err)
			site := cluster.Site()
			test(t, &workerFixture{Cluster: cluster, t: t, site: site, task: ncn.Task{
				Op: ncn.OpRebuild, Node: node, Host: site.Host(worker),
				Outline: ncn.Outline{Reachable: true, InService: true, Erases: true, Boots: true},
			}})
		})
	})
}

// waitForCheck waits for a check with the fixture's task, as the only check of a validation.
func (f *workerFixture) waitForCheck(ctx context.Context, check ncn.Check) error {
	site := *f.site
	site.Platform, site.Kube = ncn.Platform{}, nil
	site.Checks = []ncn.Check{{
		Name: check.Name, Timeout: check.Timeout,
		Run: func(ctx context.Context, _ ncn.Task) error { return check.Run(ctx, f.task) },
	}}
	return ncn.Validate(ctx, site.Host(worker))
}

// runAction plans an action of the platform, and runs its steps. The name may also be a check's.
func (f *workerFixture) runAction(ctx context.Context, name string) error {
	for _, check := range f.site.Platform.Checks {
		if check.Name == name {
			return f.waitForCheck(ctx, check)
		}
	}

	actions := f.site.Platform.Actions
	work := actions[slices.IndexFunc(actions, func(a ncn.Action) bool { return a.Name == name })].Do
	facts, err := work.Plan(ctx, f.task)
	if err != nil {
		return err
	}

	steps, _ := work.Steps(f.task, facts)
	for _, step := range steps {
		if err := step.Do(ctx); err != nil {
			return err
		}
	}
	return nil
}

// requireOutcome runs an action, and requires it to succeed or to fail with that kind of error.
func (f *workerFixture) requireOutcome(want lifecycle.Kind, action string) {
	f.t.Helper()
	err := f.runAction(f.t.Context(), action)
	require.Equal(f.t, want, lifecycle.KindOf(err), "%v", err)
}

func (f *workerFixture) setComponent(c csm.Component) { f.SetCFSComponent(f.task.Node.XName, c) }

func TestWaitsForCFS(t *testing.T) {
	const waits, refuses = lifecycle.Timeout, lifecycle.Precondition
	enabled := func(status csm.ComponentStatus) csm.Component {
		return csm.Component{Status: status, Enabled: true, Desired: "site"}
	}
	disabled := func(status csm.ComponentStatus) csm.Component {
		return csm.Component{Status: status, Desired: "site"}
	}
	tests := map[string]struct {
		component     csm.Component
		before, after lifecycle.Kind // the results of the checks before and after a rebuild
	}{
		"configured":           {enabled(csm.FullyConfigured), succeeds, succeeds},
		"configured, disabled": {disabled(csm.FullyConfigured), succeeds, waits},
		"pending":              {enabled(csm.Configuring), waits, waits},
		"pending, disabled":    {disabled(csm.Configuring), succeeds, waits},
		"failed":               {enabled(csm.FailedConfig), refuses, refuses},
		"failed, disabled":     {disabled(csm.FailedConfig), refuses, waits},
		"no layers":            {enabled(csm.Unconfigured), succeeds, waits},
		"nothing desired":      {csm.Component{Status: csm.Unconfigured, Enabled: true}, succeeds, succeeds},
	}

	for name, tt := range tests {
		runOnWorkers(t, name, 1, func(_ *testing.T, f *workerFixture) {
			f.site.Timeouts.Configuration = time.Minute
			f.setComponent(tt.component)

			err := cmp.Or(f.runAction(f.t.Context(), "cfs-idle"), f.runAction(f.t.Context(), "cfs-failed"))
			require.Equal(f.t, tt.before, lifecycle.KindOf(err))
			f.requireOutcome(tt.after, "configured")
		})
	}

	for _, action := range []string{"cfs-idle", "cfs-disable", "configured"} {
		runOnWorkers(t, action+" of an unknown node", 1, func(_ *testing.T, f *workerFixture) {
			f.task.Node.XName = "x9000c0s1b0n0"
			f.requireOutcome(succeeds, action)
		})
		runOnWorkers(t, action+" while CFS is down", 1, func(t *testing.T, f *workerFixture) {
			f.site.Timeouts.Configuration = time.Minute
			f.Fail(fakes.CFSRead.On(worker).Times(10_000), lifecycle.Unavailable)
			f.requireOutcome(lifecycle.Timeout, action)
		})
	}
}

func TestWaitForCFSEndsWithTheSession(t *testing.T) {
	for _, action := range []string{"cfs-idle", "configured"} {
		runOnWorkers(t, action, 1, func(t *testing.T, f *workerFixture) {
			const enabled = true
			require.NoError(t, f.CFS().SetDesired(t.Context(), f.task.Node.XName, "next", enabled))

			began := time.Now()
			f.requireOutcome(succeeds, action)
			require.Equal(t, time.Minute, time.Since(began), "a session of the fake CFS takes a minute")
		})
	}
}

// cannedCPS has fixed projectors, and responds to the requests for a new one with errs, in turn.
type cannedCPS struct {
	list     []csm.Projector
	readErr  error
	errs     []error
	arrives  bool // a failed request has its effect
	requests int
}

func (c *cannedCPS) Projectors(context.Context, ...string) ([]csm.Projector, error) {
	return c.list, c.readErr
}

func (c *cannedCPS) Project(_ context.Context, node string) (err error) {
	if c.requests < len(c.errs) {
		err = c.errs[c.requests]
	}
	c.requests++
	if err == nil || c.arrives {
		c.list = append(c.list, csm.Projector{Node: node, Pod: "new", State: "running"})
	}
	return err
}

func (f *workerFixture) useCPS(cps csm.Projection) {
	services := f.CSM()
	services.CPS = cps
	csm.Configure(f.site, services)
}

// takeNote records the node's state before the rebuild, as planning does.
func (f *workerFixture) takeNote() (err error) {
	f.task.Outline.Note, err = f.site.Platform.Note(f.t.Context(), f.task)
	return err
}

func projector(node, pod, state string) []csm.Projector {
	return []csm.Projector{{Node: node, Pod: pod, State: state}}
}

func TestOnlyAWorkerThatHadAProjectorGetsOne(t *testing.T) {
	tests := map[string]struct {
		before cannedCPS
		gets   bool
	}{
		"running":    {before: cannedCPS{list: projector(worker, "p", "running")}, gets: true},
		"pending":    {before: cannedCPS{list: projector(worker, "p", "pending")}, gets: true},
		"none":       {before: cannedCPS{}},
		"no pod":     {before: cannedCPS{list: projector(worker, "", "")}},
		"NA":         {before: cannedCPS{list: projector(worker, "NA", "")}},
		"other node": {before: cannedCPS{list: projector(worker+"2", "p", "running")}},
		"no CPS":     {before: cannedCPS{readErr: lifecycle.NotFound}},
	}

	for name, tt := range tests {
		runOnWorkers(t, name, 1, func(t *testing.T, f *workerFixture) {
			f.useCPS(&tt.before)
			require.NoError(t, f.takeNote())

			var after cannedCPS
			f.useCPS(&after)
			err := f.runAction(t.Context(), "projection")

			if tt.gets {
				require.NoError(t, err)
				require.Equal(t, 1, after.requests)
			} else {
				require.ErrorIs(t, err, ncn.NotNeeded)
			}
		})
	}

	runOnWorkers(t, "no response", 1, func(t *testing.T, f *workerFixture) {
		f.useCPS(&cannedCPS{readErr: lifecycle.Denied})
		require.ErrorIs(t, f.takeNote(), lifecycle.Denied)
	})
}

// A request with an unknown outcome is not repeated, unlike one that certainly did not arrive (I9).
func TestProjectorIsRequestedOnce(t *testing.T) {
	lost, down := []error{lifecycle.Unknown}, []error{lifecycle.Unavailable, lifecycle.Unavailable}
	tests := map[string]struct {
		cps      cannedCPS
		requests int
		want     lifecycle.Kind
	}{
		"running": {cps: cannedCPS{list: projector(worker, "p", "Running")}, requests: 0, want: ""},
		"pending": {
			cps:      cannedCPS{list: projector(worker, "p", "pending")},
			requests: 0,
			want:     lifecycle.Timeout,
		},
		"elsewhere":     {cps: cannedCPS{list: projector("ncn-w002", "p", "running")}, requests: 1, want: ""},
		"NA":            {cps: cannedCPS{list: projector(worker, "NA", "running")}, requests: 1, want: ""},
		"unknown node":  {cps: cannedCPS{readErr: lifecycle.NotFound}, requests: 0, want: lifecycle.Timeout},
		"response lost": {cps: cannedCPS{errs: lost, arrives: true}, requests: 1, want: ""},
		"request lost":  {cps: cannedCPS{errs: lost}, requests: 1, want: lifecycle.Timeout},
		"down":          {cps: cannedCPS{errs: down}, requests: 3, want: ""},
		"refused":       {cps: cannedCPS{errs: []error{lifecycle.Denied}}, requests: 1, want: lifecycle.Denied},
	}

	for name, tt := range tests {
		runOnWorkers(t, name, 1, func(t *testing.T, f *workerFixture) {
			require.NoError(t, f.takeNote())
			f.useCPS(&tt.cps)

			f.requireOutcome(tt.want, "projection")
			require.Equal(t, tt.requests, tt.cps.requests)
		})
	}
}

// Each check before a rebuild fails for its own fault.
func TestPreRebuildDetectsEachFault(t *testing.T) {
	changePod := func(name string, change func(*kube.Pod)) func(*workerFixture) {
		return func(f *workerFixture) {
			f.Kubernetes().ChangePod(kube.PodRef{Namespace: "services", Name: name}, change)
		}
	}
	tests := map[string]struct {
		change   func(*workerFixture)
		want     lifecycle.Kind
		wantText string
	}{
		"none": {change: func(*workerFixture) {}, want: ""},
		"no list of images": {
			change: func(f *workerFixture) {
				f.Kubernetes().RemoveObjects(kube.ObjectQuery{Resource: "configmaps", Namespace: "nexus"})
			},
			want:     lifecycle.NotFound,
			wantText: "cray-precache-images",
		},
		"a registry refuses": {
			change: func(f *workerFixture) {
				fakeaccess.ClusterOf(f.Cluster).FailImagePull("registry.local/csm-docker/busybox:1.34")
			},
			want:     lifecycle.Internal,
			wantText: "busybox:1.34",
		},
		"an etcd pod is not ready": {
			change:   changePod("cray-bos-etcd-1", func(p *kube.Pod) { p.Conditions = nil }),
			want:     lifecycle.Timeout,
			wantText: "cray-bos-etcd-1",
		},
		"a Postgres member has no status": {
			change:   changePod("cray-smd-postgres-2", func(p *kube.Pod) { p.Annotations["status"] = "{" }),
			want:     lifecycle.Timeout,
			wantText: "cray-smd-postgres-2",
		},
		"the configuration has failed": {
			change: func(f *workerFixture) {
				f.setComponent(csm.Component{Status: csm.FailedConfig, Enabled: true, Desired: "site", Errors: 4})
			},
			want:     lifecycle.Precondition,
			wantText: "4 attempts",
		},
	}

	for name, tt := range tests {
		runOnWorkers(t, name, 3, func(t *testing.T, f *workerFixture) {
			tt.change(f)

			err := ncn.PreRebuild(t.Context(), f.site.Host(worker), ncn.Worker)

			require.Equal(t, tt.want, lifecycle.KindOf(err), "%v", err)
			if err != nil {
				require.ErrorContains(t, err, tt.wantText)
				return
			}
			require.Empty(t, fakeaccess.MachineOf(f.Machine(worker)).PulledImages())
			require.NotEmpty(t, fakeaccess.MachineOf(f.Machine("ncn-w002")).PulledImages())
		})
	}
}
