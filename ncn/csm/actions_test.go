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
			w := fakes.NewCluster(t, fakes.Layout{Masters: 1, Workers: workers})
			node, err := w.Node(t.Context(), worker)
			require.NoError(t, err)
			site := w.Site()
			test(t, &workerFixture{Cluster: w, t: t, site: site, task: ncn.Task{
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

// requireKind runs an action, and requires an error of that kind. "" stands for success.
func (f *workerFixture) requireKind(want lifecycle.Kind, action string) {
	f.t.Helper()
	err := f.runAction(f.t.Context(), action)
	require.Equal(f.t, want, lifecycle.KindOf(err), "%v", err)
}

func (f *workerFixture) setComponent(c csm.Component) { f.SetCFSComponent(f.task.Node.XName, c) }

func TestWaitsForCFS(t *testing.T) {
	const waits, refuses = lifecycle.Timeout, lifecycle.Precondition
	site := func(status csm.ComponentStatus, enabled bool) csm.Component {
		return csm.Component{Status: status, Enabled: enabled, Desired: "site"}
	}
	for name, c := range map[string]struct {
		is            csm.Component
		before, after lifecycle.Kind
	}{
		"configured":           {site(csm.FullyConfigured, true), "", ""},
		"configured, disabled": {site(csm.FullyConfigured, false), "", waits},
		"pending":              {site(csm.Configuring, true), waits, waits},
		"pending, disabled":    {site(csm.Configuring, false), "", waits},
		"failed":               {site(csm.FailedConfig, true), refuses, refuses},
		"failed, disabled":     {site(csm.FailedConfig, false), refuses, waits},
		"no layers":            {site(csm.Unconfigured, true), "", waits},
		"nothing desired":      {csm.Component{Status: csm.Unconfigured, Enabled: true}, "", ""},
	} {
		runOnWorkers(t, name, 1, func(_ *testing.T, f *workerFixture) {
			f.site.Timeouts.Configuration = time.Minute
			f.setComponent(c.is)
			err := cmp.Or(f.runAction(f.t.Context(), "cfs-idle"), f.runAction(f.t.Context(), "cfs-failed"))
			require.Equal(f.t, c.before, lifecycle.KindOf(err))
			f.requireKind(c.after, "configured")
		})
	}
	for _, action := range []string{"cfs-idle", "cfs-disable", "configured"} {
		runOnWorkers(t, action+" of an unknown node", 1, func(_ *testing.T, f *workerFixture) {
			f.task.Node.XName = "x9000c0s1b0n0"
			f.requireKind("", action)
		})
		runOnWorkers(t, action+" while CFS is down", 1, func(t *testing.T, f *workerFixture) {
			f.site.Timeouts.Configuration = time.Minute
			f.Fail(fakes.CFSRead.On(worker).Times(10_000), lifecycle.Unavailable)
			f.requireKind(lifecycle.Timeout, action)
		})
	}
}

func TestWaitForCFSEndsWithTheSession(t *testing.T) {
	for _, action := range []string{"cfs-idle", "configured"} {
		runOnWorkers(t, action, 1, func(t *testing.T, f *workerFixture) {
			require.NoError(t, f.CFS().SetDesired(t.Context(), f.task.Node.XName, "next", true))
			began := time.Now()
			f.requireKind("", action)
			require.Equal(t, time.Minute, time.Since(began))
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

func (f *workerFixture) takeNote() (err error) {
	f.task.Outline.Note, err = f.site.Platform.Note(f.t.Context(), f.task)
	return err
}

func projector(node, pod, state string) []csm.Projector {
	return []csm.Projector{{Node: node, Pod: pod, State: state}}
}

func TestOnlyAWorkerThatHadAProjectorGetsOne(t *testing.T) {
	for name, c := range map[string]struct {
		before cannedCPS
		gets   bool
	}{
		"running":    {cannedCPS{list: projector(worker, "p", "running")}, true},
		"pending":    {cannedCPS{list: projector(worker, "p", "pending")}, true},
		"none":       {cannedCPS{}, false},
		"no pod":     {cannedCPS{list: projector(worker, "", "")}, false},
		"NA":         {cannedCPS{list: projector(worker, "NA", "")}, false},
		"other node": {cannedCPS{list: projector(worker+"2", "p", "running")}, false},
		"no CPS":     {cannedCPS{readErr: lifecycle.NotFound}, false},
	} {
		runOnWorkers(t, name, 1, func(t *testing.T, f *workerFixture) {
			f.useCPS(&c.before)
			require.NoError(t, f.takeNote())
			var after cannedCPS
			f.useCPS(&after)
			if err := f.runAction(t.Context(), "projection"); c.gets {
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

// A request whose response was lost is not sent again. One that did not arrive is (I9).
func TestProjectorIsRequestedOnce(t *testing.T) {
	lost, down := []error{lifecycle.Unknown}, []error{lifecycle.Unavailable, lifecycle.Unavailable}
	for name, c := range map[string]struct {
		cps      cannedCPS
		requests int
		want     lifecycle.Kind
	}{
		"running":       {cannedCPS{list: projector(worker, "p", "Running")}, 0, ""},
		"pending":       {cannedCPS{list: projector(worker, "p", "pending")}, 0, lifecycle.Timeout},
		"elsewhere":     {cannedCPS{list: projector("ncn-w002", "p", "running")}, 1, ""},
		"NA":            {cannedCPS{list: projector(worker, "NA", "running")}, 1, ""},
		"unknown node":  {cannedCPS{readErr: lifecycle.NotFound}, 0, lifecycle.Timeout},
		"response lost": {cannedCPS{errs: lost, arrives: true}, 1, ""},
		"request lost":  {cannedCPS{errs: lost}, 1, lifecycle.Timeout},
		"down":          {cannedCPS{errs: down}, 3, ""},
		"refused":       {cannedCPS{errs: []error{lifecycle.Denied}}, 1, lifecycle.Denied},
	} {
		runOnWorkers(t, name, 1, func(t *testing.T, f *workerFixture) {
			require.NoError(t, f.takeNote())
			f.useCPS(&c.cps)
			f.requireKind(c.want, "projection")
			require.Equal(t, c.requests, c.cps.requests)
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
	for name, c := range map[string]struct {
		spoil func(*workerFixture)
		want  lifecycle.Kind
		says  string
	}{
		"none": {func(*workerFixture) {}, "", ""},
		"no list of images": {func(f *workerFixture) {
			f.Kubernetes().RemoveObjects(kube.ObjectQuery{Resource: "configmaps", Namespace: "nexus"})
		}, lifecycle.NotFound, "cray-precache-images"},
		"a registry refuses": {
			func(f *workerFixture) {
				fakeaccess.ClusterOf(f.Cluster).FailImagePull("registry.local/csm-docker/busybox:1.34")
			},
			lifecycle.Internal, "busybox:1.34",
		},
		"an etcd pod is not ready": {
			changePod("cray-bos-etcd-1", func(p *kube.Pod) { p.Conditions = nil }), lifecycle.Timeout, "cray-bos-etcd-1",
		},
		"a Postgres member has no status": {
			changePod("cray-smd-postgres-2", func(p *kube.Pod) { p.Annotations["status"] = "{" }),
			lifecycle.Timeout, "cray-smd-postgres-2",
		},
		"the configuration has failed": {func(f *workerFixture) {
			f.setComponent(csm.Component{Status: csm.FailedConfig, Enabled: true, Desired: "site", Errors: 4})
		}, lifecycle.Precondition, "4 attempts"},
	} {
		runOnWorkers(t, name, 3, func(t *testing.T, f *workerFixture) {
			c.spoil(f)
			err := ncn.PreRebuild(t.Context(), f.site.Host(worker), ncn.Worker)
			require.Equal(t, c.want, lifecycle.KindOf(err), "%v", err)
			if err != nil {
				require.ErrorContains(t, err, c.says)
				return
			}
			require.Empty(t, fakeaccess.MachineOf(f.Machine(worker)).PulledImages())
			require.NotEmpty(t, fakeaccess.MachineOf(f.Machine("ncn-w002")).PulledImages())
		})
	}
}
